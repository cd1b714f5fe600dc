"""Measures what consistent snapshots cost: write throughput beside queries, and query latency beside writes.

Usage: snapshots.py BASELINE CANDIDATE

Both arguments are `galoo` binaries built with the same profile. The baseline predates consistent snapshots. Each round
runs both on a new three-node cluster, in alternating order, and the table shows medians and ranges over the rounds.

The game has eight shards. 64 clients append single events, while one client runs a query that only opens every shard.
"""

import json
import statistics
import subprocess
import sys
import time
from pathlib import Path

import psycopg

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "harness/python"))
from galoo_nodes import running

ROUNDS = 5
SECONDS = 3
# The game has no state, so this query costs little besides opening a view of every shard.
QUERY = "SELECT count(*) FROM state"
# Seconds between the starts of two queries. None runs no query.
LOADS: dict[str, float | None] = {"no queries": None, "10 queries/s": 0.1, "queries back to back": 0.0}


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
    with running(galoo, 3, config="") as cluster:
        cluster.cli("game", "create", "bench")
        addrs, port = ",".join(node.grpc for node in cluster.nodes), cluster.nodes[0].ports["pg"]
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
