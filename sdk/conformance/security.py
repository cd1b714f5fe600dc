"""The checks of credentials, TLS and rate limits that every SDK must pass on a secure cluster."""

import time
import unittest
from typing import Any, ClassVar

from drivers import Driver, Sdk
from scenarios import event, op, write

from galoo_nodes import Cluster, create_certificates

# The SDKs retry for 60 seconds, so an error that arrives sooner than this was not retried until the deadline.
PROMPT_SECONDS_MAX = 40
PASSWORD = "pä:ss word"


class Security(unittest.TestCase):
    """`for_sdk` binds these tests to an SDK, which gets a game of its own."""

    cluster: ClassVar[Cluster]
    sdk: ClassVar[Sdk]
    game: ClassVar[str]

    @classmethod
    def for_sdk(cls, cluster: Cluster, sdk: Sdk) -> unittest.TestSuite:
        game = sdk.name.replace("-", "_") + "_security"
        bound = type(game, (cls,), {"cluster": cluster, "sdk": sdk, "game": game})
        return unittest.defaultTestLoader.loadTestsFromTestCase(bound)

    @classmethod
    def setUpClass(cls) -> None:
        cls.cluster.cli("game", "create", cls.game, "--shards", "1")

    def key(self, scope: str) -> Any:
        return self.cluster.cli("key", "create", self.game, "--scope", scope)

    def driver(self, game: str = "", nodes: int = 3, **variables: str) -> Driver:
        ports = [self.sdk.port(node) for node in self.cluster.nodes[:nodes]]
        variables = {"GALOO_CA_CERT": str(self.cluster.ca_file)} | variables
        return self.enterContext(Driver(self.sdk, game or self.game, ports, **variables))

    def refused(self, code: str, driver: Driver, *ops: str) -> str:
        """Requires each operation to fail promptly with `code`, and returns the messages."""
        requests: dict[str, dict[str, Any]] = {
            "append": {"events": [event("refused", "refused")]},
            "transact": {"writes": [write("refused", op("increment", "n:x", 1))]},
            "alias": {"from": "refused", "to": "other"},
            "get": {"player_ids": ["refused"]},
            "scan": {"player_id": "refused"},
            "subscribe": {"event_type": "refused", "count": 1},
        }
        messages = ""
        for name in ops or requests:
            started = time.monotonic()
            error = driver.error(name, **requests[name])
            self.assertEqual(error["code"], code, (name, error))
            self.assertLess(time.monotonic() - started, PROMPT_SECONDS_MAX, (name, error))
            messages += error["message"]
        return messages

    def test_no_credentials(self) -> None:
        self.refused("unauthenticated", self.driver())

    def test_a_wrong_key(self) -> None:
        key = "gk_" + "5a" * 32
        self.assertNotIn(key, self.refused("unauthenticated", self.driver(GALOO_API_KEY=key)))

    def test_the_key_of_another_game(self) -> None:
        other = f"{self.game}_other"
        self.cluster.cli("game", "create", other, "--shards", "1")
        self.refused("permission_denied", self.driver(other, GALOO_API_KEY=self.key("backend")["key"]))

    def test_an_ingest_key_only_appends(self) -> None:
        driver = self.driver(GALOO_API_KEY=self.key("ingest")["key"])
        self.assertEqual(driver.ok("append", events=[event("ingest", "login")])["stored"], 1)
        driver.ok("buffer", player_ids=["ingest"], event_type="buffered", count=10)
        self.refused("permission_denied", driver, "transact", "alias", "get", "scan", "subscribe")

    def test_a_user_with_the_analyst_role_only_reads(self) -> None:
        self.cluster.cli("user", "set", self.game, stdin=PASSWORD)
        self.cluster.cli("user", "grant", self.game, "analyst", "--game", self.game)
        # Other nodes may learn of the grant a moment later.
        driver = self.driver(nodes=1, GALOO_USER=self.game, GALOO_PASSWORD=PASSWORD)
        self.assertEqual(driver.ok("get", player_ids=["refused"]), [{}])
        self.refused("permission_denied", driver, "append", "transact", "alias")
        self.refused("unauthenticated", self.driver(GALOO_USER=self.game, GALOO_PASSWORD="wrong"), "get")

    def test_a_wrong_ca(self) -> None:
        ca_file = create_certificates(self.cluster.binary, self.cluster.scratch / f"{self.game}_certs")
        driver = self.driver(GALOO_CA_CERT=str(ca_file), GALOO_API_KEY=self.key("backend")["key"])
        self.assertIn("certificate", self.refused("unavailable", driver, "append", "transact", "get"))

    def test_a_rate_limit_delays_calls_without_failing_them(self) -> None:
        key, limit = self.key("backend"), 100
        self.cluster.cli("key", "limit", key["id"], str(limit))
        # A listing makes its node catch up, so that none of them misses the limit.
        for node in self.cluster.nodes:
            self.cluster.cli("key", "list", "--game", self.game, node=node)
        driver = self.driver(nodes=1, GALOO_API_KEY=key["key"])
        # A batch uses up the burst of one second and half a second more. The Rust SDK also finds the other nodes, each
        # of which has its own limit, so only the fourth batch must wait.
        batches, events = 4 if self.sdk.uses_grpc else 2, [event("limited", "e")] * (limit * 3 // 2)
        started = time.monotonic()
        for _ in range(batches):
            self.assertEqual(driver.ok("append", events=events)["stored"], len(events))
        self.assertGreater(time.monotonic() - started, 0.45)
        self.cluster.cli("key", "limit", key["id"], "0")
        self.assertEqual(len(driver.ok("scan", player_id="limited")), batches * len(events))
