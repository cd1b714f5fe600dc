"""Runs the client commands against a secure three-node cluster, with each kind of credentials.

Usage: secure.py GALOO
"""

import json
import os
import subprocess
import sys
import time

from galoo_nodes import WAIT_SECONDS_MAX, create_certificates, expect, expect_equal, running

PASSWORD = "pä:ss word"
REFUSED, UNAVAILABLE = 3, 4


class Shell:
    """Runs commands with a fixed environment, and checks that no output shows one of its secrets."""

    def __init__(self, cluster, **variables):
        self.cluster = cluster
        self.variables = {"GALOO_ADDR": f"localhost:{cluster.nodes[0].ports['grpc']}"} | variables

    def run(self, command, *words, code=0):
        environment = {name: value for name, value in os.environ.items() if not name.startswith(("GALOO_", "PG"))}
        done = subprocess.run(
            [self.cluster.binary, *command.split(), *map(str, words)],
            env=environment | {name: str(value) for name, value in self.variables.items()},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=WAIT_SECONDS_MAX,
        )
        output = done.stdout + done.stderr
        expect(done.returncode == code, f"galoo {command}: exit code {done.returncode}, not {code}: {output}")
        for name in ("GALOO_API_KEY", "GALOO_PASSWORD"):
            expect(self.variables.get(name, "\0") not in output, f"galoo {command} shows {name}")
        return output if code else done.stdout

    def json(self, command, *words):
        return json.loads(self.run(command, *words, "--json"))

    def fails(self, command, *words, code=REFUSED, says):
        output = self.run(command, *words, code=code)
        expect(says in output, f"galoo {command} does not say {says!r}: {output}")

    def count(self):
        return self.json("sql --game rpg -c", "SELECT count(*) AS n FROM events")["n"]


def client(cluster, **variables):
    return Shell(cluster, GALOO_CA_CERT=cluster.ca_file, **variables)


def events_file(cluster, name, count):
    path = cluster.scratch / name
    line = '{{"player_id":"p{0}","event_type":"e","event_time_ms":{0}}}\n'
    path.write_text("".join(line.format(1_700_000_000_000 + i) for i in range(count)))
    return path


def the_operator_reaches_every_node(operator):
    expect_equal(operator.json("whoami")["grants"], [{"role": "operator"}], "the operator's roles")
    operator.run("game create rpg --shards 3")
    operator.run("status --check")
    operator.run("compact --game rpg")
    operator.run("forget --game rpg --pending")
    operator.cluster.lead_all("rpg", operator.cluster.nodes[1])
    expect_equal(operator.count(), 0, "events")


def a_wrong_setup_gets_a_hint(cluster):
    Shell(cluster).fails("game list", says="--certs-dir")
    client(cluster).fails("game list", says="GALOO_API_KEY")
    client(cluster).fails("sql --game rpg -c select", says="GALOO_API_KEY")
    client(cluster).fails("status --check", says="GALOO UNKNOWN")
    client(cluster, GALOO_USER="ann").fails("game list", says="GALOO_PASSWORD")
    wrong = client(cluster, GALOO_API_KEY="gk_" + "5a" * 32)
    wrong.run("game list --help")
    wrong.fails("append --game rpg ann login", says="API key")
    other_ca = create_certificates(cluster.binary, cluster.scratch / "other")
    Shell(cluster, GALOO_CA_CERT=other_ca).fails("game list", code=UNAVAILABLE, says="check the CA certificate")
    with running(cluster.binary, 1) as insecure:
        Shell(insecure, GALOO_CA_CERT=cluster.ca_file).fails("game list", code=UNAVAILABLE, says="only plaintext")


def a_backend_key_imports_within_its_limit(operator):
    key = operator.json("key create rpg --scope backend")
    backend = client(operator.cluster, GALOO_API_KEY=key["key"])
    operator.run("key limit", key["id"], 2000)
    started, file = time.monotonic(), events_file(operator.cluster, "events.ndjson", 5000)
    backend.run("import --game rpg", file)
    expect(time.monotonic() - started > 0.9, "the import was not limited")
    operator.run("key limit", key["id"], 0)
    backend.run("import --game rpg", file)
    expect_equal(operator.count(), 5000, "events")
    backend.fails("import --game missing", file, says="operator role")


def an_ingest_key_only_appends(operator):
    key = operator.json("key create rpg --scope ingest")
    ingest = client(operator.cluster, GALOO_API_KEY=key["key"])
    # The producer id of a file is predictable, so a key that is shipped to players must not use it.
    ingest.fails("import --game rpg", events_file(operator.cluster, "denied.ndjson", 1), says="backend role")
    ingest.run("append --game rpg ann login")
    expect_equal(operator.count(), 5001, "events")
    ingest.fails("get --game rpg ann", says="galoo whoami")
    ingest.fails("tail --game rpg", says="analyst or backend")
    operator.run("key grant", key["id"], "analyst", "--game", "rpg")
    expect_equal(ingest.count(), 5001, "events")
    expect_equal(operator.json("key revoke-grant", key["id"], "analyst", "--game", "rpg")["grants"], [], "grants")


def a_user_gets_and_loses_roles(operator):
    cluster = operator.cluster
    cluster.cli("user", "set", "ann", stdin=PASSWORD)
    ann = client(cluster, GALOO_USER="ann", GALOO_PASSWORD=PASSWORD)
    expect_equal(ann.json("whoami"), {"principal": "user ann", "grants": []}, "a new user")
    operator.fails("user grant ann analyst", says="needs --game or --topics")
    operator.run("user grant ann analyst --game rpg")
    operator.run("user limit ann 1000")
    record = {"kind": "user", "name": "ann", "grants": [{"role": "analyst", "game": "rpg"}]}
    expect(record | {"operations_per_second": 1000} in operator.json("user grants"), "ann's record is not listed")
    expect_equal(operator.json("user list"), ["ann"], "users")
    expect("analyst on game rpg" in operator.run("user list"), "the list has no roles")

    expect_equal(ann.count(), 5001, "events")
    expect_equal(client(cluster, PGUSER="ann", PGPASSWORD=PASSWORD).count(), 5001, "events")
    (cluster.scratch / "password").write_text(PASSWORD + "\n")
    client(cluster).run("get --game rpg ann --user ann --password-file", cluster.scratch / "password")
    # A user takes precedence over the operator certificate.
    operator.fails("status --user ann --password-file", cluster.scratch / "password", says="operator role")
    ann.fails("put --game rpg ann bag:gold 1", says="backend role")

    operator.fails("user revoke ann analyst --game typo", says="its grants: analyst on game rpg")
    expect_equal(operator.json("user revoke ann analyst --game rpg")["grants"], [], "grants")
    ann.fails("get --game rpg ann", says="permission denied")


def an_operator_key_has_no_game(operator):
    operator.run("key create --scope analyst", code=2)
    operator.fails("key create rpg --scope operator", says="omit the game")
    key = operator.json("key create --scope operator")
    (operator.cluster.scratch / "key").write_text(key["key"] + "\n")
    robot = client(operator.cluster, GALOO_API_KEY_FILE=operator.cluster.scratch / "key")
    expect_equal(robot.json("game limit rpg 9")["operations_per_second"], 9, "the game's limit")
    expect_equal(robot.json("game limit rpg 0")["operations_per_second"], None, "the game's limit")
    expect_equal([listed["id"] for listed in robot.json("key list")], [key["id"]], "operator keys")
    operator.run("key revoke", key["id"])
    robot.fails("game list", says="API key")


def main(binary):
    with running(binary, 3, is_secure=True) as cluster:
        operator = Shell(cluster, GALOO_CERTS_DIR=cluster.ca_file.parent)
        the_operator_reaches_every_node(operator)
        a_wrong_setup_gets_a_hint(cluster)
        a_backend_key_imports_within_its_limit(operator)
        an_ingest_key_only_appends(operator)
        a_user_gets_and_loses_roles(operator)
        an_operator_key_has_no_game(operator)


if __name__ == "__main__":
    main(sys.argv[1])
