"""Snapshot reads under writes, and reads that accept an earlier snapshot."""

import random

from galoo_nodes import expect, expect_equal, run_scenarios, running, wait_until
from galoo_nodes.faults import repeating
from galoo_nodes.metrics import counters
from galoo_nodes.sdk import galoo
from galoo_nodes.sql import connect

PLAYERS = [f"p{number}" for number in range(12)]


def create_game(cluster):
    cluster.cli("game", "create", "g", "--shards", "6", "--groups", "6")
    cluster.cli("leaderboard", "create", "g", "rich", "--cell", "bag:gold", "--mode", "latest")
    wait_until(lambda: cluster.cli("leaderboard", "list", "g")[0]["ready"], "the leaderboard")


def put(game, player, gold):
    transaction = game.transaction()
    transaction.player(player).put("bag", "gold", gold)
    return transaction.commit().version


def ranks_under_trades(binary):
    """Every ranking and every query has the whole gold, and the snapshots come from marks."""
    with running(binary, 4) as cluster, galoo.connect(cluster.urls, "g") as game:
        create_game(cluster)
        for player in PLAYERS:
            put(game, player, 1000)

        def trade(_):
            transaction = game.transaction()
            for player, gold in zip(random.sample(PLAYERS, 2), [-1, 1], strict=True):
                transaction.player(player).increment("bag", "gold", gold)
            transaction.commit()

        with repeating(trade, trade, trade) as traded:
            wait_until(lambda: min(traded()) > 0, "the first trades")
            for node in cluster.nodes:
                with galoo.connect([node.url], "g") as reader:
                    for _ in range(15):
                        scores = [entry.score for entry in reader.leaderboard("rich").top(100).entries]
                        expect_equal((len(scores), sum(scores)), (12, 12_000), "the ranked gold")
                        [[gold]] = reader.sql("SELECT sum(value::bigint)::bigint FROM state")
                        expect_equal(gold, 12_000, "the queried gold")
        expect(counters(cluster.nodes, "galoo_snapshots_total")["marks"] > 0, "no snapshot met a write")
        expect_equal(counters(cluster.nodes, "galoo_peer_messages_total")["ResumeWrites"], 0, "the pauses")


def staleness(binary):
    """A stale read reuses a snapshot, unless that lacks the reader's own write."""
    with running(binary, 3) as cluster, galoo.connect(cluster.urls[:1], "g") as game:
        create_game(cluster)
        node = cluster.nodes[0]

        def score(**options):
            return game.leaderboard("rich", **options).rank("ann").score

        def is_reused(read):
            """A change of the catalog ends the reuse of a snapshot, so this may need a second attempt."""
            gold = read(max_staleness_ms=0)
            if read(max_staleness_ms=20_000) != gold:
                return False
            put(game, "ann", gold + 1)
            return read(max_staleness_ms=20_000) == gold

        put(game, "ann", 1)
        wait_until(lambda: is_reused(score), "the reuse of a ranking's snapshot", 30)
        version = put(game, "ann", 100)
        expect_equal(score(max_staleness_ms=20_000, including=("ann", version)), 100, "the player's own score")
        expect(counters([node], "galoo_snapshots_total").total() > 0, "no snapshot was counted")

        query = "SELECT sum(value::bigint)::bigint FROM state"
        with connect(node) as sql:
            sql.execute("SET galoo.max_staleness = '20s'")
            count = "SELECT count(*) FROM events"
            expect_equal(sql.execute(count).fetchone(), (0,), "the events")
            game.append(galoo.Event("ann", "login"))
            expect_equal(sql.execute(count).fetchone(), (0,), "the events of a reused snapshot")
            insert = "INSERT INTO events (player_id, event_type) VALUES ('bob', 'login')"
            sql.execute(f"PREPARE write AS {insert}")
            for events, write in enumerate([insert, "EXECUTE write"], start=2):
                sql.execute(write)
                expect_equal(sql.execute(count).fetchone(), (events,), f"the events after {write}")

        def queried(**options):
            return next(iter(game.sql(query, **options)))[0]

        put(game, "ann", 200)
        expect_equal(queried(), 200, "a fresh query")
        try:
            queried(max_staleness_ms=60_001)
        except galoo.GalooError as error:
            expect("max_staleness" in str(error), f"the error does not name the setting: {error}")
        else:
            expect(False, "a staleness above the limit is accepted")


if __name__ == "__main__":
    run_scenarios(ranks_under_trades, staleness)
