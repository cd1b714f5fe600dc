"""Generates the reference game's events, and sends live batches to a node."""

import http.client
import itertools
import json
import subprocess
import time
from collections.abc import Generator, Iterable, Iterator
from pathlib import Path

from harness import Tools

GAME = "bench"
BATCH_EVENTS, SESSION_EVENTS = 20, 40
# The text of a large history would not fit on the disk beside three databases.
PIECE_EVENTS = 2_000_000
ATTEMPTS_MAX, RETRY_SECONDS = 300, 0.2


def generate(tools: Tools, *options: str) -> Generator[bytes]:
    """Yields the lines of `galoo-workload reference`."""
    with subprocess.Popen([tools.workload, "reference", *options], stdout=subprocess.PIPE) as generator:
        assert generator.stdout is not None
        yield from generator.stdout
    if generator.returncode != 0:
        raise SystemExit(f"the generator failed with exit code {generator.returncode}")


def pieces(lines: Iterator[bytes], directory: Path) -> Iterator[Path]:
    """Yields the lines as files, each of which is deleted before the next."""
    for number, first in enumerate(lines):
        piece = directory / f"events-{number}.ndjson"
        with piece.open("wb") as file:
            file.write(first)
            file.writelines(itertools.islice(lines, PIECE_EVENTS - 1))
        yield piece
        piece.unlink()


def bodies(tools: Tools, events: int, *options: str) -> list[bytes]:
    """Returns the bodies of live requests, each with the events of one player."""
    lines = generate(tools, f"--batches={events // BATCH_EVENTS}", *options)
    return [first + b"".join(itertools.islice(lines, BATCH_EVENTS - 1)) for first in lines]


def post(addr: str, batches: Iterable[bytes]) -> None:
    """Sends batches one at a time. The ids make it safe to repeat one that a busy node has refused in part."""
    connection = http.client.HTTPConnection(addr)
    for body in batches:
        for _ in range(ATTEMPTS_MAX):
            connection.request("POST", f"/v1/games/{GAME}/events", body, {"Content-Type": "application/x-ndjson"})
            response = connection.getresponse()
            text = response.read()
            if response.status == 200 and json.loads(text)["stored"] == BATCH_EVENTS:
                break
            time.sleep(RETRY_SECONDS)
        else:
            raise SystemExit(f"the node keeps refusing a batch: {text!r}")
    connection.close()
