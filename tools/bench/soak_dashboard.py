"""The requests of the console's overview for its default range of 30 days.

The statements follow console/src/overview/queries.ts and console/src/state/range.ts.
"""

import time
from collections.abc import Callable
from datetime import UTC, datetime
from functools import partial

from soak_http import Client

STALENESS_MS = 5000
DAY_SECONDS = 86_400
IS_PLAYER = "player_id !~ '^anonymous-(25[0-5]|2[0-4][0-9]|1[0-9][0-9]|[1-9]?[0-9])$'"


def within(column: str, from_seconds: int, to_seconds: int) -> str:
    start, end = (f"{datetime.fromtimestamp(seconds, UTC):%F %TZ}" for seconds in (from_seconds, to_seconds))
    return f"{column} >= '{start}' AND {column} < '{end}'"


def statements() -> dict[str, str]:
    minute_end = (int(time.time()) // 60 + 1) * 60
    day_end = (int(time.time()) // DAY_SECONDS + 1) * DAY_SECONDS
    start = day_end - 30 * DAY_SECONDS
    days = within("day", start, day_end)
    return {
        "period": """SELECT CAST(event_time AS timestamptz) AT TIME ZONE 'UTC' AS latest,
                now() AT TIME ZONE 'UTC' AS local_now, event_time, now() FROM (
            SELECT event_time FROM events WHERE event_time <= now() ORDER BY event_time DESC LIMIT 1) AS newest""",
        "online now": f"""SELECT count(DISTINCT player_id) FILTER (WHERE {IS_PLAYER}) AS players, count(*) AS events
            FROM events WHERE event_time > now() - interval '5 minutes' AND event_time <= now()""",
        "concurrent players": f"""SELECT time_bucket_gapfill('1 minutes', event_time) AS time,
                coalesce(count(DISTINCT player_id), 0) AS players
            FROM events WHERE {within("event_time", minute_end - 3600, minute_end)} AND {IS_PLAYER}
            GROUP BY 1 ORDER BY 1""",
        "active players": f"""SELECT day, players AS daily, players_of_30_days AS monthly, new_players AS new
            FROM daily_players WHERE {days} ORDER BY day""",
        "retention": f"""SELECT cohort, players, day_1, day_3, day_7, day_14, day_28
            FROM retention WHERE {within("cohort", start, day_end)} ORDER BY cohort""",
        "revenue": f"SELECT day, revenue, players, payers FROM daily_revenue WHERE {days} ORDER BY day",
        "events": f"""SELECT time_bucket_gapfill('360 minutes', event_time) AS time, coalesce(count(*), 0) AS events
            FROM events WHERE {within("event_time", start, minute_end)} GROUP BY 1 ORDER BY 1""",
        "funnel": "SELECT event_type, players FROM funnel ORDER BY step",
        "levels": "SELECT level, starts, fails, completions, completed FROM levels ORDER BY level LIMIT 1000",
        "top items": f"""SELECT item, sum(revenue) AS revenue FROM item_revenue WHERE {days}
            GROUP BY 1 ORDER BY 2 DESC NULLS LAST, 1 LIMIT 10""",
        "best scores": "SELECT rank, player_id, score FROM leaderboard ORDER BY rank, player_id LIMIT 10",
    }


def run_statement(panel: str, client: Client) -> object:
    return client.sql(statements()[panel], STALENESS_MS)


def top_scores(client: Client) -> object:
    return client.call("leaderboards/scores/query", {"top": {"limit": 10}, "max_staleness_ms": STALENESS_MS})


def panels() -> dict[str, Callable[[Client], object]]:
    requests: dict[str, Callable[[Client], object]] = {
        f"dashboard: {panel}": partial(run_statement, panel) for panel in statements()
    }
    return requests | {"dashboard: leaderboard": top_scores}
