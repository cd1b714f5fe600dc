"""Cold segments with several runs, and with columns that the properties of different event types share."""

from typing import Any

from feature_steps import Step, galoo

from features.feature import Feature, Steps, append, event, query

GAME = "vault"
# Each type is rare enough for its properties to share columns.
TYPES = 6
EVENTS = 480
# A run ends once its events times its days exceed 2^19, so these events, from 2004 on, need several.
SPACING_HOURS = 15 * 24


def relic(number: int) -> dict[str, Any]:
    kind = number % TYPES
    properties = {f"count_{kind}": number, f"text_{kind}": f"t{number % 5}"}
    return event(f"digger{number % 7}", f"relic_{kind}", (number - EVENTS) * SPACING_HOURS, **properties)


class Segments(Feature):
    row_patterns = (r"^segment .*version: 2",)

    def backed_up_writes(self) -> Steps:
        yield append(GAME, *map(relic, range(EVENTS)))
        yield galoo(f"compact --game {GAME}")

    def new_writes(self, is_restored: bool) -> Steps:
        yield query(GAME, "DELETE FROM events WHERE count_1 = 7", [])
        # It has the properties of two types, which the segments store in the same columns.
        yield append(GAME, event("digger0", "relic_0", -1, count_0=1_000, count_1=2_000))

    def reads(self) -> Steps:
        yield query(
            GAME,
            "SELECT event_type, count(*), sum(count_0), sum(count_1), count(text_2), max(text_5) FROM events "
            "WHERE event_type LIKE 'relic%' GROUP BY 1 ORDER BY 1",
        )
        yield query(
            GAME,
            "SELECT player_id, count_3, text_3 FROM events "
            "WHERE event_type = 'relic_3' AND event_time >= '2013-01-01' AND event_time < '2015-01-01' ORDER BY 2",
        )
        route = f"{GAME}/players/digger1/events?type=relic_1"
        yield Step(["http", "operator", route], volatile=("shard", "seq", "ingest_time_ms"))
