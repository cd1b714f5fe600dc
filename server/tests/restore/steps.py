"""The commands and checks that the restore scenarios share."""

import os
import time
from pathlib import Path

from galoo_nodes import expect_equal, wait_until
from galoo_nodes.backups import backups
from galoo_nodes.sdk import galoo

ROLLUP = "SELECT time_bucket('1 hour', event_time) AS bucket, {}, count(*) AS events FROM events GROUP BY 1, 2"


def now_ms():
    """Returns a millisecond that is after all earlier writes and before all later ones."""
    time.sleep(0.005)
    now = time.time_ns() // 1_000_000
    time.sleep(0.005)
    return now


def connect(cluster, game):
    """Returns a client with the same login as the commands, if they have one."""
    user = os.environ.get("GALOO_USER")
    return galoo.connect(cluster.urls, game, auth=(user, os.environ["GALOO_PASSWORD"]) if user else None)


def sql(cluster, game, query):
    with connect(cluster, game) as client:
        return [tuple(row) for row in client.sql(query)]


def games(cluster):
    return cluster.cli("status")["games"]


def wait_for_archive(cluster, repository):
    """Waits until the log archive continues the newest backup beyond the current time.

    A newer backup alone is not enough. It can complete before the archive has noticed the gap that a restore caused.
    """
    now = now_ms()

    def is_archived():
        newest = backups(cluster, repository)[-1]
        return newest["restorable_until_ms"] > max(now, newest["time_ms"])

    # The archive of an idle cluster advances only once a minute. Even a rejected command adds a log entry.
    cluster.attempt("game", "drop", "absent")
    wait_until(is_archived, "the log archive")


def restore(cluster, repository, *flags, purpose="--successor"):
    status = cluster.cli("backup", "restore", "--from", repository, purpose, *map(str, flags), node=cluster.nodes[0])
    expect_equal(status["phase"], "done", "the restore's phase")
    return status


def earn(cluster, game, player, gold):
    cluster.cli("put", "--game", game, player, "bag:gold", "--increment", str(gold), "--event", "earned")


def expect_gold(cluster, game, gold):
    """Checks the state, and that exactly these players are in the leaderboard, the events and the rollup."""
    found = sql(cluster, game, "SELECT player_id, value::bigint FROM state WHERE qualifier = 'gold'")
    expect_equal(dict(found), gold, f"the gold in {game}")
    for table in ["events", "per_player"]:
        found = {player for (player,) in sql(cluster, game, f"SELECT player_id FROM {table}")}
        expect_equal(found, set(gold), f"the players in {game}.{table}")
    with connect(cluster, game) as client:
        found = {entry.player_id: entry.score for entry in client.leaderboard("rich").top(100).entries}
    expect_equal(found, gold, f"the leaderboard of {game}")


def create_game(cluster, game, layout=("--shards", "4", "--groups", "2")):
    """Creates a game with the leaderboard and the rollup that `expect_gold` reads."""
    cluster.cli("game", "create", game, *layout)
    cluster.cli("leaderboard", "create", game, "rich", "--cell", "bag:gold", "--mode", "latest")
    sql(cluster, game, f"CREATE ROLLUP per_player AS {ROLLUP.format('player_id')}")


def restart(cluster):
    cluster.kill(*cluster.nodes)
    cluster.restart(*cluster.nodes)


def forget(cluster, game, player):
    """Erases a player, and waits until every repository has the erasure. Returns the receipt."""
    journals = [Path(one["location"], "erasures") for one in cluster.cli("backup", "status")["repositories"]]
    before = [set(journal.glob("[!.]*")) for journal in journals]
    receipt = cluster.cli("forget", "--game", game, player)

    def is_delivered():
        has_files = all(set(journal.glob("[!.]*")) - old for journal, old in zip(journals, before, strict=True))
        return has_files and not any(one["erasures_pending"] for one in cluster.cli("backup", "status")["repositories"])

    wait_until(is_delivered, f"the erasure of {player}")
    return receipt
