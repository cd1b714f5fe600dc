"""Builds and runs the Go load generator in loadgen/. Also has the command line that its benchmarks share."""

import argparse
import itertools
import json
import os
import shlex
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from harness import Figure, Tools
from peer_servers import CACHE
from store_servers import Server
from tables import spread

PAYLOADS = 100_000
# Sampling spreads the payloads over the first two million lines of the data.
PAYLOAD_LINE_STEP = 20
# The fields that the load generator sets itself.
ENVELOPE = ("player_id", "event_type", "event_id", "ts_ms", "event_time_ms")
CHECKOUT = Path(__file__).resolve().parents[2]


@dataclass(frozen=True)
class Result:
    """One run. Its rate and latencies cover only successful requests, and are NaN if there were none."""

    operations: int
    failed: int
    dropped: int
    per_second: float
    p50_ms: float
    p99_ms: float
    server_cpu_us: float
    # The server's voluntary context switches per operation.
    server_switches: float
    hot: Result | None

    @staticmethod
    def parse(report: dict[str, Any]) -> Result:
        count, missing = report["operations"], float("nan")
        return Result(
            operations=count,
            failed=report["failed"],
            dropped=report["dropped"],
            per_second=report["per_second"] if count else missing,
            p50_ms=report["p50_ms"] if count else missing,
            p99_ms=report["p99_ms"] if count else missing,
            server_cpu_us=report.get("server_cpu_seconds", missing) * 1e6 / count if count else missing,
            server_switches=report.get("server_voluntary_switches", missing) / count if count else missing,
            hot=Result.parse(report["hot"]) if report.get("hot") else None,
        )


LATENCY_HEADER = ("p50, ms", "p99, ms")
COST_HEADER = ("server CPU, µs/op", "voluntary switches/op")


def latencies(results: Sequence[Result]) -> list[str]:
    """Returns the table cells below `LATENCY_HEADER`."""
    return [spread(result.p50_ms for result in results), spread(result.p99_ms for result in results)]


def costs(results: Sequence[Result]) -> list[str]:
    """Returns the table cells below `COST_HEADER`."""
    return [spread(result.server_cpu_us for result in results), spread(result.server_switches for result in results)]


def losses(results: Sequence[Result]) -> str:
    return f"{sum(result.failed for result in results)} / {sum(result.dropped for result in results)}"


def write_payloads(tools: Tools, path: Path) -> str:
    """Writes the type and the properties of sampled events, and returns a description of their source."""
    if os.path.exists(tools.data):
        source, command = f"real events from {os.path.basename(tools.data)}", ["zstd", "-dcfq", tools.data]
        step = PAYLOAD_LINE_STEP
    else:
        source, command = "events of the reference game", [tools.workload, "reference"]
        step = 1
    count = 0
    with subprocess.Popen(command, stdout=subprocess.PIPE) as reader, path.open("w") as output:
        assert reader.stdout
        for line in itertools.islice(reader.stdout, 0, PAYLOADS * step, step):
            event = json.loads(line)
            # The soak benchmark checks the revenue against its own purchases.
            if "price" in event:
                continue
            kind = json.dumps(event["event_type"])[1:-1]
            properties = {key: value for key, value in event.items() if key not in ENVELOPE}
            output.write(f"{kind}\t{json.dumps(properties, separators=(',', ':'))}\n")
            count += 1
        reader.kill()
    if count == 0:
        raise SystemExit(f"{shlex.join(command)} produced no events")
    return f"{count:,} {source}, with {path.stat().st_size / count:.0f} bytes of type and properties on average"


class LoadGenerator:
    """The load generator for one data set, in which the first `active` of the players have 200 events each.

    `payloads` is the text of the load generator's `-payloads`, and by default a sample of `tools.data`, or of the
    reference game if that file does not exist.
    """

    def __init__(self, tools: Tools, folder: str, players: int, active: int, payloads: str | None = None) -> None:
        self.players, self.active = players, active
        self.binary, self.payloads = CACHE / "bin/galoo-loadgen", Path(folder, "payloads.tsv")
        subprocess.run([Path(__file__).parent / "loadgen/build", self.binary], check=True)
        if payloads is None:
            progress(f"payloads: {write_payloads(tools, self.payloads)}")
        else:
            self.payloads.write_text(payloads)

    def command(self, verb: str, *flags: str) -> list[str]:
        data = [f"-payloads={self.payloads}", f"-players={self.players}", f"-active={self.active}"]
        return [str(self.binary), *data, *flags, verb]

    def call(self, server: Server, verb: str, *flags: str, driver: str | None = None) -> str:
        """Returns the output of a command. `driver` is one of `server.other_drivers`, or None for the usual one."""
        addresses = server.other_drivers[driver] if driver else server.addresses
        target = [f"-system={driver or server.driver}", f"-addresses={','.join(addresses)}"]
        done = subprocess.run(self.command(verb, *target, *flags), stdout=subprocess.PIPE, text=True)
        if done.returncode != 0:
            raise server.failure(f"the load generator failed: {verb} {' '.join(flags)}")
        return done.stdout

    def load(self, server: Server, from_player: int = 0) -> None:
        self.call(server, "load", f"-from-player={from_player}")

    def run(self, server: Server, workload: str, *flags: str, driver: str | None = None) -> Result:
        pids = [f"-pid={pid}" for pid in server.pids]
        report = json.loads(self.call(server, "run", f"-workload={workload}", *pids, *flags, driver=driver))
        for stream in (report, report["hot"]):
            if stream and stream["failed"]:
                progress(f"{server.name}, {workload}: {stream['failed']} failed, first with: {stream['first_error']}")
        return Result.parse(report)


def timed(seconds: float, warm_up_seconds: float) -> list[str]:
    """Returns the load generator's flags for the length of a run."""
    return [f"-duration={seconds:.3f}s", f"-warm-up={warm_up_seconds:.3f}s"]


def progress(message: str) -> None:
    print(f"[{time.strftime('%H:%M:%S')}] {message}", flush=True)


def positive(text: str) -> float:
    if not float(text) > 0:
        raise argparse.ArgumentTypeError(f"{text} is not positive")
    return float(text)


def positive_integer(text: str) -> int:
    positive(text)
    return int(text)


def names(known: Sequence[str]) -> Callable[[str], list[str]]:
    """Returns a parser of comma-separated names."""

    def parse(text: str) -> list[str]:
        for name in text.split(","):
            if name not in known:
                raise argparse.ArgumentTypeError(f"{name!r} is not one of {', '.join(known)}")
        return text.split(",")

    return parse


Benchmark = Callable[[Tools, argparse.Namespace], list[Figure]]


def run_from_make(benchmark: Benchmark, parser: argparse.ArgumentParser, tools: Tools) -> list[Figure]:
    """Runs a benchmark with the options of `make bench OPTIONS=...`."""
    # The servers may be paused, so they must be killed on the way out.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    return benchmark(tools, parser.parse_args(shlex.split(os.environ.get("GALOO_BENCH_OPTIONS", ""))))


def run_from_shell(benchmark: Benchmark, parser: argparse.ArgumentParser) -> None:
    """Runs a benchmark with the options of the command line. Exits with 1 if a figure misses its goal."""
    data = Path(os.environ.get("GALOO_SHARED", CHECKOUT), "data/sc2.ndjson.zst")
    parser.add_argument("galoo", help="path of the galoo binary")
    parser.add_argument("galoo_bench", help="path of the galoo-bench binary, with galoo-workload in its directory")
    parser.add_argument("--data", default=str(data), help="NDJSON events for the payloads, optionally zstd-compressed")
    args = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    tools = Tools(args.galoo, args.galoo_bench, str(Path(args.galoo_bench).with_name("galoo-workload")), args.data)
    sys.exit(1 if any(figure.missed() for figure in benchmark(tools, args)) else 0)
