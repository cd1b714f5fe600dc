#!/usr/bin/env python3
"""The cost of the reference game's live events over HTTP, by the number of event types.

Each request has 20 events of one player, with ids, and 16 are in flight. Each measurement has a new node with default
settings and a game of eight shards, which syncs before it responds. The CPU time is the node's, and includes a final
`galoo compact`. Afterwards, SQL must count exactly the acknowledged events. Exits with 1 if a median misses its goal.
"""

import argparse
import signal
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from harness import Figure, Tools, create_game, node, psql, scratch, table
from load_generator import positive_integer
from processes import await_idle, cpu_seconds
from reference_game import BATCH_EVENTS, GAME, bodies, post
from rounds import ratio, rotated

EVENTS, ROUNDS, CONNECTIONS = 1_000_000, 5, 16
NARROW, WIDE = 1, 300
IDLE_SECONDS = 3
CPU, BYTES, MEMORY = "CPU per event, µs", "bytes in segments", "peak memory, MiB"


def measure(tools: Tools, batches: list[bytes]) -> dict[str, float]:
    events = len(batches) * BATCH_EVENTS
    with scratch() as directory, node(tools, directory) as server:
        create_game(tools, [server], GAME, shards=8, replicas=1)
        before_seconds = cpu_seconds([server.process.pid])
        with ThreadPoolExecutor(CONNECTIONS) as threads:
            list(threads.map(lambda first: post(server.http, batches[first::CONNECTIONS]), range(CONNECTIONS)))
        compact = [tools.galoo, "compact", "--addr", server.grpc, "--game", GAME]
        subprocess.run(compact, check=True, stdout=subprocess.DEVNULL)
        await_idle([server.process.pid], IDLE_SECONDS)

        cost = {
            CPU: (cpu_seconds([server.process.pid]) - before_seconds) * 1e6 / events,
            BYTES: sum(file.stat().st_size for file in Path(server.folder).rglob("*.parquet")) / events,
            MEMORY: server.peak_mib(),
        }
        count = int(psql(server.pg, GAME, "SELECT count(*) FROM events"))
        if count != events:
            raise SystemExit(f"the node acknowledged {events} events; SQL counts {count}")
    return cost


def run(tools: Tools, events: int = EVENTS, rounds: int = ROUNDS, baseline: str | None = None) -> list[Figure]:
    end = f"--end-ms={time.time_ns() // 1_000_000}"
    batches = {types: bodies(tools, events, f"--types={types}", end) for types in (NARROW, WIDE)}
    cases = {"1 type": (tools, NARROW), "300 types": (tools, WIDE)}
    if baseline:
        cases["300 types, baseline"] = (Tools(baseline, None, None, None), WIDE)
    figures = {(case, cost): Figure(f"{case}, {cost}") for case in cases for cost in (CPU, BYTES, MEMORY)}
    for turn in range(rounds):
        for case in rotated(list(cases), turn):
            binaries, types = cases[case]
            for cost, value in measure(binaries, batches[types]).items():
                figures[case, cost].values.append(value)
        print(f"wide_ingest: round {turn + 1} of {rounds}, all acknowledged events are stored", flush=True)

    ratios = [
        ratio("300 types / 1 type, CPU", figures["300 types", CPU], figures["1 type", CPU], ("<=", 1.25)),
        ratio("300 types / 1 type, bytes", figures["300 types", BYTES], figures["1 type", BYTES], ("<=", 1.5)),
    ]
    if baseline:
        ratios.append(
            ratio("Galoo / baseline, CPU", figures["300 types", CPU], figures["300 types, baseline", CPU], None)
        )
    return [*figures.values(), *ratios]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    parser.add_argument("galoo", help="path of the galoo binary")
    parser.add_argument("galoo_workload", help="path of the galoo-workload binary")
    parser.add_argument("--baseline", help="path of another galoo binary, which joins the rounds")
    parser.add_argument("--events", type=positive_integer, default=EVENTS, help="events of each measurement")
    parser.add_argument("--rounds", type=positive_integer, default=ROUNDS, help="number of rounds")
    args = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    tools = Tools(args.galoo, None, args.galoo_workload, None)
    sys.exit(1 if table(run(tools, args.events, args.rounds, args.baseline)) else 0)


if __name__ == "__main__":
    main()
