"""A client of a node's HTTP port."""

import http.client
import json
from collections.abc import Iterator
from typing import Any, Self

from harness import Node
from store_servers import GAME, Galoo

TIMEOUT_SECONDS = 120
GAME_PATH = f"/v1/games/{GAME}"


class SoakError(Exception):
    """The node rejected a request, or returned a wrong result."""


REQUEST_ERRORS = (SoakError, OSError, http.client.HTTPException)


class Metrics:
    """One scrape, without the buckets of histograms."""

    def __init__(self, text: str) -> None:
        lines = (line.rpartition(" ") for line in text.splitlines() if line and not line.startswith("#"))
        self.series = {name: float(value) for name, _, value in lines if "_bucket{" not in name}

    def total(self, name: str, *labels: str) -> float:
        """Sums the series of `galoo_NAME` that have all labels, such as `kind="sink"`."""
        return sum(
            value
            for series, value in self.series.items()
            if series.partition("{")[0] == f"galoo_{name}" and all(label in series for label in labels)
        )


class Client:
    """One connection, for one thread."""

    def __init__(self, server: Galoo | Node) -> None:
        address = server.http if isinstance(server, Node) else server.nodes[0].address("http")
        self.connection = http.client.HTTPConnection(address, timeout=TIMEOUT_SECONDS)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.connection.close()

    def send(self, path: str, body: object = None, accept: str = "*/*") -> http.client.HTTPResponse:
        """Sends a GET, or a POST if there is a body."""
        content = None if body is None else json.dumps(body).encode()
        headers = {"Accept": accept, "Content-Type": "application/json"}
        try:
            self.connection.request("POST" if content else "GET", path, content, headers)
            response = self.connection.getresponse()
        except REQUEST_ERRORS:
            # The next request then reconnects.
            self.connection.close()
            raise
        if response.status != http.client.OK:
            raise SoakError(f"{path}: status {response.status}: {response.read().decode(errors='replace')}")
        return response

    def call(self, route: str, body: object = None) -> Any:
        """Calls a route of the game."""
        return json.load(self.send(f"{GAME_PATH}/{route}", body))

    def sql(self, statement: str, max_staleness_ms: int | None = None) -> Any:
        return self.call("sql", {"query": statement, "max_staleness_ms": max_staleness_ms})["rows"]

    def metrics(self) -> Metrics:
        return Metrics(self.send("/metrics").read().decode())

    def subscribe(self, path: str) -> Iterator[tuple[str, Any]]:
        """Opens a stream of server-sent events at once, and returns the type and the data of each."""
        return messages(self.send(path, accept="text/event-stream"))


def messages(response: http.client.HTTPResponse) -> Iterator[tuple[str, Any]]:
    kind = ""
    for line in response:
        field, _, value = line.partition(b":")
        if field == b"event":
            kind = value.decode().strip()
        elif field == b"data":
            yield kind, json.loads(value)
