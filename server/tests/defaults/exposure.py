"""Default settings expose no data on a node without certificates. Usage: exposure.py GALOO SCENARIO..."""

import base64
import contextlib
import os
import secrets
import socket
import stat
import struct
import subprocess
from unittest import mock

import adbc_driver_flightsql.dbapi as flight
import psycopg
import redis
from confluent_kafka.admin import AdminClient

from galoo_nodes import Cluster, expect, expect_equal, run_scenarios
from galoo_nodes.backups import restore_copy, schedule, wait_for_archived_time
from galoo_nodes.http_api import Api, client
from galoo_nodes.sql import Session, sql
from galoo_nodes.webhooks import SECRET

PASSWORD = "example-password"
# A change of access takes effect within five seconds.
ACCESS_SECONDS_MAX = 10


@contextlib.contextmanager
def standalone(binary, *listeners, flags=()):
    """Runs one node whose game `g` has a purchase by bob."""
    with Cluster(binary, 1, listeners=listeners, is_standalone=True) as cluster:
        cluster.flags += flags
        cluster.form()
        cluster.cli("game", "create", "g", "--shards", "2")
        cluster.cli("append", "--game", "g", "bob", "purchase")
        yield cluster, cluster.nodes[0]


def logged_in(user):
    """Returns a context in which commands run as the user."""
    return mock.patch.dict(os.environ, GALOO_USER=user, GALOO_PASSWORD=PASSWORD)


def refused(cluster, name, command):
    """Requires that the argument parser or the node refuses a command, with an error that mentions `name`."""
    done = cluster.attempt(*command.split(), stdin=PASSWORD)
    expect(done.returncode in (2, 3) and name in done.stderr, f"expected a refusal that mentions {name!r}: {done}")


def sql_error(node, user, statement):
    """Runs a statement as a user. Returns the SQLSTATE and the text of its error, or "" if it succeeds."""
    with psycopg.connect(f"postgresql://{user}:{PASSWORD}@{node.address('pg')}/g", autocommit=True) as connection:
        try:
            connection.execute(statement)
        except psycopg.Error as error:
            return f"{error.sqlstate} {error}"
    return ""


def explicit_operator(binary):
    """The first user must be made an operator, and later users have no role."""
    with standalone(binary) as (cluster, node):
        refused(cluster, "--operator", "user set grafana")
        error = sql_error(node, "galoo", f"CREATE USER grafana PASSWORD '{PASSWORD}'")
        expect("SUPERUSER" in error, f"a first user without a role: {error!r}")
        expect_equal(cluster.cli("user", "list"), [], "the users")

        sql(node, f"CREATE USER root SUPERUSER PASSWORD '{PASSWORD}'")
        for statement in [f"CREATE USER grafana PASSWORD '{PASSWORD}'", "GRANT viewer ON GAME g TO grafana"]:
            expect_equal(sql_error(node, "root", statement), "", statement)
        with logged_in("root"):
            cluster.cli("user", "set", "intern", stdin=PASSWORD)
        with logged_in("intern"):
            refused(cluster, "operator", "user grant intern operator")

        expect_equal(sql_error(node, "grafana", "SELECT * FROM events"), "", "a viewer's query")
        for statement in ["DELETE FROM events WHERE player_id = 'bob'", "GRANT operator TO grafana"]:
            expect_equal(sql_error(node, "grafana", statement)[:5], "42501", f"{statement} as a viewer")
        with logged_in("grafana"):
            refused(cluster, "operator", "game drop g")


def last_operator(binary):
    """One user stays an operator. Dropping the only user would open every port."""
    with standalone(binary) as (cluster, node):
        cluster.cli("user", "set", "root", "--operator", stdin=PASSWORD)
        with logged_in("root"):
            cluster.cli("user", "set", "ann", stdin=PASSWORD)
            cluster.cli("user", "grant", "ann", "viewer", "--game", "g")
            for command in ["user revoke root operator", "user drop root"]:
                refused(cluster, "operator", command)
            for statement in ["REVOKE operator FROM root", "DROP USER root"]:
                expect("operator" in sql_error(node, "root", statement), f"{statement} was not refused")

            cluster.cli("user", "grant", "ann", "operator")
        with logged_in("ann"):
            cluster.cli("user", "drop", "root")
            refused(cluster, "operator", "user drop ann")


def basic(user):
    """Returns the headers of a user, or none."""
    return {"authorization": "Basic " + base64.b64encode(f"{user}:{PASSWORD}".encode()).decode()} if user else {}


def http_status(node, path, headers):
    """Returns the status of a GET without reading its body, which may be an endless stream."""
    with client().stream("GET", node.url + path, headers=headers) as response:
        return response.status_code


def serves_http(cluster, user):
    paths = ["/v1/games/g/events", "/v1/games/g/players/bob", "/games/g/rollups/standing_by_type/live"]
    statuses = {http_status(cluster.nodes[0], path, basic(user)) for path in paths}
    event = {"player_id": "ann", "event_type": "login"}
    statuses.add(Api(cluster.nodes[0]).send("POST", "events", event, basic(user)).status_code)
    expect(statuses <= {200, 401}, f"the HTTP statuses: {statuses}")
    return statuses == {200} if user else 200 in statuses


def serves_grpc(cluster, user):
    commands = ["scan --game g", "put --game g ann bag:gold 1", "key create --scope operator"]
    with logged_in(user) if user else contextlib.nullcontext():
        codes = {cluster.attempt(*command.split()).returncode for command in commands}
    expect(codes <= {0, 3}, f"the exit codes: {codes}")
    return codes == {0} if user else 0 in codes


def serves_flight(cluster, user):
    headers = {"database": "g"} | basic(user)
    options = {f"adbc.flight.sql.rpc.call_header.{name}": value for name, value in headers.items()}
    try:
        with (
            flight.connect(f"grpc://{cluster.nodes[0].grpc}", db_kwargs=options, autocommit=True) as connection,
            connection.cursor() as cursor,
        ):
            cursor.execute("SELECT player_id FROM events")
            return ("bob",) in cursor.fetchall()
    except flight.Error as error:
        expect("UNAUTHENTICATED" in str(error), f"the error of Flight SQL: {error}")
        return False


def serves_kafka(cluster, user):
    [node] = cluster.nodes
    if user:
        login = {"sasl.mechanism": "SCRAM-SHA-256", "sasl.username": user, "sasl.password": PASSWORD}
        admin = AdminClient({"bootstrap.servers": node.address("kafka"), "security.protocol": "SASL_PLAINTEXT"} | login)
        return "purchases" in admin.list_topics(timeout=ACCESS_SECONDS_MAX).topics

    # A client library would reconnect until its timeout. This is version 1 of Metadata, for all topics.
    request = struct.pack(">hhihi", 3, 1, 0, -1, -1)
    with socket.create_connection(("127.0.0.1", node.ports["kafka"]), timeout=60) as connection:
        connection.sendall(struct.pack(">i", len(request)) + request)
        with contextlib.suppress(ConnectionResetError), connection.makefile("rb") as response:
            return b"purchases" in response.read(int.from_bytes(response.read(4)))
    return False


def serves_redis(cluster, user):
    login = {"username": user, "password": PASSWORD} if user else {}
    try:
        with redis.Redis("127.0.0.1", cluster.nodes[0].ports["redis"], retry=None, **login) as connection:
            return connection.incr("visits") > 0
    except redis.AuthenticationError:
        return False


def data_ports(binary):
    """Once a user exists, every port that serves data needs credentials."""
    with standalone(binary, "kafka", "redis") as (cluster, node):
        cluster.cli("topic", "create", "purchases")
        key = cluster.cli("key", "create", "g", "--scope", "viewer")["key"]
        protocols = [serves_http, serves_grpc, serves_flight, serves_kafka, serves_redis]

        def serving(user):
            return [serves.__name__ for serves in protocols if serves(cluster, user)]

        everything = [serves.__name__ for serves in protocols]
        expect_equal(serving(None), everything, "the protocols while no user exists")
        cluster.cli("user", "set", "root", "--operator", stdin=PASSWORD)
        expect_equal(serving(None), [], "the protocols that serve a client without credentials")
        expect_equal(serving("root"), everything, "the protocols that serve the operator")
        Api(node, key=key).call("GET", "players/bob")
        expect_equal([http_status(node, path, {}) for path in ["/healthz", "/readyz"]], [200, 200], "the probes")

        cluster.stop(node)
        cluster.restart(node)
        expect_equal(serving(None), [], "the protocols that serve a client without credentials after a restart")


def open_connections(binary):
    """The first user ends the connections without credentials, except the session that creates it."""
    with standalone(binary, "kafka", "redis") as (_, node), contextlib.ExitStack() as stack:
        sockets = [socket.create_connection(("127.0.0.1", node.ports[name])) for name in ("kafka", "redis")]
        sockets[0].sendall(struct.pack(">ihhihi", 14, 3, 1, 0, -1, -1))
        sockets[1].sendall(b"SUBSCRIBE news\r\n")
        command = [binary, "tail", "--game", "g", "--addr", node.grpc, "--from-start"]
        tail = subprocess.Popen(command, stdout=subprocess.PIPE)
        stack.callback(tail.kill)
        expect(b"purchase" in tail.stdout.readline(), "the tail did not start")
        stream = stack.enter_context(client().stream("GET", f"{node.url}/v1/games/g/events/stream?from=start"))
        other, creator = Session(node), Session(node)
        other.check(("SELECT count(*) FROM events", [(1,)]))

        creator.check((f"CREATE USER root SUPERUSER PASSWORD '{PASSWORD}'", "CREATE ROLE"))
        with contextlib.suppress(psycopg.OperationalError):
            other.connection.execute("DELETE FROM events WHERE player_id = 'bob'")
        expect(tail.wait(ACCESS_SECONDS_MAX) != 0, "the tail ended without an error")
        expect("required" in stream.read().decode(), "the stream ended without its reason")
        for connection in sockets:
            connection.settimeout(ACCESS_SECONDS_MAX)
            with connection, connection.makefile("rb") as responses:
                responses.read()
        creator.check(
            (f"CREATE USER grafana PASSWORD '{PASSWORD}'", "CREATE ROLE"),
            ("SELECT count(*) FROM events", [(1,)]),
        )


def file_modes(binary):
    """Only the node's user can read its data directory and its backups."""
    os.umask(0o022)
    with standalone(binary) as (cluster, node):
        manual = cluster.scratch / "manual"
        cluster.cli("compact", "--game", "g")
        cluster.cli("backup", "create", "--to", str(manual))
        scheduled = schedule(cluster)
        cluster.cli("forget", "--game", "g", "ann")
        wait_for_archived_time(cluster, scheduled)
        restore_copy(cluster, scheduled)
        cluster.stop(node)
        for root in [node.data, manual, cluster.scratch / scheduled]:
            modes = {
                str(path.relative_to(root)): stat.filemode(path.stat().st_mode) for path in [root, *root.rglob("*")]
            }
            exposed = {path: mode for path, mode in modes.items() if mode not in ("drwx------", "-rw-------")}
            expect_equal(exposed, {}, f"the exposed paths in {root.name}")

        # The operator or an earlier release may have created the directory.
        node.data.chmod(0o755)
        cluster.restart(node)
        expect_equal(stat.filemode(node.data.stat().st_mode), "drwx------", "the mode of an existing data directory")


def anonymous_ids(binary):
    """A token covers only an anonymous id of the clients' random form. Another one is refused or omitted."""
    with standalone(binary) as (cluster, node):
        backend = Api(node, key=cluster.cli("key", "create", "g", "--scope", "backend")["key"])

        def is_merged(anonymous_id):
            issued = backend.send("POST", "players/ann/tokens", {"anonymous_id": anonymous_id})
            if issued.status_code == 400 and "anonymous" in issued.text:
                return False
            player = Api(node, key=issued.json()["token"])
            return player.send("POST", f"players/{anonymous_id}/alias", {"to": "ann"}).is_success

        for anonymous_id in ["bob", "1001", "device-7", "device-" + "z" * 32, "player-" + secrets.token_hex(16)]:
            expect(not is_merged(anonymous_id), f"ann's token made {anonymous_id} her alias")
        expect_equal(backend.sql("SELECT player_id FROM events"), [["bob"]], "the buyer")
        expect(is_merged("device-" + secrets.token_hex(16)), "the token does not cover a client's own id")


def webhook_paths(binary):
    """Many services put a webhook's token into the path of its URL."""
    token = "T0K3N"
    with socket.create_server(("127.0.0.1", 0)) as receiver:
        host = f"127.0.0.1:{receiver.getsockname()[1]}"
        with standalone(binary, flags=["--webhook-allow", f"http://{host}/hooks"]) as (cluster, node):
            webhook = f"TO WEBHOOK 'http://{host}/hooks/{token}/events' WITH (secret = '{SECRET}')"
            sql(node, f"CREATE SINK sales {webhook}")
            sql(node, f"CREATE ALERT never WHEN (SELECT 1 FROM events WHERE event_type = 'crash') {webhook}")
            queries = ["SELECT * FROM galoo.sinks", "SHOW SINKS", "SELECT * FROM galoo.alerts"]
            listings = {query: str(sql(node, query)) for query in queries}
            for command in ["sink list", "sink list --json", "alert list --json"]:
                listings[command] = cluster.attempt(*command.split(), "--game", "g").stdout
            for source, text in listings.items():
                expect(host in text and token not in text, f"{source} must show the host, but not the path: {text}")
            expect(token not in node.log(), "the log has the path")


def foreign_host(binary):
    """Live rollups and metrics have the same protection against DNS rebinding as the other routes."""
    with standalone(binary) as (cluster, node):
        key = cluster.cli("key", "create", "--scope", "operator")["key"]
        port = node.ports["http"]
        for path in ["/v1/games/g/events", "/games/g/rollups/standing_by_type/live", "/metrics"]:
            for host in ["example.com", f"example.com:{port}", "localhost.example.com", "127.0.0.1.example.com"]:
                expect_equal(http_status(node, path, {"Host": host}), 403, f"{path} at {host}")
            for headers in [
                {},
                {"Host": f"localhost:{port}"},
                {"Host": "example.com", "Authorization": f"Bearer {key}"},
            ]:
                expect_equal(http_status(node, path, headers), 200, f"{path} with the headers {list(headers)}")


if __name__ == "__main__":
    run_scenarios(
        explicit_operator,
        last_operator,
        data_ports,
        open_connections,
        file_modes,
        anonymous_ids,
        webhook_paths,
        foreign_host,
    )
