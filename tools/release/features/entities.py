"""Kinds of entities, the column catalog, and the mutations of cluster version 3."""

from feature_steps import YEAR_2199_MS, Step

from features.feature import Feature, Steps, change, saga, write


class Entities(Feature):
    row_kinds = ("column", "column group")

    def backed_up_writes(self) -> Steps:
        yield saga("CREATE ENTITY KIND guilds PREFIX 'guild:'", [])
        yield write("guild:wolves", change("info:level", 3), change("info:motto", "howl"))
        # The first family that writes a qualifier owns its bare name, although `pet` sorts before `stats`.
        yield write("ann", change("stats:level", 7), change("stats:gear", {"hat": 1, "cape": 2}))
        yield write("ann", change("pet:level", 2, expires_at_ms=YEAR_2199_MS))

    def archived_writes(self) -> Steps:
        yield write("ann", change("stats:level", 9, "max"), change("stats:gear", {"hat": None}, "merge_patch"))

    def unflushed_writes(self) -> Steps:
        yield write("ann", change("pet:level", 50, "increment", ceiling=10, clamp=True, keep_expiry=True))
        yield write("guild:owls", change("info:level", 4, "min"))

    def new_writes(self, is_restored: bool) -> Steps:
        yield write("bob", change("armor:level", 80), change("stats:level", 1))
        yield write("guild:bears", change("info:level", 5))

    def reads(self) -> Steps:
        yield saga(
            'SELECT player_id, level, "pet:level", gear::jsonb FROM players '
            "WHERE level IS NOT NULL OR player_id LIKE 'guild:%' ORDER BY 1"
        )
        yield saga("SELECT player_id, level, motto FROM guilds ORDER BY 1")
        yield Step(["http", "operator", "saga/players/ann?family=pet"])
