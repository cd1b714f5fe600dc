"""Runs one Galoo node and one backend on free ports, with their data in a temporary directory."""

import contextlib
import json
import sys
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from http.client import HTTPConnection
from typing import Any

from processes import EXAMPLES, WAIT_SECONDS, Node, note, process, temporary_node


def show(question: str, rows: Sequence[Sequence[object]]) -> None:
    print(question, *("  " + " | ".join(map(str, row)) for row in rows), sep="\n", flush=True)


@dataclass
class Stack:
    game: str
    node: Node
    redis_url: str
    backend: str

    def post(self, path: str, host: str = "localhost", body: object = None, status: int = 200) -> Any:
        """Sends a request to the backend, and returns its JSON response if it has one."""
        with contextlib.closing(HTTPConnection(self.backend, timeout=WAIT_SECONDS)) as connection:
            connection.request("POST", path, json.dumps(body), {"Host": host, "Content-Type": "application/json"})
            response = connection.getresponse()
            if response.status != status:
                raise RuntimeError(f"POST {path} returned {response.status} instead of {status}")
            return json.load(response) if status == 200 else None

    def sql(self, statement: str) -> list[list[Any]]:
        output = self.node.galoo("sql", "--game", self.game, "-c", statement)
        return [list(json.loads(line).values()) for line in output.splitlines()]

    def load(self, mapping: str, events: int) -> None:
        """Creates the game and a source for the backend's topic, and waits for that many events."""
        statement = f"CREATE SOURCE backend FROM TOPIC events WITH ({mapping})"
        note(statement)
        self.node.galoo("game", "create", self.game)
        self.node.galoo("sql", "--game", self.game, "-c", statement)
        deadline = time.monotonic() + WAIT_SECONDS
        while self.sql("SELECT count(*) FROM events")[0][0] < events:
            if time.monotonic() > deadline:
                raise RuntimeError(f"the source did not load {events} events: {self.sql('SHOW SOURCES')}")
            time.sleep(0.1)

    def answer(self, question: str, query: str) -> None:
        show(question, self.sql(query))


@contextlib.contextmanager
def running(name: str) -> Iterator[Stack]:
    """Starts Galoo and backends/NAME.py."""
    with temporary_node() as node:
        # These two addresses are all that the backend knows about Galoo.
        variables = {"KAFKA_SERVERS": node.addresses["kafka"], "REDIS_URL": f"redis://{node.addresses['redis']}"}
        note(f"Starting backends/{name}.py with {' '.join(map('='.join, variables.items()))}")
        flask = [sys.executable, "-m", "flask", "--app", str(EXAMPLES / f"backends/{name}.py"), "run", "--port", "0"]
        ready = r"Running on http://(\S+)\n"
        with process(flask, node.directory / "backend.log", ready, **variables) as backend:
            yield Stack(name, node, variables["REDIS_URL"], backend)
