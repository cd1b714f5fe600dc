"""The extended game metrics, with altered options and every kind of summary."""

from typing import Any

from features.feature import Feature, Steps, append, event, saga

COUNTRIES = {"ann": "de", "bob": "jp", "cid": "de", "qa-1": "de", "guild:wolves": "de"}


def session(player: str, day: int, price: float = 0, currency: str = "USD") -> list[dict[str, Any]]:
    """Returns a session that starts at 23:00 UTC, which is on the next day in the metrics' time zone."""
    hour = day * 24 + 23
    sale = event(player, "purchase", hour + 0.125, price=price, currency=currency, item=["gem", "hat"][day % 2])
    return [
        event(player, "login", hour, country=COUNTRIES[player]),
        event(player, "level_complete", hour + 0.0625, stage=day + 1, points=day * 10 + ord(player[0])),
        *([sale] if price else []),
        event(player, "logout", hour + 0.25),
    ]


class Metrics(Feature):
    row_kinds = ("summary",)
    # The key starts with the subject: days, sessions, funnel, scores or activity.
    row_patterns = tuple(f"^summary key={subject:02}" for subject in range(5))

    def backed_up_writes(self) -> Steps:
        yield append(
            "saga",
            *(item for player in COUNTRIES for item in session(player, 0, 2.5)),
            *session("ann", 2, 200.0, "JPY"),
            *session("bob", 6),
        )
        yield saga("CREATE TABLE rates (currency text, rate double precision)", [])
        yield saga("INSERT INTO rates VALUES ('JPY', 0.0078125)", [])
        yield saga(
            "CREATE GAME METRICS WITH (time_zone = 'Asia/Tokyo', country = 'country', price = 'price', "
            "currency = 'USD', price_currency = 'currency', rates = 'rates', exclude = 'player_id LIKE ''test-%''', "
            "item = 'item', level = 'stage', score = 'points', funnel = 'login, level_complete, purchase')",
            [],
        )
        # It replaces the rollups with new versions.
        yield saga("ALTER GAME METRICS SET (exclude = 'player_id LIKE ''qa-%''')", [])

    def archived_writes(self) -> Steps:
        yield append("saga", *session("cid", 2, 4.25))
        yield saga("ALTER GAME METRICS SET (session_max = '6 hours', funnel_window = '1 day')", [])

    def unflushed_writes(self) -> Steps:
        yield append("saga", *session("bob", 1, 1.5))

    def new_writes(self, is_restored: bool) -> Steps:
        yield append("saga", *session("ann", 1, 8.0), *session("cid", 13))
        # The statement takes all other options from the stored metrics.
        yield saga("ALTER GAME METRICS SET (funnel_window = '10 days') RESET (session_max)", [])

    def reads(self) -> Steps:
        for columns, view, condition in [
            ("day, country, players, new_players, payers, revenue", "daily_segments", "players > 0 AND day"),
            ("cohort, country, players, retained_1, retained_3", "cohort_segments", "cohort"),
            ("day, sessions, seconds", "daily_sessions", "day"),
            ("minute, events, players, players_of_5_minutes", "metric_minutes", "minute >= '2024-01-02' AND minute"),
            ("day, item, revenue", "item_revenue", "day"),
        ]:
            # The end events of leaderboards have the time of the recording.
            yield saga(f"SELECT {columns} FROM {view} WHERE {condition} < '2024-02-01' ORDER BY 1, 2")
        yield saga("SELECT * FROM funnel ORDER BY step")
        yield saga("SELECT * FROM leaderboard WHERE rank <= 2 ORDER BY rank, player_id")
        yield saga("SELECT * FROM levels ORDER BY 1")
        yield saga("SELECT time_zone, exclude, session_max, funnel_window FROM game_metrics")
