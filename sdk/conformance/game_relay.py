"""An HTTP relay between a game client and the ingest listener, which records requests and simulates a bad network."""

import contextlib
import gzip
import http.client
import json
import socket
import threading
import time
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any, Literal

from galoo_nodes import WAIT_SECONDS_MAX, wait_until

# `offline` drops a request, `lossy` forwards it and drops the response, and `portal` responds 200 with a web page.
Mode = Literal["online", "offline", "lossy", "portal"]


@dataclass(frozen=True)
class Exchange:
    """A POST request and the node's response. `status` is 0 if the request did not reach the node."""

    path: str
    headers: dict[str, str]
    """The request's headers, with names in lower case."""
    body: bytes
    """The request's body after decompression."""
    arrived_seconds: float
    status: int
    response: bytes

    @property
    def events(self) -> list[dict[str, Any]]:
        lines = self.body.splitlines() if self.path.endswith("/events") else []
        return [json.loads(line) for line in lines if line]

    @property
    def credential(self) -> str:
        return self.headers["authorization"].removeprefix("Bearer ")


class GameRelay(ThreadingHTTPServer):
    """Serves on a free loopback port until `close`. A change of `mode` applies to the next request."""

    def __init__(self, node_port: int) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.node_port = node_port
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.mode: Mode = "online"
        self.body_bytes_max: int | None = None
        """A larger request gets a proxy's 413, with `refusal_headers`."""
        self.refusal_headers = [("Content-Type", "text/html")]
        self.sent_at_ms_min = 0
        """A request with an earlier `Galoo-Sent-At-Ms` is dropped, as in the mode `offline`."""
        self.exchanges: list[Exchange] = []
        self._connections: set[object] = set()
        threading.Thread(target=self.serve_forever, args=(0.05,), daemon=True).start()

    def process_request(self, request: Any, client_address: Any) -> None:
        self._connections.add(request)
        super().process_request(request, client_address)

    def shutdown_request(self, request: Any) -> None:
        super().shutdown_request(request)
        self._connections.discard(request)

    def wait_until_idle(self) -> None:
        """Waits until the requests of killed clients have been handled, so that a new mode does not apply to them."""
        # Connections are accepted in order, so all earlier ones are known once this one has been closed.
        with socket.create_connection(("127.0.0.1", self.server_port), WAIT_SECONDS_MAX) as marker:
            marker.shutdown(socket.SHUT_WR)
            marker.recv(1)
        wait_until(lambda: not self._connections, "the relay's connections to end")

    def close(self) -> None:
        self.shutdown()
        self.server_close()


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    server: GameRelay

    def handle(self) -> None:
        # The scenarios kill clients at any moment.
        with contextlib.suppress(ConnectionError):
            super().handle()

    def log_message(self, format: str, *args: Any) -> None:
        """Keeps requests out of the suite's output."""

    def do_OPTIONS(self) -> None:
        # Preflights pass in every mode, as if they were cached, so that a browser's attempts are recorded too.
        self._respond(*self._forward(b""))

    def do_POST(self) -> None:
        length = int(self.headers["Content-Length"])
        body = self.rfile.read(length)
        if len(body) < length:
            raise ConnectionResetError
        arrived_seconds = time.monotonic()
        if length > (self.server.body_bytes_max or length):
            self._respond(413, self.server.refusal_headers, b"<html>Request Entity Too Large</html>")
            return
        is_outdated = int(self.headers.get("Galoo-Sent-At-Ms", 0)) < self.server.sent_at_ms_min
        mode = "offline" if is_outdated else self.server.mode
        status, headers, response = self._forward(body) if mode in ("online", "lossy") else (0, [], b"")

        request_headers = {name.lower(): value for name, value in self.headers.items()}
        plain = gzip.decompress(body) if request_headers.get("content-encoding") == "gzip" else body
        self.server.exchanges.append(Exchange(self.path, request_headers, plain, arrived_seconds, status, response))

        if mode == "online":
            self._respond(status, headers, response)
        elif mode == "portal":
            page = b"<html>Accept the terms to use this network.</html>"
            self._respond(200, [("Content-Type", "text/html"), ("Access-Control-Allow-Origin", "*")], page)
        else:
            self.close_connection = True

    def _forward(self, body: bytes) -> tuple[int, list[tuple[str, str]], bytes]:
        connection = http.client.HTTPConnection("127.0.0.1", self.server.node_port, timeout=WAIT_SECONDS_MAX)
        with contextlib.closing(connection):
            connection.request(self.command, self.path, body, dict(self.headers))
            response = connection.getresponse()
            return response.status, response.getheaders(), response.read()

    def _respond(self, status: int, headers: list[tuple[str, str]], body: bytes) -> None:
        self.send_response_only(status)
        for name, value in headers:
            if name.lower() not in ("content-length", "transfer-encoding", "connection"):
                self.send_header(name, value)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)
