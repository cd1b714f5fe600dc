"""Times are right under default settings, from any time zone. Usage: times.py GALOO SCENARIO ..."""

import contextlib
from datetime import UTC, date, datetime, timedelta
from zoneinfo import ZoneInfo

import psycopg

from galoo_nodes import Cluster, expect, expect_equal, run_scenarios, wait_until
from galoo_nodes.http_api import Api
from galoo_nodes.sql import Session

ZONES = ("UTC", "Asia/Tokyo", "America/Los_Angeles")
TIMESTAMPTZ_OID = 1184
# Each zone divides these into other days. Los Angeles changes its clocks on 8 March.
LOGINS = [datetime(2026, 3, day, hour, 45, tzinfo=UTC) for day in (7, 8, 9) for hour in (2, 7, 12, 18, 23)]
METRICS = "CREATE GAME METRICS WITH (time_zone = 'Europe/Berlin', price = 'price', item = 'item')"
METRIC_QUERIES = (
    "SELECT * FROM daily_players ORDER BY 1",
    "SELECT * FROM daily_players WHERE day >= '2026-03-08' ORDER BY 1",
    "SELECT * FROM daily_revenue ORDER BY 1",
    "SELECT * FROM daily_sessions ORDER BY 1",
    "SELECT * FROM item_revenue ORDER BY 1, 2",
    "SELECT * FROM lifetime_value ORDER BY 1",
    "SELECT * FROM player_days ORDER BY 1, 2",
    "SELECT * FROM retention ORDER BY 1",
    "SELECT player_id, started, ended FROM sessions ORDER BY 1, 2",
    "SELECT * FROM concurrent_players ORDER BY 1",
)


@contextlib.contextmanager
def standalone(binary):
    with Cluster(binary, 1, is_standalone=True) as cluster:
        cluster.form()
        yield cluster


def create_game(cluster, game, times=()):
    """Creates a game with one login at each time, and returns its HTTP API."""
    cluster.cli("game", "create", game, "--shards", "1")
    api = Api(cluster.nodes[0], game)
    if times:
        login = {"player_id": "ann", "event_type": "login"}
        api.call("POST", "events", [login | {"event_time_ms": int(time.timestamp() * 1000)} for time in times])
    return api


def session_in(api, zone):
    session = Session(api.node, api.game)
    session.check((f"SET TimeZone = '{zone}'", "SET"))
    return session


def copy_in(session, statement, data):
    with session.connection.cursor().copy(statement) as copy:
        copy.write(data)


def refused(session, statement, *names, data=None):
    """Requires that a statement, or a `COPY` of `data`, fails as invalid with an error that mentions each name."""
    try:
        session.connection.execute(statement) if data is None else copy_in(session, statement, data)
    except psycopg.Error as error:
        text = f"{error.diag.message_primary} {error.diag.message_detail} {error.diag.message_hint}"
        is_right = error.sqlstate[:2] in ("0A", "22", "42") and all(name in text for name in names)
        expect(is_right, f"{statement}: expected an error with {names}, got {error.sqlstate} {text}")
    else:
        expect(False, f"{statement}: accepted")


def check_comparisons(cluster):
    """The game has one event in each of the last 12 hours."""
    now = datetime.now(UTC).replace(microsecond=0)
    times = [now - timedelta(hours=hours, minutes=30) for hours in range(12)]
    api = create_game(cluster, "recent", times)
    count = "SELECT count(*) FROM events WHERE "
    for zone in ZONES:
        session = session_in(api, zone)
        local = times[0].astimezone(ZoneInfo(zone))
        for condition, values, expected in (
            ("event_time > now() - interval '1 hour'", (), 1),
            ("ingest_time BETWEEN now() - interval '1 hour' AND now() + interval '1 hour'", (), 12),
            ("event_time >= %s", (local,), 1),
            ("event_time = %s", (local.isoformat(),), 1),
            (f"event_time = '{local:%F %T}'", (), 1),
        ):
            expect_equal(session.run(count + condition, *values), [(expected,)], f"{condition} in {zone}")

    in_tokyo = times[0].astimezone(ZoneInfo("Asia/Tokyo")).isoformat()
    response = api.call("POST", "sql", {"query": count + "event_time = $1", "parameters": [in_tokyo]})
    expect_equal(response["rows"], [[1]], "a parameter with an offset over HTTP")


def check_writes(cluster):
    api = create_game(cluster, "writes")
    instant = datetime(2026, 3, 1, 3, tzinfo=UTC)
    columns = "events (player_id, event_type, event_time)"
    for zone in ZONES:
        session = session_in(api, zone)
        for text in ("2026-03-01 12:00+09:00", f"{instant.astimezone(ZoneInfo(zone)):%F %T}"):
            session.connection.execute(f"INSERT INTO {columns} VALUES ('{zone}', 'constant', '{text}')")
            session.connection.execute(f"INSERT INTO {columns} VALUES (%s, 'parameter', %s)", (zone, text))
            copy_in(session, f"COPY {columns} FROM STDIN (FORMAT csv)", f"{zone},copy,{text}\n")
        written = f"FROM events WHERE player_id = '{zone}'"
        session.check(
            (
                f"SELECT DISTINCT event_type, event_time {written} ORDER BY 1",
                [("constant", instant), ("copy", instant), ("parameter", instant)],
            ),
            (f"SELECT count(*) {written} AND event_time = '2026-03-01 12:00+09:00'", [(6,)]),
            (f"SELECT DISTINCT event_time AT TIME ZONE 'Asia/Tokyo' {written}", [(datetime(2026, 3, 1, 12),)]),
        )
        described = session.connection.execute("SELECT event_time, ingest_time FROM events").description
        expect_equal([column.type_code for column in described], [TIMESTAMPTZ_OID] * 2, f"the types in {zone}")

    listed = "SELECT atttypid::bigint FROM pg_attribute WHERE attrelid = 'events'::regclass AND attname = 'event_time'"
    session.check((listed, [(TIMESTAMPTZ_OID,)]))
    described = session.connection.execute("DESCRIBE events").fetchall()
    expect(("event_time", "timestamp with time zone", "NO") in described, f"DESCRIBE shows {described}")


def logins_per_day(zone):
    """Returns the start of each local day that has logins, with their number."""
    days = [time.astimezone(ZoneInfo(zone)).replace(hour=0, minute=0) for time in LOGINS]
    return [(day, days.count(day)) for day in sorted(set(days))]


def check_days(api):
    per_day = "SELECT {}, count(*) FROM events GROUP BY 1 ORDER BY 1"
    # Midnight in Kolkata is not the start of an hourly bucket.
    for zone in (*ZONES, "Asia/Kolkata"):
        session = session_in(api, zone)
        for rewrite in ("on", "off"):
            session.check((f"SET galoo.rewrite = {rewrite}", "SET"))
            for day, expected in (
                ("date_trunc('day', event_time)", logins_per_day(zone)),
                ("event_time::date", [(day.date(), count) for day, count in logins_per_day(zone)]),
                ("time_bucket('1 day', event_time)", logins_per_day("UTC")),
            ):
                expect_equal(session.run(per_day.format(day)), expected, f"{day} in {zone}, rewrite {rewrite}")


def check_rollups(cluster):
    api = create_game(cluster, "days", LOGINS)
    check_days(api)

    rollup = "CREATE ROLLUP {} AS SELECT {} AS bucket, count(*) AS logins FROM events GROUP BY 1"
    utc, tokyo = session_in(api, "UTC"), session_in(api, "Asia/Tokyo")
    hourly = rollup.format("hourly", "time_bucket('1 hour', event_time)") + " WITH (tiers = '1 hour, 1 day')"
    utc.check((hourly, "CREATE ROLLUP"))
    cluster.cli("compact", "--game", "days")
    explain = "EXPLAIN SELECT date_trunc('day', event_time), count(*) FROM events GROUP BY 1"
    wait_until(lambda: ", 0 unmaterialized events" in str(utc.run(explain)), "the rewrite to use the rollup", 30)
    wait_until(lambda: "no rollup" not in str(tokyo.run(explain)), "the rewrite of local days", 30)
    check_days(api)

    gaps = """SELECT time_bucket_gapfill('1 day', event_time{}), count(*) FROM events
        WHERE event_time >= '2026-03-07 00:00Z' AND event_time < '2026-03-10 00:00Z' GROUP BY 1 ORDER BY 1"""
    for zone in ZONES:
        for more in ("", ", timezone => 'UTC'"):
            filled = session_in(api, zone).run(gaps.format(more))
            expect_equal(filled, logins_per_day("UTC"), f"the filled days in {zone}{more}")
    refused(utc, rollup.format("short", "time_bucket('1 day', event_time)") + " WITH (retention = '90')", "unit")

    for bucket in ("date_trunc('day', event_time)", "date_trunc('month', event_time)", "event_time::date"):
        refused(tokyo, rollup.format("ambiguous", bucket), "zone")
    for session, name, bucket, days_zone in (
        (utc, "truncated", "date_trunc('day', event_time)", "UTC"),
        (tokyo, "utc_days", "time_bucket('1 day', event_time)", "UTC"),
        (tokyo, "tokyo_days", "time_bucket('1 day', event_time, 'Asia/Tokyo')", "Asia/Tokyo"),
    ):
        session.check((rollup.format(name, bucket), "CREATE ROLLUP"))
        for zone in ZONES:
            rows = session_in(api, zone).run(f"SELECT bucket, logins FROM {name} ORDER BY 1")
            expect_equal(rows, logins_per_day(days_zone), f"{name} in {zone}")


def check_calendar(cluster):
    """Los Angeles changes its clocks on 8 March and on 1 November."""
    api = create_game(cluster, "calendar", LOGINS)
    session = session_in(api, "America/Los_Angeles")
    rolling = """SELECT count(*) OVER (ORDER BY moment RANGE BETWEEN interval '{}' PRECEDING AND CURRENT ROW)
        FROM unnest(ARRAY[{}]::timestamptz[]) AS moments (moment) ORDER BY moment"""
    spring, autumn = "'2026-03-07', '2026-03-08', '2026-03-09'", "'2026-10-31', '2026-11-01', '2026-11-02'"
    session.check(
        (rolling.format("1 day", spring), [(1,), (2,), (2,)]),
        (rolling.format("1 day", autumn), [(1,), (2,), (2,)]),
        (rolling.format("24 hours", autumn), [(1,), (2,), (1,)]),
        (rolling.format("1 month", "'2026-10-15', '2026-11-15'"), [(1,), (2,)]),
    )
    refused(session, rolling.format("1 day 1 hour", autumn), "hours")
    refused(session, rolling.format("1 day", "'2026-11-01 01:30-07', '2026-11-01 01:10-08'"), "repeats")

    first = "SELECT min(time_bucket('1 day', event_time, {})) FROM events"
    for argument in ("origin => '2026-01-01 01:00Z'", "'2026-01-01 01:00Z'", "'1 hour'"):
        session.check((first.format(argument), [(datetime(2026, 3, 7, 1, tzinfo=UTC),)]))

    exclude = "CREATE GAME METRICS WITH (exclude = 'event_time < ''2026-03-08{}'' ')"
    refused(session, exclude.format(""), "zone")
    session.check((exclude.format(" 00:00Z"), "CREATE GAME METRICS"))


def check_metrics(cluster):
    """Neither the zone in which the metrics were created nor that of the reader changes them."""
    purchases = """INSERT INTO events (player_id, event_type, event_time, item, price) VALUES
        ('ann', 'purchase', '2026-03-07 23:30Z', 'gem', 5), ('bob', 'purchase', '2026-03-08 22:30Z', 'gem', 7)"""
    expected = {}
    for game, creator_zone in (("from_utc", "UTC"), ("from_tokyo", "Asia/Tokyo")):
        api = create_game(cluster, game, LOGINS)
        session_in(api, creator_zone).check((purchases, "INSERT 0 2"), (METRICS, "CREATE GAME METRICS"))
        for zone in ZONES:
            session = session_in(api, zone)
            session.check(("SELECT day::date, revenue FROM item_revenue", [(date(2026, 3, 8), 12)]))
            for query in METRIC_QUERIES:
                rows = session.connection.execute(query).fetchall()
                expect_equal(rows, expected.setdefault(query, rows), f"{query} of {game} in {zone}")


def timestamptz(binary):
    with standalone(binary) as cluster:
        check_comparisons(cluster)
        check_writes(cluster)
        check_rollups(cluster)
        check_calendar(cluster)
        check_metrics(cluster)


def analysis_offsets(binary):
    with standalone(binary) as cluster:
        # The only login is at 13:00 in Tokyo, and at 23:00 of the day before in New York.
        api = create_game(cluster, "g", [datetime(2026, 3, 1, 4, tzinfo=UTC)])
        calls = (
            "analyze_funnel(steps => ARRAY['login'], {})",
            "analyze_retention(periods => 1, {})",
            "analyze_paths(start_event => 'login', {})",
        )
        for zone in ("UTC", "Asia/Tokyo"):
            session = session_in(api, zone)
            for call in calls:
                for bound, values, is_included in (
                    ("from_time => '2026-03-01 12:00+09:00'", (), True),
                    ("from_time => '2026-03-01 00:00-05:00'", (), False),
                    ("to_time => '2026-03-01T12:00:00+09:00'", (), False),
                    ("from_time => %s", ("2026-03-01 12:00+09:00",), True),
                ):
                    query = f"SELECT count(*) > 0 FROM {call.format(bound)}"
                    expect_equal(session.run(query, *values), [(is_included,)], f"{query} in {zone}")

        # POSIX counts these offsets west of UTC, and users mean east.
        session = session_in(api, "UTC")
        cohorts = "SELECT DISTINCT cohort::date FROM analyze_retention(time_zone => '{}')"
        for posix, offset in (("UTC-5", "-05:00"), ("UTC+9", "+09:00"), ("GMT-5", "-05:00"), ("UTC+05:30", "+05:30")):
            refused(session, cohorts.format(posix), offset)
        session.check(
            (cohorts.format("-05:00"), [(date(2026, 2, 28),)]),
            (cohorts.format("America/New_York"), [(date(2026, 2, 28),)]),
            (cohorts.format("UTC"), [(date(2026, 3, 1),)]),
        )


def misread_times(binary):
    with standalone(binary) as cluster:
        api = create_game(cluster, "g")
        session = session_in(api, "UTC")
        append = ("append", "--game", "g", "ann", "login", "--time")
        for seconds in ("1772334000", "1000000000"):
            done = cluster.attempt(*append, seconds)
            expect(done.returncode in (2, 3) and "seconds" in done.stderr, f"a time in seconds: {done}")

        unset = {"player_id": "ann", "event_type": "login", "event_time_ms": 0}
        response = api.send("POST", "events", unset)
        expect(response.status_code == 400 and "event_time_ms" in response.text, f"time 0: {response.text}")
        batch = api.call("POST", "events", [unset, unset | {"event_time_ms": 1772334000000}])
        expect_equal([result["status"] for result in batch["results"]], ["error", "ok"], "time 0 in a batch")

        for name, value in (("ts_ms", "1772334000000"), ("event_time_ms", "1772334000000"), ("ts", "1772334000")):
            columns = f"events (player_id, event_type, {name})"
            refused(session, f"INSERT INTO {columns} VALUES ('ann', 'login', {value})", name, "event_time")
            refused(session, f"COPY {columns} FROM STDIN", name, "event_time", data=f"ann\tlogin\t{value}\n")
        selected = "INSERT INTO events (player_id, event_type, ts_ms) SELECT 'ann', 'login', 1772334000000"
        refused(session, selected, "ts_ms", "event_time")

        # Milliseconds are valid, and so is `ts_ms` beside `event_time`. A lap time is no event time.
        cluster.cli(*append, "1772334000000")
        session.check(
            (
                "INSERT INTO events (player_id, event_type, event_time, ts_ms) "
                "VALUES ('ann', 'login', '2026-03-01 03:00Z', 1772334000000)",
                "INSERT 0 1",
            ),
            ("INSERT INTO events (player_id, event_type, time_ms) VALUES ('ann', 'lap', 61250)", "INSERT 0 1"),
            (
                "SELECT extract(epoch FROM event_time)::bigint FROM events WHERE event_type = 'login'",
                [(1772334000,)] * 3,
            ),
        )


if __name__ == "__main__":
    run_scenarios(timestamptz, analysis_offsets, misread_times)
