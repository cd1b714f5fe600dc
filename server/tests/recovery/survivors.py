"""Recovers clusters from a surviving minority with `galoo recover`.

Usage: survivors.py GALOO (one_of_three | two_of_five)
"""

import contextlib
import hashlib
import json
import random
import subprocess
import threading
from pathlib import Path

from galoo_nodes import Cluster, expect, expect_equal, run_scenarios, running, wait_until

EVENTS = Path(__file__).parents[3] / "examples" / "events.ndjson"
PLAYERS = [f"p{number}" for number in range(8)]
IMPORTED = "SELECT count(*), sum(seq) FROM events WHERE event_type <> 'gift'"
ROLLUP = """CREATE ROLLUP by_type AS
SELECT time_bucket('1 day', event_time) AS bucket, event_type, count(*) AS events FROM events GROUP BY 1, 2"""


def recover(cluster, nodes, out, *arguments):
    command = [cluster.binary, "recover", *(node.data for node in nodes), "--out", out, *arguments]
    return subprocess.run(command, capture_output=True, text=True, stdin=subprocess.DEVNULL)


def sql(cluster, statement, game="rpg"):
    done = cluster.attempt("sql", "--game", game, "--json", "-c", statement, node=cluster.live_nodes()[0])
    expect(done.returncode == 0, f"{statement}: {done.stderr}")
    return done.stdout


def digest(directory):
    files = sorted(path for path in directory.rglob("*") if path.is_file())
    return [(path, hashlib.sha256(path.read_bytes()).digest()) for path in files]


def wait_for_replicas(cluster):
    def is_current(shard):
        return all(replica["applied"] == shard["applied"] for replica in shard["replicas"])

    wait_until(lambda: all(map(is_current, cluster.cli("shard", "list"))), "the replicas to catch up")


@contextlib.contextmanager
def recovered(old, survivors):
    """Recovers into the first node of a new three-node cluster, which the other two join."""
    with Cluster(old.binary, 3) as new:
        out = new.nodes[0].data
        plan = json.loads(recover(old, survivors, out, "--dry-run", "--json").stdout)
        for arguments in [[], ["--confirm", "yes"]]:
            refused = recover(old, survivors, out, *arguments)
            expect(refused.returncode == 3 and "may be lost" in refused.stdout.lower(), str(refused))
            expect(f"--confirm {plan['cluster_id']}" in refused.stderr, refused.stderr)
            expect(not (out / "node.json").exists(), "an unconfirmed recovery created a node")
        before = digest(survivors[0].data)
        done = recover(old, survivors, out, "--confirm", plan["cluster_id"], "--json")
        expect(done.returncode == 0, done.stderr)
        expect(json.loads(done.stdout)["new_cluster_id"] != plan["cluster_id"], "the cluster id was kept")
        expect_equal(recover(old, survivors, out, "--dry-run").returncode, 3, "a recovery into a node's directory")
        for number, node in enumerate(new.nodes, 1):
            new.restart(node)
            node.id = number
        wait_until(lambda: all(len(one["voters"]) == 3 for one in new.shards("rpg")), "three replicas")
        yield new, plan
        expect(digest(survivors[0].data) == before, "the survivor was modified")


def trade(cluster, acknowledged, stopped):
    """Moves gold between players until a call fails."""
    while not stopped.is_set():
        giver, taker = random.sample(PLAYERS, 2)
        command = [cluster.binary, "transact", "rpg", "--addr", cluster.nodes[0].grpc]
        command += ["--increment", giver, "bag:gold", "-3", "--increment", taker, "bag:gold", "3"]
        with subprocess.Popen([*command, "--event", giver, "gift", "{}"], stdout=subprocess.DEVNULL) as call:
            while call.poll() is None and not stopped.wait(0.005):
                pass
            call.kill()
        if call.returncode == 0:
            acknowledged.append(giver)


def one_of_three(binary):
    with running(binary, 3) as old:
        survivor = old.nodes[0]
        old.cli("game", "create", "rpg", "--shards", "4", "--groups", "2")
        old.cli("game", "create", "idle", "--shards", "2", "--groups", "1")
        # The merged shard has the highest keyspace, and no group's record names it.
        old.cli("game", "create", "merged", "--shards", "2")
        old.cli("import", "--game", "merged", str(EVENTS))
        into, merged = (f"s{shard['shard']}" for shard in old.shards("merged"))
        old.cli("shard", "merge", merged, "--into", into)
        old.cli("import", "--game", "rpg", str(EVENTS))
        sql(old, ROLLUP)
        old.cli("compact", "--game", "rpg")
        for player in PLAYERS:
            old.cli("put", "--game", "rpg", player, "bag:gold", "1000")
        first, _, third, _ = (f"s{shard['shard']}" for shard in old.shards("rpg"))
        old.cli("shard", "split", first)
        old.cli("shard", "merge", f"s{max(shard['shard'] for shard in old.shards('rpg'))}", "--into", third)
        old.cli("shard", "split", third)
        expect("in use" in recover(old, [survivor], old.scratch / "early", "--dry-run").stderr, "a running node")
        # A leader has every acknowledged write.
        old.lead_all("rpg", survivor)
        wait_for_replicas(old)
        imported = sql(old, IMPORTED)
        acknowledged, stopped = [], threading.Event()
        traders = [threading.Thread(target=trade, args=(old, acknowledged, stopped)) for _ in range(3)]
        for trader in traders:
            trader.start()
        try:
            wait_until(lambda: len(acknowledged) >= 30, "30 trades")
            for node in reversed(old.nodes):
                old.kill(node)
        finally:
            stopped.set()
            for trader in traders:
                trader.join()

        with recovered(old, [survivor]) as (new, plan):
            expect_equal((plan["lost_nodes"], plan["torn_transactions"]), (["n2", "n3"], []), "the plan")
            expect_equal([shard["lost"] for shard in plan["shards"]], [False] * 10, "the lost shards")
            new.check_replicas("rpg")
            # The new cluster no longer depends on the recovered node.
            new.kill(new.nodes[0])
            new.cli("append", "--game", "idle", "ann", "login")
            expect_equal(
                sql(new, IMPORTED),
                imported,
                "events",
            )
            trades = sql(
                new,
                f"SELECT count(*) >= {len(acknowledged)} FROM events WHERE event_type = 'gift'",
            )
            expect("true" in trades, "acknowledged trades were lost")
            expect("8000" in sql(new, "SELECT sum(gold) FROM players"), "gold is not conserved")
            new.cli("rollup", "verify", "--game", "rpg", "by_type")
            new.restart(new.nodes[0])
            new.cli("shard", "split", first)
            new.cli("game", "create", "later", "--shards", "1")
            new.cli("append", "--game", "later", "ann", "login")
            for game in ["later", "merged"]:
                new.check_replicas(game)


def two_of_five(binary):
    with running(binary, 5) as old:
        old.cli("game", "create", "rpg", "--shards", "5", "--replicas", "3")
        old.cli("import", "--game", "rpg", str(EVENTS))
        old.cli("compact", "--game", "rpg")
        wait_for_replicas(old)
        survivors, shards = old.nodes[:2], old.shards("rpg")
        # The first survivor misses later writes.
        old.kill(survivors[0])
        for player in range(40):
            old.cli("append", "--game", "rpg", f"late{player}", "login")
        wait_until(lambda: all(shard["leader"] for shard in old.shards("rpg")), "leaders")
        has_second = [shard for shard in old.shards("rpg") if survivors[1].id in shard["voters"]]
        for shard in has_second:
            old.cli("shard", "transfer-leader", f"s{shard['shard']}", "--to", f"n{survivors[1].id}")
        kept = [shard for shard in shards if set(shard["voters"]) & {node.id for node in survivors}]
        expected = {shard["shard"]: shard["events"] for shard in kept + has_second}
        old.kill(*old.live_nodes())

        with recovered(old, survivors) as (new, plan):
            lost = [shard["start"] for shard in plan["shards"] if shard["lost"]]
            expect_equal(lost, [shard["start"] for shard in shards if shard not in kept], "the lost ranges")
            expect_equal(len(lost), 1, "the number of lost ranges")
            expect(str(sum(expected.values())) in sql(new, "SELECT count(*) FROM events"), f"expected {expected}")
            for player in range(40):
                new.cli("append", "--game", "rpg", f"new{player}", "login")
            new.check_replicas("rpg")


if __name__ == "__main__":
    run_scenarios(one_of_three, two_of_five)
