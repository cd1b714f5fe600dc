"""Repaired columns regain their types, and dead cell names go. Usage: recounts.py GALOO SCENARIO ..."""

import json

import adbc_driver_flightsql.dbapi as flight

from galoo_nodes import expect, expect_equal, run_scenarios, running, wait_until
from galoo_nodes.backups import copy_game
from galoo_nodes.http_api import Api, mutations
from galoo_nodes.sql import Session

LEVELS = {"ann": 2, "bob": 9, "cy": 10, "dee": 100}
ORDERED = [(level,) for level in LEVELS.values()]
ADDRESS = "friend@example.com"


def put(api, player, cells):
    api.call("POST", f"players/{player}/mutate", {"mutations": mutations("put", cells)})


def set_level(api, player, level):
    api.call("POST", "events", {"player_id": player, "event_type": "level_up", "properties": {"level": level}})
    put(api, player, {"stats:level": level})


def levels(session, table):
    return session.run(f"SELECT level FROM {table} WHERE player_id <> 'odd' ORDER BY level")


def wait_for_numbers(session, table):
    wait_until(lambda: levels(session, table) == ORDERED, f"the recount of {table}")
    session.warnings.clear()
    session.check((f"SELECT max(level) FROM {table}", [(100,)]))
    expect_equal(session.warnings, [], f"the warnings about {table}")


def listed(session):
    sql = "SELECT column_name FROM information_schema.columns WHERE table_name = 'players' ORDER BY 1"
    return [name for (name,) in session.run(sql)]


def flight_warnings(node, sql):
    options = {"adbc.flight.sql.rpc.call_header.database": "g"}
    connection = flight.connect(f"grpc://{node.grpc}", db_kwargs=options, autocommit=True)
    with connection, connection.cursor() as cursor:
        cursor.execute(sql)
        return json.loads((cursor.fetch_arrow_table().schema.metadata or {}).get(b"galoo.warnings", "[]"))


def repairs(binary):
    with running(binary, 1) as cluster:
        cluster.cli("game", "create", "g", "--shards", "4")
        session, api = Session(cluster.nodes[0]), Api(cluster.nodes[0])
        for player, level in {**LEVELS, "odd": "tutorial"}.items():
            set_level(api, player, level)
        rollup = "SELECT time_bucket('1 day', event_time) AS day, level, count(*) AS n FROM events GROUP BY 1, 2"
        session.check((f"CREATE ROLLUP by_level AS {rollup}", "CREATE ROLLUP"))
        for table in ("events", "players"):
            expect_equal(levels(session, table), [("2",), ("9",), ("10",), ("100",)], f"the text in {table}")
            for sql in (f"SELECT max(level) FROM {table}", f"SELECT level FROM {table} WHERE level > 'a'"):
                expect('"level"' in flight_warnings(cluster.nodes[0], sql)[0], f"the warning about {sql} over Flight")
        [(before,)] = session.run("SELECT now()::timestamp::text")

        session.check(("DELETE FROM events WHERE level = 'tutorial'", "DELETE 1"))
        put(api, "odd", {"stats:level": 1})
        for table in ("events", "players"):
            wait_for_numbers(session, table)
            expect_equal(flight_warnings(cluster.nodes[0], f"SELECT max(level) FROM {table}"), [], "over Flight")
        session.check(
            ("SELECT level FROM by_level ORDER BY 1", ORDERED),
            (f"SELECT level FROM players WHERE player_id = 'odd' AS OF '{before}'", [("tutorial",)]),
        )

        # A new odd value is never hidden behind the narrow type.
        set_level(api, "odd", "boss")
        for table in ("events", "players"):
            session.check((f"SELECT level FROM {table} WHERE player_id = 'odd'", [("boss",)]))


def dead_names(binary):
    with running(binary, 1) as cluster:
        cluster.cli("game", "create", "g", "--shards", "1")
        session, api = Session(cluster.nodes[0]), Api(cluster.nodes[0])
        put(api, "ann", {"stats:gold": 1, "stats:rank": 3, f"invited:{ADDRESS}": True})
        put(api, "bob", {"stats:gold": 2, "guild:rank": "officer"})
        for start in range(0, 1_200, 200):
            put(api, "bob", {f"mail:{number}": "hello" for number in range(start, start + 200)})
        expect_equal(len(listed(session)), 1_200 + 6, "the columns")

        api.call("POST", "players/bob/mutate", {"mutations": [{"op": "delete_family", "family": "mail"}]})
        put(api, "bob", {"mail:7": "again"})
        cluster.cli("forget", "--game", "g", "ann")
        wait_until(lambda: listed(session) == ["7", "gold", "guild:rank", "player_id"], "the removal of dead names")
        session.check(
            (f'SELECT rank, "{ADDRESS}", "mail:8" FROM players', [(None, None, None)]),
            ('SELECT "guild:rank", "7" FROM players', [("officer", "again")]),
            ("SELECT absent FROM players", "42703"),
            ("UPDATE players SET rank = 5 WHERE true", "UPDATE 1"),
            ("SELECT family FROM state WHERE qualifier = 'rank' AND value = '5'", [("stats",)]),
        )


def faults(binary):
    with running(binary, 4) as cluster:
        cluster.cli("game", "create", "g", "--shards", "2", "--groups", "2")
        session, api = Session(cluster.nodes[0]), Api(cluster.nodes[0])
        for player, level in {**LEVELS, "odd": "tutorial"}.items():
            set_level(api, player, level)
        put(api, "odd", {f"invited:{ADDRESS}": True})
        cluster.split(*cluster.shards("g"))
        copy_game(cluster)
        cluster.kill(cluster.nodes[3])

        for game in ("g", "copy"):
            cluster.cli("forget", "--game", game, "odd")
        for game in ("g", "copy"):
            for node in cluster.nodes[:3]:
                session = Session(node, game)
                for table in ("events", "players"):
                    wait_for_numbers(session, table)
                wait_until(lambda reader=session: listed(reader) == ["level", "player_id"], "the name's removal")
                session.check((f'SELECT count("{ADDRESS}") FROM players', [(0,)]))


if __name__ == "__main__":
    run_scenarios(repairs, dead_names, faults)
