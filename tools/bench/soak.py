"""One Galoo node under a steady load with retention: whether its memory, file descriptors and disk use level off.

Usage: soak.py GALOO GALOO_BENCH [--quick] [--minutes 120] [--rate 2000] [--players 100000] [--memory-mib 1024]

Events and past state are retained for a twelfth of the run, which is ten minutes by default. A resource levels off if
its mean over the last third of the run is at most 10% above its mean over the middle third. A run of a few
minutes only tries the benchmark, because the node frees files with a delay and its caches are still filling. For the
same reason, a low rate needs a small --memory-mib.

The mix is 35% reads, 15% writes, 30% appends, 5% batches of 100 events, 5% trades, 8% newest events and 2% ranks.
"""

import argparse
import os
import statistics
import time
from collections.abc import Callable, Sequence

from harness import Figure, Tools, folder_bytes, scratch
from load_generator import (
    LoadGenerator,
    Result,
    positive,
    positive_integer,
    progress,
    run_from_make,
    run_from_shell,
    timed,
)
from store_servers import GAME, Galoo
from tables import number, print_table, spread

SAMPLES = 240
SAMPLES_MIN = 6
SAMPLE_SECONDS_MIN = 2
RETENTIONS_PER_RUN = 12
GROWTH_MAX = 1.1
# The default memory budget gives the default of storage.log_bytes.
MEMORY_BYTES_PER_LOG_BYTE = 4
# The default of storage.segment_age_ms. A shorter retention scales the ages of chunks and segments down with it.
SEGMENT_AGE_SECONDS = 600

RESOURCES: dict[str, Callable[[Galoo], float]] = {
    "RSS, MiB": lambda server: server.memory_mib(),
    "file descriptors": lambda server: len(os.listdir(f"/proc/{server.pids[0]}/fd")),
    "disk, MiB": lambda server: folder_bytes(server.nodes[0].data) / 2**20,
    "segments, MiB": lambda server: folder_bytes(f"{server.nodes[0].data}/segments") / 2**20,
    "RocksDB, MiB": lambda server: folder_bytes(f"{server.nodes[0].data}/data") / 2**20,
    "Raft log, MiB": lambda server: folder_bytes(f"{server.nodes[0].data}/log") / 2**20,
}
# The other resources are parts of the disk use.
JUDGED = ["RSS, MiB", "file descriptors", "disk, MiB"]


def thirds(values: Sequence[float]) -> list[Sequence[float]]:
    return [values[len(values) * part // 3 : len(values) * (part + 1) // 3] for part in range(3)]


def report(samples: dict[str, list[float]], results: list[Result]) -> list[Figure]:
    figures, rows = [], []
    for name, values in samples.items():
        first, middle, last = (statistics.fmean(part) for part in thirds(values))
        growth = last / middle if middle else float("inf") if last else 1.0
        verdict = "levels off" if growth <= GROWTH_MAX else "GROWS"
        rows.append([name, *map(number, (first, middle, last, max(values))), f"{growth:.2f}", verdict])
        if name in JUDGED:
            figures.append(Figure(f"{name}, last third / middle third", [growth], ("<=", GROWTH_MAX)))
    parts = ["first third", "middle third", "last third"]
    print_table("Soak, mean of the samples.", ["resource", *parts, "peak", "last / middle", "result"], rows)
    series = {
        "p50, ms": [result.p50_ms for result in results],
        "p99, ms": [result.p99_ms for result in results],
        "server CPU, µs/op": [result.server_cpu_us for result in results],
    }
    rows = [[name, *map(spread, thirds(values))] for name, values in series.items()]
    print_table("Soak, median (min-max) of the intervals between samples.", ["figure", *parts], rows)
    lost = sum(result.failed + result.dropped for result in results)
    progress(f"{sum(result.operations for result in results):,} operations succeeded; {lost:,} failed or were dropped")
    return [*figures, Figure("failed or dropped requests", [lost], ("<=", 0))]


def benchmark(tools: Tools, args: argparse.Namespace) -> list[Figure]:
    seconds = (args.minutes or (1 if args.quick else 120)) * 60
    sample_seconds = max(SAMPLE_SECONDS_MIN, seconds / SAMPLES)
    count = max(SAMPLES_MIN, round(seconds / sample_seconds))
    retention_seconds = max(1, round(seconds / RETENTIONS_PER_RUN))
    memory_bytes = args.memory_mib * 2**20
    config = f"memory_bytes = {memory_bytes}\n[storage]\nlog_bytes = {memory_bytes // MEMORY_BYTES_PER_LOG_BYTE}\n"
    if retention_seconds < SEGMENT_AGE_SECONDS:
        config += f"seal_age_ms = {retention_seconds * 100}\nsegment_age_ms = {retention_seconds * 1000}\n"
    samples: dict[str, list[float]] = {name: [] for name in RESOURCES}
    results: list[Result] = []
    with scratch() as folder, Galoo("galoo", folder, tools.galoo, config=config) as server:
        generator = LoadGenerator(tools, folder, args.players, 0)
        retention = f"{retention_seconds}s"
        server.command("game", "alter", GAME, "--retention", retention, "--history-retention", retention)
        progress(f"{server.describe()}; retention {retention}; {args.players:,} players; {number(args.rate)} ops/s")
        progress(f"a bare fdatasync takes {number(tools.fdatasync_ms(folder))} ms")
        generator.load(server)
        began = time.monotonic()
        try:
            for _ in range(count):
                results.append(generator.run(server, "soak", f"-rate={args.rate}", *timed(sample_seconds, 0)))
                for name, sample in RESOURCES.items():
                    samples[name].append(sample(server))
                latest = "; ".join(f"{name}: {number(values[-1])}" for name, values in samples.items())
                progress(f"{(time.monotonic() - began) / 60:.1f} min; {latest}; p99, ms: {number(results[-1].p99_ms)}")
        except BaseException:
            if len(results) >= SAMPLES_MIN:
                report(samples, results)
            raise
    return report(samples, results)


def parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--quick", action="store_true", help="default to --minutes 1")
    parser.add_argument("--minutes", type=positive, help="length of the load (default: 120)")
    parser.add_argument("--rate", type=positive, default=2_000, help="operations per second (default: 2000)")
    parser.add_argument("--players", type=positive_integer, default=100_000, help="players (default: 100000)")
    parser.add_argument(
        "--memory-mib",
        type=positive_integer,
        default=1024,
        help="memory_bytes in MiB; storage.log_bytes is a quarter of it (default: 1024)",
    )
    return parser


def run(tools: Tools) -> list[Figure]:
    return run_from_make(benchmark, parser(), tools)


if __name__ == "__main__":
    run_from_shell(benchmark, parser())
