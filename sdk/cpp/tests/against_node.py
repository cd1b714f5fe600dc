"""Tests the token issuer and the README's examples against real nodes.

Usage: against_node.py GALOO DIR, where `game-driver` has filled DIR.
"""

import contextlib
import json
import os
import re
import subprocess
import sys
import tempfile
import time
import unittest
import urllib.error
import urllib.request
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[3] / "tools/harness/python"))
sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "conformance"))

from game_fixture import Client, GameTest, Json

from galoo_nodes import WAIT_SECONDS_MAX, Cluster, expect, reserve_ports, wait_until

README = Path(__file__).resolve().parents[1] / "README.md"
BUILD_SECONDS_MAX = 1800


class IssuerTest(GameTest):
    def setUp(self) -> None:
        super().setUp()
        self.backend_key = self.cluster.cli("key", "create", self.game, "--scope", "backend")["key"]

    def call_all(self, player_id: str, **fields: Any) -> list[Json]:
        """Runs `issuer_driver`, and returns the result of each of its threads."""
        defaults = {"urls": self.cluster.urls, "game": self.game, "api_key": self.backend_key}
        request = defaults | {"player_id": player_id, "timeout_ms": WAIT_SECONDS_MAX * 1000} | fields
        program = self.client.directory / "issuer_driver"
        # This is less than the issuer's timeout, so a permanent failure that is retried fails the test.
        output = subprocess.check_output([program], input=json.dumps(request).encode(), timeout=WAIT_SECONDS_MAX - 10)
        return json.loads(output)

    def call(self, player_id: str, **fields: Any) -> Json:
        (result,) = self.call_all(player_id, **fields)
        return result

    def status(self, token: str, route: str, body: Json | None = None) -> int:
        """Returns the status of a request with a token to the ingest listener."""
        url = f"http://{self.cluster.nodes[0].address('ingest')}/v1/games/{self.game}/{route}"
        headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}
        request = urllib.request.Request(url, json.dumps(body).encode() if body else None, headers)
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        try:
            with opener.open(request, timeout=WAIT_SECONDS_MAX) as response:
                return response.status
        except urllib.error.HTTPError as error:
            return error.code


class Issuer(IssuerTest):
    def test_a_client_delivers_and_merges_with_an_issued_token(self) -> None:
        player = 'ann/"é" ?%'
        login = {"op": "login", "player_id": player}
        device = self.play_offline("flush", login, "pause", ingest_key=None).results()[0]["anonymous_id"]
        issued = self.call(player, anonymous_id=device)
        self.assertEqual(issued["anonymous_id"], device)

        run = self.start("drain", ingest_key=None, tokens=[issued["token"]])
        run.wait(lambda: self.history() == [(player, name) for name in ("login", "pause", "login")], "the merge")
        # The id now belongs to a player, so the token of another one omits it.
        self.assertEqual(self.call("bob", anonymous_id=device)["anonymous_id"], "")

    def test_a_token_has_its_scope_until_it_is_revoked(self) -> None:
        started_ms = time.time() * 1000
        issued = self.call("ann", read_families=["wallet", "items"], write_families=["save"], ttl_ms=900_000)
        self.assertTrue(started_ms - 1000 <= issued["expires_ms"] - 900_000 <= time.time() * 1000 + 1000, issued)
        token = issued["token"]

        families = ("wallet", "items", "save", "secret")
        reads = [self.status(token, f"players/ann?family={family}") for family in families]
        puts = [{"mutations": [{"op": "put", "family": family, "qualifier": "a", "value": 1}]} for family in families]
        self.assertEqual(reads, [200, 200, 200, 403])
        self.assertEqual([self.status(token, "players/ann/mutate", put) for put in puts], [403, 403, 200, 403])

        self.assertEqual(self.call("ann", revoke=True), {})
        wait_until(lambda: self.status(token, "players/ann?family=wallet") == 401, "the revocation")

    def test_a_token_has_its_rate_limit(self) -> None:
        token = self.call("ann", operations_per_second=1)["token"]
        events = {"events": [{"player_id": "ann", "event_type": "step"}] * 20}
        self.assertIn(429, [self.status(token, "events", events) for _ in range(3)])

    def test_concurrent_calls_pass_over_a_dead_node(self) -> None:
        (port,) = reserve_ports(self.enterContext(contextlib.ExitStack()), 1)
        dead = f"http://127.0.0.1:{port}"
        results = self.call_all("ann", urls=[dead, *self.cluster.urls], threads=12)
        self.assertEqual([result["token"][:3] for result in results], ["gp_"] * 12)
        self.assertEqual(self.call("ann", urls=[dead], timeout_ms=300)["error"], "unavailable")

    def test_permanent_failures_are_not_retried(self) -> None:
        ingest_url = f"http://{self.cluster.nodes[0].address('ingest')}"
        for fields in ({"api_key": "wrong"}, {"api_key": self.ingest_key}, {"game": "other"}, {"urls": [ingest_url]}):
            self.assertEqual(self.call("ann", **fields)["error"], "denied", fields)
        refused = self.call("ann", ttl_ms=10**10)
        self.assertEqual(refused["error"], "invalid_argument")
        self.assertIn("ttl_ms", refused["message"])

    def test_the_examples_of_the_readme_run(self) -> None:
        readme = README.read_text()
        blocks = re.findall(r"```cpp\n(.*?)```", readme, re.DOTALL)
        self.assertLessEqual(len(blocks[0].splitlines()), 10)
        source = "".join(blocks)
        for example, real in {
            "https://ingest.example": self.relay.url,
            "https://a:7480": self.cluster.urls[0],
            "https://b:7480": self.cluster.urls[0],
            "rpg": self.game,
            "INGEST_KEY": self.ingest_key,
            "BACKEND_KEY": self.backend_key,
        }.items():
            self.assertIn(f'"{example}"', source)
            source = source.replace(f'"{example}"', f'"{real}"')
        includes = "".join(re.findall(r"#include.*\n", source))
        statements = re.sub(r"#include.*\n", "", source)
        (usage,) = re.findall(r"```cmake\n(.*?)```", readme, re.DOTALL)

        project = Path(self.enterContext(tempfile.TemporaryDirectory()))
        (project / "game.cpp").write_text(f"{includes}int main() {{\n{statements}}}\n")
        header = "cmake_minimum_required(VERSION 3.16)\nproject(game CXX)\nadd_executable(game game.cpp)\n"
        (project / "CMakeLists.txt").write_text(header + usage)
        environment = os.environ | {"CMAKE_PREFIX_PATH": str(self.client.directory / "prefix")}
        for command in ("cmake -G Ninja -B build --log-level=WARNING", "cmake --build build -- --quiet", "build/game"):
            subprocess.run(command.split(), cwd=project, env=environment, check=True, timeout=BUILD_SECONDS_MAX)

        # On a busy machine, the two seconds of `close` may not suffice, so the next run delivers the remainder.
        directory = project / "saves/galoo"
        device = json.loads((directory / "state.v1").read_text().partition(" ")[2])["anonymous_id"]
        run = self.start("drain", directory=str(directory), tokens=[self.token("ann", device)])
        expected = [("ann", name) for name in ("login", "level_start", "logout", "login")]
        run.wait(lambda: self.history() == expected, "the example's events")
        self.assertLessEqual({"level": 3, "mode": "hard"}.items(), self.events("level_start")[0]["properties"].items())


class SecureIssuer(IssuerTest):
    def test_a_secure_node_needs_its_ca_and_a_key(self) -> None:
        urls = [f"https://localhost:{self.cluster.nodes[0].ports['http']}"]
        untrusted = self.call("ann", urls=urls)
        self.assertEqual(untrusted["error"], "unavailable")
        self.assertIn("certificate", untrusted["message"])

        trusted = {"urls": urls, "ca_file": str(self.cluster.ca_file)}
        self.assertEqual(self.call("ann", api_key="", **trusted)["error"], "denied")
        self.assertEqual(self.call("ann", **trusted)["token"][:3], "gp_")


def main(binary: str, directory: str) -> None:
    client = Client("cpp", Path(directory).resolve(), has_files=True)
    for tests, is_secure in ((Issuer, False), (SecureIssuer, True)):
        with Cluster(binary, 1, listeners=["ingest"], is_secure=is_secure, is_standalone=True) as cluster:
            cluster.form()
            names = unittest.TestLoader().getTestCaseNames(tests)
            suite = unittest.TestSuite(tests(name, cluster, client) for name in names)
            expect(unittest.TextTestRunner(verbosity=2).run(suite).wasSuccessful(), "some tests failed")


if __name__ == "__main__":
    main(*sys.argv[1:])
