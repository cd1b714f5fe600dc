"""The SQL rows of the access table: every kind of statement over Postgres, HTTP and Flight SQL, and every Flight call.

A definition names an object that is missing, or is invalid in another way, so that the cluster stays unchanged.
"""

import contextlib
import functools
import re
import uuid
from dataclasses import dataclass
from pathlib import Path

import psycopg
import pyarrow
from sql_clients import Flight, command, connect, field, handle, post, postgres_denials, sqlstate
from world import (
    ANALYZE,
    APPEND,
    DEFINE,
    DESCRIBE,
    GAME,
    LOGIN,
    OPERATE,
    OTHER_GAME,
    OTHER_TOPIC,
    READ,
    TOPIC,
    WRITE,
    Denied,
    Operation,
    expect,
    expect_equal,
)

REPOSITORY = Path(__file__).parents[3]
# The enums whose variants are the kinds of statement.
ENUMS = {
    "Kind": ("crates/sql/session/src/parse.rs", "Kind"),
    "User": ("crates/sql/session/src/parse/users.rs", "UserChange"),
    "Pipe": ("crates/sql/session/src/pipes.rs", "Action"),
    "Write": ("crates/sql/session/src/parse/write.rs", "Action"),
}
INSERT = "INSERT INTO events (player_id, event_type)"
COUNT = "SELECT count(*) FROM events"
FLIGHT_KINDS = ("user", "key", "certificate", "none")


@dataclass(frozen=True)
class Row:
    """`kind` is a variant of `ENUMS` and `error` the SQLSTATE of a permitted run. `before` runs first."""

    kind: str
    allowed: frozenset
    statement: str
    error: str | None = None
    before: str = ""

    @property
    def needs_session(self):
        sessionless = (
            "Kind.Query",
            "Kind.Define",
            "Kind.Export",
            "Kind.Ingest",
            "Kind.Refused",
            "User.",
            "Pipe.",
            "Write.",
        )
        return bool(self.before) or "STD" in self.statement or not self.kind.startswith(sessionless)

    def text(self, world):
        return self.statement.replace("URL", world.hook).replace("NEW", f"n{uuid.uuid4().hex}")


def session_rows():
    cursor = "BEGIN; DECLARE c CURSOR FOR SELECT * FROM events"
    for kind, statement, before in [
        ("Begin", "BEGIN", ""),
        ("SetTransaction", "SET TRANSACTION ISOLATION LEVEL SERIALIZABLE", "BEGIN"),
        ("Commit", "COMMIT", "BEGIN"),
        ("Rollback", "ROLLBACK", "BEGIN"),
        ("Savepoint", "SAVEPOINT s", "BEGIN"),
        ("RollbackTo", "ROLLBACK TO s", "BEGIN; SAVEPOINT s"),
        ("Release", "RELEASE s", "BEGIN; SAVEPOINT s"),
        ("Set", "SET application_name = 'a'", ""),
        ("Nothing", "SET ROLE NONE", ""),
        ("Reset", "RESET ALL", ""),
        ("Show", "SHOW TimeZone", ""),
        ("ShowAll", "SHOW ALL", ""),
        ("DiscardAll", "DISCARD ALL", ""),
        ("Deallocate", "DEALLOCATE ALL", ""),
        ("Close", "CLOSE ALL", ""),
    ]:
        yield Row(f"Kind.{kind}", DESCRIBE, statement, before=before)
    yield from [
        Row("Kind.SetRole", DESCRIBE, "SET ROLE other_user", "0A000"),
        Row("Kind.Commit", APPEND, "COMMIT", before=f"BEGIN; {INSERT} VALUES ('a', 'b')"),
        Row("Kind.Prepare", READ, f"PREPARE p AS {COUNT} WHERE seq = $1"),
        Row("Kind.Execute", READ, f"EXECUTE p (({COUNT}))", before="PREPARE p AS SELECT $1"),
        Row("Kind.Execute", APPEND, "EXECUTE p ('a')", before=f"PREPARE p AS {INSERT} VALUES ($1, 'b')"),
        Row("Kind.Declare", READ, "DECLARE c CURSOR WITH HOLD FOR SELECT * FROM events"),
        Row("Kind.Fetch", READ, "FETCH c", before=cursor),
        Row("Kind.Move", READ, "MOVE c", before=cursor),
    ]


def query_rows():
    for statement in ["SELECT 1", "SELECT version()", "SELECT * FROM pg_class", "SELECT * FROM galoo.grants"]:
        yield Row("Kind.Query", DESCRIBE, statement)
    tables = ["events", "state", "state_versions", "players", "prices", "logins", "per_hour", f"{GAME}.public.events"]
    tables += [f"galoo.{name}" for name in ["shards", "segments", "rollups", "properties", "queries", "slow_queries"]]
    tables += [f"galoo.{name}" for name in ["topics", "topic_partitions", "sources", "sinks", "alerts"]]
    tables += [f"galoo.{name}" for name in ["event_types", "ingest_rules", "ingest_settings", "violations"]]
    tables += ["galoo.entity_kinds", "galoo.indexes"]
    tables += ["galoo.schedules", "galoo.schedule_history"]
    for table in [*tables, "galoo.quarantine", "galoo.dead_letters", "galoo.alert_history"]:
        yield Row("Kind.Query", READ, f"SELECT count(*) FROM {table}")
    yield from [
        Row("Kind.Query", READ, f"SELECT version(), ({COUNT})"),
        Row("Kind.Query", READ, f"{COUNT} AS OF '-1 second'"),
        Row("Kind.Query", READ, "SELECT 'events'::regclass FROM events"),
        Row("Kind.Query", READ, "SELECT players FROM analyze_funnel(steps => ARRAY['login'])"),
        Row("Kind.Query", READ, f"EXPLAIN {COUNT}"),
        Row("Kind.Query", READ, f"EXPLAIN ANALYZE {COUNT}"),
        Row("Kind.Query", READ, "COPY events TO STDOUT"),
        Row("Kind.Query", READ, "SELECT * FROM missing", "42P01"),
        Row("Kind.Query", READ, f"SELECT * FROM {OTHER_GAME}.public.events", "42P01"),
        Row("Kind.Query", READ, "SHOW SINKS"),
        Row("Kind.Query", READ, "SELECT count(*) FROM galoo.jobs, galoo.job_rejections"),
        Row("Kind.Query", ANALYZE, "VERIFY ROLLUP per_hour"),
        Row("Kind.Query", OPERATE, "SELECT * FROM galoo.nodes"),
        Row("Kind.Query", OPERATE, "SELECT count(*) FROM galoo.slow_requests"),
        Row("Kind.Query", OPERATE, "SELECT count(*) FROM galoo.audit_log"),
        Row("Kind.Refused", DESCRIBE, "VACUUM", "0A000"),
    ]


def write_rows():
    return [
        Row("Write.Insert", APPEND, f"{INSERT} VALUES ('a', upper('b'))"),
        Row("Write.Insert", APPEND, f"{INSERT} SELECT 'a', 'b' FROM generate_series(1, 2)"),
        Row("Write.Insert", APPEND & READ, f"{INSERT} SELECT player_id, 'b' FROM events LIMIT 1"),
        Row("Write.Insert", APPEND & READ, f"{INSERT} VALUES ('a', ({COUNT})::text)"),
        Row("Write.Insert", DESCRIBE, f"{INSERT} VALUES ('a', 'b') RETURNING *", "0A000"),
        Row("Write.Insert", ANALYZE, "INSERT INTO prices VALUES (1)"),
        Row("Write.Insert", ANALYZE, "INSERT INTO state_versions (player_id) VALUES ('a')", "25006"),
        Row("Write.Insert", WRITE, "INSERT INTO state (player_id) VALUES ('a')", "42601"),
        Row("Write.Update", WRITE, "UPDATE players SET missing = 1 WHERE true", "42703"),
        Row("Write.Delete", WRITE, "DELETE FROM state WHERE player_id = 'missing'"),
        Row("Write.CreateJob", WRITE, "CREATE JOB j AS DELETE FROM prices WHERE true", "42809"),
        Row("Write.ControlJob", READ, "WAIT FOR JOB missing", "42704"),
        Row("Write.ControlJob", WRITE, "CANCEL JOB missing", "42704"),
        Row("Write.ControlJob", WRITE, "DROP JOB IF EXISTS missing"),
        Row("Write.Copy", APPEND, "COPY events FROM STDIN"),
        Row("Write.Copy", ANALYZE, "COPY prices FROM STDIN"),
        Row("Write.Update", ANALYZE, "UPDATE prices SET n = 2 WHERE n = 0"),
        Row("Write.Delete", ANALYZE, "DELETE FROM prices WHERE n = 0"),
        Row("Write.Update", OPERATE, "UPDATE events SET n = 2 WHERE player_id = 'missing'"),
        Row("Write.Delete", OPERATE, "DELETE FROM events WHERE player_id = 'missing'"),
        Row("Write.Truncate", ANALYZE, "TRUNCATE prices"),
        Row("Write.Index", ANALYZE, "CREATE INDEX ON prices (n)"),
        Row("Write.Index", DEFINE, "CREATE UNIQUE INDEX i ON players (missing)", "42703"),
        Row("Write.Index", DEFINE, "CREATE INDEX ON events (player_id)", "0A000"),
        Row("Write.DropIndex", DEFINE, "DROP INDEX missing", "42704"),
        Row("Write.DropIndex", DEFINE, "DROP INDEX IF EXISTS events_missing_idx"),
        Row("Write.Create", ANALYZE, "CREATE TABLE prices (n int)", "42P07"),
        Row("Write.Create", DESCRIBE, "CREATE TEMP TABLE NEW (n int)"),
        Row("Write.Create", READ, "CREATE TEMP TABLE NEW AS SELECT * FROM events"),
        Row("Write.Drop", ANALYZE, "DROP TABLE missing", "42P01"),
        Row("Write.Relations", ANALYZE, "CREATE SCHEMA IF NOT EXISTS marts"),
        Row("Write.Relations", ANALYZE, "DROP SCHEMA missing", "3F000"),
        Row("Write.Relations", ANALYZE, "ALTER TABLE prices RENAME TO logins", "42P07"),
        Row("Write.Relations", ANALYZE, "ALTER VIEW missing RENAME TO other", "42P01"),
        Row("Write.Relations", ANALYZE, "COMMENT ON TABLE prices IS 'in cents'"),
        Row("Write.DiscardTemp", DESCRIBE, "DISCARD TEMP"),
    ]


def definition_rows():
    """Every role has the export grants `granted` and `URL/granted`."""
    hook = "TO WEBHOOK 'URL/{}' WITH (secret = '0123456789abcdef')"
    alert = "CREATE ALERT IF NOT EXISTS paused WHEN ({}) " + hook.format("granted")
    schedule = "CREATE SCHEDULE paused CRON '@yearly' AS "
    return [
        Row("Kind.Define", ANALYZE, "CREATE OR REPLACE VIEW logins AS SELECT player_id FROM events"),
        Row("Kind.Define", ANALYZE, "DROP VIEW IF EXISTS missing"),
        Row("Kind.Define", ANALYZE, "CREATE ROLLUP r AS SELECT missing FROM state", "42703"),
        Row("Kind.Define", ANALYZE, "ALTER ROLLUP IF EXISTS missing ADD count(*) AS n"),
        Row("Kind.Define", ANALYZE, "DROP ROLLUP IF EXISTS missing"),
        Row("Kind.Define", ANALYZE, "DROP GAME METRICS", "42P01"),
        Row("Kind.Define", DEFINE, "CREATE ENTITY KIND players", "22023"),
        Row("Kind.Define", DEFINE, "DROP ENTITY KIND IF EXISTS missing"),
        Row("Kind.Ingest", DEFINE, "CREATE EVENT TYPE t (a int MIN 2 MAX 1)", "22023"),
        Row("Kind.Ingest", DEFINE, "CREATE INGEST RULE r AS RENAME EVENT a TO a", "22023"),
        Row("Kind.Ingest", DEFINE, "DROP EVENT TYPE missing", "42704"),
        Row("Kind.Ingest", DEFINE, "DROP INGEST RULE IF EXISTS missing"),
        Row("Kind.Ingest", DEFINE, "REPLAY QUARANTINE"),
        Row("Kind.Ingest", DEFINE, "PURGE QUARANTINE OF missing"),
        Row("Kind.Export", READ, "COPY (SELECT player_id FROM events) TO 'granted/NEW'"),
        Row("Kind.Export", OPERATE, "COPY (SELECT 1) TO 'NEW'"),
        Row("Kind.Export", OPERATE, "COPY (SELECT 1) TO 'granted/../NEW'", "22023"),
        Row("Kind.Export", OPERATE, "COPY events TO 'NEW' (FORMAT iceberg)"),
        Row("Kind.Export", READ, "COPY events TO 'granted/lake' (FORMAT iceberg)"),
        Row("User.Create", OPERATE, "CREATE USER roleless PASSWORD 'p'", "42710"),
        Row("User.CreateOperator", OPERATE, "CREATE USER roleless SUPERUSER PASSWORD 'p'", "42710"),
        Row("User.Alter", OPERATE, "ALTER USER missing PASSWORD 'p'", "42704"),
        Row("User.Drop", OPERATE, "DROP USER IF EXISTS missing"),
        Row("User.Grant", OPERATE, "GRANT operator TO missing", "42704"),
        Row("User.Revoke", OPERATE, f"REVOKE ingest ON GAME {GAME} FROM roleless", "22023"),
        Row("Pipe.CreateTopic", DEFINE, f"CREATE TOPIC IF NOT EXISTS '{TOPIC}'"),
        Row("Pipe.CreateTopic", OPERATE, f"CREATE TOPIC IF NOT EXISTS '{OTHER_TOPIC}'"),
        Row("Pipe.AlterTopic", DEFINE, f"ALTER TOPIC IF EXISTS '{GAME}.missing' SET (retention = '1 day')"),
        Row("Pipe.DropTopic", DEFINE, f"DROP TOPIC IF EXISTS '{GAME}.missing'"),
        Row("Pipe.DropTopic", OPERATE, "DROP TOPIC IF EXISTS missing"),
        Row("Pipe.TrackFamily", DEFINE, "ALTER FAMILY missing UNTRACK CHANGES", "42P01"),
        Row("Pipe.Create", DEFINE, f"CREATE SOURCE paused FROM TOPIC '{TOPIC}'", "42710"),
        Row("Pipe.Create", OPERATE, f"CREATE SOURCE paused FROM TOPIC '{OTHER_TOPIC}'", "42710"),
        Row("Pipe.Create", ANALYZE & APPEND, f"CREATE SINK paused TO TOPIC '{TOPIC}'", "42710"),
        Row("Pipe.Create", OPERATE, f"CREATE SINK paused TO TOPIC '{OTHER_TOPIC}'", "42710"),
        Row("Pipe.Create", ANALYZE, "CREATE SINK paused TO FILES 'granted/sink'", "42710"),
        Row("Pipe.Create", OPERATE, "CREATE SINK paused TO FILES 'sink'", "42710"),
        Row("Pipe.Create", ANALYZE, "CREATE SINK paused " + hook.format("granted/a?b"), "42710"),
        Row("Pipe.Create", OPERATE, "CREATE SINK paused " + hook.format("granted/../a"), "42710"),
        Row("Pipe.Create", OPERATE, "CREATE ALERT paused WHEN (SELECT false) " + hook.format("a"), "42710"),
        Row("Pipe.Create", ANALYZE, alert.format("SELECT version() FROM events, galoo.sinks")),
        *[
            Row("Pipe.Create", OPERATE, alert.format(f"SELECT 1 FROM events WHERE EXISTS (SELECT * FROM {table})"))
            for table in ["galoo.topics", "galoo.queries", "galoo.grants", "pg_stat_activity", "pg_catalog.pg_database"]
        ],
        Row("Pipe.Create", ANALYZE, schedule + "(DELETE FROM prices WHERE n = 0)", "42710"),
        Row("Pipe.Create", WRITE, schedule + "(DELETE FROM state WHERE player_id = 'missing')", "42710"),
        Row("Pipe.Create", ANALYZE, schedule + "(SELECT 1) " + hook.format("granted"), "42710"),
        Row("Pipe.Create", OPERATE, schedule + "(SELECT 1) " + hook.format("a"), "42710"),
        Row("Pipe.Create", OPERATE, schedule + "(COPY events TO 'lake' (FORMAT iceberg))", "42710"),
        Row("Pipe.SetPaused", ANALYZE, "ALTER SCHEDULE IF EXISTS missing RESUME"),
        Row("Pipe.Drop", ANALYZE, "DROP SCHEDULE IF EXISTS missing"),
        Row("Pipe.SetPaused", ANALYZE, "ALTER SINK IF EXISTS missing PAUSE"),
        Row("Pipe.SetPaused", DEFINE, "ALTER SOURCE IF EXISTS missing PAUSE"),
        Row("Pipe.Alter", ANALYZE, "ALTER SINK IF EXISTS missing SET (attempts = 1)"),
        Row("Pipe.Alter", DEFINE, "ALTER SOURCE IF EXISTS missing SET (player = 'a')"),
        Row("Pipe.Drop", ANALYZE, "DROP ALERT IF EXISTS missing"),
        Row("Pipe.Drop", DEFINE, "DROP SOURCE IF EXISTS missing"),
    ]


def flight_calls():
    """Yields each method of the service, who may call it, the client's method and its arguments."""
    update = "DROP VIEW IF EXISTS missing"
    prepared = command("CommandPreparedStatementQuery", handle(COUNT))
    yield from [
        ("do_handshake", LOGIN, "handshake"),
        ("get_flight_info_statement", READ, "info", command("CommandStatementQuery", field(1, COUNT))),
        ("do_get_statement", READ, "run", COUNT),
        ("do_action_create_prepared_statement", READ, "action", "CreatePreparedStatement", field(1, COUNT)),
        ("do_action_close_prepared_statement", LOGIN, "action", "ClosePreparedStatement", handle(COUNT)),
        ("do_put_prepared_statement_query", LOGIN, "put", prepared),
        ("get_flight_info_prepared_statement", READ, "info", prepared),
        ("do_get_prepared_statement", READ, "get", prepared),
        ("do_put_statement_update", ANALYZE, "put", command("CommandStatementUpdate", field(1, update))),
        ("do_put_prepared_statement_update", ANALYZE, "put", command("CommandPreparedStatementUpdate", handle(update))),
    ]
    for method, name, allowed in [
        ("catalogs", "Catalogs", LOGIN),
        ("schemas", "DbSchemas", LOGIN),
        ("tables", "Tables", READ),
        ("table_types", "TableTypes", LOGIN),
        ("sql_info", "SqlInfo", LOGIN),
    ]:
        yield f"get_flight_info_{method}", LOGIN, "info", command(f"CommandGet{name}")
        yield f"do_get_{method}", allowed, "get", command(f"CommandGet{name}")


def check_coverage(rows, calls):
    variants = set()
    for prefix, (path, name) in ENUMS.items():
        body = re.search(rf"enum {name} {{\n(.*?)\n}}", (REPOSITORY / path).read_text(), re.DOTALL)[1]
        variants |= {f"{prefix}.{variant}" for variant in re.findall(r"^    ([A-Z]\w*)", body, re.MULTILINE)}
    expect_equal({row.kind for row in rows}, variants - {f"Kind.{prefix}" for prefix in ENUMS}, "the statement kinds")
    service = (REPOSITORY / "crates/protocols/flight/src/service.rs").read_text().split("impl FlightSqlService for")[1]
    methods = set(re.findall(r"async fn (\w+)", service)) - {"register_sql_info"}
    expect_equal({call[0] for call in calls}, methods, "the Flight methods")
    tables = re.findall(
        r'^    \("(\w+)", Table::', (REPOSITORY / "crates/sql/session/src/backend/system.rs").read_text(), re.MULTILINE
    )
    expect(tables, "no system tables were found")
    for table in tables:
        expect(any(f"galoo.{table}" in row.statement for row in rows), f"no statement reads galoo.{table}")


def prepare(world):
    with connect(world, world.identity("operator")) as operator:
        operator.execute("CREATE TABLE prices (n int); CREATE VIEW logins AS SELECT player_id FROM events")
        bucket = "date_trunc('hour', event_time)"
        operator.execute(f"CREATE ROLLUP per_hour AS SELECT {bucket} AS hour, count(*) AS n FROM events GROUP BY 1")
        # Its condition is false, so it sends nothing.
        hook = f"TO WEBHOOK '{world.hook}' WITH (secret = '0123456789abcdef')"
        operator.execute(f"CREATE ALERT paused WHEN (SELECT false) {hook}; ALTER ALERT paused PAUSE")
        subjects = operator.execute("SELECT DISTINCT kind, name FROM galoo.grants WHERE game IS NOT NULL").fetchall()
        for kind, name in subjects:
            for destination in ["granted", f"{world.hook}/granted"]:
                operator.execute(f"GRANT export ON DESTINATION '{destination}' TO {kind} '{name}'")


def operations(world):
    rows, calls = [*session_rows(), *query_rows(), *write_rows(), *definition_rows()], list(flight_calls())
    check_coverage(rows, calls)
    prepare(world)
    flights = functools.cache(lambda identity: Flight(world, identity))

    @functools.cache
    def postgres(identity):
        with contextlib.suppress(Denied):
            return connect(world, identity)

    def over_postgres(row, is_extended, identity):
        if (connection := postgres(identity)) is None:
            raise Denied("the connection was refused")
        try:
            with postgres_denials():
                if row.before:
                    connection.execute(row.before)
                if "STD" in row.statement:
                    with connection.cursor().copy(row.text(world)) as copy:
                        list(copy if "STDOUT" in row.statement else [])
                else:
                    # Binary results need the extended protocol.
                    connection.execute(row.text(world), prepare=False, binary=is_extended)
            expect_equal(None, row.error, "the SQLSTATE")
        except psycopg.Error as error:
            expect_equal(error.sqlstate, row.error, f"the SQLSTATE of {error}")
        finally:
            if row.needs_session or "TEMP" in row.statement:
                expect_equal(sqlstate(connection, "ROLLBACK; DISCARD ALL"), None, "resetting the session")

    def over_http(row, identity):
        _, body = post(world, identity, row.text(world))
        expect_equal(body.get("error", {}).get("sqlstate"), row.error, f"the SQLSTATE of {body}")

    def over_flight(row, identity):
        try:
            flights(identity).run(row.text(world))
        except pyarrow.ArrowException as error:
            expect(f"({row.error})" in str(error), str(error))
        else:
            expect_equal(None, row.error, "the SQLSTATE")

    def call(method, arguments, identity):
        getattr(flights(identity), method)(*arguments)

    def enter(database, identity):
        connect(world, identity, database).close()

    table = [
        Operation("postgres", "connect", DESCRIBE, functools.partial(enter, GAME)),
        Operation("postgres", "connect to postgres", LOGIN, functools.partial(enter, "postgres")),
    ]
    for number, row in enumerate(rows):
        # Users and keys share the checks, so each protocol runs a statement with one of them.
        for is_extended in [False, True]:
            run = functools.partial(over_postgres, row, is_extended)
            table.append(Operation("postgres", row.statement, row.allowed, run, ("user" if is_extended else "key",)))
        if not row.needs_session:
            kinds = ("user" if number % 2 else "key", "none")
            table.append(Operation("http", row.statement, row.allowed, functools.partial(over_http, row), kinds))
            if not row.kind.startswith("Write."):
                kinds = ("key" if number % 2 else "user", "none")
                table.append(
                    Operation("flight", row.statement, row.allowed, functools.partial(over_flight, row), kinds)
                )
    for name, allowed, method, *arguments in calls:
        kinds = ("user", "key", "none") if method == "handshake" else FLIGHT_KINDS
        table.append(Operation("flight", name, allowed, functools.partial(call, method, arguments), kinds))
    return table
