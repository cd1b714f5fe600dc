"""A cluster and a webhook receiver, which checks every signature with the standard library."""

import base64
import contextlib
import hmac
import http.server
import json
import os
import sys
import threading
import time
import uuid
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import Any

import httpx

from galoo_nodes import Cluster, expect, expect_equal, reserve_ports, wait_until
from galoo_nodes.http_api import Api, is_unavailable

KEY = bytes(range(200, 232))
SECRET = "whsec_" + base64.b64encode(KEY).decode()
# Every URL has this in its query string.
TOKEN = "query-string-token"


@dataclass
class Request:
    path: str
    id: str
    body: Any
    status: int
    at: float


class Receiver(http.server.ThreadingHTTPServer):
    """Records requests. `statuses` holds the responses of a path in turn, of which the last one repeats."""

    def __init__(self, port: int) -> None:
        super().__init__(("127.0.0.1", port), Handler)
        self.statuses: dict[str, list[int]] = {}
        self.requests: list[Request] = []
        self.faults: list[str] = []

    def handle_error(self, request: object, client_address: object) -> None:
        # A killed node resets its connections.
        if not isinstance(sys.exception(), ConnectionError):
            self.faults.append(repr(sys.exception()))


class Handler(http.server.BaseHTTPRequestHandler):
    server: Receiver

    def do_POST(self) -> None:
        length = int(self.headers["content-length"])
        body = self.rfile.read(length)
        if len(body) < length:
            return
        message, timestamp = self.headers["webhook-id"], self.headers["webhook-timestamp"]
        digest = hmac.digest(KEY, f"{message}.{timestamp}.".encode() + body, "sha256")
        expect_equal(self.headers["webhook-signature"], "v1," + base64.b64encode(digest).decode(), "the signature")
        expect(abs(int(timestamp) - time.time()) < 300 and "." not in message, f"headers: {self.headers}")
        expect_equal(self.headers["content-type"], "application/json", "the content type")
        # A request that used the proxy variables would have an absolute URL here.
        path, query = self.path.removeprefix("/allowed/").split("?")
        expect(path.isidentifier() and query == TOKEN, f"unexpected path {self.path}")
        statuses = self.server.statuses.get(path, [204])
        status = statuses.pop(0) if len(statuses) > 1 else statuses[0]
        self.server.requests.append(Request(path, message, json.loads(body), status, time.monotonic()))
        self.send_response(status)
        if status == 429:
            self.send_header("retry-after", "1")
        self.end_headers()

    def log_message(self, format: str, *_: object) -> None:
        pass


class Rig:
    """The cluster, its receiver and the current game."""

    def __init__(self, cluster: Cluster, receiver: Receiver) -> None:
        self.cluster, self.receiver, self.game = cluster, receiver, ""
        self.origin = f"http://127.0.0.1:{receiver.server_port}"
        self.copies = cluster.scratch / "copies"

    def configure(self, allowed: list[str]) -> None:
        """Writes the configuration of the nodes that start from now on. They share one export directory."""
        text = f"webhook_allow = {json.dumps(allowed)}\n[cluster]\nbalance = false\n"
        self.cluster.config.write_text(f'{text}[query]\ncopy_folder = "{self.copies}"\n')

    def use(self, game: str) -> None:
        self.cluster.cli("game", "create", game, "--shards", "2")
        self.game = game

    def api(self) -> Api:
        """Returns the game's API on a running node. It repeats a request while the cluster is unavailable."""
        return Api(self.cluster.live_nodes()[0], self.game, retry_if=is_unavailable)

    def post(self, route: str, body: object, headers: Mapping[str, str] | None = None) -> httpx.Response:
        return self.api().send("POST", route, body, headers)

    def sql(self, query: str) -> Any:
        return self.api().sql(query)

    def refused(self, query: str, reason: str) -> None:
        text = self.api().refused(query, reason)
        expect(TOKEN not in text and SECRET not in text, f"a secret in {text}")

    def append(
        self, numbers: Iterable[int], event_type: str = "buy", time_ms: Callable[[int], int] | None = None
    ) -> None:
        """Stores one event per number, for seven players."""
        events = []
        for n in numbers:
            event = {"player_id": f"p{n % 7}", "event_type": event_type, "properties": {"n": n}}
            events.append({**event, "event_time_ms": time_ms(n)} if time_ms else event)
        response = self.post("events", events, {"idempotency-key": str(uuid.uuid4())})
        expect(response.is_success and response.json()["failed"] == 0, response.text)

    def hook(self, path: str, options: str = "") -> str:
        """Returns the clause that sends a sink's or an alert's requests to a path of the receiver."""
        return f"TO WEBHOOK '{self.origin}/allowed/{path}?{TOKEN}' WITH (secret = '{SECRET}'{options})"

    def requests(self, path: str) -> list[Request]:
        expect_equal(self.receiver.faults, [], "the receiver's faults")
        return [request for request in self.receiver.requests if request.path == path]

    def messages(self, path: str) -> list[Any]:
        """Returns the accepted bodies in order, once per id."""
        return list({request.id: request.body for request in self.requests(path) if request.status == 204}.values())

    def wait_for(self, query: str, rows: object) -> None:
        try:
            wait_until(lambda: self.sql(query) == rows, query)
        except AssertionError:
            expect_equal(self.sql(query), rows, query)
            raise


@contextlib.contextmanager
def running(binary: str, count: int = 3) -> Iterator[Rig]:
    """Runs a rig until the block ends, and then checks that no log has a secret."""
    with contextlib.ExitStack() as stack:
        receiver = stack.enter_context(Receiver(*reserve_ports(stack, 1)))
        threading.Thread(target=receiver.serve_forever, daemon=True).start()
        cluster = stack.enter_context(Cluster(binary, count))
        rig = Rig(cluster, receiver)
        rig.configure([f"{rig.origin}/allowed"])
        os.environ.update(http_proxy=rig.origin, HTTP_PROXY=rig.origin, no_proxy="", NO_PROXY="")
        cluster.form()
        yield rig
        cluster.kill(*cluster.live_nodes())
        for node in cluster.nodes:
            expect(TOKEN not in node.log() and SECRET not in node.log(), f"a secret in the log of n{node.id}")
