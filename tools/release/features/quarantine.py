"""An ingest policy with event types, rules and settings, its quarantined events, and its counts of violations."""

from features.feature import Feature, Steps, append, event, lab

ORDERS = "SELECT event_time, player_id, properties::jsonb FROM events WHERE event_type = 'order' ORDER BY 1"
VIOLATIONS = "SELECT sum(events) FROM galoo.violations"
QUARANTINED = {"stored": 0, "failed": 0, "results": [{"notice": {"action": "quarantined"}}]}


class Quarantine(Feature):
    def backed_up_writes(self) -> Steps:
        for statement in [
            "CREATE EVENT TYPE \"order\" (price bigint NOT NULL MIN 0 MAX 100, shop text IN ('web', 'app'))",
            "ALTER INGEST SET (on_violation = quarantine, on_unknown_type = allow, on_bad_time = reject, "
            "earliest_time = '2023-12-01')",
            'CREATE INGEST RULE old_type AS RENAME EVENT buy TO "order"',
            "CREATE INGEST RULE no_email AS DROP PROPERTY email",
            "CREATE INGEST RULE bots AS BLOCK PLAYERS ('bot')",
        ]:
            yield lab(statement, [])
        yield append("lab", event("ann", "buy", 1, price=5, email="ann@example.com"))
        yield append("lab", event("ann", "order", 2, cost=7), expected=QUARANTINED)

    def archived_writes(self) -> Steps:
        yield append("lab", event("bob", "order", 3, price=500), expected=QUARANTINED)
        yield lab(VIOLATIONS, [[2]], waits=True)

    def unflushed_writes(self) -> Steps:
        yield append("lab", event("cid", "order", 4, cost=9), expected=QUARANTINED)
        yield lab(VIOLATIONS, [[3]], waits=True)

    def new_writes(self, is_restored: bool) -> Steps:
        outcomes = [{"status": "ok"}, {"notice": {"action": "dropped"}}, {"status": "error"}]
        yield append(
            "lab",
            event("dee", "buy", 5, price=1, shop="web", email="dee@example.com"),
            event("bot", "order", 6, price=1),
            event("dee", "order", -9_000, price=1),
            expected={"stored": 1, "failed": 1, "results": outcomes},
        )
        yield append("lab", event("dee", "order", 7, price=1, shop="van"), expected=QUARANTINED)
        yield lab("CREATE INGEST RULE old_price AS RENAME PROPERTY cost TO price", [])
        # A restore runs at the real time, at which the quarantine may have expired.
        if not is_restored:
            yield lab("REPLAY QUARANTINE", [])

    def reads(self) -> Steps:
        yield lab(ORDERS)
        yield lab("SELECT name, kind, old_name, new_name, player_ids FROM galoo.ingest_rules ORDER BY 1")
        yield lab("SELECT event_time, player_id, properties::jsonb FROM galoo.quarantine ORDER BY 1", expires=True)

    def local_reads(self) -> Steps:
        # The new writes have other violations, whose counts a crash can lose.
        yield lab(
            "SELECT event_type, property, action, events FROM galoo.violations WHERE rule = 'required'", expires=True
        )
