"""Measures what consistent snapshots cost: write throughput beside queries, and query latency beside writes.

Usage: snapshots.py BASELINE CANDIDATE

Both arguments are `galoo` binaries built with the same profile. The baseline predates consistent snapshots. Each round
runs both on a new three-node cluster, in alternating order, and the table shows medians and ranges over the rounds.

The game has eight shards. 64 clients append single events, while one client runs a query that only opens every shard.
"""

import contextlib
import json
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator

import psycopg

ROUNDS = 5
SECONDS = 3
# The game has no state, so this query costs little besides opening a view of every shard.
QUERY = "SELECT count(*) FROM state"
# Seconds between the starts of two queries. None runs no query.
LOADS: dict[str, float | None] = {"no queries": None, "10 queries/s": 0.1, "queries back to back": 0.0}


def free_ports(count: int) -> list[int]:
    with contextlib.ExitStack() as stack:
        sockets = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(count)]
        return [int(bound.getsockname()[1]) for bound in sockets]


def wait_for(node: subprocess.Popen[str], prefix: str) -> None:
    if not any(line.startswith(prefix) for line in node.stdout or []):
        raise RuntimeError(f"a node exited without printing {prefix!r}")


@contextlib.contextmanager
def cluster(galoo: str) -> Iterator[tuple[str, int]]:
    """Runs three nodes with the game `bench`. Yields their gRPC addresses and the first node's Postgres port."""
    ports = free_ports(9)
    addrs = ",".join(f"127.0.0.1:{port}" for port in ports[::3])
    with contextlib.ExitStack() as stack:
        directory = stack.enter_context(tempfile.TemporaryDirectory())
        nodes = []
        for first in range(0, 9, 3):
            command = [galoo, "server", "--data-dir", f"{directory}/{first}", "--join", addrs]
            for offset, flag in enumerate(["--grpc", "--pg", "--http"]):
                command += [flag, f"127.0.0.1:{ports[first + offset]}"]
            node = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True)
            nodes.append(stack.enter_context(node))
            stack.callback(node.kill)
            wait_for(node, "galoo waiting")
        subprocess.run([galoo, "cluster", "init", "--addr", addrs], check=True, capture_output=True)
        for node in nodes:
            wait_for(node, "galoo ready")
        subprocess.run([galoo, "game", "create", "bench", "--addr", addrs], check=True, capture_output=True)
        yield addrs, ports[1]


def median_query_ms(port: int, interval: float, seconds: float) -> float:
    latencies = []
    with psycopg.connect(host="127.0.0.1", port=port, dbname="bench", user="galoo", autocommit=True) as connection:
        end = time.monotonic() + seconds
        while (began := time.monotonic()) < end:
            connection.execute(QUERY).fetchall()
            latencies.append((time.monotonic() - began) * 1e3)
            time.sleep(max(0.0, began + interval - time.monotonic()))
    return statistics.median(latencies)


def measure(galoo: str) -> dict[str, float]:
    figures = {}
    with cluster(galoo) as (addrs, port):
        figures["query ms, no writes"] = median_query_ms(port, 0.0, 1)
        for load, interval in LOADS.items():
            command = [galoo, "bench", "append", "--addr", addrs, "--batch", "1", "--seconds", str(SECONDS), "--json"]
            with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as writer:
                if interval is not None:
                    # The writer warms up for one second.
                    time.sleep(0.9)
                    figures[f"query ms, {load}"] = median_query_ms(port, interval, SECONDS + 0.1)
                figures[f"appends/s, {load}"] = json.loads(writer.communicate()[0])["calls_per_second"]
    return figures


def spread(values: list[float]) -> str:
    return f"{statistics.median(values):,.2f} ({min(values):,.2f} to {max(values):,.2f})"


def main() -> None:
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    binaries = sys.argv[1:]
    runs: list[list[dict[str, float]]] = [[], []]
    for number in range(ROUNDS):
        for side in (number % 2, 1 - number % 2):
            runs[side].append(measure(binaries[side]))
    print("| Measurement | Baseline | Candidate | Candidate / baseline |\n|---|---:|---:|---:|")
    for name in sorted(runs[0][0]):
        baseline, candidate = ([run[name] for run in side] for side in runs)
        ratios = [new / old for old, new in zip(baseline, candidate, strict=True)]
        print(f"| {name} | {spread(baseline)} | {spread(candidate)} | {spread(ratios)} |")


if __name__ == "__main__":
    main()
