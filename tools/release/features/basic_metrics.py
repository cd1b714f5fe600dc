"""The basic game metrics, which releases up to 0.4.0 create unless an option selects the extended ones."""

from typing import Any

from features.feature import Feature, Steps, append, event, query

GAME = "arcade"
CREATE = (
    "CREATE GAME METRICS WITH (price = 'price', item = 'item', level = 'level', score = 'score', "
    "funnel = 'login, level_complete, purchase')"
)
# The number of leading columns that order each table.
TABLES = {
    "player_days": 2,
    "daily_players": 1,
    "retention": 1,
    "player_lifetimes": 1,
    "sessions": 2,
    "concurrent_players": 1,
    "daily_revenue": 1,
    "item_revenue": 2,
    "levels": 1,
    "leaderboard": 2,
    "funnel": 1,
}


def session(player: str, day: int, price: float = 0) -> list[dict[str, Any]]:
    hour = day * 24 + 23
    return [
        event(player, "login", hour),
        event(player, "level_start", hour + 0.0625, level=day + 1),
        event(player, "level_complete", hour + 0.125, level=day + 1, score=day * 10 + ord(player[0])),
        *([event(player, "purchase", hour + 0.1875, price=price, item="gem")] if price else []),
        event(player, "logout", hour + 0.25),
    ]


class BasicMetrics(Feature):
    def backed_up_writes(self) -> Steps:
        yield append(GAME, *session("ann", 0, 2.5), *session("bob", 0), *session("ann", 1))
        yield query(GAME, CREATE, [])
        yield query(GAME, "CREATE VIEW busy_days AS SELECT day, players FROM daily_players WHERE players > 1", [])

    def archived_writes(self) -> Steps:
        yield append(GAME, *session("cid", 1, 4.25))

    def unflushed_writes(self) -> Steps:
        yield append(GAME, *session("bob", 3, 1.5))

    def new_writes(self, is_restored: bool) -> Steps:
        # Deployment scripts repeat the statement. It must succeed and leave the stored metrics as they are.
        yield query(GAME, CREATE, [])
        yield append(GAME, *session("cid", 2, 8.0))

    def reads(self) -> Steps:
        for table, key_columns in (TABLES | {"busy_days": 1}).items():
            order = ", ".join(str(column + 1) for column in range(key_columns))
            yield query(GAME, f"SELECT * FROM {table} ORDER BY {order}")
