"""Aliases, with events that have moved from a segment and from a chunk."""

from feature_steps import Step, galoo

from features.feature import Feature, Steps, append, change, event, saga, write

UNMOVED = saga("SELECT count(*) FROM events WHERE player_id LIKE 'device-%'", [[0]], waits=True)


def alias(device: str, player: str, expected: object = None) -> Step:
    return Step(["http", "operator", f"saga/players/{device}/alias", {"to": player}], expected, volatile=("pending",))


class Aliases(Feature):
    row_kinds = ("identity", "link", "moved events", "move")

    def backed_up_writes(self) -> Steps:
        yield append("saga", *(event(f"device-{number}", "install", 1 + number) for number in range(1, 5)))
        yield galoo("compact --game saga")
        yield append("saga", event("device-1", "tutorial", 7))
        yield alias("device-1", "ann")
        yield alias("device-2", "gus")
        yield alias("device-3", "bob")
        yield alias("device-4", "bob")
        yield UNMOVED

    def archived_writes(self) -> Steps:
        yield append("saga", event("device-5", "install", 8), event("device-1", "tutorial", 9))
        yield alias("device-5", "cid")
        yield UNMOVED

    def unflushed_writes(self) -> Steps:
        yield append("saga", event("device-6", "install", 10))
        yield alias("device-6", "dee")
        yield UNMOVED

    def new_writes(self, is_restored: bool) -> Steps:
        yield write("device-1", change("stats:level", 1), expected={"status": 409, "code": "cell_conflict"})
        yield append("saga", event("device-3", "tutorial", 11), event("device-7", "install", 12))
        # The target is an alias itself.
        yield alias("device-7", "device-5")

    def effects(self, is_restored: bool) -> Steps:
        yield UNMOVED

    def reads(self) -> Steps:
        yield saga("SELECT event_time, player_id FROM events WHERE event_type IN ('install', 'tutorial') ORDER BY 1")
        yield Step(
            ["http", "operator", "saga/players/bob/events?type=install&type=tutorial"],
            volatile=("shard", "seq", "ingest_time_ms"),
        )
