"""Computes the game metrics of `dashboards.py` in DuckDB, from the generated events and the scheduled changes alone."""

import math
from collections.abc import Iterator, Sequence
from datetime import datetime
from pathlib import Path
from typing import Any

import duckdb
from dashboards_traffic import Traffic
from reference_game import BATCH_EVENTS, pieces
from soak_http import Client

Rows = list[Sequence[Any]]

FIELDS = {"player_id": "TEXT", "event_type": "TEXT", "event_time_ms": "BIGINT"}
PROPERTIES = {
    **dict.fromkeys(["session_id", "platform", "country", "item"], "TEXT"),
    **{"level": "BIGINT", "score": "BIGINT", "price": "DOUBLE"},
}
RETENTION_DAYS = [1, 3, 7, 14, 28]
RETAINED = ", ".join(
    f"""CASE WHEN cohort + INTERVAL {days + 1} DAY <= now() AT TIME ZONE 'UTC'
        THEN 100 * count(*) FILTER (day = cohort + INTERVAL {days} DAY) / count(DISTINCT player_id) END"""
    for days in RETENTION_DAYS
)
VIEWS = """
CREATE VIEW sent AS SELECT *, epoch_ms(event_time_ms // 86400000 * 86400000) AS day FROM events;
CREATE VIEW visible AS FROM sent WHERE NOT is_erased;
CREATE TABLE days AS SELECT *, min(day) OVER (PARTITION BY player_id) AS cohort
FROM (SELECT DISTINCT player_id, day, platform, country FROM visible);
"""

# A query of Galoo, and the query of DuckDB that must return the same rows in the same order. An erasure removes the
# player from the rollups by player (`visible`), and leaves the totals of items and levels as they are (`sent`).
CHECKS = {
    "daily players": (
        "SELECT day, players, new_players, players_of_7_days, players_of_30_days FROM daily_players ORDER BY 1",
        """SELECT today, count(*) FILTER (day = today), count(*) FILTER (day = today AND cohort = today),
            count(DISTINCT player_id) FILTER (day > today - INTERVAL 7 DAY), count(DISTINCT player_id)
        FROM (SELECT DISTINCT day AS today FROM days) JOIN days ON day BETWEEN today - INTERVAL 29 DAY AND today
        GROUP BY 1 ORDER BY 1""",
    ),
    # A player of the reference game has one platform and one country.
    "segments": (
        """SELECT day, platform, country, sum(players), sum(new_players) FROM daily_segments WHERE players > 0
        GROUP BY 1, 2, 3 ORDER BY 1, 2, 3""",
        "SELECT day, platform, country, count(*), count(*) FILTER (day = cohort) FROM days GROUP BY ALL ORDER BY ALL",
    ),
    "retention": (
        f"SELECT cohort, players, {', '.join(f'day_{days}' for days in RETENTION_DAYS)} FROM retention ORDER BY 1",
        f"SELECT cohort, count(DISTINCT player_id), {RETAINED} FROM days GROUP BY 1 ORDER BY 1",
    ),
    "revenue": (
        "SELECT day, purchases, payers, revenue FROM daily_revenue ORDER BY 1",
        """SELECT day, count(price), count(DISTINCT player_id) FILTER (price IS NOT NULL), coalesce(sum(price), 0)
        FROM visible GROUP BY 1 ORDER BY 1""",
    ),
    # Every generated session is short and keeps its logout, so no session ends by a gap.
    "sessions": (
        "SELECT day, sessions, seconds FROM daily_sessions ORDER BY 1",
        """WITH marked AS (
            SELECT *, event_type = 'login' OR lag(event_type, 1, 'logout') OVER player = 'logout' AS is_start
            FROM visible WINDOW player AS (PARTITION BY player_id ORDER BY event_time_ms, seq)
        ), numbered AS (
            SELECT *, count(*) FILTER (is_start) OVER (PARTITION BY player_id ORDER BY event_time_ms, seq) AS session
            FROM marked
        ), sessions AS (
            SELECT min(day) AS day, max(event_time_ms) - min(event_time_ms) AS length_ms
            FROM numbered GROUP BY player_id, session
        )
        SELECT day, count(*), sum(length_ms) / 1000 FROM sessions GROUP BY 1 ORDER BY 1""",
    ),
    "minutes": (
        "SELECT minute, events, players FROM metric_minutes WHERE events > 0 ORDER BY 1",
        """SELECT strftime(epoch_ms(event_time_ms), '%Y-%m-%dT%H:%M:00Z'), count(*), count(DISTINCT player_id)
        FROM visible GROUP BY 1 ORDER BY 1""",
    ),
    "funnel": (
        "SELECT step, players FROM funnel ORDER BY 1",
        """WITH one AS (
            SELECT player_id, min(event_time_ms) AS reached_ms FROM visible WHERE event_type = 'login' GROUP BY 1
        ), two AS (
            SELECT player_id, min(event_time_ms) AS reached_ms FROM one JOIN visible USING (player_id)
            WHERE event_type = 'level_start' AND event_time_ms >= one.reached_ms GROUP BY 1
        )
        SELECT 1, count(*) FROM one UNION ALL SELECT 2, count(*) FROM two
        UNION ALL SELECT 3, count(DISTINCT player_id) FROM two JOIN visible USING (player_id)
        WHERE event_type = 'purchase' AND event_time_ms >= reached_ms ORDER BY 1""",
    ),
    "best scores": (
        "SELECT rank, player_id, score FROM leaderboard ORDER BY rank, player_id LIMIT 10",
        """SELECT rank() OVER (ORDER BY max(score) DESC), player_id, max(score) FROM visible WHERE score IS NOT NULL
        GROUP BY player_id ORDER BY 1, 2 LIMIT 10""",
    ),
    "items": (
        "SELECT day, item, revenue FROM item_revenue ORDER BY 1, 2",
        "SELECT day, item, sum(price) FROM sent WHERE event_type = 'purchase' GROUP BY ALL ORDER BY ALL",
    ),
    "levels": (
        "SELECT level, starts, fails, completions FROM levels ORDER BY 1",
        """SELECT level, count(*) FILTER (event_type = 'level_start'), count(*) FILTER (event_type = 'level_fail'),
            count(*) FILTER (event_type = 'level_complete')
        FROM sent WHERE starts_with(event_type, 'level_') GROUP BY 1 ORDER BY 1""",
    ),
}


def expected(history: Iterator[bytes], traffic: Traffic, directory: Path) -> dict[str, Rows]:
    """Returns the rows of each check."""
    with duckdb.connect(directory / "record.duckdb") as duck:
        columns = ", ".join(f"{name} {kind}" for name, kind in (FIELDS | PROPERTIES).items())
        duck.execute(f"CREATE TABLE events ({columns}, seq DOUBLE, is_erased BOOLEAN)")

        def load(lines: Iterator[bytes], selected: str, types: dict[str, str]) -> int:
            """Appends events, numbered from 1 in the order of arrival, and returns the number of the last."""
            count = "SELECT count(*) FROM events"
            for piece in pieces(lines, directory):
                duck.execute(f"""INSERT INTO events SELECT {selected}, ({count}) + row_number() OVER (), false
                    FROM read_ndjson('{piece}', columns = {types})""")
            return int(duck.execute(count).fetchall()[0][0])

        history_events = load(history, "*", FIELDS | PROPERTIES)
        live = (line for index in range(len(traffic.batches)) for line in traffic.body(index).splitlines(keepends=True))
        nested = f"STRUCT({', '.join(f'{name} {kind}' for name, kind in PROPERTIES.items())})"
        load(live, "* EXCLUDE (properties), properties.*", FIELDS | {"properties": nested})

        for change in traffic.changes:
            # An updated event counts as a new arrival, which decides the order of events with the same time.
            seq = history_events + (change.after + 1) * BATCH_EVENTS + 0.5
            sql = change.sql or f"UPDATE events SET is_erased = true WHERE player_id = '{change.player}'"
            duck.execute(f"{sql.replace(' SET ', f' SET seq = {seq}, ')} AND seq <= {seq} AND NOT is_erased")

        duck.execute(VIEWS)
        return {name: list(duck.execute(sql).fetchall()) for name, (_, sql) in CHECKS.items()}


def is_same(found: object, wanted: object) -> bool:
    if isinstance(wanted, datetime):
        return found == wanted.isoformat()
    if isinstance(wanted, float) and isinstance(found, int | float):
        # A sum of floats depends on the order of its terms.
        return math.isclose(found, wanted, abs_tol=1e-6)
    return found == wanted


def actual(client: Client) -> dict[str, Rows]:
    return {name: client.sql(sql) for name, (sql, _) in CHECKS.items()}


def differences(actual_rows: dict[str, Rows], expected_rows: dict[str, Rows]) -> Iterator[str]:
    """Describes the first difference of each check that fails."""
    for name, wanted in expected_rows.items():
        found = actual_rows[name]
        for row, wanted_row in zip(found, wanted, strict=False):
            if not all(is_same(*values) for values in zip(row, wanted_row, strict=True)):
                yield f"{name}: Galoo has {row}, and DuckDB {wanted_row}"
                break
        else:
            if not wanted or len(found) != len(wanted):
                yield f"{name}: Galoo has {len(found)} rows, and DuckDB {len(wanted)}"
