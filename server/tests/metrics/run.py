"""The game metrics on real nodes. Usage: run.py GALOO SCENARIO ..."""

import contextlib
import datetime
import decimal
import json
import math
import random
import re
import time
from pathlib import Path

import duckdb
import psycopg

from galoo_nodes import expect, expect_equal, run_scenarios, running, wait_until
from galoo_nodes.backups import copy_game
from galoo_nodes.faults import outage
from galoo_nodes.sql import connect

CREATE = """CREATE GAME METRICS WITH (time_zone = 'Europe/Berlin', country = 'country', platform = 'platform',
    build = 'build', campaign = 'campaign', passive = 'gift, refund', exclude = 'tester OR player_id LIKE ''qa-%''',
    session_max = '2 hours', price = 'price', refund = 'refund', currency = 'usd', price_currency = 'currency',
    rates = 'fx', item = 'item', level = 'level', score = 'score', funnel = 'login, level_start, purchase',
    funnel_window = '6 days')"""
FX = [
    "CREATE TABLE fx (currency text, valid_from date, rate double precision)",
    "INSERT INTO fx VALUES ('JPY', '2025-03-20', 0.0067), ('JPY', '2025-03-31', 0.007), ('EUR', '2025-01-01', 1.1)",
]
ORACLE = (Path(__file__).parent / "oracle.sql").read_text()
VIEWS = re.findall(r"CREATE VIEW want_(\w+)", ORACLE)
# The views that have a summary or a native form of their own.
CORE = ["daily_segments", "cohort_segments", "value_segments", "player_lifetimes", "concurrent_players", "sessions"]
CORE += ["metric_minutes"]
# The views whose rollups name no player. They keep a forgotten player's contribution until they are rebuilt.
ANONYMOUS = [view for view in VIEWS if view.startswith(("item", "level"))]
# The columns that are `timestamptz`. The oracle has their times in UTC.
INSTANTS = {"minute", "started", "ended", "first_event", "last_event"}
RANGES = [
    "SELECT * FROM {}concurrent_players WHERE minute >= '2025-03-30 00:20:00'",
    "SELECT player_id, started, ended, events FROM {}sessions WHERE started >= '2025-03-30 00:20:00'",
    "SELECT * FROM {}daily_segments WHERE day BETWEEN '2025-03-29' AND '2025-03-31' AND country = 'DE'",
    "SELECT * FROM {}daily_sessions WHERE day >= '2025-03-30' AND day < '2025-04-02'",
]
COLUMNS = """{player_id: 'text', ts_ms: 'bigint', event_type: 'text', country: 'text', platform: 'text',
    build: 'bigint', campaign: 'text', tester: 'boolean', price: 'double', currency: 'text', item: 'text',
    level: 'bigint', score: 'bigint'}"""
MINUTE_MS = 60_000
DAY_MS = 86_400_000
# Midnight UTC before Berlin's clocks go forward on 2025-03-30.
CHANGE_MS = 1_743_292_800_000
TYPES = [
    "login",
    "login",
    "logout",
    "logout",
    "level_start",
    "level_fail",
    "level_complete",
    "purchase",
    "refund",
    "gift",
]


class Game:
    """A game, and the same events in DuckDB."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.rng = random.Random(79)
        self.times = set()
        self.duck = duckdb.connect()
        self.duck.execute("""CREATE TABLE events (player_id text, event_time timestamp, event_type text, country text,
            platform text, build bigint, campaign text, tester boolean, price double, currency text, item text,
            level bigint, score bigint)""")
        self.connection = connect(cluster.nodes[0])
        for sql in FX:
            self.run_on_both(sql)
        self.duck.execute(ORACLE)

    def run_on_both(self, sql):
        self.connection.execute(sql)
        self.duck.execute(sql)

    def event(self, player, time_ms):
        rng = self.rng
        while time_ms in self.times:
            time_ms += 1
        self.times.add(time_ms)
        event = {
            "player_id": player,
            "ts_ms": time_ms,
            "event_type": rng.choice(TYPES + ["play"] * rng.choice([0, 30])),
        }
        optional = {
            "country": ["DE", "JP"],
            "platform": ["ios", "android"],
            "build": [9, 10],
            "campaign": ["o'spring"],
            "tester": [False, False, True],
            "score": range(1000),
        }
        event |= {name: rng.choice(values) for name, values in optional.items() if rng.random() < 0.15}
        if event["event_type"] in ("purchase", "refund"):
            event["price"] = rng.choice([4.99, 0.99, 500.0, 500.0, -4.99, None])
            event["currency"] = rng.choice(["USD", "jpy", "JPY", "EUR", "XXX", None])
            event["item"] = rng.choice(["gem", "pass"])
        if event["event_type"].startswith("level_"):
            event["level"] = rng.randrange(3)
        return event

    def play(self, visits):
        """Adds visits on random days, so most are late. They start near local midnight or the change of the clocks."""
        rng = self.rng
        players = [f"p{n}" for n in range(16)] + [f"device{n}" for n in range(3)] + ["qa-1", "anonymous-7"]
        events = []
        for _ in range(visits):
            player = rng.choice(players)
            day = rng.choice([rng.randrange(-2, 3), rng.randrange(-20, 20), rng.randrange(-20, 20)])
            time_ms = (
                CHANGE_MS + (30_000 if rng.random() < 0.02 else day) * DAY_MS + rng.randrange(-200, 60) * MINUTE_MS
            )
            for _ in range(rng.randrange(1, 12)):
                time_ms += rng.choice([1, 25, 25, 29, 31, 70]) * MINUTE_MS + rng.randrange(1000)
                events.append(self.event(player, time_ms))
        path = self.cluster.scratch / f"events-{len(self.times)}.ndjson"
        path.write_text("".join(json.dumps(event) + "\n" for event in events))
        self.cluster.cli("import", "--game", "g", str(path))
        rows = f"SELECT * REPLACE (epoch_ms(ts_ms) AS ts_ms) FROM read_json('{path}', columns = {COLUMNS})"
        self.duck.execute(f"INSERT INTO events {rows}")

    def alias(self, *numbers):
        """Makes each device an alias, or repeats that, and waits until all its events have moved."""
        for number in numbers:
            self.cluster.cli("alias", "--game", "g", f"device{number}", f"p{number}")
            self.duck.execute(f"UPDATE events SET player_id = 'p{number}' WHERE player_id = 'device{number}'")
            left = f"SELECT count(*) FROM events WHERE player_id = 'device{number}'"
            wait_until(lambda left=left: self.connection.execute(left).fetchall() == [(0,)], "the move")

    def await_summaries(self):
        """Waits until every shard's summary is current. A query for days without rows then reads nothing."""

        def reads_nothing():
            plan = analyze(self.connection, "SELECT * FROM metric_totals WHERE day >= '2200-01-01'")
            return "metric totals" in plan and read_bytes(plan) == 0

        wait_until(reads_nothing, "the summaries", poll_seconds=0.3)

    def split(self):
        self.cluster.split(self.cluster.shards("g")[0])

    def check(self, step, views, ranges=()):
        for sql in [f"SELECT * FROM {{}}{view}" for view in views] + list(ranges):
            found = sorted(map(plain, self.connection.execute(sql.format("")).fetchall()), key=sort_key)
            wanted = sorted(map(plain, with_instants(self.duck.execute(sql.format("want_")))), key=sort_key)
            expect(wanted, f"{sql} has no rows")
            for row, wanted_row in zip(found, wanted, strict=False):
                is_equal = len(row) == len(wanted_row) and all(map(is_close, row, wanted_row, strict=True))
                expect(is_equal, f"{sql} {step}: found {row}, expected {wanted_row}")
            expect_equal(len(found), len(wanted), f"the number of rows of {sql} {step}")


def with_instants(cursor):
    """Returns the rows of the oracle, with the zone in the columns of `INSTANTS`."""
    names = [name for name, *_ in cursor.description]
    return [
        [
            value.replace(tzinfo=datetime.UTC) if name in INSTANTS else value
            for name, value in zip(names, row, strict=True)
        ]
        for row in cursor.fetchall()
    ]


def plain(row):
    return [float(value) if isinstance(value, int | decimal.Decimal) else value for value in row]


def sort_key(row):
    return [f"{round(value, 4) + 0.0:020.4f}" if isinstance(value, float) else str(value) for value in row]


def is_close(found, wanted):
    if isinstance(found, float) and isinstance(wanted, float):
        return math.isclose(found, wanted, rel_tol=1e-9, abs_tol=1e-6)
    return found == wanted


def created(cluster, *options):
    cluster.cli("game", "create", "g", "--shards", "3", "--groups", "3", *options)
    game = Game(cluster)
    game.play(80)
    game.connection.execute(CREATE)
    return game


def oracle(binary):
    with running(binary, 1) as cluster:
        game = created(cluster)
        settings = game.connection.execute("SELECT time_zone, currency, build, build_sql, active FROM game_metrics")
        expect_equal(settings.fetchall(), [("Europe/Berlin", "usd", "build", 'CAST("build" AS TEXT)', None)], "options")
        game.split()
        cluster.cli("compact", "--game", "g")
        game.await_summaries()
        game.play(60)
        game.alias(0, 1)
        game.check("after a split, late events and aliases", VIEWS, RANGES)
        game.run_on_both("DELETE FROM events WHERE event_type IN ('logout', 'purchase') AND score IS NOT NULL")
        game.check("after a deletion", ["daily_segments", "concurrent_players"])


def faults(binary):
    with running(binary, 4) as cluster:
        game = created(cluster)
        game.check("before materialization", VIEWS, RANGES)
        cluster.cli("compact", "--game", "g")
        for aliases in [(), (0,), (0, 1), (0, 1, 2)]:
            game.await_summaries()
            game.play(40)
            game.alias(*aliases)
            game.check(f"with the aliases {aliases}", CORE, RANGES)
        game.run_on_both("DELETE FROM events WHERE event_type = 'login' AND country = 'JP'")
        game.check("after a deletion", VIEWS, RANGES)
        game.split()
        cluster.cli("forget", "--game", "g", "p5")
        game.duck.execute("DELETE FROM events WHERE player_id = 'p5'")
        with outage(cluster, cluster.nodes[3], compare="g"):
            game.play(40)
            game.alias(0, 1, 2)
            personal = [view for view in VIEWS if view not in ANONYMOUS]
            game.check("after a split and an erasure, with a dead node", personal, RANGES)

            def omits_the_forgotten_player():
                with contextlib.suppress(AssertionError):
                    game.check("during a rebuild", ANONYMOUS)
                    return True
                return False

            game.run_on_both("DELETE FROM events WHERE event_type = 'login' AND country = 'JP'")
            wait_until(omits_the_forgotten_player, "the rebuild that a deletion starts", poll_seconds=1)
            game.check("after a rebuild, with a dead node", VIEWS, RANGES)

        game.connection = connect(cluster.nodes[3])
        game.check("after a restart", CORE, RANGES)

        copy_game(cluster)
        game.connection = connect(cluster.nodes[0], "copy")
        game.check("in a restored game", CORE, RANGES)


def analyze(connection, sql):
    return str(connection.execute(f"EXPLAIN ANALYZE {sql}").fetchall())


def read_bytes(plan):
    """Returns the bytes of events, cells and summaries that an analyzed plan has read."""
    units = {"": 1, "K": 1e3, "M": 1e6}
    return sum(float(number) * units[unit] for number, unit in re.findall(r"bytes_read=([\d.]+) ?([KM]?)", plan))


def cost(binary):
    """Two games have the same last week, and one has 30 times the history. A dashboard reads as much in both."""
    today = datetime.datetime.fromtimestamp(time.time(), datetime.UTC).date()
    dashboard = [
        f"SELECT * FROM {view} WHERE {column} >= '{today - datetime.timedelta(days=3)}'"
        for view, column in [("daily_segments", "day"), ("retention", "cohort"), ("concurrent_players", "minute")]
    ]
    with running(binary, 1) as cluster:

        def reads(game):
            with psycopg.connect(f"postgresql://galoo@{cluster.nodes[0].address('pg')}/{game}") as connection:
                return [read_bytes(analyze(connection, sql)) for sql in dashboard]

        def is_independent():
            return all(0 < long <= 1.5 * short for short, long in zip(reads("short"), reads("long"), strict=True))

        for game, days in [("short", 7), ("long", 210)]:
            cluster.cli("game", "create", game, "--shards", "1")
            with connect(cluster.nodes[0], game) as connection:
                connection.execute(f"""INSERT INTO events (player_id, event_time, event_type)
                    SELECT 'p' || n, date '{today}' - day * interval '1 day' + n * interval '7 minutes', 'play'
                    FROM generate_series(1, 20) AS n, generate_series(1, {days}) AS day""")
                connection.execute("CREATE GAME METRICS WITH (time_zone = 'UTC')")
            cluster.cli("compact", "--game", game)
        wait_until(is_independent, "the summaries", poll_seconds=0.3)

        # The first reads after a restart use the stored summaries.
        before = reads("long")
        expect_equal(cluster.stop(cluster.nodes[0]), 0, "the exit code")
        cluster.restart(cluster.nodes[0])
        expect_equal(reads("long"), before, "the reads after a restart")


if __name__ == "__main__":
    run_scenarios(oracle, faults, cost)
