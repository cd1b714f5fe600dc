"""One Galoo node under a steady load: whether its resources, its backlogs and the latency of its reads level off.

Usage: soak.py GALOO GALOO_BENCH [--quick] [--minutes 120] [--rate 1000] [--players 100000] [--samples FILE]
       soak.py --report FILE

Retention, backups with the log archive, cold storage, game metrics, a dashboard, three subscribers and a sink are on.
The retention is a twelfth of the run, which is ten minutes by default. soak_setup.py lists what it bounds, and
soak_report.py explains the verdicts. The run stops early if a feature is idle or a subscription ends. A failed request
or a wrong count is printed at once and fails the run at its end.

A run of a few minutes only tries the benchmark, because the node frees files with a delay and its caches are still
filling. For the same reason, a low rate needs a small --memory-mib.

The mix is 35% reads, 15% writes, 30% appends, 5% batches of 100 events, 5% trades, 8% newest events and 2% ranks.
"""

import argparse
import contextlib
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import soak_dashboard
import soak_samples
from harness import Figure, Tools, scratch
from load_generator import LoadGenerator, positive, positive_integer, progress, run_from_make, run_from_shell, timed
from soak_clients import Poller, RangeReads, Sessions
from soak_http import REQUEST_ERRORS, Client
from soak_node import NodeSampler
from soak_observations import Observations
from soak_report import FAULTS_SHOWN_MAX, LAG_SUFFIX, idle_features, last_activity, report
from soak_samples import Header, Kind, Sample
from soak_setup import Setup, retention_seconds
from soak_subscribers import ChangeSubscriber, EventSubscriber, RollupSubscriber
from store_servers import Galoo
from tables import number

SAMPLES = 240
SAMPLE_SECONDS_MIN = 10
SAMPLES_PER_PROGRESS_LINE = 4
PROGRESS_SERIES = (
    "RSS, MiB",
    "file descriptors",
    "disk, MiB",
    "backups, MiB",
    "cold storage, MiB",
    "node CPU, cores",
    "machine CPU, cores",
    "mix, p99 ms",
    "event subscriber lag, s",
)
# The load generator reports one latency per workload, so each of these reads also runs as a small workload of its own.
PROBES = {"cell": "read", "newest events": "recent", "rank": "rank"}
PROBE_RATE_SHARE = 0.02
PROBE_RATE_MIN = 1
LATENCY_SLACK_MS = 0.05
# The latency of an HTTP request includes this script's threads, which share one interpreter.
HTTP_LATENCY_SLACK_MS = 1
LAG_SLACK_SECONDS = 1
SESSION_PAUSE_SECONDS = 1
RANGE_READ_PAUSE_SECONDS = 2
DASHBOARD_PAUSE_SECONDS = 5
CATCH_UP_SECONDS_MAX = 60


class Soak:
    """The clients of a loaded node."""

    def __init__(self, server: Galoo, setup: Setup, generator: LoadGenerator, rate: float) -> None:
        self.server = server
        self.setup = setup
        self.generator = generator
        self.rate = rate
        self.node = NodeSampler(server, setup)
        self.observations = Observations()
        self.events = EventSubscriber(server, self.observations)
        self.changes = ChangeSubscriber(server, self.observations)
        self.subscribers = [self.events, self.changes, RollupSubscriber(server, self.observations)]
        self.sessions = Sessions()
        ranges = RangeReads(self.events, generator.players, setup.retention_seconds)
        self.writer = Poller(server, self.observations, SESSION_PAUSE_SECONDS, {"sessions": self.sessions.write})
        self.pollers = [
            self.writer,
            Poller(server, self.observations, RANGE_READ_PAUSE_SECONDS, ranges.requests()),
            Poller(server, self.observations, DASHBOARD_PAUSE_SECONDS, soak_dashboard.panels()),
        ]
        self.responses: Counter[str] = Counter()
        self.began = time.monotonic()

    def seconds(self) -> float:
        return time.monotonic() - self.began

    def run_interval(self, seconds: float) -> Sample:
        probe_flags = [f"-rate={max(PROBE_RATE_MIN, self.rate * PROBE_RATE_SHARE)}", "-clients=4"]
        workloads = {"mix": ["soak", f"-rate={self.rate}"]}
        workloads |= {name: [workload, *probe_flags] for name, workload in PROBES.items()}
        with ThreadPoolExecutor(len(workloads)) as pool:
            runs = {
                name: pool.submit(self.generator.run, self.server, *arguments, *timed(seconds, 0))
                for name, arguments in workloads.items()
            }
            # Backlogs drain between the intervals, so the node is sampled while the load runs.
            time.sleep(seconds * 0.8)
            sample = Sample(self.seconds())
            try:
                self.node.fill(sample)
            except (*REQUEST_ERRORS, subprocess.CalledProcessError) as error:
                sample.faults.append(f"sampling the node: {error!r}")
        for name, run in runs.items():
            result = run.result()
            sample.add(
                Kind.COST if name in PROBES else Kind.CONTEXT, f"{name}, p50 ms", result.p50_ms, LATENCY_SLACK_MS
            )
            sample.add(Kind.CONTEXT, f"{name}, p99 ms", result.p99_ms)
            if result.failed or result.dropped:
                sample.faults.append(f"{name}: {result.failed} requests failed and {result.dropped} were dropped")
        self.add_observations(sample)
        return sample

    def add_observations(self, sample: Sample) -> None:
        values, faults = self.observations.take()
        sample.faults += faults
        for poller in self.pollers:
            kind = Kind.CONTEXT if poller is self.writer else Kind.COST
            for name in poller.requests:
                if name in values:
                    sample.add(kind, f"{name}, p50 ms", statistics.median(values[name]), HTTP_LATENCY_SLACK_MS)
                    self.responses[name] += len(values[name])
                sample.counters[name] = self.responses[name]
        for subscriber in self.subscribers:
            if lags := values.get(subscriber.name):
                sample.add(Kind.BACKLOG, subscriber.name + LAG_SUFFIX, max(lags), LAG_SLACK_SECONDS)
            sample.counters[subscriber.name] = subscriber.received

    def wrong_totals(self) -> list[str]:
        """Compares totals of the whole run. The writers must have stopped."""
        with Client(self.server) as client:
            metrics = client.metrics()
            # The rollups must also have counted the events that have expired since.
            ((rollup_events,),) = client.sql("SELECT coalesce(sum(events), 0) FROM player_days")
            ((revenue,),) = client.sql("SELECT coalesce(sum(revenue), 0) FROM daily_revenue")
        stored = metrics.total("events_stored_total")
        trades = metrics.total("requests_total", 'call="Transact"', 'outcome="ok"')
        totals = {
            "events of the subscriber": (self.events.received, stored),
            "events of the game metrics": (rollup_events, stored),
            "events of the sink": (metrics.total("pipe_delivered_total", 'kind="sink"'), self.events.for_sink),
            "changes of the subscriber": (self.changes.received, 2 * trades),
            "gold created by the changes": (self.changes.gold_created, 0),
            "revenue": (revenue, self.sessions.game.revenue),
        }
        return [f"{name}: {actual}, expected {wanted}" for name, (actual, wanted) in totals.items() if actual != wanted]

    def finish(self) -> Sample:
        deadline = time.monotonic() + CATCH_UP_SECONDS_MAX
        while (wrong := self.wrong_totals()) and time.monotonic() < deadline:
            time.sleep(1)
        # Otherwise backups could expire while they are verified.
        self.server.command("backup", "schedule", "--off")
        verified = self.server.command("backup", "verify", "--from", str(self.setup.backups))
        progress(f"{self.events.received:,} events and {self.changes.received:,} changes; verified {verified}")
        return Sample(self.seconds(), faults=[*self.observations.take()[1], *wrong], is_final=True)


def print_progress(samples: list[Sample]) -> None:
    latest = samples[-1]
    for fault in latest.faults[:FAULTS_SHOWN_MAX]:
        progress(f"FAULT: {fault}")
    if (len(samples) - 1) % SAMPLES_PER_PROGRESS_LINE == 0:
        values = "; ".join(f"{name}: {number(latest.value(name))}" for name in PROGRESS_SERIES)
        waiting = ", ".join(name for name, seconds in last_activity(samples).items() if seconds is None)
        faults = sum(len(sample.faults) for sample in samples)
        progress(f"{latest.seconds / 60:.1f} min; {values}; faults: {faults}; not yet active: {waiting or 'none'}")


def run_load(soak: Soak, header: Header, seconds: float, path: Path) -> None:
    samples: list[Sample] = []
    with contextlib.ExitStack() as stack:
        for poller in soak.pollers:
            stack.enter_context(poller)
        while soak.seconds() < seconds:
            samples.append(soak.run_interval(max(SAMPLE_SECONDS_MIN, seconds / SAMPLES)))
            soak_samples.append(path, samples[-1])
            print_progress(samples)
            if ends := [subscriber.end for subscriber in soak.subscribers if subscriber.end]:
                raise soak.server.failure("; ".join(ends))
            if idle := idle_features(header, samples):
                raise soak.server.failure(f"idle features: {', '.join(idle)}")
    soak_samples.append(path, soak.finish())


def benchmark(tools: Tools, args: argparse.Namespace) -> list[Figure]:
    seconds = (args.minutes or (5 if args.quick else 120)) * 60
    path = args.samples or Path(tempfile.gettempdir(), f"galoo-soak-{time.strftime('%Y%m%d-%H%M%S')}.jsonl")
    if path.exists():
        raise SystemExit(f"{path} exists: choose another file for --samples")
    if time.time() % soak_dashboard.DAY_SECONDS + seconds > soak_dashboard.DAY_SECONDS:
        progress("the run crosses midnight UTC, when the game metrics gain a row for each player")
    with scratch() as directory:
        setup = Setup(Path(directory), retention_seconds(seconds))
        generator = LoadGenerator(tools, directory, args.players, 0)
        with Galoo("galoo", directory, tools.galoo, config=setup.config(args.memory_mib * 2**20)) as server:
            load = f"retention {setup.retention_seconds} s; {args.players:,} players; {number(args.rate)} ops/s"
            header = Header(f"{server.describe()}; {load}", setup.retention_seconds)
            soak_samples.append(path, header)
            progress(f"{header.description}; samples in {path}")
            try:
                generator.load(server)
                setup.enable_features(server)
                run_load(Soak(server, setup, generator, args.rate), header, seconds, path)
            except BaseException as error:
                report(*soak_samples.read(path))
                if isinstance(error, REQUEST_ERRORS):
                    raise server.failure(repr(error)) from error
                raise
            finally:
                shutil.copy(server.nodes[0].directory / "log", f"{path}.log")
    return report(*soak_samples.read(path))


def report_parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(add_help=False, allow_abbrev=False)
    parser.add_argument("--report", type=Path)
    return parser


def parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--quick", action="store_true", help="default to --minutes 5")
    parser.add_argument("--minutes", type=positive, help="length of the load (default: 120)")
    parser.add_argument("--rate", type=positive, default=1_000, help="operations per second (default: 1000)")
    parser.add_argument("--players", type=positive_integer, default=100_000, help="players (default: 100000)")
    parser.add_argument(
        "--memory-mib",
        type=positive_integer,
        default=1024,
        help="memory_bytes in MiB; storage.log_bytes is a quarter of it (default: 1024)",
    )
    parser.add_argument(
        "--samples",
        type=Path,
        metavar="FILE",
        help="a new file for the samples; the node's log is copied to FILE.log (default: in the temporary directory)",
    )
    return parser


def run(tools: Tools) -> list[Figure]:
    return run_from_make(benchmark, parser(), tools)


if __name__ == "__main__":
    if samples_path := report_parser().parse_known_args()[0].report:
        sys.exit(1 if any(figure.missed() for figure in report(*soak_samples.read(samples_path))) else 0)
    run_from_shell(benchmark, parser())
