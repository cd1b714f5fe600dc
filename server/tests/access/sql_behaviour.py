"""Checks logins, revocation on open connections, filtered listings, secrets, rate limits and the audit log in SQL.

Usage: sql_behaviour.py GALOO
"""

import contextlib
import dataclasses
import os
import re
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import adbc_driver_flightsql.dbapi as adbc
import psycopg
from sql_clients import Flight, command, connect, post, sqlstate
from world import GAME, OTHER_GAME, TOPIC, expect, expect_equal, running, wait_until

INSERT = "INSERT INTO events (player_id, event_type)"
ENDLESS = "SELECT n FROM events, generate_series(1, 1000000000000) AS numbers (n)"
SECRET = "hunter2hunter2hunter2"


def rows(connection, query):
    return connection.execute(query).fetchall()


def failure(call):
    """Returns the message of the error that `call` must raise."""
    try:
        call()
    except Exception as error:
        return str(error)
    raise AssertionError("the call succeeded")


def logins_need_tls_and_credentials(world, operator):
    ann = world.user("ann", "analyst")
    expect("only TLS" in failure(lambda: connect(world, ann, sslmode="disable")), "plaintext is refused")
    for database in [OTHER_GAME, "missing", "_system"]:
        expect("permission denied" in failure(lambda name=database: connect(world, ann, name)), database)
    with connect(world, world.identity("ingest", "key")) as connection:
        expect(re.fullmatch("key [0-9a-f]{16}", rows(connection, "SELECT current_user")[0][0]), "the name of a key")
    certificate = {"sslcert": world.certs / "operator.crt", "sslkey": world.certs / "operator.key"}
    holder = dataclasses.replace(world.identity("none", "none"), user="galoo-operator")
    expect("no password" in failure(lambda: connect(world, holder)), "the operator's name without the certificate")
    with connect(world, holder, **certificate) as connection:
        expect(rows(connection, "SELECT * FROM galoo.nodes"), "the operator certificate")
    with connect(world, ann) as own, connect(world, ann) as second:
        own.execute(f"ALTER USER ann PASSWORD '{SECRET}'")
        wait_until(lambda: sqlstate(second, "SELECT 1") and second.closed, "the end of the other session")
        expect_equal(sqlstate(own, "SELECT count(*) FROM events"), None, "the session that set the password")
    connect(world, dataclasses.replace(ann, secret=SECRET)).close()
    wait_until(lambda: "retry in" in failure(lambda: connect(world, ann)), "the throttling of wrong passwords")


def the_repair_role_corrects_events_and_is_audited(world, operator):
    mender = world.user("mender")
    operator.execute(f"GRANT repair ON GAME {GAME} TO mender")
    operator.execute(f"{INSERT} VALUES ('mended', 'wrong')")
    with connect(world, mender) as connection:
        update = "UPDATE events SET event_type = '{}' WHERE player_id = 'mended'"
        for statement, expected in [
            (f"{INSERT} VALUES ('a', 'b')", "42501"),
            (update.format("galoo.rollback"), "42501"),
            (update.format("right"), None),
            ("DELETE FROM events WHERE player_id = 'mended' AND event_type = 'right'", None),
        ]:
            expect_equal(sqlstate(connection, statement), expected, statement)
    audited = "SELECT action, detail FROM galoo.audit_log WHERE action LIKE '%_events' AND outcome = 'ok' ORDER BY 1"
    entries = [("delete_events", "1 events"), ("update_events", "1 events")]
    wait_until(lambda: rows(operator, audited) == entries, "the audit entries")


def the_repair_role_undoes_an_import_and_is_audited(world, operator):
    undoer = world.user("undoer")
    operator.execute(f"GRANT repair ON GAME {GAME} TO undoer")
    file = world.scratch / "undone.ndjson"
    file.write_text('{"player_id": "imported", "ts": 1740823200, "event": "login"}\n')
    words = ["import", str(file), "--game", GAME, "--source", "day-1"]
    world.cli(*words)

    environment = {name: value for name, value in os.environ.items() if name != "GALOO_CERTS_DIR"}
    for user, code, events in [(world.identity("backend"), 3, 1), (undoer, 0, 0)]:
        login = ["--addr", world.nodes[0].grpc, "--ca-cert", world.ca, "--user", user.user]
        undo = [world.binary, *words, "--undo", *login]
        done = subprocess.run(undo, env={**environment, "GALOO_PASSWORD": user.secret}, capture_output=True, text=True)
        expect_equal(done.returncode, code, f"the undo of {user.user}: {done.stderr}")
        expect_equal(rows(operator, "SELECT count(*) FROM events WHERE player_id = 'imported'"), [(events,)], "events")
    audited = "SELECT principal, detail FROM galoo.audit_log WHERE action = 'undo_import' AND outcome = 'ok'"
    wait_until(lambda: rows(operator, audited) == [("user undoer", "source:day-1")], "the audit entry")


def flight_tokens_stand_for_their_user(world, operator):
    bob = world.user("bob", "analyst")
    options = {"username": bob.user, "password": bob.secret}
    options["adbc.flight.sql.client_option.tls_root_certs"] = Path(world.ca).read_text()
    uri = f"grpc+tls://localhost:{world.ports['grpc']}"
    with adbc.connect(uri, db_kwargs=options, autocommit=True) as connection, connection.cursor() as cursor:
        cursor.execute("SELECT current_user, current_database() FROM events WHERE player_id = $1 LIMIT 1", ("ann",))
        expect_equal(cursor.fetchall(), [("bob", GAME)], "the session of ADBC")
    client = Flight(world, bob)
    client.authorization = client.handshake()
    expect_equal(client.get(command("CommandGetCatalogs")).to_pydict(), {"catalog_name": [GAME]}, "the catalogs")
    ticket = client.info(command("CommandGetTables")).endpoints[0].ticket.ticket
    expect(
        "permission denied" in failure(lambda: Flight(world, world.identity("other")).get(ticket)), "another's ticket"
    )
    operator.execute("ALTER USER bob PASSWORD 'another'")
    expect("revoked" in failure(lambda: client.get(command("CommandGetCatalogs"))), "the token of an old password")


def revocation_ends_open_work(world, operator):
    eve = world.user("eve", "analyst")
    operator.execute(f"GRANT ingest ON GAME {GAME} TO eve")
    with contextlib.ExitStack() as stack:
        pool = stack.enter_context(ThreadPoolExecutor(3))
        idle, cursor, busy, writer = [stack.enter_context(contextlib.closing(connect(world, eve))) for _ in range(4)]
        idle.execute("SELECT count(*) FROM events", prepare=True)
        cursor.execute("DECLARE c CURSOR WITH HOLD FOR SELECT * FROM events")
        writer.execute(f"BEGIN; {INSERT} VALUES ('eve', 'uncommitted')")
        stream = Flight(world, eve).stream(ENDLESS)
        next(stream)
        total = f"SELECT sum(n % 7) FROM ({ENDLESS}) AS endless"
        queries = [
            pool.submit(failure, lambda: busy.execute(total)),
            pool.submit(failure, lambda: post(world, eve, total)),
        ]
        count = "SELECT count(*) FROM galoo.queries WHERE username = 'eve'"
        wait_until(lambda: rows(operator, count) == [(3,)], "three running queries")

        operator.execute(f"REVOKE analyst ON GAME {GAME} FROM eve")
        expect("permission denied" in failure(lambda: cursor.execute("FETCH c")), "the cursor")
        expect(
            "permission denied" in failure(lambda: idle.execute("SELECT count(*) FROM events", prepare=True)), "plan"
        )
        wait_until(lambda: rows(operator, count) == [(0,)], "the end of the queries")
        for message in [*[query.result() for query in queries], failure(lambda: list(stream))]:
            expect("permission denied" in message, message)
        expect_equal(sqlstate(idle, f"{INSERT} VALUES ('eve', 'login')"), None, "the remaining role")

        operator.execute(f"REVOKE ingest ON GAME {GAME} FROM eve")
        expect("permission denied" in failure(lambda: writer.execute("COMMIT")), "the commit")
        sessions = "SELECT count(*) FROM pg_stat_activity WHERE usename = 'eve'"
        wait_until(lambda: rows(operator, sessions) == [(0,)], "the end of the idle connections")
    expect_equal(rows(operator, "SELECT event_type FROM events WHERE player_id = 'eve'"), [("login",)], "the events")


def listings_show_only_what_the_client_may_see(world, operator):
    with connect(world, world.identity("analyst")) as analyst, connect(world, world.identity("ingest")) as ingest:
        expect_equal(rows(analyst, "SELECT datname FROM pg_database ORDER BY 1"), [("postgres",), (GAME,)], "the games")
        expect_equal(rows(analyst, "SELECT name FROM galoo.topics"), [(TOPIC,)], "the topics")
        expect_equal(rows(analyst, "SELECT DISTINCT topic FROM galoo.topic_partitions"), [(TOPIC,)], "the partitions")
        expect_equal(rows(analyst, "SELECT DISTINCT usename FROM pg_stat_activity"), [("analyst",)], "the sessions")
        expect_equal(rows(analyst, "SELECT DISTINCT username FROM galoo.queries"), [("analyst",)], "the queries")
        expect_equal(rows(analyst, "SELECT * FROM galoo.slow_queries WHERE username <> 'analyst'"), [], "slow queries")
        grants = "SELECT kind, name, role, game, topics FROM galoo.grants ORDER BY game"
        own = [("user", "ingest", "ingest", GAME, None), ("user", "ingest", "ingest", None, f"{GAME}.*")]
        expect_equal(rows(ingest, grants), own, "the grants")
        expect({*own, ("user", "roleless", None, None, None)} <= set(rows(operator, grants)), "all grants")
        tables = "SELECT table_name FROM information_schema.tables WHERE table_schema IN ('public', 'galoo')"
        expect_equal(rows(ingest, tables), [], "the tables of an ingest role")
        of_operators = {("nodes",), ("slow_requests",), ("audit_log",)}
        expect_equal(set(rows(operator, tables)) - set(rows(analyst, tables)), of_operators, "tables")
        cancel = f"SELECT pg_cancel_backend({ingest.info.backend_pid})"
        expect_equal((sqlstate(analyst, cancel), rows(operator, cancel)), ("42501", [(True,)]), "cancelling")


def secrets_stay_hidden(world, operator):
    hook = f"'{world.hook}?token={SECRET}' WITH (secret = '{SECRET}', headers = 'a: {SECRET}', body = '\"{SECRET}\"')"
    statements = [f"{verb} carl PASSWORD '{SECRET}'" for verb in ["CREATE USER", "CRATE USER", "CREATE USRE", "SELECT"]]
    statements += [f"CREATE {noun} quiet WHEN (SELECT false) TO WEBHOOK {hook}" for noun in ["ALERT", "ALRET", "TABLE"]]
    seen = []
    with connect(world, world.identity("operator")) as typist:
        for statement in statements:
            try:
                typist.execute(statement, binary=True)
            except psycopg.Error as error:
                seen.append(str(error))
            seen += rows(operator, "SELECT query FROM pg_stat_activity")
    key = world.identity("backend", "key")
    expect(
        key.secret not in failure(lambda: connect(world, dataclasses.replace(key, user=key.secret))), "a key as name"
    )
    for table in ["alerts", "audit_log", "grants", "slow_queries"]:
        seen += rows(operator, f"SELECT * FROM galoo.{table}")
    expect(SECRET not in repr(seen) + world.logs(), "a secret is visible")


def statements_and_rows_count_against_rate_limits(world, operator):
    key, key_id = world.key("ingest")
    world.cli("key", "limit", key_id, "10")
    with connect(world, key) as connection:
        connection.execute(f"BEGIN; {INSERT} SELECT 'many', 'rows' FROM generate_series(1, 1000); COMMIT")
        message = failure(lambda: connection.execute("SELECT 1"))
        expect(int(re.search(r"retry in (\d+) ms", message)[1]) > 10_000, message)
        expect_equal(sqlstate(connection, "SELECT 1"), "53400", "the SQLSTATE")
    status, body = post(world, key, "SELECT 1")
    expect(status == 429 and body["error"]["retry_after_ms"] > 10_000, f"{status} {body}")
    expect("53400" in failure(lambda: Flight(world, key).run("SELECT 1")), "the limit over Flight SQL")


def the_audit_log_has_definitions_exports_and_denials(world, operator):
    dan = world.user("dan", "analyst")
    operator.execute("GRANT export ON DESTINATION 'dan' TO dan")
    with connect(world, dan) as connection:
        for statement in [
            "CREATE VIEW v AS SELECT 'ann' AS player",
            "CREATE TABLE t (n int)",
            "DROP ROLLUP missing",
            "COPY (SELECT 1) TO 'dan/one/'",
            "DROP USER ann",
            "CREATE SCHEDULE s EVERY '1h' AS (SELECT 1) TO WEBHOOK 'https://chat.example/token' WITH (secret = 'k')",
            "SELECT 1",
        ]:
            sqlstate(connection, statement)
    post(world, dan, "DROP TABLE t")
    Flight(world, dan).run("DROP VIEW v")
    expected = {
        ("postgres", "create_view", GAME, "CREATE VIEW v", "ok"),
        ("postgres", "create_table", GAME, "t", "ok"),
        ("postgres", "drop_rollup", GAME, "DROP ROLLUP missing", "failed"),
        ("postgres", "export", GAME, "dan/one", "ok"),
        ("postgres", "drop_user", None, 'DROP USER "ann"', "denied"),
        ("postgres", "create_schedule", GAME, 'CREATE SCHEDULE "s" to https://chat.example/***', "denied"),
        ("http", "drop_table", GAME, "t", "ok"),
        ("flight", "drop_view", GAME, "DROP VIEW v", "ok"),
    }
    with connect(world, world.identity("operator"), "postgres") as auditor:
        query = "SELECT protocol, action, game, detail, outcome FROM galoo.audit_log WHERE "
        expect_equal(set(rows(auditor, query + "principal = 'user dan'")), expected, "the entries")
        expect(rows(auditor, query + "detail = 'GRANT export to dan TO user dan'"), "the grant")
        expect(rows(auditor, query + "principal = 'user ann' AND action = 'login'"), "the failed login")


def main(binary):
    with running(binary, nodes=1) as world, connect(world, world.identity("operator")) as operator:
        for check in [
            logins_need_tls_and_credentials,
            the_repair_role_corrects_events_and_is_audited,
            the_repair_role_undoes_an_import_and_is_audited,
            flight_tokens_stand_for_their_user,
            revocation_ends_open_work,
            listings_show_only_what_the_client_may_see,
            secrets_stay_hidden,
            statements_and_rows_count_against_rate_limits,
            the_audit_log_has_definitions_exports_and_denials,
        ]:
            check(world, operator)
            print(check.__name__, flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
