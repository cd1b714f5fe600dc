"""Schedules with a history and an undelivered report, and webhooks with headers and templates.

Those that run every second are paused, except while a step waits for them.
"""

import time

from feature_site import WEBHOOK_SECRET
from feature_steps import Step

from features.feature import Feature, Steps, saga

MARKS = "SELECT n FROM marks ORDER BY 1"
REPORT = ["first_webhook", "/report"]


def pause(kind: str, name: str) -> Steps:
    yield saga(f"ALTER {kind} {name} PAUSE", [])
    yield saga(f"SELECT state FROM galoo.{kind.lower()}s WHERE name = '{name}'", [["paused"]], waits=True)


class Schedules(Feature):
    def webhook(self, path: str, data: str, options: str = "") -> str:
        body = f'{{"type": "custom", "data": {data}}}'
        url = f"{self.original.site.webhook_origin}/{path}"
        return (
            f"TO WEBHOOK '{url}' WITH (secret = '{WEBHOOK_SECRET}', headers = 'X-Team: ops', body = '{body}'{options})"
        )

    def backed_up_writes(self) -> Steps:
        self.original.site.inbox.failing.add("/report")
        report = self.webhook("report", '{"at": "{{scheduled_for}}", "n": {{rows.0.n}}}')
        alert = self.webhook("raised", '{"text": "{{alert}} is {{state}}"}', ", max_staleness = '1 second'")
        for statement in [
            "CREATE TABLE goal (n int)",
            "INSERT INTO goal VALUES (1)",
            "CREATE TABLE marks (n int PRIMARY KEY)",
            "CREATE TABLE years (at timestamptz)",
            "CREATE SCHEDULE yearly CRON '0 0 1 1 *' TIME ZONE 'Asia/Tokyo' AS "
            "(INSERT INTO years SELECT scheduled_time()) WITH (catch_up = 'all', timeout = '5 minutes')",
            "CREATE SCHEDULE mark EVERY '1 second' AS (INSERT INTO marks SELECT n FROM goal ON CONFLICT DO NOTHING) "
            "WITH (idempotent = true)",
            f"CREATE SCHEDULE report EVERY '1 second' AS (SELECT n FROM goal) {report}",
            f"CREATE ALERT raised WHEN (SELECT n FROM goal WHERE n > 1) EVERY '1 second' {alert}",
        ]:
            yield saga(statement, [])
        yield Step(REPORT, {"team": "ops", "body": {"data": {"n": 1}}}, waits=True)
        self.report = self.client.run(REPORT)
        yield from pause("SCHEDULE", "report")
        yield from pause("ALERT", "raised")
        yield saga("SELECT runs > 0 FROM galoo.schedules WHERE name = 'mark'", [[True]], waits=True)
        yield from pause("SCHEDULE", "mark")
        self.paused_ms = time.time_ns() // 1_000_000

    def new_writes(self, is_restored: bool) -> Steps:
        yield saga("UPDATE goal SET n = 2", [])
        for name in ("SCHEDULE mark", "SCHEDULE report", "ALERT raised"):
            yield saga(f"ALTER {name} RESUME", [])
        # The stored report is sent first. A restore gives it a new id.
        report = {key: value for key, value in self.report.items() if key != "id" or not is_restored}
        yield Step(REPORT, report, is_partial=True, waits=True)
        yield from pause("SCHEDULE", "report")
        raised = {"team": "ops", "body": {"data": {"text": "raised is firing"}}}
        yield Step(["first_webhook", "/raised"], raised, is_partial=True, waits=True)
        yield from pause("ALERT", "raised")
        yield saga(MARKS, [[1], [2]], waits=True)
        yield from pause("SCHEDULE", "mark")

    def reads(self) -> Steps:
        yield saga(MARKS)
        yield saga(
            "SELECT name, timing, time_zone, owner, timeout_ms, catch_up, idempotent FROM galoo.schedules ORDER BY 1"
        )

    def local_reads(self) -> Steps:
        yield saga(
            "SELECT schedule, scheduled_for, result FROM galoo.schedule_history "
            f"WHERE state = 'succeeded' AND extract(epoch FROM ts) * 1000 < {self.paused_ms} ORDER BY 1, 2",
            expires=True,
        )
