"""Runs a temporary Galoo node, and the other programs of an example, for the duration of a `with` block."""

import contextlib
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

EXAMPLES = Path(__file__).resolve().parent.parent
GALOO = os.environ.get("GALOO_BIN") or str(EXAMPLES.parent / "bin/galoo")
WAIT_SECONDS = 120


def note(message: str) -> None:
    """Reports progress. Standard output has only the answers."""
    print(message, file=sys.stderr, flush=True)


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


@dataclass
class Node:
    directory: Path
    """A temporary directory. The node's files are in its subdirectory `data`."""
    addresses: dict[str, str]
    """`HOST:PORT` by listener: grpc, pg, http, kafka and redis."""

    def galoo(self, *arguments: str, stdin: str | None = None) -> str:
        """Runs a client command against the node, and returns its JSON output."""
        command = [GALOO, *arguments, "--addr", self.addresses["grpc"], "--json"]
        return subprocess.check_output(command, input=stdin, text=True)


@contextlib.contextmanager
def temporary_node(*options: str) -> Iterator[Node]:
    """Runs `galoo server` with these options on free ports, and deletes its data afterwards."""
    if not shutil.which(GALOO):
        sys.exit(f"{GALOO} was not found: run `make build`, or set GALOO_BIN to a galoo binary")
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with tempfile.TemporaryDirectory(prefix="galoo-example-") as directory:
        server = [GALOO, "server", "--data-dir", f"{directory}/data", *options]
        for listener in ("grpc", "pg", "http", "kafka", "redis"):
            server += [f"--{listener}", "127.0.0.1:0"]
        with process(server, Path(directory, "galoo.log"), r"galoo ready (.*)\n") as line:
            yield Node(Path(directory), dict(re.findall(r"(\w+)=(\S+)", line)))
