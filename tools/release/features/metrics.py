"""The extended game metrics, with the summaries of their days and sessions."""

from typing import Any

from features.feature import Feature, Steps, append, event, saga

COUNTRIES = {"ann": "de", "bob": "jp", "cid": "de", "qa-1": "de", "guild:wolves": "de"}


def session(player: str, day: int, price: float = 0, currency: str = "USD") -> list[dict[str, Any]]:
    """Returns a session that starts at 23:00 UTC, which is on the next day in the metrics' time zone."""
    hour = day * 24 + 23
    purchases = [event(player, "purchase", hour + 0.125, price=price, currency=currency)] if price else []
    return [event(player, "login", hour, country=COUNTRIES[player]), *purchases, event(player, "logout", hour + 0.25)]


class Metrics(Feature):
    row_kinds = ("summary",)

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
            "currency = 'USD', price_currency = 'currency', rates = 'rates', exclude = 'player_id LIKE ''qa-%''')",
            [],
        )

    def archived_writes(self) -> Steps:
        yield append("saga", *session("cid", 2, 4.25))

    def unflushed_writes(self) -> Steps:
        yield append("saga", *session("bob", 1, 1.5))

    def new_writes(self, is_restored: bool) -> Steps:
        yield append("saga", *session("ann", 1, 8.0), *session("cid", 13))

    def reads(self) -> Steps:
        for columns, view, condition in [
            ("day, country, players, new_players, payers, revenue", "daily_segments", "players > 0 AND day"),
            ("cohort, country, players, retained_1, retained_3", "cohort_segments", "cohort"),
            ("day, sessions, seconds", "daily_sessions", "day"),
        ]:
            # The end events of leaderboards have the time of the recording.
            yield saga(f"SELECT {columns} FROM {view} WHERE {condition} < '2024-02-01' ORDER BY 1, 2")
