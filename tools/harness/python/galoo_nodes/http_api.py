"""A game's HTTP API on one node."""

import functools
import ssl
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import httpx

from galoo_nodes import Node, expect, expect_equal, wait_until


@functools.cache
def client(ca_file: Path | None = None) -> httpx.Client:
    """Returns a shared client, because creating one costs more than a request. It ignores the proxy variables."""
    return httpx.Client(verify=ssl.create_default_context(cafile=ca_file), trust_env=False, timeout=60)


def is_unavailable(response: httpx.Response) -> bool:
    return response.status_code in (503, 504)


@dataclass
class Api:
    """Sends requests with the API key `key`, if any. A request is retried only while `retry_if` holds."""

    node: Node
    game: str = "g"
    key: str | None = None
    retry_if: Callable[[httpx.Response], object] = lambda _: False

    def send(
        self, method: str, path: str, body: object = None, headers: Mapping[str, str] | None = None, **options: Any
    ) -> httpx.Response:
        """Returns the response, whatever its status. `path` is relative to the game, and `options` are httpx's."""
        url = f"{self.node.url}/v1/games/{self.game}/{path}"
        headers = ({"Authorization": f"Bearer {self.key}"} if self.key else {}) | dict(headers or {})
        responses = []

        def is_final() -> bool:
            responses.append(client(self.node.ca_file).request(method, url, json=body, headers=headers, **options))
            return not self.retry_if(responses[-1])

        wait_until(is_final, f"a response to {method} {path} {body!r:.200}")
        return responses[-1]

    def call(self, method: str, path: str, body: object = None, status: int = 200, **options: Any) -> Any:
        """Requires the status, and returns the response's JSON."""
        response = self.send(method, path, body, **options)
        expect_equal(response.status_code, status, f"{method} {path} {body!r:.2000}: {response.text}")
        return response.json()

    def sql(self, query: str, **options: Any) -> Any:
        """Returns the rows of a statement that must succeed."""
        return self.call("POST", "sql", {"query": query}, **options)["rows"]

    def refused(self, query: str, reason: str, **options: Any) -> str:
        """Requires that a statement fails with `reason`, and returns the response's text."""
        response = self.send("POST", "sql", {"query": query}, **options)
        expect(not response.is_success and reason in response.text, f"{query}: {response.text}")
        return response.text


def mutations(op: str, cells: Mapping[str, object]) -> list[dict[str, object]]:
    """Returns one mutation for each `family:qualifier` and its value."""
    names = [(cell.split(":"), value) for cell, value in cells.items()]
    return [{"op": op, "family": family, "qualifier": name, "value": value} for (family, name), value in names]
