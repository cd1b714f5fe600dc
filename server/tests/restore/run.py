"""Restores on real processes. Usage: run.py GALOO SCENARIO..., with the names of the scenario functions."""

import asyncio
import contextlib
import json
import os
import random
import shutil
import sys
from pathlib import Path
from unittest import mock

from steps import (
    ROLLUP,
    connect,
    create_game,
    earn,
    expect_gold,
    games,
    now_ms,
    restart,
    restore,
    sql,
    wait_for_archive,
)

from galoo_nodes import expect, expect_equal, run_scenarios, running, wait_until
from galoo_nodes.backups import backups, schedule
from galoo_nodes.faults import repeating
from galoo_nodes.sdk import galoo

# The TRADE workload belongs to the SDKs' conformance suite, which imports the SDK by its own name.
sys.path.insert(0, str(Path(__file__).resolve().parents[3] / "sdk/conformance"))
import trade

ROUND_TRADES = 200


def one_game(binary):
    """Times between writes, forgotten players, a dropped game, revoked keys and a damaged backup."""
    with running(binary, 1) as cluster:
        create_game(cluster, "rpg")
        sql(cluster, "rpg", "CREATE TABLE prices (item text, price bigint)")
        sql(cluster, "rpg", "INSERT INTO prices VALUES ('sword', 7)")
        sql(cluster, "rpg", "CREATE VIEW z_prices AS SELECT price FROM prices")
        sql(cluster, "rpg", "CREATE VIEW a_total AS SELECT sum(price)::bigint AS total FROM z_prices")
        kept, revoked = (cluster.cli("key", "create", "rpg", "--scope", "ingest")["id"] for _ in range(2))
        for player in ["ann", "bob", "eve"]:
            earn(cluster, "rpg", player, 1)
        cluster.cli("append", "--game", "rpg", "ghost", "login")
        cluster.cli("compact", "--game", "rpg")
        repository = schedule(cluster)
        [backup] = backups(cluster, repository)

        earn(cluster, "rpg", "ann", 10)
        between = now_ms()
        earn(cluster, "rpg", "ann", 100)
        for player in ["eve", "ghost"]:
            cluster.cli("forget", "--game", "rpg", player)
        earn(cluster, "rpg", "eve", 5)
        returned = now_ms()
        cluster.cli("key", "revoke", "rpg", revoked)
        cluster.cli("game", "create", "newer")
        earn(cluster, "newer", "zoe", 3)

        start = ["backup", "restore", "--from", repository]
        cluster.refused(3, "already exists", *start, "--game", "rpg")
        cluster.refused(3, "without games", *start)
        cluster.refused(3, "no backup", *start, "--game", "absent")
        cluster.refused(3, "reachable", *start, "--game", "rpg", "--as", "x", "--replicas", "3")
        restore(cluster, repository, "--game", "rpg", "--as", "x", "--dry-run")
        expect_equal(games(cluster), ["newer", "rpg"], "the games after a dry run")

        restore(cluster, repository, "--game", "rpg", "--as", "between", "--at", between)
        expect_gold(cluster, "between", {"ann": 11, "bob": 1})
        expect_equal(sql(cluster, "between", "SELECT total FROM a_total"), [(7,)], "the view")
        expect_equal(cluster.cli("key", "list", "between"), [], "the keys of a copy")
        # That restore repeated Eve's erasure, which must not count as an erasure after her return.
        restore(cluster, repository, "--game", "rpg", "--as", "returned", "--at", returned)
        expect_gold(cluster, "returned", {"ann": 111, "bob": 1, "eve": 5})
        cluster.cli("game", "drop", "returned")
        earn(cluster, "between", "bob", 1)
        restore(cluster, repository, "--game", "newer", "--as", "newer_copy")
        expect_equal(sql(cluster, "newer_copy", "SELECT player_id FROM state"), [("zoe",)], "a game without snapshots")

        wait_for_archive(cluster, repository)
        earn(cluster, "rpg", "bob", 1000)
        cluster.cli("game", "drop", "rpg")
        restore(cluster, repository, "--game", "rpg")
        expect_gold(cluster, "rpg", {"ann": 111, "bob": 1001, "eve": 5})
        keys = [(key["id"], key["enabled"]) for key in cluster.cli("key", "list", "rpg")]
        expect_equal(keys, [(kept, True)], "the keys of the dropped game")

        cluster.cli("game", "alter", "newer_copy", "--retention", "1s")
        cluster.cli("game", "alter", "newer", "--retention", "1s")
        count = "SELECT count(*) FROM events"
        wait_until(lambda: sql(cluster, "newer", count) == [(0,)], "the retention of the original")
        expect_equal(sql(cluster, "newer_copy", count), [(1,)], "the events while retention is paused")
        cluster.cli("backup", "resume-retention", "--game", "newer_copy")
        wait_until(lambda: sql(cluster, "newer_copy", count) == [(0,)], "the resumed retention")
        expect_equal(cluster.cli("backup", "restore-status")["retention_paused"], ["between", "rpg"], "paused games")

        restart(cluster)
        expect_gold(cluster, "between", {"ann": 11, "bob": 2})

        with running(binary, 1) as other:
            # The first cluster is still archiving, and its temporary files can disappear during the copy.
            damaged = shutil.copytree(repository, other.scratch / "damaged", ignore=shutil.ignore_patterns("*#*"))
            start = ["backup", "restore", "--from", str(damaged), "--copy", "--backup", str(backup["id"])]
            file = max((damaged / "objects" / f"{backup['id']:020}").iterdir(), key=lambda file: file.stat().st_size)
            intact = file.read_bytes()
            file.write_bytes(intact[:-1] + bytes([intact[-1] ^ 1]))
            other.refused(1, "damaged", *start)
            file.unlink()
            other.refused(1, "missing", *start)
            expect_equal((games(other), other.cli("shard", "list")), ([], []), "the cluster after failed restores")
            expect(not (other.nodes[0].directory / "data" / "restore").exists(), "the scratch directory remains")
            file.write_bytes(intact)
            # This cluster knows of the erasures only from the repository.
            restore(other, str(damaged), "--backup", backup["id"])
            expect_gold(other, "rpg", {"ann": 1, "bob": 1})


def split(cluster, game):
    """Splits the game's first shard, and returns it and its child."""
    before = [shard["shard"] for shard in cluster.shards(game)]
    cluster.cli("shard", "split", f"s{before[0]}")
    [child] = [shard["shard"] for shard in cluster.shards(game) if shard["shard"] not in before]
    return before[0], child


def topic_records(cluster):
    [topic] = cluster.cli("topic", "list")
    return topic["records"]


def whole_cluster(binary):
    """A split and a merge in the archive, a topic with its sink, and users, restored from one node onto three."""
    with mock.patch.dict(os.environ), running(binary, 1) as source, running(binary, 3) as target:
        create_game(source, "rpg")
        source.cli("topic", "create", "copies", "--partitions", "2")
        source.cli("sink", "create", "copy", "--game", "rpg", "--topic", "copies")
        gold = {f"p{number}": 0 for number in range(16)}

        def pay_everybody(cluster):
            with connect(cluster, "rpg") as client:
                transaction = client.transaction()
                for player in gold:
                    transaction.player(player).increment("bag", "gold", 1).event("earned", {})
                    gold[player] += 1
                transaction.commit()

        pay_everybody(source)
        repository = schedule(source)
        parent, child = split(source, "rpg")
        pay_everybody(source)
        unmerged, unmerged_gold = now_ms(), dict(gold)
        source.cli("shard", "merge", f"s{child}", "--into", f"s{parent}")
        pay_everybody(source)
        wait_until(lambda: topic_records(source) == 3 * len(gold), "the sink")
        source.cli("sink", "pause", "copy", "--game", "rpg")
        pay_everybody(source)
        source.cli("user", "set", "ann", "--operator", stdin="old password\n")
        os.environ.update(GALOO_USER="ann", GALOO_PASSWORD="old password")
        source.cli("user", "set", "bob", stdin="old password\n")
        at = now_ms()
        source.cli("user", "set", "ann", stdin="new password\n")
        # The target ignores the password until the restore has brought back the users.
        os.environ.update(GALOO_PASSWORD="new password")
        source.cli("user", "drop", "bob")
        wait_for_archive(source, repository)

        restore(target, repository, "--game", "rpg", "--as", "unmerged", "--at", unmerged)
        expect_gold(target, "unmerged", unmerged_gold)
        expect_equal(len({shard["group"] for shard in target.shards("unmerged")}), 3, "the groups before the merge")
        target.cli("game", "drop", "unmerged")

        status = restore(target, repository, "--at", at, "--replicas", 3)
        expect(any('"bob" was dropped' in note for note in status["notes"]), f"the notes: {status['notes']}")
        expect_equal(target.cli("user", "list"), ["ann"], "the users")
        expect_equal(sql(target, "rpg", "SELECT count(*) FROM events"), [(4 * len(gold),)], "the events")
        expect_equal(len({shard["group"] for shard in target.shards("rpg")}), 2, "the groups after the merge")
        expect_equal(topic_records(target), 3 * len(gold), "the restored records")
        restart(target)
        pay_everybody(target)
        expect_gold(target, "rpg", gold)
        target.check_replicas("rpg")
        # The sink continues from its checkpoint, which has the former shard ids.
        target.cli("sink", "resume", "copy", "--game", "rpg")
        wait_until(lambda: target.cli("sink", "list", "--game", "rpg")[0]["lag"] == 0, "the restored sink")
        expect_equal(topic_records(target), 5 * len(gold), "the records after the sink has resumed")


def interrupted(binary):
    """A cancelled restore and a crash of the restoring node leave nothing, and the command can be repeated."""
    with running(binary, 3) as cluster:
        create_game(cluster, "rpg")
        earn(cluster, "rpg", "ann", 1)
        repository = str(cluster.scratch / "repository")
        cluster.cli("backup", "create", "--to", repository)
        node, shards = cluster.nodes[0], len(cluster.cli("shard", "list"))

        configuration = cluster.config
        settings = configuration.read_text()

        def restart_last(extra_settings):
            cluster.kill(cluster.nodes[-1])
            configuration.write_text(settings + extra_settings)
            cluster.restart(cluster.nodes[-1])
            configuration.write_text(settings)
            cluster.check_replicas("rpg")

        # A node with a full disk accepts no replica, so a restore cannot finish before it is interrupted.
        restart_last(f"[storage]\ndisk_reserve_bytes = {1 << 60}\n")

        def start():
            flags = ["--from", repository, "--game", "rpg", "--as", "copy", "--replicas", "3", "--detach"]
            cluster.cli("backup", "restore", *flags, node=node)
            wait_until(lambda: len(cluster.cli("shard", "list")) > shards, "the hidden shards")
            expect_equal(games(cluster), ["rpg"], "the games during a restore")

        start()
        expect("cancelled" in cluster.cli("backup", "cancel-restore", node=node)["error"], "the restore has ended")
        wait_until(lambda: len(cluster.cli("shard", "list")) == shards, "the cleanup after a cancellation")
        start()
        cluster.kill(node)
        cluster.restart(node)
        wait_until(lambda: len(cluster.cli("shard", "list")) == shards, "the cleanup after a crash")
        expect(not (node.data / "restore").exists(), "the scratch directory remains")
        restart_last("")
        restore(cluster, repository, "--game", "rpg", "--as", "copy")
        cluster.check_replicas("copy")
        cluster.kill(node)
        expect_gold(cluster, "copy", {"ann": 1})


def expect_trades(cluster, game):
    """Checks that the state equals the replayed events and conserves gold and items. Returns the answers."""
    with galoo.connect(cluster.urls, game) as client:
        answers = trade.stored_answers(client)
    expect_equal(answers["gold"], trade.ANSWERS["gold"], "the gold")
    verified = cluster.cli("rollup", "verify", "--game", game, "per_type")
    expect(not verified["different"] and not verified["skipped"], f"the rollup is not clean: {verified}")
    expect_equal(verified["events"], trade.PLAYERS + 2 * answers["trades"], "the verified events")
    counted = sql(cluster, game, "SELECT sum(events)::bigint FROM per_type WHERE event_type = 'traded'")
    expect_equal(counted, [(2 * answers["trades"],)], "the rollup")
    return answers


@contextlib.contextmanager
def trading(cluster):
    """Plays TRADE until the block ends. Yields a function that returns the number of trades in finished rounds."""

    def play(number):
        asyncio.run(trade.play(cluster.urls, (number + 1) * ROUND_TRADES, first=number * ROUND_TRADES))

    with repeating(play) as rounds:
        yield lambda: rounds()[0] * ROUND_TRADES


def wait_for_round(played):
    """Waits until a round of trades has both started and ended."""
    before = played()
    wait_until(lambda: played() >= before + 2 * ROUND_TRADES, "a round of trades")


def create_padding(cluster):
    """Creates a game that takes over 15 seconds to back up at the lowest rate."""
    path, event = cluster.scratch / "padding.ndjson", {"player_id": "p", "event_type": "noise", "event_time": now_ms()}
    path.write_text("".join(json.dumps({**event, "noise": random.randbytes(1024).hex()}) + "\n" for _ in range(2000)))
    cluster.cli("game", "create", "padding", "--shards", "1")
    cluster.cli("import", "--game", "padding", str(path))
    cluster.cli("compact", "--game", "padding")


def during_trade(binary):
    """A backup during TRADE, with a split and a leader kill, is restored onto five nodes."""
    game = trade.GAME
    with running(binary, 3) as source:
        source.cli("game", "create", game, "--shards", "4")
        source.cli("invariant", "set", game, "items", "--cell", "items", "--floor", "1", "--conserved")
        source.cli("invariant", "set", game, "gold", "--cell", "wallet:gold", "--floor", "0", "--conserved")
        sql(source, game, f"CREATE ROLLUP per_type AS {ROLLUP.format('event_type')}")
        with galoo.connect(source.urls, game) as client:
            trade.create_players(client)
        create_padding(source)
        repository = str(source.scratch / "repository")

        def running_backup():
            return source.cli("backup", "status")["running"] or {}

        with trading(source) as played:
            wait_until(played, "the first trades")
            flags = ["--every", "1d", "--keep", "7d", "--bytes-per-second", str(128 << 10)]
            source.cli("backup", "schedule", "--to", repository, *flags)
            wait_until(lambda: running_backup().get("groups_done", 0) >= 2, "the copy of the first shard")
            started, acknowledged = running_backup()["id"], played()
            parent, _ = split(source, game)
            [leader] = [shard["leader"] for shard in source.shards(game) if shard["shard"] == parent]
            [victim] = [node for node in source.nodes if node.id == leader]
            source.kill(victim)
            killed = now_ms()
            source.restart(victim)
            wait_until(lambda: backups(source, repository), "the backup")
            split(source, game)
            wait_for_round(played)
            before_middle, middle = played(), now_ms()
            wait_for_round(played)
        count = played()
        wait_for_archive(source, repository)
        [backup] = backups(source, repository)
        expect(backup["id"] == started and backup["time_ms"] > killed, f"the backup does not span the kill: {backup}")
        for node in source.nodes:
            source.kill(node)

        with running(binary, 5) as target:
            restore(target, repository)
            expect_equal(expect_trades(target, game), trade.model(count), "the answers at the newest time")
            shards = target.shards(game)
            expect_equal([len(shard["voters"]) for shard in shards], [3] * 6, "the replicas")
            expect_equal(len({voter for shard in shards for voter in shard["voters"]}), 5, "the nodes with replicas")
            restore(target, repository, "--game", game, "--as", "base", "--backup", backup["id"])
            restore(target, repository, "--game", game, "--as", "middle", "--at", middle)
            restart(target)
            trades = [expect_trades(target, name)["trades"] for name in ["base", "middle", game]]
            expect(
                acknowledged <= trades[0] < before_middle <= trades[1] < trades[2] == count,
                f"the restored trades: {trades}",
            )
            for name in ["base", "middle", game]:
                target.check_replicas(name)
            print(json.dumps({"trades": trades}))


if __name__ == "__main__":
    run_scenarios(one_game, whole_cluster, interrupted, during_trade)
