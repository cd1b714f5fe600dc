"""Deleted and updated events with the rollups and metrics that follow them, undone imports, and an index on a property.

It also has the roles `viewer` and `repair`.
"""

import json
from typing import Any

from feature_steps import START_MS, Step, galoo

from features.feature import Feature, Steps, append, event, lab

PLAYERS = ["ann", "bob", "cid", "dee"]
PASSWORD = "support-password"
FILE_EVENTS = 12


def kills(first: int, count: int) -> list[dict[str, Any]]:
    numbers = range(first, first + count)
    return [event(PLAYERS[n % 4], "kill", n, n=n, match_id=f"m{n // 5}", damage=n * 100) for n in numbers]


def load(name: str, stored: int) -> Step:
    return galoo(f"import --game lab {name}.ndjson --id-field id", [{"events_stored": stored}], is_partial=True)


def undo(name: str) -> Step:
    return galoo(f"import --game lab {name}.ndjson --id-field id --undo", [{"events": FILE_EVENTS}], is_partial=True)


def as_user(user: str, statement: str, expected: Any) -> Step:
    return Step(["psql", user, PASSWORD, "lab", statement], expected)


class Corrections(Feature):
    row_kinds = ("deletions", "source append", "freed event ids")
    row_patterns = ("is_followed: true", "followed_hlc: [1-9]")

    def backed_up_writes(self) -> Steps:
        for user, role in [("mechanic", "repair"), ("visitor", "viewer")]:
            self.original.galoo("user", "set", user, stdin=PASSWORD + "\n")
            yield galoo(f"user grant {user} {role} --game lab")
        yield galoo("user grant visitor monitor")
        for name, first in [("kept", 200), ("undone", 300)]:
            lines = [
                {"player_id": PLAYERS[n % 4], "event_type": name, "ts_ms": START_MS + n, "id": f"line-{n}", "n": n}
                for n in range(first, first + FILE_EVENTS)
            ]
            (self.original.directory / f"{name}.ndjson").write_text("".join(json.dumps(line) + "\n" for line in lines))

        yield append("lab", *kills(0, 40))
        yield lab("DELETE FROM events WHERE n = 1", [])
        yield galoo("property index --game lab match_id")
        yield galoo("compact --game lab")
        yield lab(
            "CREATE ROLLUP damages AS SELECT time_bucket('1 day', event_time) AS day, count(*) AS kills, "
            "sum(damage) AS damage FROM events WHERE event_type = 'kill' GROUP BY 1",
            [],
        )
        # Only the second attempt of `ivy` completes the funnel.
        yield append("lab", event("ivy", "try", 0), event("ivy", "try", 10), event("ivy", "win", 11))
        options = "funnel = 'try, win', funnel_window = '2 hours', funnel_attempt = 'best'"
        yield lab(f"CREATE GAME METRICS WITH ({options})", [])
        yield append("lab", *kills(40, 20))
        yield load("kept", FILE_EVENTS)
        yield load("undone", FILE_EVENTS)
        yield lab("DELETE FROM events WHERE n IN (41, 46)", [])

    def archived_writes(self) -> Steps:
        yield lab("UPDATE events SET damage = damage / 100 WHERE n IN (42, 47)", [])
        yield undo("undone")

    def unflushed_writes(self) -> Steps:
        yield lab("DELETE FROM events WHERE n = 43", [])
        yield lab("UPDATE events SET match_id = 'm1' WHERE n = 50", [])

    def new_writes(self, is_restored: bool) -> Steps:
        yield as_user("visitor", "DELETE FROM events WHERE n = 6", {"sqlstate": "42501"})
        yield as_user("mechanic", "DELETE FROM events WHERE n IN (6, 44)", [])
        yield lab("UPDATE events SET damage = damage + 1 WHERE n IN (7, 42)", [])
        yield append("lab", event("eve", "kill", 60, n=60, match_id="m1", damage=5))
        yield load("kept", 0)
        yield undo("kept")
        # The earlier undo has freed these event ids.
        yield load("undone", FILE_EVENTS)

    def reads(self) -> Steps:
        yield lab(
            "SELECT event_type, count(*), sum(n), sum(damage) FROM events WHERE n IS NOT NULL GROUP BY 1 ORDER BY 1"
        )
        yield lab("SELECT n, player_id, match_id, damage FROM events WHERE match_id IN ('m0', 'm1', 'm8') ORDER BY n")
        yield lab("SELECT day, kills, damage FROM damages ORDER BY 1")
        yield lab("SELECT step, players FROM funnel ORDER BY 1", [[1, 1], [2, 1]])
        yield lab("SELECT player_id, events FROM player_days WHERE day = '2024-01-02' ORDER BY 1")
        yield lab(
            "SELECT name, keys, is_ready FROM galoo.indexes", [["events_match_id_idx", "match_id", True]], waits=True
        )
