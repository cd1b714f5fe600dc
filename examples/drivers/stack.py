"""Runs one Galoo node and one backend on free ports, with their data in a temporary directory."""

import contextlib
import json
import os
import re
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

EXAMPLES = Path(__file__).resolve().parent.parent
GALOO = os.environ.get("GALOO_BIN") or str(EXAMPLES.parent / "bin/galoo")
WAIT_SECONDS = 120


def note(message: str) -> None:
    """Reports progress. Standard output has only the answers."""
    print(message, file=sys.stderr, flush=True)


def show(question: str, rows: Sequence[Sequence[object]]) -> None:
    print(question, *("  " + " | ".join(map(str, row)) for row in rows), sep="\n", flush=True)


@dataclass
class Stack:
    game: str
    grpc: str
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

    def galoo(self, *arguments: str) -> str:
        return subprocess.check_output([GALOO, *arguments, "--addr", self.grpc, "--json"], text=True)

    def sql(self, statement: str) -> list[list[Any]]:
        output = self.galoo("sql", "--game", self.game, "-c", statement)
        return [list(json.loads(line).values()) for line in output.splitlines()]

    def load(self, mapping: str, events: int) -> None:
        """Creates the game and a source for the backend's topic, and waits for that many events."""
        statement = f"CREATE SOURCE backend FROM TOPIC events WITH ({mapping})"
        note(statement)
        self.galoo("game", "create", self.game)
        self.galoo("sql", "--game", self.game, "-c", statement)
        deadline = time.monotonic() + WAIT_SECONDS
        while self.sql("SELECT count(*) FROM events")[0][0] < events:
            if time.monotonic() > deadline:
                raise RuntimeError(f"the source did not load {events} events: {self.sql('SHOW SOURCES')}")
            time.sleep(0.1)

    def answer(self, question: str, query: str) -> None:
        show(question, self.sql(query))


@contextlib.contextmanager
def process(command: list[str], log: Path, ready: str, **variables: str) -> Iterator[str]:
    """Runs a program for the duration of the block. Yields the first match of `ready` in its output."""
    with log.open("w") as output:
        child = subprocess.Popen(command, stdout=output, stderr=output, env={**os.environ, **variables})
    try:
        deadline = time.monotonic() + WAIT_SECONDS
        while not (match := re.search(ready, log.read_text())):
            if child.poll() is not None or time.monotonic() > deadline:
                raise RuntimeError(f"{command[0]} did not start")
            time.sleep(0.05)
        yield match[1]
    except Exception:
        note(f"The end of {log.name}:\n{log.read_text()[-4000:]}")
        raise
    finally:
        child.kill()
        child.wait()


@contextlib.contextmanager
def running(name: str) -> Iterator[Stack]:
    """Starts Galoo and backends/NAME.py."""
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with contextlib.ExitStack() as cleanup:
        directory = Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="galoo-example-")))
        server = [GALOO, "server", "--data-dir", str(directory / "data")]
        for listener in ("grpc", "pg", "http", "kafka", "redis"):
            server += [f"--{listener}", "127.0.0.1:0"]
        line = cleanup.enter_context(process(server, directory / "galoo.log", r"galoo ready (.*)\n"))
        addresses = dict(re.findall(r"(\w+)=(\S+)", line))

        # These two addresses are all that the backend knows about Galoo.
        variables = {"KAFKA_SERVERS": addresses["kafka"], "REDIS_URL": f"redis://{addresses['redis']}"}
        note(f"Starting backends/{name}.py with {' '.join(map('='.join, variables.items()))}")
        flask = [sys.executable, "-m", "flask", "--app", str(EXAMPLES / f"backends/{name}.py"), "run", "--port", "0"]
        ready = r"Running on http://(\S+)\n"
        backend = cleanup.enter_context(process(flask, directory / "backend.log", ready, **variables))
        yield Stack(name, addresses["grpc"], variables["REDIS_URL"], backend)
