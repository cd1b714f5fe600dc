"""The queries of `scans.py`. The same text runs in Galoo, DuckDB and ClickHouse.

Four queries each select a time range, one or a few types, both, all events, and results by player. Changing a query
makes the published figures incomparable.
"""

from datetime import UTC, datetime, timedelta

DAYS = 60
# 2026-01-01
END_MS = 1_767_225_600_000
# The custom event types that the rounds take in turn.
CUSTOM_TYPES = range(3, 11)

QUERIES = {
    # A time range
    "a day's players by platform": "SELECT platform, count(DISTINCT player_id) FROM events WHERE {day} GROUP BY 1",
    "a day's events by hour and type": """SELECT date_trunc('hour', event_time), event_type, count(*)
        FROM events WHERE {day} GROUP BY 1, 2""",
    "a week's daily players": """SELECT date_trunc('day', event_time), count(DISTINCT player_id)
        FROM events WHERE {week} GROUP BY 1""",
    "a week's sessions by build": """SELECT build, country, count(DISTINCT session_id)
        FROM events WHERE {week} GROUP BY 1, 2""",
    # One or a few types
    "a custom event by a property": """SELECT a{custom}_kind, count(*), avg(a{custom}_amount)
        FROM events WHERE event_type = 'action_{custom}' GROUP BY 1""",
    "revenue by item": """SELECT item, count(*), sum(price)
        FROM events WHERE event_type = 'purchase' AND {always} GROUP BY 1""",
    "failures by level": """SELECT level, count(*), sum(CASE WHEN event_type = 'level_fail' THEN 1 ELSE 0 END)
        FROM events WHERE event_type IN ('level_complete', 'level_fail') AND {always} GROUP BY 1""",
    "the most used devices": """SELECT device, count(DISTINCT player_id)
        FROM events WHERE event_type = 'login' AND {always} GROUP BY 1 ORDER BY 2 DESC, 1 LIMIT 20""",
    # A time range and types
    "a week's revenue by country": """SELECT country, sum(price)
        FROM events WHERE event_type = 'purchase' AND {week} GROUP BY 1""",
    "a week's level durations": """SELECT level, avg(duration_ms), max(score)
        FROM events WHERE event_type = 'level_complete' AND {week} GROUP BY 1""",
    "a day's most chosen targets": """SELECT a{custom}_target, count(*) FROM events
        WHERE event_type = 'action_{custom}' AND a{custom}_ok AND {day} GROUP BY 1 ORDER BY 2 DESC, 1 LIMIT 20""",
    "a month's daily payers": """SELECT date_trunc('day', event_time), count(DISTINCT player_id)
        FROM events WHERE event_type = 'purchase' AND {month} GROUP BY 1""",
    # All events
    "events by type and country": "SELECT event_type, country, count(*) FROM events WHERE {always} GROUP BY 1, 2",
    "events by day and platform": """SELECT date_trunc('day', event_time), platform, count(*)
        FROM events WHERE {always} GROUP BY 1, 2""",
    "levels by locale": "SELECT locale, avg(level), max(level) FROM events WHERE level > {turn} GROUP BY 1",
    "players by build": "SELECT build, count(DISTINCT player_id) FROM events WHERE {always} GROUP BY 1",
    # By player
    "the largest spenders": """SELECT player_id, round(sum(price) * 100)
        FROM events WHERE event_type = 'purchase' AND {always} GROUP BY 1 ORDER BY 2 DESC, 1 LIMIT 100""",
    "players by their sessions": """SELECT sessions, count(*) FROM (
        SELECT player_id, count(DISTINCT session_id) AS sessions FROM events WHERE {month} GROUP BY 1) p GROUP BY 1""",
    "players by their highest level": """SELECT highest, count(*) FROM (
        SELECT player_id, max(level) AS highest FROM events WHERE level > {turn} GROUP BY 1) p GROUP BY 1""",
    "one player's events by type": "SELECT event_type, count(*) FROM events WHERE player_id = '{player}' GROUP BY 1",
}


def constants(turn: int, player: str) -> dict[str, object]:
    """Returns the values of the placeholders. They differ in each round, so that no cache of results can answer."""
    end = datetime.fromtimestamp(END_MS // 1_000, UTC)

    def literal(time: datetime) -> str:
        return f"TIMESTAMP '{time:%Y-%m-%d %H:%M:%S}'"

    def period(days: int) -> str:
        until = end - timedelta(days=1 + turn * 4 % 29)
        return f"event_time >= {literal(until - timedelta(days=days))} AND event_time < {literal(until)}"

    return {
        "day": period(1),
        "week": period(7),
        "month": period(30),
        "always": f"event_time >= {literal(end - timedelta(days=DAYS, minutes=-turn))}",
        "custom": CUSTOM_TYPES[turn % len(CUSTOM_TYPES)],
        "player": player,
        "turn": turn,
    }
