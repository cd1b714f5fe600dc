#!/usr/bin/env python3
"""Funnels and retention for 1,000,000 players and 30,000,000 events, beside DuckDB and ClickHouse (chDB).

DuckDB reads a Parquet file. ClickHouse reads a MergeTree table that is ordered by player and time, with `windowFunnel`
and `retention`. All three use every core, take turns within each round, and must return the same rows. The first round
warms the caches and does not count. Exits with 1 if a median misses its goal.
"""

import argparse
import json
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Mapping
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import duckdb
import psycopg
from chdb.session import Session
from harness import SETTLED, Figure, Tools, create_game, node, scratch, table
from load_generator import positive_integer
from rounds import ratio, rotated

GAME = "bench"
PLAYERS, EVENTS_PER_PLAYER, ROUNDS = 1_000_000, 30, 5
GOAL_RATIO = 0.5
DAY_MS = 86_400_000
# 2025-01-01 and 2025-01-21
START_MS, COHORT_MS = 1_735_689_600_000, 1_737_417_600_000

Rows = list[tuple[Any, ...]]

# A player has one platform and no two events at one time, because windowFunnel has its own rules for both.
EVENTS = f"""SELECT 'player-' || player AS player_id,
        ({START_MS} + hash(player) % {30 * DAY_MS} + hash(player, n, 1) % 259200 * 10000 + n)::bigint AS ts_ms,
        CASE WHEN draw < 20 THEN 'login' WHEN draw < 45 THEN 'level_start' WHEN draw < 65 THEN 'level_complete'
            WHEN draw < 67 THEN 'purchase' WHEN draw < 85 THEN 'loot' ELSE 'logout' END AS event_type,
        ['android', 'ios', 'windows', 'playstation'][1 + (hash(player, 2) % 4)::int] AS platform,
        (1 + hash(player, n, 3) % 20)::int AS level
    FROM (SELECT player, n, hash(player, n, 4) % 100 AS draw FROM range($players) p (player), range($events) e (n))
    ORDER BY ts_ms"""
# The values of the placeholders in `QUESTIONS`: the conditions of three steps, and the breakdown.
STEPS = {
    "first": "event_type = 'login'",
    "second": "event_type = 'level_complete' AND level >= 5",
    "third": "event_type = 'purchase'",
    "breakdown": "platform",
}


def cohort(start_ms: int) -> dict[str, object]:
    """Returns the values of the placeholders in `RETENTION` for the cohort of one day."""
    end_ms = start_ms + 8 * DAY_MS
    first, last = (datetime.fromtimestamp(time_ms // 1_000, UTC).date() for time_ms in (start_ms, end_ms))
    return {"cohort_ms": start_ms, "cohort_end_ms": end_ms, "cohort": first, "cohort_end": last}


def galoo_funnel(within: str) -> str:
    return f"""SELECT breakdown, step, players FROM analyze_funnel(
        steps => ARRAY[{{first}}, {{second}}, {{third}}], within => {within}, breakdown => {{breakdown}})"""


def clickhouse_funnel(within_ms: int) -> str:
    return f"""SELECT label, step, countIf(reached >= step) FROM (
            SELECT any({{breakdown}}) AS label,
                windowFunnel({within_ms})(toUInt64(ts_ms), {{first}}, {{second}}, {{third}}) AS reached
            FROM bench.events WHERE {{first}} OR {{second}} OR {{third}} GROUP BY player_id
        ) ARRAY JOIN [1, 2, 3] AS step GROUP BY label, step"""


# Without a window, the first login decides, so three hash aggregates suffice.
DUCKDB_FUNNEL = """WITH
    a AS (SELECT player_id, any_value({breakdown}) AS label, min(ts_ms) AS t FROM events WHERE {first} GROUP BY 1),
    b AS (SELECT player_id, label, min(ts_ms) AS t FROM events JOIN a USING (player_id)
        WHERE {second} AND ts_ms > a.t GROUP BY 1, 2),
    c AS (SELECT DISTINCT player_id, label FROM events JOIN b USING (player_id) WHERE {third} AND ts_ms > b.t)
    SELECT label, 1, count(*) FROM a GROUP BY 1 UNION ALL SELECT label, 2, count(*) FROM b GROUP BY 1
    UNION ALL SELECT label, 3, count(*) FROM c GROUP BY 1"""
# With a window, each step continues the latest attempt that has reached the previous one.
DUCKDB_WINDOWED = f"""WITH
    a AS (SELECT player_id, {{breakdown}} AS label, ts_ms AS t FROM events WHERE {{first}}),
    b AS (SELECT e.player_id, label, a.t AS started, ts_ms AS t FROM (FROM events WHERE {{second}}) e
        ASOF JOIN a ON e.player_id = a.player_id AND ts_ms > a.t WHERE ts_ms - a.t <= {3 * DAY_MS}),
    c AS (SELECT e.player_id, label FROM (FROM events WHERE {{third}}) e
        ASOF JOIN b ON e.player_id = b.player_id AND ts_ms > b.t WHERE ts_ms - started <= {3 * DAY_MS})
    SELECT label, 1, count(DISTINCT player_id) FROM a GROUP BY 1
    UNION ALL SELECT label, 2, count(DISTINCT player_id) FROM b GROUP BY 1
    UNION ALL SELECT label, 3, count(DISTINCT player_id) FROM c GROUP BY 1"""

# Of the players who logged in on one day, those who did so on each of the next seven.
COHORT_LOGINS = "event_type = 'login' AND ts_ms >= {cohort_ms} AND ts_ms < {cohort_end_ms}"
COHORT_DAYS = ", ".join(f"intDiv(ts_ms - {{cohort_ms}}, {DAY_MS}) = {day}" for day in range(8))
RETENTION = {
    "Galoo": """SELECT breakdown, period, players FROM analyze_retention(
            start_event => 'login', return_event => 'login', periods => 7,
            from_time => '{cohort}', to_time => '{cohort_end}', breakdown => platform)
        WHERE cohort = '{cohort}' AND period > 0""",
    "DuckDB": f"""WITH days AS (
            SELECT DISTINCT player_id, platform, (ts_ms - {{cohort_ms}}) // {DAY_MS} AS day
            FROM events WHERE {COHORT_LOGINS})
        SELECT platform, day, count(*) FROM days
        WHERE day > 0 AND player_id IN (SELECT player_id FROM days WHERE day = 0) GROUP BY 1, 2""",
    "ClickHouse": f"""SELECT label, period, sum(returned[period + 1]) FROM (
            SELECT any(platform) AS label, retention({COHORT_DAYS}) AS returned
            FROM bench.events WHERE {COHORT_LOGINS} GROUP BY player_id
        ) ARRAY JOIN range(1, 8) AS period GROUP BY label, period""",
}
QUESTIONS = {
    "funnel": {"Galoo": galoo_funnel("NULL"), "DuckDB": DUCKDB_FUNNEL, "ClickHouse": clickhouse_funnel(365 * DAY_MS)},
    "funnel within 3 days": {
        "Galoo": galoo_funnel("'3 days'"),
        "DuckDB": DUCKDB_WINDOWED,
        "ClickHouse": clickhouse_funnel(3 * DAY_MS),
    },
    "retention": RETENTION,
}


def load_duckdb(directory: Path, players: int, events_per_player: int) -> Callable[[str], Rows]:
    """Generates `events.parquet` and `events.ndjson`, in time order as a game would send them."""
    duck = duckdb.connect(config={"temp_directory": str(directory / "duckdb")})
    duck.execute(f"COPY ({EVENTS}) TO '{directory}/events.parquet'", {"players": players, "events": events_per_player})
    duck.execute(f"CREATE VIEW events AS FROM '{directory}/events.parquet'")
    duck.execute(f"COPY (FROM events) TO '{directory}/events.ndjson' (FORMAT json)")
    return lambda sql: duck.execute(sql).fetchall()


def load_clickhouse(session: Session, directory: Path) -> Callable[[str], Rows]:
    session.query("CREATE DATABASE bench")
    session.query("""CREATE TABLE bench.events (player_id String, ts_ms Int64, event_type LowCardinality(String),
        platform LowCardinality(String), level Int32) ENGINE = MergeTree ORDER BY (player_id, ts_ms)""")
    session.query(f"INSERT INTO bench.events SELECT * FROM file('{directory}/events.parquet')")
    session.query("OPTIMIZE TABLE bench.events FINAL")

    def query(sql: str) -> Rows:
        lines = session.query(sql, "JSONCompactEachRow").bytes().splitlines()
        return [(label, int(position), int(count)) for label, position, count in map(json.loads, lines)]

    return query


def with_players(rows: Rows) -> Rows:
    """Omits the rows without players, which only some of the engines return."""
    return [row for row in rows if row[-1]]


def timed(engine: Callable[[str], Rows], template: str) -> tuple[Rows, float]:
    """Returns the sorted rows with at least one player, and the milliseconds that the query took."""
    sql = template.format_map({**STEPS, **cohort(COHORT_MS)})
    started = time.perf_counter()
    rows = engine(sql)
    took_ms = (time.perf_counter() - started) * 1_000
    return sorted(with_players(rows)), took_ms


def compare(question: str, engines: Mapping[str, Callable[[str], Rows]], rounds: int) -> list[Figure]:
    times = {name: Figure(f"{question}, {name}, ms") for name in engines}
    for turn in range(1 + rounds):
        results = {name: timed(engines[name], QUESTIONS[question][name]) for name in rotated(list(engines), turn)}
        for name, (rows, took_ms) in results.items():
            if not rows or rows != results["Galoo"][0]:
                raise SystemExit(f"{question}: {name} returned {rows}, and Galoo {results['Galoo'][0]}")
            if turn > 0:
                times[name].values.append(took_ms)
        print(question, *(f"{name} {took_ms:,.0f} ms" for name, (_, took_ms) in results.items()), sep="; ", flush=True)
    others = [name for name in engines if name != "Galoo"]
    ratios = [ratio(f"{question}, Galoo / {name}", times["Galoo"], times[name], ("<=", GOAL_RATIO)) for name in others]
    return [*times.values(), *ratios]


def run(
    tools: Tools, players: int = PLAYERS, events_per_player: int = EVENTS_PER_PLAYER, rounds: int = ROUNDS
) -> list[Figure]:
    with scratch() as name:
        directory = Path(name)
        engines = {"DuckDB": load_duckdb(directory, players, events_per_player)}
        config = directory / "galoo.toml"
        config.write_text(SETTLED)
        with Session(str(directory / "chdb")) as session, node(tools, name, "--config", str(config)) as server:
            engines["ClickHouse"] = load_clickhouse(session, directory)
            create_game(tools, [server], GAME, shards=8, replicas=1)
            target = ["--addr", server.grpc, "--game", GAME]
            subprocess.run([tools.galoo, "import", *target, directory / "events.ndjson"], check=True)
            with psycopg.connect(f"postgresql://galoo@{server.pg}/{GAME}", autocommit=True) as connection:
                engines["Galoo"] = lambda sql: connection.execute(sql.encode()).fetchall()
                early_rows, early_ms = timed(engines["Galoo"], QUESTIONS["funnel"]["Galoo"])
                if early_rows != timed(engines["DuckDB"], DUCKDB_FUNNEL)[0]:
                    raise SystemExit(f"the funnel during compaction differs from DuckDB's: {early_rows}")
                subprocess.run([tools.galoo, "compact", *target], check=True)
                figures = [figure for question in QUESTIONS for figure in compare(question, engines, rounds)]
    return [*figures, Figure("funnel right after the import, Galoo, ms", [early_ms])]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    parser.add_argument("galoo", help="path of the galoo binary")
    parser.add_argument("--players", type=positive_integer, default=PLAYERS, help="number of players")
    parser.add_argument("--events-per-player", type=positive_integer, default=EVENTS_PER_PLAYER, help="below 10,000")
    parser.add_argument("--rounds", type=positive_integer, default=ROUNDS, help="rounds after the first")
    args = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    tools = Tools(args.galoo, None, None, None)
    sys.exit(1 if table(run(tools, args.players, args.events_per_player, args.rounds)) else 0)


if __name__ == "__main__":
    main()
