"""Stored SQL whose meaning a later release could change by accident, in every kind of object that stores text.

The objects are planned again whenever they run. They must keep their results and their column names, also if the type
of `event_time` or the meaning of a function changes for new statements.
"""

from typing import Any

from feature_site import WEBHOOK_SECRET
from feature_steps import Step, galoo

from features.feature import Feature, Steps, append, event, put_cells, query, start_paused_job

GAME = "atlas"
PASSWORD = "reporter-password"
TOKYO = "event_time AT TIME ZONE 'Asia/Tokyo'"

# Expressions over one event, by view and column.
VIEWS = {
    "zones": {
        "utc": "event_time",
        "tokyo": TOKYO,
        "tokyo_day": f"({TOKYO})::date",
        "without_zone": "event_time AT TIME ZONE 'UTC'",
        "read_as_tokyo": "event_time::timestamp AT TIME ZONE 'Asia/Tokyo'",
        "in_session": "event_time::timestamp",
        "as_text": "event_time::text",
        "as_json": "to_jsonb(event_time)",
    },
    "truncations": {
        "day": "date_trunc('day', event_time)",
        "week": "date_trunc('week', event_time)",
        "tokyo_month": f"date_trunc('month', {TOKYO})",
        "as_date": "event_time::date",
        "hour": "extract(hour FROM event_time)",
        "epoch": "extract(epoch FROM event_time)",
        "bucket": "time_bucket('1 day', event_time)",
        "berlin_bucket": "time_bucket('1 day', event_time, 'Europe/Berlin')",
        "next_day": "event_time + interval '1 day'",
        "age": "event_time - timestamp '2024-01-01'",
    },
    "comparisons": {
        "after_date": "event_time >= '2024-01-02'",
        "at_time": "event_time = '2024-01-01 12:00:00'",
        "after_offset": "event_time >= '2024-01-02 00:00+09'",
        "after_instant": "event_time >= '2024-01-02 00:00+09'::timestamptz",
        "before_timestamp": "event_time < timestamp '2024-01-02 02:00'",
        "before_day": "event_time < date '2024-01-02'",
        "in_range": "event_time BETWEEN '2024-01-01 21:00' AND '2024-01-02 03:00'",
    },
    "formats": {
        "presto": "date_format(event_time, '%Y-%m-%d %H:%i:%s')",
        "month_name": "date_format(event_time, '%d %M')",
        "strftime_minute": "date_format(event_time, '%H:%M')",
        "strftime_only": "date_format(event_time, '%F %T')",
        "percent": "to_char(event_time, '%Y-%m-%d %H:%M')",
        "percent_date": "to_char(event_time::date, '%d.%m.%Y')",
        "postgres": "to_char(event_time, 'YYYY-MM-DD HH24:MI')",
        "tokyo": f"to_char({TOKYO}, '%H:%M')",
    },
    "members": {
        "os_json": "device -> 'os'",
        "os": "device ->> 'os'",
        "memory": "(device ->> 'memory')::int + 1",
        "first_tag": "device -> 'tags' ->> 0",
        "by_path": "properties #>> '{device,tags,1}'",
        "tags": "properties -> 'device' -> 'tags'",
        "has_key": "device::jsonb ? 'tags'",
        "contains": """device::jsonb @> '{"os": "ios"}'""",
        "presto": "json_extract_scalar(device, '$.os')",
        "missing": "device ->> 'missing'",
    },
}

# Columns without a name. Users of a view, and the templates of webhooks, refer to them by their default names.
UNNAMED = {
    "unnamed_values": (
        "SELECT n, n + 1, upper(player_id), event_time::date, date_trunc('day', event_time), "
        "CASE WHEN n > 2 THEN 'late' END, coalesce(price, 0), extract(hour FROM event_time) FROM events"
    ),
    "unnamed_operators": f"SELECT n, device ->> 'os', {TOKYO}, to_char(event_time, '%H:%M') FROM events",
    "unnamed_totals": "SELECT count(*), sum(price), max(event_time), avg(n) FROM events",
}

# These views filter and group, so they also cover pushed-down bounds and the rewrite to a rollup.
AGGREGATES = {
    "first_day": "SELECT count(*) AS n FROM events WHERE event_time >= '2024-01-01' AND event_time < '2024-01-02'",
    "second_date": "SELECT count(*) AS n FROM events WHERE event_time::date = '2024-01-02'",
    "utc_days": "SELECT date_trunc('day', event_time) AS day, count(*) AS n FROM events GROUP BY 1",
    "tokyo_days": f"SELECT ({TOKYO})::date AS day, count(*) AS n FROM events GROUP BY 1",
    "nested": "SELECT n, utc::date AS day, utc AT TIME ZONE 'Asia/Tokyo' AS tokyo FROM zones",
}

ROLLUPS = {
    "days": "SELECT time_bucket('1 day', event_time) AS day, count(*) AS n FROM events GROUP BY 1",
    "clocks": (
        f"SELECT time_bucket('1 day', event_time) AS day, extract(hour FROM {TOKYO})::int AS tokyo_hour, "
        "to_char(event_time, '%H:%M') AS clock, date_format(event_time, '%H:%M') AS formatted, "
        "device ->> 'os' AS os, count(*), sum(price), "
        "count(*) FILTER (WHERE event_time >= '2024-01-02 00:00+09') AS late FROM events GROUP BY 1, 2, 3, 4, 5"
    ),
}

# The columns that the schedules, the alert and the saved query select.
DIGEST = (
    f"n, ({TOKYO})::text AS tokyo, date_trunc('day', event_time)::text AS day, event_time::date::text AS as_date, "
    "date_format(event_time, '%H:%M') AS formatted, to_char(event_time, '%H:%M') AS clock, device ->> 'os' AS os"
)
# It selects the event at 21:30 UTC, and none if the offsets are ignored.
EVENING = "event_time > '2024-01-02 06:00+09' AND event_time < '2024-01-02 09:00+09'"
NOTIFIED = f"SELECT {DIGEST}, event_time, n + 1, upper(player_id) FROM events WHERE {EVENING}"
STAMP = (
    "UPDATE players SET \"card:label\" = to_char(joined::timestamp, '%H:%M') || ' ' "
    "|| date_format(joined::timestamp, '%H:%M') || ' ' "
    "|| (joined::timestamp AT TIME ZONE 'UTC' AT TIME ZONE 'Asia/Tokyo')::date::text || ' ' || (save::jsonb ->> 'v') "
    "WHERE joined::timestamp >= '2024-01-01'"
)
CARDS = 12


def visit(number: int, hour: float) -> dict[str, Any]:
    device = {"os": ["ios", "android"][number % 2], "memory": 1024 * number, "tags": ["a", f"t{number}"]}
    return event(["ann", "bob", "cid"][number % 3], "visit", hour, n=number, price=number * 1.25, device=device)


def atlas(statement: str, expected: Any = None, waits: bool = False) -> Step:
    return query(GAME, statement, expected, waits)


def pause(kind: str, name: str) -> Steps:
    yield atlas(f"ALTER {kind} {name} PAUSE", [])
    yield atlas(f"SELECT state FROM galoo.{kind.lower()}s WHERE name = '{name}'", [["paused"]], waits=True)


class StoredSql(Feature):
    def webhook(self, path: str) -> str:
        return f"TO WEBHOOK '{self.original.site.webhook_origin}/{path}' WITH (secret = '{WEBHOOK_SECRET}')"

    def backed_up_writes(self) -> Steps:
        self.original.galoo("user", "set", "reporter", stdin=PASSWORD + "\n")
        yield galoo(f"user grant reporter analyst --game {GAME}")
        # The date of an event differs between UTC, Tokyo and New York. The last day has a change of the clocks there.
        yield append(GAME, visit(1, 12), visit(2, 16.25), visit(3, 26.75), visit(4, 31 * 24 - 0.5), visit(5, 1_659))
        yield galoo(f"compact --game {GAME}")

        for name, columns in VIEWS.items():
            selected = ", ".join(f"{expression} AS {column}" for column, expression in columns.items())
            yield atlas(f"CREATE VIEW {name} AS SELECT n, {selected} FROM events", [])
        for name, text in ROLLUPS.items():
            yield atlas(f"CREATE ROLLUP {name} AS {text}", [])
        for name, text in (UNNAMED | AGGREGATES).items():
            yield atlas(f"CREATE VIEW {name} AS {text}", [])

        yield atlas(f"CREATE TABLE digest AS SELECT {DIGEST} FROM events", [])
        refresh = f"TRUNCATE digest; INSERT INTO digest SELECT {DIGEST} FROM events WHERE event_time >= '2024-01-01'"
        yield atlas(f"CREATE SCHEDULE refresh EVERY '1 second' AS $${refresh}$$ WITH (idempotent = true)", [])
        yield from pause("SCHEDULE", "refresh")
        yield atlas(f"CREATE ALERT evening WHEN ({NOTIFIED}) EVERY '1 second' {self.webhook('evening')}", [])
        yield from pause("ALERT", "evening")

        body = {"format": 1, "statement": f"SELECT {DIGEST} FROM events WHERE event_time >= $1", "view": "Table"}
        documents = {"digest": ("query", body), "board": ("dashboard", {"format": 1, "queries": ["digest"]})}
        for name, (kind, content) in documents.items():
            document = {"kind": kind, "title": name.title(), "body": content}
            yield Step(["http", "operator", f"{GAME}/documents/{name}", document, "", "PUT"])

        cells = {f"card{n:02}": {"card:joined": f"2024-01-01 {n + 9}:45", "card:save": {"v": n}} for n in range(CARDS)}
        yield put_cells(GAME, cells)
        yield from start_paused_job(GAME, "stamp", STAMP)

    def archived_writes(self) -> Steps:
        yield append(GAME, visit(6, 47.5))
        yield atlas(f"CREATE VIEW archived AS SELECT {DIGEST} FROM events", [])

    def unflushed_writes(self) -> Steps:
        yield append(GAME, visit(7, 24))
        yield atlas(f"CREATE VIEW unflushed AS SELECT {DIGEST} FROM events", [])

    def new_writes(self, is_restored: bool) -> Steps:
        yield append(GAME, visit(8, 21.5))
        for statement in ["RESUME JOB stamp", "ALTER SCHEDULE refresh RESUME", "ALTER ALERT evening RESUME"]:
            yield atlas(statement, [])

    def effects(self, is_restored: bool) -> Steps:
        yield atlas("SELECT count(*) FROM digest WHERE n = 8", [[1]], waits=True)
        yield from pause("SCHEDULE", "refresh")
        firing = {"notifications": [{"type": "alert.firing", "data": {"rows": [{"n": 8, "clock": "21:30"}]}}]}
        yield Step(["webhook", "/evening"], firing, volatile=("ids", "fired_at", "incident"), waits=True)
        yield from pause("ALERT", "evening")
        yield atlas("WAIT FOR JOB stamp", [])

    def reads(self) -> Steps:
        for name in [*VIEWS, *UNNAMED, *AGGREGATES, *ROLLUPS, "archived", "digest"]:
            order = "1, 2, 3" if name == "clocks" else "1"
            yield Step(["sql_with_names", GAME, f"SELECT * FROM {name} ORDER BY {order}"])
        # Time zones of sessions exist only in the Postgres protocol.
        for name in ["zones", "truncations", "comparisons", "formats", *AGGREGATES]:
            statements = f"SET TIME ZONE 'America/New_York'; SELECT * FROM {name} ORDER BY 1"
            yield Step(["psql", "reporter", PASSWORD, GAME, statements])
        yield atlas("SELECT player_id, value FROM state WHERE qualifier = 'label' ORDER BY 1")
        yield Step(["http", "operator", f"{GAME}/documents/digest"], volatile=("version",))
        yield Step(["http", "operator", f"{GAME}/documents/board"], volatile=("version",))

    def local_reads(self) -> Steps:
        yield atlas("SELECT * FROM unflushed ORDER BY 1")
