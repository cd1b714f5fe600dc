"""Usage: commands.py GALOO

Starts a node, and checks the statements, system tables and commands of topics, sources, sinks and alerts.
"""

import json
import os
import subprocess
import sys
import threading
import time
import urllib.error
import urllib.request
from http.server import BaseHTTPRequestHandler, HTTPServer

import adbc_driver_flightsql.dbapi as flight
import psycopg

from galoo_nodes import Cluster

SECRET = "correct-horse-battery-staple"
EVENTS = [
    ("buy", {"gold": 5, "Host": "a", "paid": True, "ratio": 0.5, "mixed": "x"}),
    ("buy", {"gold": 150, "Host": "b", "paid": False, "ratio": 2, "mixed": 5}),
    ("buy", {"gold": None, "Host": None, "paid": None, "ratio": None, "mixed": None}),
    ("sell", {"gold": -7, "Host": "5", "ratio": -0.25, "seq": 1, "mixed": [1], "quoted": "75"}),
    ("login", {"quoted": 80}),
]
CONDITIONS = [
    "event_type IN ('buy', 'login') AND gold > 100",
    "gold <> 5",
    "gold NOT IN (5, -7)",
    "gold BETWEEN -7 AND 5.5",
    "2 <= ratio",
    "ratio <> 0.5",
    "\"Host\" <> 'a'",
    "\"Host\" < 'b'",
    "mixed <> 'x'",
    "mixed IS NOT NULL",
    "quoted > 1",
    "quoted <> 80",
    "paid <> true",
    "paid",
    '"prop.seq" = 1',
]


def expect(actual, expected, subject=""):
    assert actual == expected, f"{subject}: expected {expected!r}, got {actual!r}"


def wait_for(read, expected):
    deadline = time.monotonic() + 60
    while (actual := read()) != expected and time.monotonic() < deadline:
        time.sleep(0.05)
    expect(actual, expected)


class Receiver(BaseHTTPRequestHandler):
    def do_POST(self):
        self.rfile.read(int(self.headers["Content-Length"]))
        self.send_response(204)
        self.end_headers()

    def log_message(self, *_):
        pass


class Node:
    def __init__(self, galoo, addresses, directory, hook):
        self.galoo, self.addresses, self.directory, self.hook = galoo, addresses, directory, hook

    def cli(self, line, code=0, env=None):
        command = [self.galoo, *line.split(), "--addr", self.addresses["grpc"]]
        done = subprocess.run(command, capture_output=True, text=True, env=os.environ | (env or {}), check=False)
        expect(done.returncode, code, f"{line}: {done.stderr}")
        assert SECRET not in done.stdout + done.stderr, line
        return done.stdout if code == 0 else done.stderr

    def json(self, line):
        return json.loads(self.cli(f"{line} --json"))

    def connect(self, database="g"):
        return psycopg.connect(f"postgresql://galoo@{self.addresses['pg']}/{database}", autocommit=True)

    def sql(self, text, database="g"):
        """Returns the rows of a query, or the command tag of another statement."""
        with self.connect(database) as connection:
            cursor = connection.execute(text)
            return cursor.fetchall() if cursor.description else cursor.statusmessage

    def refused(self, text, sqlstate, database="g"):
        try:
            self.sql(text, database)
        except psycopg.Error as error:
            expect(error.sqlstate, sqlstate, f"{text}: {error}")
            assert SECRET not in str(error), error
        else:
            raise AssertionError(f"{text} succeeded")

    def post(self, path, body, key=None):
        headers = {"Content-Type": "application/json"} | ({"Authorization": f"Bearer {key}"} if key else {})
        url = f"http://{self.addresses['http']}/v1/games/{path}"
        try:
            with urllib.request.urlopen(urllib.request.Request(url, json.dumps(body).encode(), headers)) as response:
                return response.status
        except urllib.error.HTTPError as error:
            return error.code

    def flight(self, text, database=None):
        options = {"adbc.flight.sql.rpc.call_header.database": database} if database else {}
        with flight.connect(f"grpc://{self.addresses['grpc']}", db_kwargs=options, autocommit=True) as connection:
            cursor = connection.cursor()
            with cursor:
                cursor.execute(text)
                return cursor.fetchall()


def topics(node):
    expect(node.sql("SHOW TOPICS"), [])
    expect(node.sql("SELECT * FROM galoo.dead_letters"), [])
    expect(node.sql("CREATE TOPIC \"A.b\" WITH (partitions = 3, retention = '2 hours')", "postgres"), "CREATE TOPIC")
    node.sql("CREATE TOPIC IF NOT EXISTS 'A.b'")
    node.refused('CREATE TOPIC "A.b"', "42710")
    node.refused('ALTER TOPIC "A.b" SET (partitions = 2)', "22023")
    node.refused("CREATE TOPIC 'a b'", "22023")
    node.refused("DROP TOPIC missing", "42704")
    node.refused("BEGIN READ ONLY; CREATE TOPIC t", "25006")
    node.sql("DROP TOPIC IF EXISTS missing")
    expect(node.sql("SELECT partitions, retention_ms, retention_bytes FROM galoo.topics"), [(3, 7_200_000, None)])
    expect(node.sql("SELECT partition, end_offset FROM galoo.topic_partitions"), [(0, 0), (1, 0), (2, 0)])
    altered = node.json("topic alter A.b --retention never --retention-bytes 9000")
    expect([altered[key] for key in ["partitions", "retention_ms", "retention_bytes"]], [3, 0, 9000])
    node.cli("topic alter A.b", 2)
    node.cli("topic create A.b", 3)
    node.cli("topic create t --partitions 2")
    expect([(topic["name"], len(topic["offsets"])) for topic in node.json("topic list")], [("A.b", 3), ("t", 2)])
    expect(node.json("topic drop A.b"), {"dropped": "A.b"})
    node.cli("topic drop A.b", 3)
    # The system tables do not take these names from users.
    node.sql("CREATE VIEW topics AS SELECT 1 AS one")
    expect(node.sql("SELECT * FROM topics"), [(1,)])


def system_game(node):
    expect([game["name"] for game in node.json("game list")], ["g"])
    expect(node.sql("SELECT datname FROM pg_database WHERE datname LIKE '%system'"), [])
    expect(node.flight("SELECT count(*) FROM events"), [(len(EVENTS),)], "the only game is Flight's default")
    for attempt in [lambda: node.connect("_system"), lambda: node.flight("CREATE VIEW v AS SELECT 1", "_system")]:
        try:
            attempt()
        except (psycopg.Error, flight.Error) as error:
            assert "does not exist" in str(error), error
        else:
            raise AssertionError("the system game is a database")
    expect(node.post("_system/events", [{"player_id": "p", "event_type": "e"}]), 403)
    for line in [
        "game drop _system",
        "game alter _system --retention 1s",
        "game alter _system --history-retention 1h",
        "append --game _system p e",
        "put --game _system p f:q 1",
        "transact _system --increment p f:q 1",
        "forget --game _system p",
        "family set --game _system f --ttl 1s",
        "invariant set _system i --cell f:q --floor 0",
        "leaderboard create _system l --cell f:q",
    ]:
        assert "read-only" in node.cli(line, 3), line
    assert "_system" in node.json("status")["games"]
    for line in ["shard list --game _system", "checksum --game _system", "compact --game _system"]:
        node.cli(line)


def filters(node):
    for number, condition in enumerate(CONDITIONS):
        options = "start = earliest, format = ndjson, flush_interval = '100 ms'"
        node.sql(f"CREATE SINK f{number} WHERE {condition} TO FILES 'f{number}' WITH ({options})")
    wait_for(lambda: node.sql("SELECT sum(lag) FROM galoo.sinks"), [(0,)])
    for number, condition in enumerate(CONDITIONS):
        files = (node.directory / "copies" / f"f{number}").rglob("*.ndjson")
        delivered = [json.loads(line)["player_id"] for file in files for line in file.read_text().splitlines()]
        selected = [player for (player,) in node.sql(f"SELECT player_id FROM events WHERE {condition} ORDER BY 1")]
        assert selected, condition
        expect(sorted(delivered), selected, condition)
        node.sql(f"DROP SINK f{number}")
    for condition, sqlstate in [("mixed > 'a'", "0A000"), ("gold = '5'", "42804"), ("Host = 'a'", "42703")]:
        node.refused(f"CREATE SINK s WHERE {condition} TO TOPIC t", sqlstate)
    for location in ["../up", node.directory / "beside"]:
        node.refused(f"CREATE SINK s TO FILES '{location}'", "22023")
        node.cli(f"sink create s --game g --files {location}", 3)


def sources_and_sinks(node):
    node.cli("game create copy --shards 1")
    node.cli("sink create out --game g --type buy --from-start --topic t")
    node.cli("source create good --game copy --topic t --time-field event_time --time-unit rfc3339")
    node.sql("CREATE SOURCE bad FROM TOPIC t WITH (player = 'missing')", "copy")
    counts = "SELECT name, state, lag, loaded, dead_letters FROM galoo.sources"
    wait_for(lambda: node.sql(counts, "copy"), [("bad", "running", 0, 0, 3), ("good", "running", 0, 3, 0)])
    letters = 'SELECT pipe, kind, topic, count("offset") FROM galoo.dead_letters GROUP BY 1, 2, 3'
    expect((node.sql(letters, "copy"), node.sql(letters)), ([("bad", "source", "t", 3)], []))
    expect(node.json("source list --game copy")[0]["mapping"], {"player_field": "missing"})
    wait_for(lambda: node.sql("SELECT filter, delivered FROM galoo.sinks"), [("event_type IN ('buy')", 3)])
    expect(node.sql("ALTER SINK out PAUSE"), "ALTER SINK")
    assert "paused" in node.cli("sink list --game g")
    expect(node.json("sink resume out --game g")["paused"], False)
    node.sql("CREATE SINK IF NOT EXISTS out TO TOPIC other")
    node.refused("CREATE SOURCE IF NOT EXISTS out FROM TOPIC other", "42710")
    node.refused("DROP SOURCE out", "42704")
    node.refused("DROP SINK out", "3D000", "postgres")
    node.refused("DROP TOPIC t", "2BP01")
    node.cli("alert drop out --game g", 3)
    node.cli("source list --game missing", 3)
    node.cli("source create s --game copy --topic t --time-unit weeks", 3)
    node.cli("source create by_cli --game copy --topic exports --from segment")
    node.sql("CREATE SOURCE by_sql FROM TOPIC exports WITH (from = 'segment')", "copy")
    expect(node.sql("SELECT mapping FROM galoo.sources WHERE topic = 'exports'", "copy"), [("from = 'segment'",)] * 2)
    [entry] = [line for line in node.cli("forget --game g nobody").splitlines() if "topic t" in line]
    assert " UTC" in entry, entry


def webhooks(node):
    hook = f"TO WEBHOOK '{node.hook}?token={SECRET}' WITH (secret = '{SECRET}')"
    for query, sqlstate in [
        ("SELECT missing FROM state", "42703"),
        ("DELETE FROM events", "42601"),
        ("EXPLAIN SELECT 1", "42601"),
        ("SELECT $1", "42P02"),
        ("WITH d AS (DELETE FROM events RETURNING 1) SELECT 1", "25006"),
    ]:
        node.refused(f"CREATE ALERT a WHEN ({query}) {hook}", sqlstate)
    node.refused(f"CREATE TEMP TABLE own (a int); CREATE ALERT a WHEN (SELECT * FROM own) {hook}", "42P01")
    with node.connect() as connection:
        connection.execute(f"CREATE ALERT a WHEN (SELECT name FROM galoo.sinks) EVERY '100 ms' {hook}", prepare=True)
        shown = node.sql(f"SELECT query FROM pg_stat_activity WHERE pid = {connection.info.backend_pid}")
        expect(shown, [('CREATE ALERT "a"',)])
    wait_for(lambda: node.sql("SELECT state, incidents FROM galoo.alerts"), [("firing", 1)])
    expect(node.sql("SELECT result FROM galoo.alert_history WHERE state = 'firing'"), [('[{"name":"out"}]',)])
    node.cli(f"sink create w --game g --webhook {node.hook}?token={SECRET}", env={"GALOO_WEBHOOK_SECRET": SECRET})
    listed_url = node.hook.removesuffix("hook") + "***"
    expect(node.json("alert pause a --game g")["url"], listed_url)
    expect(node.json("sink list --game g")[1]["target"], listed_url)
    assert SECRET not in repr([node.sql("SHOW SINKS"), node.sql("SHOW ALERTS")])
    key = node.cli("key create g --scope backend").strip()
    for statement in ["CREATE TOPIC k", "CREATE SINK k TO TOPIC k", "CREATE SINK k TO FILES 'k'"]:
        expect(node.post("g/sql", {"query": statement}, key), 403, statement)
    expect(node.post("g/sql", {"query": "DROP ALERT a"}), 200)
    node.flight("DROP SINK w", "g")
    expect((node.json("alert list --game g"), len(node.json("sink list --game g"))), ([], 1))


def main():
    galoo = sys.argv[1]
    receiver = HTTPServer(("127.0.0.1", 0), Receiver)
    threading.Thread(target=receiver.serve_forever, daemon=True).start()
    hook = f"http://127.0.0.1:{receiver.server_port}/hook"
    with Cluster(galoo, 1, config="", is_standalone=True) as cluster:
        cluster.flags += ["--json", "--webhook-allow", hook]
        cluster.form()
        [server] = cluster.nodes
        node = Node(galoo, json.loads(server.output()), server.data, hook)
        node.cli("game create g --shards 2")
        events = [
            {"player_id": f"p{number}", "event_type": event_type, "properties": properties}
            for number, (event_type, properties) in enumerate(EVENTS)
        ]
        expect(node.post("g/events", events), 200)
        for check in [topics, system_game, filters, sources_and_sinks, webhooks]:
            check(node)
        cluster.kill(server)
        assert SECRET not in server.log(), "the log has the secret"


if __name__ == "__main__":
    main()
