"""Reads of one player's events: under steady ingest, beside PostgreSQL, and as the history grows.

Usage: timelines.py GALOO GALOO_BENCH [--quick] [--only steady,reads,history,ingest] [--baseline GALOO]

Every part uses one node with default settings, and batches of 100 events that mix players.

- steady: a million players send 50,000 events a second for 15 minutes. Beside them run reads of a random player's
  newest 20 events, cell reads and a dashboard query on a rollup. Each minute is reported with the backlog.
- reads: in each round, Galoo and PostgreSQL receive 200 events for each of 20,000 further players, which are then read.
  The rounds are repeated after compaction, and after VACUUM in PostgreSQL.
- history: imports 3 million events into one node and 30 million into another, and reads both in turns.
- ingest: the server's CPU time per event until compaction has ended, at the highest rate.

With --baseline, a second Galoo binary runs `reads`, `ingest` and the large import too.
"""

import argparse
import contextlib
import statistics
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

import processes
from growth import END_MS, FIRST_DAY_MS, export, galoo_query
from harness import Figure, Tools, folder_bytes, psql, scratch
from load_generator import (
    LoadGenerator,
    Result,
    names,
    positive,
    positive_integer,
    progress,
    run_from_make,
    run_from_shell,
    timed,
)
from rounds import rotated
from store_servers import GAME, Galoo, Postgres, Server
from tables import number, print_table, ratios, spread

MIB = 2**20
BATCH_EVENTS = 100
PLAYERS = 1_000_000
EVENTS_PER_SECOND = 50_000
# The players with a cell in `steady`, and those with a history in each round of `reads`.
COHORT = 20_000
HISTORY_PLAYERS = 2_000
READS_PER_SECOND = 100
DASHBOARD_SECONDS = 5
STATUS_SECONDS = 2
# A shard seals its last chunk and merges its row files a minute after its last event.
REST_SECONDS = 70
ROLLUP = (
    "CREATE ROLLUP by_minute AS SELECT time_bucket('1 minute', event_time) AS bucket, event_type,"
    " count(*) AS events FROM events GROUP BY 1, 2"
)
DASHBOARD = "SELECT bucket, event_type, events FROM by_minute WHERE bucket > now() - interval '10 minutes'"
READS = {"newest": "newest 100 events", "range": "time range of 50 events"}


@dataclass(frozen=True)
class Run:
    """What the parts share. `scale` multiplies their sizes and durations."""

    tools: Tools
    args: argparse.Namespace
    folder: str
    generator: LoadGenerator
    scale: float

    def scaled(self, count: int) -> int:
        return max(2, round(count * self.scale))

    def galoos(self, prefix: str = "") -> list[Galoo]:
        binaries = {"galoo": self.tools.galoo, "baseline": self.args.baseline}
        return [Galoo(prefix + name, self.folder, binary) for name, binary in binaries.items() if binary]

    def read(self, server: Server, workload: str, *flags: str) -> Result:
        """Runs a workload of which no request may fail. Later flags override earlier ones."""
        result = self.generator.run(server, workload, *timed(self.args.seconds, self.args.seconds / 4), *flags)
        if result.failed:
            raise server.failure(f"{result.failed} requests of the workload {workload} failed")
        return result

    def timeline(self, server: Server, seconds: float) -> Result:
        return self.read(server, "timeline", f"-rate={READS_PER_SECOND}", "-clients=16", *timed(seconds, 0))

    def await_rest(self, server: Server) -> None:
        """Waits until the background work that the last write causes has ended."""
        time.sleep(REST_SECONDS * min(1, self.scale * 10))
        processes.await_idle(server.pids, 5)


@contextlib.contextmanager
def sampled(measure: Callable[[], float], every_seconds: float) -> Iterator[list[float]]:
    """Takes samples in the background, starting at once."""
    samples: list[float] = []
    stop = threading.Event()

    def loop() -> None:
        samples.append(measure())
        while not stop.wait(every_seconds):
            samples.append(measure())

    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(loop)
        try:
            yield samples
        finally:
            stop.set()
        running.result()


def chunk_mib(server: Galoo) -> float:
    """Returns the largest size of a shard's chunks. It includes the open chunk, which has up to about 16 MiB."""
    shards = server.command("status")["shards"]
    return float(max(shard["chunk_bytes"] for shard in shards if shard["game"] == GAME)) / MIB


def observe(run: Run, server: Galoo, seconds: float) -> tuple[float, float, list[str]]:
    """Runs the readers for a period. Returns the timeline's p50, the backlog, and a row of the table."""
    cpu_before, began = processes.cpu_seconds(server.pids), time.monotonic()
    cells = [f"-players={run.scaled(COHORT)}", f"-rate={READS_PER_SECOND}", "-clients=16", *timed(seconds, 0)]
    with (
        sampled(lambda: chunk_mib(server), STATUS_SECONDS) as backlogs,
        sampled(lambda: galoo_query(server, DASHBOARD)[1], DASHBOARD_SECONDS) as dashboards,
        ThreadPoolExecutor(1) as pool,
    ):
        reading = pool.submit(run.read, server, "read", *cells)
        timeline, cell = run.timeline(server, seconds), reading.result()
    cores = (processes.cpu_seconds(server.pids) - cpu_before) / (time.monotonic() - began)
    latencies = [timeline.p50_ms, timeline.p99_ms, cell.p50_ms, cell.p99_ms, statistics.median(dashboards)]
    figures = [*latencies, max(backlogs), server.row_file_bytes() / MIB, cores, server.memory_mib()]
    return timeline.p50_ms, max(backlogs), [number(figure) for figure in figures]


def steady(run: Run) -> list[Figure]:
    minutes = run.scaled(15)
    period = 60 * min(1, run.scale * 10)
    with Galoo("steady", run.folder, run.tools.galoo) as server, ThreadPoolExecutor(1) as pool:
        run.generator.call(server, "load", f"-players={run.scaled(COHORT)}")
        psql(server.nodes[0].address("pg"), GAME, ROLLUP)
        load = [f"-rate={EVENTS_PER_SECOND / BATCH_EVENTS}", *timed(minutes * period, 0)]
        writing = pool.submit(run.read, server, "append-mixed", *load)
        began, periods = time.monotonic(), []
        for minute in range(1, minutes + 1):
            periods.append(observe(run, server, began + minute * period - time.monotonic() - 0.5))
            progress(f"minute {minute}: {' '.join(periods[-1][2])}")
        written = writing.result()
        run.await_rest(server)
        rest_ms, _, rest_row = observe(run, server, period / 2)
    rows = [[str(minute), *row] for minute, (_, _, row) in enumerate(periods, 1)]
    header = ["minute", "timeline p50, ms", "p99", "cell p50, ms", "p99", "dashboard, ms", "chunks of a shard, MiB"]
    title = (
        f"Steady ingest of {number(written.per_second * BATCH_EVENTS)} events/s; {written.dropped} batches dropped."
        f" A batch took {number(written.p50_ms)} ms, and {number(written.p99_ms)} ms at the p99."
    )
    print_table(title, [*header, "row files, MiB", "cores", "RSS, MiB"], [*rows, ["at rest", *rest_row]])
    return [
        Figure("timeline p50, worst minute / at rest", [max(p50 for p50, _, _ in periods) / rest_ms], ("<=", 5)),
        Figure("chunks of a shard under ingest, MiB", [max(backlog for _, backlog, _ in periods)], ("<=", 64)),
        Figure("batches dropped under ingest", [written.dropped], ("<=", 0)),
    ]


def reads(run: Run) -> list[Figure]:
    results: dict[tuple[str, str, int, str], list[Result]] = defaultdict(list)
    cohort = run.scaled(COHORT)

    def measure(server: Server, state: str, flags: list[str]) -> None:
        for workload, name in READS.items():
            for clients in (16, 1):
                result = run.read(server, workload, *flags, f"-clients={clients}")
                results[name, state, clients, server.name].append(result)

    with contextlib.ExitStack() as stack:
        servers: list[Server] = []
        for server in (*run.galoos(), Postgres("postgres", run.folder)):
            servers.append(stack.enter_context(server))
            progress(f"{server.name}: {server.describe()}")
            run.generator.call(server, "load", "-players=2")
            server.pause()
        cohorts = [[f"-active={cohort}", f"-first-active={turn * cohort}"] for turn in range(run.args.rounds)]
        for turn, flags in enumerate(cohorts):
            progress(f"reads, round {turn + 1}")
            for server in rotated(servers, turn):
                with server.resumed():
                    run.generator.call(server, "history", *flags)
                    # Background work would count as the cost of the reads.
                    processes.await_idle(server.pids, 1.5)
                    measure(server, "just written", flags)
        for server in servers:
            with server.resumed():
                server.settle()
                processes.await_idle(server.pids, 5)
        for turn, flags in enumerate(cohorts):
            for server in rotated(servers, turn):
                with server.resumed():
                    measure(server, "compacted", flags)

    rows, figures = [], []
    for (name, state, clients, system), rounds in sorted(results.items()):
        peer = results[name, state, clients, "postgres"]
        costs, rates = [result.server_cpu_us for result in rounds], [result.per_second for result in rounds]
        cost_ratios = ratios(costs, (result.server_cpu_us for result in peer))
        rate_ratios = ratios(rates, (result.per_second for result in peer))
        rows.append([name, state, str(clients), system, *map(spread, (costs, cost_ratios, rates, rate_ratios))])
        if system == "galoo" and clients > 1:
            figures.append(Figure(f"{name}, {state}, CPU / PostgreSQL", cost_ratios, ("<=", 1)))
    header = ["read", "events", "clients", "system", "server CPU, µs", "/ postgres", "reads/s", "/ postgres"]
    print_table(f"Reads beside PostgreSQL. Median (min-max) of {run.args.rounds} rounds.", header, rows)
    return figures


def history(run: Run) -> list[Figure]:
    active = [f"-active={run.scaled(HISTORY_PLAYERS)}"]
    small, *large = [Galoo("small", run.folder, run.tools.galoo), *run.galoos("large-")]
    rows, cpu_us, slowdowns = [], [], []
    costs: dict[tuple[str, str], list[float]] = defaultdict(list)
    with contextlib.ExitStack() as stack:
        # The small node has a tenth of the players too, so that a player has as many events on both.
        for servers, share in (([small], 0.1), (large, 1)):
            events, path = run.scaled(round(30_000_000 * share)), f"{run.folder}/events.ndjson.zst"
            run.generator.players = run.scaled(round(PLAYERS * share))
            export(run.generator, path, events, FIRST_DAY_MS, END_MS)
            for server in servers:
                stack.enter_context(server)
                progress(f"{server.name}: importing {events:,} events")
                run.generator.call(server, "history", *active)
                cpu_before, began = processes.cpu_seconds(server.pids), time.monotonic()
                server.command("import", "--game", GAME, path)
                rate = events / (time.monotonic() - began)
                # One client, so that slow reads add little to the CPU time of the import.
                sample = ["-clients=1", "-count=200", "-distribution=distinct"]
                fresh_ms = run.read(server, "timeline", *sample).p50_ms if server.name != "large-baseline" else 0
                run.await_rest(server)
                cpu_us.append((processes.cpu_seconds(server.pids) - cpu_before) * 1e6 / events)
                rest_ms = run.read(server, "timeline", *sample, "-skip=200").p50_ms
                slowdowns.append(fresh_ms / rest_ms)
                row_bytes = server.row_file_bytes()
                segment_bytes = folder_bytes(server.nodes[0].data / "segments", ".rows")
                figures = [rate, cpu_us[-1], fresh_ms, rest_ms, segment_bytes / events, row_bytes / events]
                rows.append([server.name, f"{events:,}", *map(number, figures)])
                server.pause()
        for workload in READS:
            for turn in range(run.args.rounds):
                for server in rotated([small, large[0]], turn):
                    with server.resumed():
                        result = run.read(server, workload, *active, "-clients=16")
                    costs[workload, server.name].append(result.server_cpu_us)

    header = ["node", "events", "import, events/s", "CPU, µs/event", "timeline p50 after the import, ms", "at rest"]
    print_table("Imports, one run each.", [*header, "segments, bytes/event", "row files, bytes/event"], rows)
    growth = {workload: ratios(costs[workload, large[0].name], costs[workload, small.name]) for workload in READS}
    rows = [
        [name, spread(costs[workload, small.name]), spread(costs[workload, large[0].name]), spread(growth[workload])]
        for workload, name in READS.items()
    ]
    print_table("Server CPU per read, in µs.", ["read", "small", "large", "large / small"], rows)
    return [
        Figure("timeline p50, after an import / at rest", [slowdowns[1]], ("<=", 10)),
        *(Figure(f"{READS[workload]}, CPU, large / small", values, ("<=", 1.5)) for workload, values in growth.items()),
        *(Figure("CPU per imported event / baseline", [cpu_us[1] / baseline]) for baseline in cpu_us[2:]),
    ]


def ingest(run: Run) -> list[Figure]:
    rows, cpu_us = [], []
    for server in run.galoos("ingest-"):
        with server:
            before = processes.cpu_seconds(server.pids)
            events, seconds = 0, 0.0
            while events < run.scaled(30_000_000):
                result = run.read(server, "append-mixed", "-clients=8", *timed(run.args.seconds * 2, 0))
                events += result.operations * BATCH_EVENTS
                seconds += run.args.seconds * 2
            run.await_rest(server)
            cpu_us.append((processes.cpu_seconds(server.pids) - before) * 1e6 / events)
            rows.append([server.name, f"{events:,}", number(events / seconds), number(cpu_us[-1])])
    print_table("Ingest at the highest rate, one run each.", ["node", "events", "events/s", "CPU, µs/event"], rows)
    return [Figure("CPU per ingested event / baseline", [cpu_us[0] / baseline]) for baseline in cpu_us[1:]]


PARTS = {"steady": steady, "reads": reads, "history": history, "ingest": ingest}


def benchmark(tools: Tools, args: argparse.Namespace) -> list[Figure]:
    scale = args.scale or (0.02 if args.quick else 1)
    args.seconds = args.seconds or (0.5 if args.quick else 2)
    figures = []
    for name in args.only:
        with scratch() as folder:
            generator = LoadGenerator(tools, folder, max(COHORT, round(PLAYERS * scale)), 0)
            progress(f"{name}: a bare fdatasync takes {number(tools.fdatasync_ms(folder))} ms")
            figures += PARTS[name](Run(tools, args, folder, generator, scale))
    return figures


def parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", type=names(list(PARTS)), default=list(PARTS), help="the parts to run")
    parser.add_argument("--baseline", metavar="GALOO", help="a second galoo binary")
    parser.add_argument("--quick", action="store_true", help="default to --scale 0.02 and --seconds 0.5")
    parser.add_argument("--scale", type=positive, help="a factor for the events, players and minutes (default: 1)")
    parser.add_argument("--seconds", type=positive, help="length of a read's run (default: 2)")
    parser.add_argument("--rounds", type=positive_integer, default=5, help="runs of each read (default: 5)")
    return parser


def run(tools: Tools) -> list[Figure]:
    return run_from_make(benchmark, parser(), tools)


if __name__ == "__main__":
    run_from_shell(benchmark, parser())
