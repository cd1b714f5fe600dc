"""Definitions that precede their events, and mistyped values. Usage: mistyped.py GALOO SCENARIO ..."""

import json
import random
import socket

from galoo_nodes import NO_BALANCER, expect, expect_equal, run_scenarios, running, wait_until
from galoo_nodes.backups import copy_game
from galoo_nodes.http_api import Api, mutations
from galoo_nodes.sql import Session

ROLLUP = """CREATE ROLLUP daily AS SELECT time_bucket('1 day', event_time) AS day, sum(price) AS revenue
    FROM events GROUP BY 1"""
SECRET = "whsec_ZXhhbXBsZS1rZXktZG8tbm90LXVzZS1pdA=="
MISSING = 'no event has property "price" yet'


def buy(session, player, price):
    insert = "INSERT INTO events (player_id, event_time, event_type, properties) VALUES (%s, now(), 'purchase', %s)"
    expect_equal(session.run(insert, player, json.dumps({"price": price})), "INSERT 0 1", "a purchase")


def check(session, sql, expected, warning=None):
    """Checks a statement's result, and that its only warning contains `warning`."""
    session.warnings.clear()
    session.check((sql, expected))
    expect_equal(len(session.warnings), 1 if warning else 0, f"the warnings {session.warnings} of {sql}")
    expect(all(warning in text for text in session.warnings), f"{sql}: {session.warnings}")


def verify(cluster, game="g"):
    expect_equal(cluster.cli("rollup", "verify", "--game", game, "daily")["different"], 0, "differing buckets")


def lifecycle(binary):
    # The test needs the alert's state but not its notifications, so its port accepts no connections.
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        hook = f"http://127.0.0.1:{reserved.getsockname()[1]}/hook"
        with running(binary, 1, config=f'webhook_allow = ["{hook}"]\n{NO_BALANCER}') as cluster:
            cluster.cli("game", "create", "g", "--shards", "2")
            define_and_read(cluster, Session(cluster.nodes[0]), hook)


def define_and_read(cluster, session, hook):
    alert = f"""CREATE ALERT rich WHEN (SELECT sum(price) > 12 FROM events WHERE price > 0) EVERY '100 ms'
        TO WEBHOOK '{hook}' WITH (secret = '{SECRET}')"""
    check(session, ROLLUP, "CREATE ROLLUP", MISSING)
    check(session, "CREATE VIEW total AS SELECT sum(price) AS revenue FROM events", "CREATE VIEW", MISSING)
    check(session, "CREATE GAME METRICS WITH (price = 'price')", "CREATE GAME METRICS", MISSING)
    check(session, alert, "CREATE ALERT", MISSING)
    check(session, "SELECT revenue FROM daily", [], MISSING)
    check(session, "SELECT revenue FROM total", [(None,)], MISSING)
    check(session, "SELECT price FROM events", "42703")

    reads = [f"SELECT sum(revenue) FROM {table}" for table in ["daily", "total", "daily_revenue"]]
    buy(session, "ann", 5)
    for sql in reads:
        check(session, sql, [(5,)])
    buy(session, "bob", "free")
    buy(session, "cid", 7.5)
    for sql in reads[:2]:
        check(session, sql, [(12.5,)], '1 mistyped value of property "price"')
    check(session, "SELECT revenue, unconverted FROM daily_revenue", [(12.5, 1)])
    check(session, "SELECT sum(price) FROM events", [(12.5,)], "declare --game GAME price float")
    wait_until(lambda: session.run("SELECT state FROM galoo.alerts") == [("firing",)], "the alert")
    expect_equal(session.run("SELECT ts FROM galoo.alert_history WHERE state = 'failing'"), [], "failed evaluations")
    response = Api(cluster.nodes[0]).call("POST", "sql", {"query": reads[0]})
    expect_equal((response["rows"], len(response["warnings"])), ([[12.5]], 1), "over HTTP")

    # The stored version takes over once it has been rebuilt for the fraction.
    verify(cluster)
    status = "SELECT type_change FROM galoo.rollups WHERE table_name = 'daily'"
    wait_until(lambda: "read as null" in str(session.run(status)), "the rebuild")
    check(session, reads[0], [(12.5,)], "1 mistyped value")
    verify(cluster)

    session.check(("DELETE FROM events WHERE price = 'free'", "DELETE 1"))
    for sql in reads:
        check(session, sql, [(12.5,)])


def faults(binary):
    with running(binary, 4) as cluster:
        cluster.cli("game", "create", "g", "--shards", "4", "--groups", "4")
        session = Session(cluster.nodes[0])
        check(session, ROLLUP, "CREATE ROLLUP", MISSING)
        for number in range(20):
            buy(session, f"p{number}", "free" if number % 5 == 0 else 10)

        def is_counted(reader, count):
            reader.warnings.clear()
            reader.check(("SELECT sum(revenue) FROM daily", [(160,)]))
            return f" {count} mistyped values" in str(reader.warnings)

        wait_until(lambda: is_counted(session, 4), "the count")
        cluster.split(*cluster.shards("g")[:2])
        wait_until(lambda: is_counted(session, 4), "the count after a split")
        verify(cluster)
        cluster.cli("forget", "--game", "g", "p0")
        wait_until(lambda: is_counted(session, 3), "the count after an erasure")

        copy_game(cluster)
        copy = Session(cluster.nodes[1], "copy")
        wait_until(lambda: is_counted(copy, 3), "the count after a restore")

        cluster.kill(cluster.nodes[3])
        other = Session(cluster.nodes[2])
        wait_until(lambda: is_counted(other, 3), "the count without a node")


# Queries with numeric results. {rows} is `events` or `players`, without the player who has the odd value.
NUMERIC = [
    "SELECT min(level), max(level), sum(level), avg(level) FROM {rows}",
    "SELECT player_id FROM {rows} AND level >= 5 ORDER BY 1",
    "SELECT player_id, level FROM {rows} AND level BETWEEN 3 AND 60 ORDER BY level, 1",
    "SELECT count(*) FROM {rows} AND (level IN (2, 9, 10) OR level = 100)",
    "SELECT level / 2, level + 1, -level FROM {rows} ORDER BY player_id",
    "SELECT count(*) FROM {rows} AND level > length(player_id)",
    "SELECT max(highest) FROM (SELECT greatest(level, 10) AS highest FROM {rows}) AS t",
    "SELECT player_id, max(level) OVER (ORDER BY player_id) FROM {rows} ORDER BY 1",
]
ODD_VALUES = ["tutorial", "", True, {"stage": 3}, [1, 2]]


def set_level(api, player, level):
    """Writes a value as a property and as a cell."""
    api.call("POST", "events", {"player_id": player, "event_type": "level_up", "properties": {"level": level}})
    api.call("POST", f"players/{player}/mutate", {"mutations": mutations("put", {"stats:level": level})})


def odd_values(binary):
    with running(binary, 1) as cluster:
        for seed, odd in enumerate(ODD_VALUES):
            game, rng = f"g{seed}", random.Random(seed)
            cluster.cli("game", "create", game, "--shards", "2")
            session, api = Session(cluster.nodes[0], game), Api(cluster.nodes[0], game)
            for number, level in enumerate([2, 9, 10, 100, *(rng.randrange(200) for _ in range(6))]):
                set_level(api, f"p{number}", level + (0.5 if seed % 2 and number > 5 else 0))
            tables = [f"{table} WHERE player_id <> 'odd'" for table in ("events", "players")]
            queries = [query.format(rows=rows) for rows in tables for query in NUMERIC]
            before = [session.run(query) for query in queries]
            expect(all(isinstance(rows, list) and rows for rows in before), f"the results {before}")

            set_level(api, "odd", odd)
            for query, rows in zip(queries, before, strict=True):
                check(session, query, rows, '"level"')


def mixed_cells(binary):
    with running(binary, 1) as cluster:
        cluster.cli("game", "create", "g", "--shards", "2")
        cluster.cli("index", "declare", "--game", "g", "by_level", "--column", "stats:level")
        session, api = Session(cluster.nodes[0]), Api(cluster.nodes[0])
        for player, level in {"ann": 2, "bob": 10, "cy": 100, "dee": "7", "eve": "boss"}.items():
            set_level(api, player, level)
        for table in ("events", "players"):
            check(session, f"SELECT player_id FROM {table} WHERE level BETWEEN 5 AND 9", [("dee",)], '"level"')
            check(session, f"SELECT level FROM {table} WHERE level = 'boss'", [("boss",)])
            check(session, f"DELETE FROM {table} WHERE level < '5'", "42804")
            session.check((f"SELECT count(*) FROM {table}", [(5,)]))
            check(session, f"SELECT level FROM {table} ORDER BY level", [("2",), ("7",), ("10",), ("100",), ("boss",)])
            response = api.call("POST", "sql", {"query": f"SELECT player_id FROM {table} WHERE level > 'a'"})
            expect("sorts after" in response["warnings"][0], f"the warning over HTTP: {response}")

            session.check(
                (f"CREATE VIEW best_{table} AS SELECT max(level) AS best FROM {table}", "CREATE VIEW"),
                (f"SELECT best, sum(level) FROM best_{table}, {table} GROUP BY 1", [(100, 119)]),
                (f"CREATE TABLE top_{table} AS SELECT max(level) AS best FROM {table}", "SELECT 1"),
                (f"SELECT best FROM top_{table}", [(100,)]),
                (f"DELETE FROM {table} WHERE level || '' > 'a'", "DELETE 1"),
                (f"DELETE FROM {table} WHERE level < 5", "DELETE 1"),
                (f"SELECT min(level) FROM {table}", [(7,)]),
            )
        session.check(
            ("UPDATE events SET level = 8 WHERE player_id = 'dee'", "UPDATE 1"),
            ("SELECT jsonb_typeof(properties -> 'level') FROM events WHERE player_id = 'dee'", [("number",)]),
        )


def migration(binary):
    with running(binary, 1) as cluster:
        cluster.cli("game", "create", "g", "--shards", "2")
        session, api = Session(cluster.nodes[0]), Api(cluster.nodes[0])
        for player, name in {"ann": "Ann", "bob": "B\0b"}.items():
            save = mutations("put", {"save:data": {"gold": 120, "name": name}})
            api.call("POST", f"players/{player}/mutate", {"mutations": save})
        migrate = """UPDATE players SET "wallet:gold" = data::jsonb -> 'gold'
            WHERE data IS JSON OBJECT AND pg_input_is_valid(data, 'jsonb') AND data::jsonb ? 'gold'"""
        session.check(
            (migrate, "UPDATE 1"),
            ("UPDATE players SET gold = gold + 1 WHERE player_id = 'ann'", "UPDATE 1"),
            ("SELECT gold FROM players ORDER BY player_id", [(121,), (None,)]),
        )


if __name__ == "__main__":
    run_scenarios(lifecycle, faults, odd_values, mixed_cells, migration)
