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
from dataclasses import dataclass
from typing import Any

import httpx

from galoo_nodes import Cluster, expect, expect_equal, reserve_ports, wait_until

__all__ = ["KEY", "SECRET", "TOKEN", "Cluster", "Rig", "expect", "expect_equal", "running", "wait_until"]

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

    def __init__(self, port):
        super().__init__(("127.0.0.1", port), Handler)
        self.statuses, self.requests, self.faults = {}, [], []

    def handle_error(self, request, client_address):
        # A killed node resets its connections.
        if not isinstance(sys.exception(), ConnectionError):
            self.faults.append(repr(sys.exception()))


class Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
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

    def log_message(self, *_):
        pass


class Rig:
    """The cluster, its receiver and the current game."""

    def __init__(self, cluster, receiver):
        self.cluster, self.receiver, self.game = cluster, receiver, ""
        self.origin = f"http://127.0.0.1:{receiver.server_port}"
        self.copies = cluster.scratch / "copies"
        self.http = httpx.Client(trust_env=False, timeout=60)

    def configure(self, allowed):
        """Writes the configuration of the nodes that start from now on. They share one export directory."""
        text = f"webhook_allow = {json.dumps(allowed)}\n[cluster]\nbalance = false\n"
        self.cluster.config.write_text(f'{text}[query]\ncopy_folder = "{self.copies}"\n')

    def use(self, game):
        self.cluster.cli("game", "create", game, "--shards", "2")
        self.game = game

    def post(self, route, body, headers=None):
        """Sends a request to a running node, and repeats it while the cluster is unavailable."""
        node = next(node for node in self.cluster.nodes if node.process)
        responses = []

        def is_served():
            responses.append(self.http.post(f"{node.url}/v1/games/{self.game}/{route}", json=body, headers=headers))
            return responses[-1].status_code not in (503, 504)

        wait_until(is_served, f"a response to {body}")
        return responses[-1]

    def sql(self, query):
        response = self.post("sql", {"query": query})
        expect(response.is_success, f"{query}: {response.text}")
        return response.json()["rows"]

    def refused(self, query, reason):
        response = self.post("sql", {"query": query})
        expect(not response.is_success and reason in response.text, f"{query}: {response.text}")
        expect(TOKEN not in response.text and SECRET not in response.text, f"a secret in {response.text}")

    def append(self, numbers, event_type="buy", time_ms=None):
        """Stores one event per number, for seven players."""
        events = [{"player_id": f"p{n % 7}", "event_type": event_type, "properties": {"n": n}} for n in numbers]
        for event in events if time_ms else []:
            event["event_time_ms"] = time_ms(event["properties"]["n"])
        response = self.post("events", events, {"idempotency-key": str(uuid.uuid4())})
        expect(response.is_success and response.json()["failed"] == 0, response.text)

    def hook(self, path, options=""):
        """Returns the clause that sends a sink's or an alert's requests to a path of the receiver."""
        return f"TO WEBHOOK '{self.origin}/allowed/{path}?{TOKEN}' WITH (secret = '{SECRET}'{options})"

    def requests(self, path):
        expect_equal(self.receiver.faults, [], "the receiver's faults")
        return [request for request in self.receiver.requests if request.path == path]

    def messages(self, path):
        """Returns the accepted bodies in order, once per id."""
        return list({request.id: request.body for request in self.requests(path) if request.status == 204}.values())

    def wait_for(self, query, rows):
        try:
            wait_until(lambda: self.sql(query) == rows, query)
        except AssertionError:
            expect_equal(self.sql(query), rows, query)
            raise


@contextlib.contextmanager
def running(binary, count=3):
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
