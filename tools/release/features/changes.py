"""State changes: a tracked family with a pending expiry, a subscriber's cursor, and a sink with a backlog."""

from feature_steps import YEAR_2199_MS, Step, galoo

from features.feature import Feature, Steps, change, saga, write

ROUTE = "saga/changes?player_id=ann&family=mail"
DELIVERED = ["topic_changes", "mails", "ann"]


def put(qualifier: str, old: str | None, new: str) -> list[str | None]:
    return ["state.put", qualifier, old, new]


ARCHIVED = [
    put("welcome", None, "unread"),
    put("offer", None, "brief"),
    ["state.expiry", "offer", "brief", None],
    put("gift", None, "sword"),
    put("welcome", "unread", "read"),
]


class Changes(Feature):
    row_kinds = ("tracked families", "change entry", "state change", "scheduled expiry", "pending expiry")

    def backed_up_writes(self) -> Steps:
        yield galoo("family track --game saga mail --retention 36500d")
        yield galoo("topic create mails --partitions 1 --retention never")
        yield saga("CREATE SINK mails FROM changes OF mail TO TOPIC mails WITH (start = 'earliest')", [])
        yield write("gus", change("mail:welcome", "unread"))
        yield write("ann", change("mail:welcome", "unread"))
        yield write("ann", change("mail:offer", "brief", ttl_ms=200))
        yield Step(DELIVERED, ARCHIVED[:3], waits=True)
        self.cursor = self.client.run(["http", "operator", f"{ROUTE}&from=start"])["cursor"]
        yield write("ann", change("mail:gift", "sword", expires_at_ms=YEAR_2199_MS))

    def archived_writes(self) -> Steps:
        yield write("ann", change("mail:welcome", "read"))
        yield Step(DELIVERED, ARCHIVED, waits=True)

    def unflushed_writes(self) -> Steps:
        yield saga("ALTER SINK mails PAUSE", [])
        yield saga("SELECT state FROM galoo.sinks", [["paused"]], waits=True)
        yield write("ann", change("mail:news", "unread"))

    def new_writes(self, is_restored: bool) -> Steps:
        yield saga("ALTER SINK mails RESUME", [])
        # It replaces the pending expiry.
        yield write("ann", change("mail:gift", "taken", ttl_ms=200))

    def effects(self, is_restored: bool) -> Steps:
        backlog = [] if is_restored else [put("news", None, "unread")]
        last = [put("gift", "sword", "taken"), ["state.expiry", "gift", "taken", None]]
        yield Step(DELIVERED, ARCHIVED + backlog + last, waits=True)

    def reads(self) -> Steps:
        yield Step(["http", "operator", f"{ROUTE}&from=start"], volatile=("cursor", "version", "seq", "expires_ms"))
        yield Step(DELIVERED)

    def local_reads(self) -> Steps:
        request = ["http", "operator", f"{ROUTE}&cursor={self.cursor}"]
        yield Step(request, {"caught_up": True}, volatile=("cursor", "version", "seq", "expires_ms"))
