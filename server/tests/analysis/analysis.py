"""The analysis functions on real nodes, compared with plain SQL on DuckDB. Usage: analysis.py GALOO SCENARIO ..."""

import json
import math
import time
from datetime import UTC

import duckdb
import oracle
import psycopg
import pyarrow
from adbc_driver_flightsql import dbapi
from questions import COLUMNS, QUESTIONS, THREE, call, generate

from galoo_nodes import expect, expect_equal, run_scenarios, running, wait_until
from galoo_nodes.http_api import Api
from galoo_nodes.sql import connect

PLAYERS = [f"p{number}" for number in range(100)]
DEVICES = [f"device{number}" for number in range(8)]
FUNNEL = THREE | {"within": "'1 day'", "breakdown": "platform"}


def expect_same(actual, expected, subject):
    def is_same(own, other):
        if isinstance(own, float) and other is not None:
            return math.isclose(own, other, rel_tol=1e-6, abs_tol=1e-9)
        return own == other

    expect(expected, f"{subject} has no rows")
    for own, other in zip(actual, expected, strict=False):
        expect(
            len(own) == len(other) and all(map(is_same, own, other, strict=True)),
            f"{subject}: got {own}, expected {other}",
        )
    expect_equal(len(actual), len(expected), f"the rows of {subject}")


class Game:
    """A game in Galoo and its model in DuckDB. Each change is made in both, and no data flows from one to the other."""

    def __init__(self, cluster, replicas):
        self.cluster = cluster
        cluster.cli("game", "create", "g", "--shards", "4", "--groups", "4", "--replicas", str(replicas))
        self.galoo = connect(cluster.nodes[0])
        self.duck = duckdb.connect()
        self.duck.execute("""SET threads = 1; CREATE TABLE events (player_id text, event_time timestamp,
            event_type text, platform text, level bigint, price double, arm text, arrival bigint)""")

    def append(self, seed, ids):
        events = [dict(zip(COLUMNS, event, strict=True)) for event in generate(seed, ids, bursts=3)]
        rows = pyarrow.Table.from_pylist([event | {"arrival": number} for number, event in enumerate(events)])
        self.duck.from_arrow(rows).insert_into("events")
        for event in events:
            event["ts_ms"] = round(event.pop("event_time").replace(tzinfo=UTC).timestamp() * 1000)
        lines = [json.dumps({name: value for name, value in event.items() if value is not None}) for event in events]
        self.cluster.cli("import", "--game", "g", "--source", f"seed{seed}", "-", stdin="\n".join(lines))

    def fill(self):
        """Spreads every player over segments and chunks, and then merges, deletes and erases some events."""
        self.append(1, [*PLAYERS, *DEVICES, "anonymous-3"])
        self.cluster.cli("compact", "--game", "g")
        self.append(2, PLAYERS)
        numbers = "FROM generate_series(0, 69) AS numbers (n)"
        self.galoo.execute(
            f"INSERT INTO state (player_id, family, qualifier, value) SELECT 'p' || n, 's', 'tier', n % 3 {numbers}"
        )
        self.duck.execute(f"CREATE TABLE players AS SELECT 'p' || n AS player_id, n % 3 AS tier {numbers}")

        # The moved events get new sequence numbers. Their players have events of another seed, so none tie.
        for number, device in enumerate(DEVICES):
            self.cluster.cli("alias", "--game", "g", device, f"user{number}")
            self.duck.execute("UPDATE events SET player_id = ? WHERE player_id = ?", [f"user{number}", device])
        self.append(3, [*PLAYERS, *(f"user{number}" for number in range(len(DEVICES)))])
        unmoved = "SELECT count(*) FROM events WHERE player_id LIKE 'device%'"
        wait_until(lambda: self.galoo.execute(unmoved).fetchall() == [(0,)], "the aliases")

        for database in (self.galoo, self.duck):
            database.execute("DELETE FROM events WHERE platform = 'android' AND level = 2")
        self.cluster.cli("forget", "--game", "g", "p11")
        self.duck.execute("DELETE FROM events WHERE player_id = 'p11'; DELETE FROM players WHERE player_id = 'p11'")

    def split(self):
        self.cluster.split(*self.cluster.shards("g")[:2])

    def check(self, connection, questions=QUESTIONS):
        for function, arguments in questions:
            sql = f"SELECT * FROM {call(function, arguments)}"
            expect_same(connection.execute(sql).fetchall(), getattr(oracle, function)(self.duck, **arguments), sql)


def results(binary):
    with running(binary, 1) as cluster:
        game = Game(cluster, replicas=1)
        game.fill()
        game.split()
        game.check(game.galoo)


def clients(binary):
    """Views, parameters, AS OF, HTTP and Flight SQL."""
    with running(binary, 1) as cluster:
        game = Game(cluster, replicas=1)
        game.append(1, PLAYERS)
        game.duck.execute("CREATE TABLE players (player_id text)")
        sql = f"SELECT * FROM {call('funnel', FUNNEL)}"
        before = oracle.funnel(game.duck, **FUNNEL)
        game.galoo.execute(f"CREATE VIEW checkout AS {sql}")
        ((then,),) = game.galoo.execute("SELECT now()::timestamp::text").fetchall()
        time.sleep(0.01)
        game.append(2, PLAYERS)
        expected = oracle.funnel(game.duck, **FUNNEL)
        expect_same(game.galoo.execute("SELECT * FROM checkout").fetchall(), expected, "a view")
        expect_same(game.galoo.execute(f"{sql} AS OF '{then}'").fetchall(), before, "AS OF")

        # A value that looks like SQL stays a value.
        with_values = FUNNEL | {"within": "%s", "from_time": "%s", "filter": "platform IS DISTINCT FROM %s"}
        prepared = f"SELECT * FROM {call('funnel', with_values)}"
        for within, start, platform in [("1 day", None, "') OR true --"), ("1 hour", "2025-03-01", "ios")]:
            written = FUNNEL | {"within": f"'{within}'"}
            if start:
                written |= {"from_time": f"'{start}'", "filter": f"platform IS DISTINCT FROM '{platform}'"}
            rows = game.galoo.execute(prepared, [within, start, platform], prepare=True).fetchall()
            expect_same(rows, oracle.funnel(game.duck, **written), "a prepared statement")

        expect_same(Api(cluster.nodes[0]).sql(sql), expected, "HTTP")
        options = {"adbc.flight.sql.rpc.call_header.database": "g"}
        uri = f"grpc://{cluster.nodes[0].grpc}"
        with dbapi.connect(uri, db_kwargs=options, autocommit=True) as flight, flight.cursor() as cursor:
            cursor.execute(sql)
            expect_same(cursor.fetchall(), expected, "Flight SQL")


def nodes(binary):
    """With one replica, every node lacks some shards."""
    with running(binary, 3) as cluster:
        game = Game(cluster, replicas=1)
        game.fill()
        game.check(game.galoo)
        game.split()
        cluster.cli("compact", "--game", "g")
        game.check(connect(cluster.nodes[2]))

        # A missing shard is an error, never a smaller result.
        holder = next(node for node in cluster.nodes[1:] if any(node.id in s["voters"] for s in cluster.shards("g")))
        cluster.kill(holder)
        game.galoo.execute("SET statement_timeout = '5s'")
        try:
            rows = game.galoo.execute(f"SELECT * FROM {call('funnel', FUNNEL)}").fetchall()
        except psycopg.Error:
            rows = None
        expect_equal(rows, None, "a funnel without one of its shards")


if __name__ == "__main__":
    run_scenarios(results, clients, nodes)
