"""Measures what consistent snapshots cost: write throughput beside queries, and query latency beside writes.

Usage: snapshots.py GALOO [BASELINE]

Each round uses a new three-node cluster. A baseline is a second `galoo` binary of the same profile, and the two run in
alternating order.

The game has eight shards. 64 clients append single events, while one client runs a query that only opens every shard.
"""

import json
import statistics
import subprocess
import sys
import time
from pathlib import Path

import psycopg
from harness import Figure, Tools, table
from rounds import ratio, rotated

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
        cluster.bare_because = "rollups would change the measurement"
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


def run(tools: Tools, baseline: str | None = None) -> list[Figure]:
    binaries = [tools.galoo, baseline] if baseline else [tools.galoo]
    runs: list[list[dict[str, float]]] = [[] for _ in binaries]
    for turn in range(ROUNDS):
        for side, binary in rotated(list(enumerate(binaries)), turn):
            runs[side].append(measure(binary))

    own = {name: Figure(name, [result[name] for result in runs[0]]) for name in sorted(runs[0][0])}
    figures = list(own.values())
    for load, interval in LOADS.items():
        if interval is not None:
            name = f"appends/s, {load}"
            figures.append(ratio(f"{name} / no queries", own[name], own["appends/s, no queries"], None))
    if baseline:
        for name, figure in own.items():
            other = Figure(f"baseline, {name}", [result[name] for result in runs[1]])
            figures += [other, ratio(f"{name} / baseline", figure, other, None)]
    return figures


def main() -> None:
    if len(sys.argv) not in (2, 3):
        sys.exit(__doc__)
    table(run(Tools(sys.argv[1], None, None, None), *sys.argv[2:]))


if __name__ == "__main__":
    main()
