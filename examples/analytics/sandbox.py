"""The environment of an example: a game on a temporary node, and a webhook that the node can call.

Importing this module puts the checkout's Python SDK on the path. Your own code installs the SDK and calls
`galoo.connect` with the addresses of your cluster.
"""

import base64
import contextlib
import json
import os
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from datetime import date, timedelta
from pathlib import Path
from typing import Any

sys.path.extend(str(Path(__file__).resolve().parents[2] / path) for path in ("sdk/python/src", "examples/drivers"))

from processes import EXAMPLES, GALOO, WAIT_SECONDS, Node, note, process, temporary_node

import galoo

__all__ = ["CACHE", "GALOO", "GAME", "WAIT_SECONDS", "Node", "note", "temporary_node"]

CACHE = Path(os.environ.get("GALOO_CACHE") or Path.home() / ".cache/galoo")
GAME = "arena"


def date_of(day: int) -> date:
    """Returns the date of a day of the synthetic data. Day 0 is 1 March 2025."""
    return date(2025, 3, 1) + timedelta(days=day)


def time_ms(day: int, second: int = 0) -> int:
    """Returns the Unix time of a second of that day in UTC."""
    return ((date_of(day) - date(1970, 1, 1)).days * 86_400 + second) * 1000


def wait_for[T](description: str, poll: Callable[[], T]) -> T:
    """Returns the first true result of `poll`."""
    deadline = time.monotonic() + WAIT_SECONDS
    while not (result := poll()):
        if time.monotonic() > deadline:
            raise TimeoutError(f"waited {WAIT_SECONDS} seconds for {description}")
        time.sleep(0.1)
    return result


@contextlib.contextmanager
def temporary_game(*server_options: str) -> Iterator[tuple[Node, galoo.Game]]:
    """Starts a node, creates the game `GAME` and connects to it."""
    with temporary_node(*server_options) as node:
        node.galoo("game", "create", GAME, "--shards", "2")
        with galoo.connect(f"http://{node.addresses['http']}", game=GAME) as game:
            yield node, game


@dataclass
class Webhook:
    url: str
    secret: str
    log: Path

    def received(self, kind: str) -> list[Any]:
        """Returns the data of the correctly signed messages of a type, such as `alert.firing`."""
        complete_lines = self.log.read_text().split("\n")[:-1]
        messages = [json.loads(line) for line in complete_lines if line.startswith("{")]
        return [message["data"] for message in messages if message["type"] == kind]


@contextlib.contextmanager
def temporary_webhook() -> Iterator[Webhook]:
    """Runs webhook_receiver.py on a free port."""
    secret = "whsec_" + base64.b64encode(os.urandom(32)).decode()
    receiver = [sys.executable, str(EXAMPLES / "webhook_receiver.py"), "0"]
    with tempfile.TemporaryDirectory(prefix="galoo-example-") as directory:
        log = Path(directory, "webhook.log")
        with process(receiver, log, r"Listening on (\S+)\n", WEBHOOK_SECRET=secret) as url:
            yield Webhook(f"{url}/alerts", secret, log)
