"""Scans by player and of player state on real nodes, compared with DuckDB. Usage: scans.py GALOO SCENARIO ..."""

import time

from analysis import PLAYERS, Game, expect_same

from galoo_nodes import expect, run_scenarios, running

BY_TIME = "PARTITION BY player_id ORDER BY event_time"
STARTS = f"""SELECT player_id, event_time, CASE WHEN event_time - lag(event_time) OVER ({BY_TIME})
    <= interval '30 minutes' THEN 0 ELSE 1 END AS starts FROM events"""
# No result depends on the order of events with equal times.
QUERIES = [
    f"""SELECT player_id, visit::bigint, count(*) FROM (
        SELECT player_id, sum(starts) OVER ({BY_TIME}) AS visit FROM ({STARTS}) AS s) AS v GROUP BY 1, 2""",
    f"""SELECT player_id, n, count(*) FROM (
        SELECT player_id, dense_rank() OVER ({BY_TIME} DESC) AS n FROM events) AS r WHERE n <= 3 GROUP BY 1, 2""",
    f"SELECT player_id, (sum(level) OVER ({BY_TIME}))::bigint, max(price) OVER ({BY_TIME}) FROM events",
    "SELECT player_id, event_type, count(*) OVER (PARTITION BY player_id, event_type) FROM events WHERE level > 1",
    "SELECT player_id, count(*), count(DISTINCT platform), max(level) FROM events GROUP BY 1",
    "SELECT event_time::date, count(DISTINCT player_id) FROM events GROUP BY 1",
    """WITH RECURSIVE r (n, events) AS (SELECT 1::bigint, count(*) FROM events UNION ALL SELECT n + 1, own FROM r
        JOIN (SELECT player_id, count(*) AS own FROM events GROUP BY 1) AS e ON player_id = 'p' || n WHERE n < 4)
        SELECT * FROM r""",
    "SELECT player_id, tier FROM players",
    "SELECT tier, count(*) FROM players GROUP BY 1",
    "SELECT tier, count(*) FROM events JOIN players USING (player_id) GROUP BY 1",
]


def expected_rows(game):
    return [sorted(game.duck.execute(sql).fetchall(), key=repr) for sql in QUERIES]


def check(game, expected=None, suffix=""):
    for sql, rows in zip(QUERIES, expected or expected_rows(game), strict=True):
        expect_same(sorted(game.galoo.execute(sql + suffix).fetchall(), key=repr), rows, sql + suffix)


def check_changes(game):
    """Each check fills the caches that the next change must update."""
    game.fill()
    check(game)
    before = expected_rows(game)
    ((then,),) = game.galoo.execute("SELECT now()::timestamp::text").fetchall()
    time.sleep(0.01)

    game.append(4, PLAYERS[20:])
    game.galoo.execute("UPDATE players SET tier = tier + 3 WHERE player_id IN ('p1', 'p2', 'p30')")
    game.duck.execute("UPDATE players SET tier = tier + 3 WHERE player_id IN ('p1', 'p2', 'p30')")
    check(game)
    check(game, before, f" AS OF '{then}'")
    game.split()
    check(game)
    game.cluster.cli("forget", "--game", "g", "p12")
    game.duck.execute("DELETE FROM events WHERE player_id = 'p12'; DELETE FROM players WHERE player_id = 'p12'")
    check(game)


def local(binary):
    with running(binary, 1) as cluster:
        game = Game(cluster, replicas=1)
        check_changes(game)
        plan = str(game.galoo.execute(f"EXPLAIN ANALYZE {QUERIES[0]}").fetchall())
        expect("PlayerWindows" in plan and "PlayerOrder" in plan, plan)


def remote(binary):
    """With one replica, every node lacks some shards."""
    with running(binary, 3) as cluster:
        check_changes(Game(cluster, replicas=1))


if __name__ == "__main__":
    run_scenarios(local, remote)
