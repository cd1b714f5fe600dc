"""Every read and write of a backend, and the scans of an analyst, beside PostgreSQL, Redis, DuckDB or ClickHouse.

Usage on its own, after `.ci/setup breadth`: breadth.py GALOO [OPTIONS]

The cases whose names start with scan/ are scans, and breadth_scans.py has their method. The others are calls.

A call is named INTERFACE/OPERATION, and breadth_cases.py has the table of cases. The interfaces and their peers are:

    python, node, go   the SDK, beside psycopg, pg or pgx with prepared statements
    sql, sql-text      psycopg on both systems, with prepared statements or with literals in the text
    cli                a `galoo` command, beside psql
    redis              go-redis on both systems, or beside pgx if the name ends in /postgres

Each player has ten cells, one of them a save of 500 bytes. breadth_data.py has the rest of the game: guilds with an
index, unique names, a leaderboard, events, and eight rows with 2,500 qualifiers. Only the parts that the selected cases
need are loaded. Galoo has its default settings, and all systems sync before they acknowledge a write. The peer of three
nodes has two streaming standbys, and waits for one of them. Those cases run only on the largest game.

First, both sides of every case make the same few calls, and their results are compared. Then the reads are timed, then
the writes, and last the Redis commands. In each round of a case, its sides take turns in rotating order, while the
other servers are paused. A run follows a warm-up of a quarter of its length.

The table is sorted from the worst ratio to the best. The exit code is 2 if a case has failed, and otherwise 1 if a
median misses its limit.
"""

import argparse
import contextlib
import json
import math
import random
import re
import shutil
import signal
import statistics
import subprocess
import sys
from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from breadth_cases import CASES
from breadth_data import PLAYERS_MIN, REDIS_KEYS, Game
from breadth_model import BASELINE, GALOO, Case, Quantity, Side
from breadth_results import REFERENCE, Result, print_results
from breadth_scan_cases import SCANS, Scan
from breadth_scan_data import EVENTS_MIN, Size
from breadth_scans import measure_scans
from breadth_stage import PROGRAMS, Stage, print_addresses
from harness import Figure, Tools, scratch
from load_generator import positive, positive_integer, progress, run_from_make
from rounds import rotated
from tables import number, spread

SIZES = {"small": 2_000, "large": 200_000}
FULL = {"rounds": 5, "seconds": 2}
QUICK = {"rounds": 3, "seconds": 0.5}
# For a size that gives no number of events.
EVENTS_PER_PLAYER = 20 / 3
CHECKED_CALLS = 3
# A median latency needs fewer calls than a rate, so its runs have this share of `--seconds`.
LATENCY_SHARE = 0.25
# The first warm-up of Node.js lasts this many runs, for its JIT compiler.
JIT_WARM_UP_RUNS = 3


@dataclass(kw_only=True)
class Measurement(Result):
    """The rounds of a call on a game of one size."""

    case: Case
    sides: dict[str, Side]


def check(stage: Stage, measurement: Measurement) -> None:
    """Makes the same calls on all sides, and compares the results, or the data that the calls have written."""
    case, comparison = measurement.case, measurement.case.check
    for side in measurement.sides.values():
        stage.require(side.system, case.needs)
    if not comparison:
        return

    # Each case has other arguments, or a write could pass on the data that another interface has written.
    first = random.Random(case.name).randrange(stage.game.column_length)
    results = {}
    for name, side in measurement.sides.items():
        reader = comparison.peer if name == REFERENCE else replace(comparison.galoo, system=side.system)
        with stage.resumed(side.system):
            if reader != side:
                stage.request(side, count=CHECKED_CALLS, first=first)
            results[name] = stage.request(reader, count=CHECKED_CALLS, first=first)["results"]
    expected = results.pop(REFERENCE)
    arguments = stage.arguments(comparison.galoo, first, CHECKED_CALLS)
    for own in results.values():
        for call in zip(own, expected, arguments, strict=True):
            comparison.verify(*call)


def sample(stage: Stage, case: Case, side: Side, seconds: float, first: int, rate: float) -> tuple[float, float]:
    """Returns the case's quantity and the server's CPU time per call, from one run. The server must be running."""
    if case.quantity is Quantity.RESULT_SIZE:
        return len(json.dumps(stage.request(side, count=1, first=first)["results"])), math.nan
    report = stage.run(side, clients=case.clients, seconds=seconds, first=first, rate=rate)
    match case.quantity:
        case Quantity.RATE:
            return report["per_second"], report["cpu_us"]
        case Quantity.TIME_PER_CALL:
            return 1e3 / report["per_second"], report["cpu_us"]
        case Quantity.TIME | Quantity.TIME_AT_HALF_LOAD:
            return report["p50_ms"], report["cpu_us"]


def measure(stage: Stage, measurement: Measurement, args: argparse.Namespace) -> None:
    case, sides = measurement.case, measurement.sides
    seconds = args.seconds * (LATENCY_SHARE if case.quantity is Quantity.TIME else 1)
    # Each run starts at other arguments, so that it does not find the previous run's rows in a cache.
    rng = random.Random(f"runs of {case.name}")

    def warm_up(side: Side, length: float) -> float:
        first = rng.randrange(stage.game.column_length)
        return stage.run(side, clients=case.clients, seconds=length, first=first)["per_second"]

    rate = 0.0
    if case.quantity is Quantity.TIME_AT_HALF_LOAD:
        peaks = []
        for side in sides.values():
            with stage.resumed(side.system):
                warm_up(side, seconds / 4)
                peaks.append(warm_up(side, seconds))
        rate = min(peaks) / 2

    values: dict[str, list[float]] = {name: [] for name in sides}
    for turn in range(args.rounds):
        for name in rotated(list(sides), turn):
            side = sides[name]
            with stage.resumed(side.system):
                if case.clients > 1 and not case.is_write:
                    stage.fill_caches(side, case.clients)
                # The first warm-up also opens the connections.
                warm_up(side, seconds * (0.25 if turn else JIT_WARM_UP_RUNS if side.caller == "node" else 1))
                value, cpu_us = sample(stage, case, side, seconds, rng.randrange(stage.game.column_length), rate)
            values[name].append(value)
            measurement.cpu_us.setdefault(name, []).append(cpu_us)
    measurement.values = values
    medians = " beside ".join(number(statistics.median(rounds)) for rounds in values.values())
    progress(f"{case.name}: {medians} ({case.quantity.value}), ratio {spread(measurement.ratios(REFERENCE))}")


def prepare(stage: Stage, measurements: Sequence[Measurement]) -> None:
    needs: dict[str, set[str]] = {}
    for measurement in measurements:
        for side in measurement.sides.values():
            needs.setdefault(side.system, set()).update(measurement.case.needs)
    for system, parts in needs.items():
        stage.prepare(system, parts)


def compare(stage: Stage, measurements: Sequence[Measurement], args: argparse.Namespace) -> None:
    # The Redis keys are loaded last, because Galoo scans them for expired ones in the background.
    for uses_redis in (False, True):
        phase = [each for each in measurements if (REDIS_KEYS in each.case.needs) == uses_redis]
        phase.sort(key=lambda each: each.case.is_write)
        prepare(stage, phase)

        # All checks come first, because timed runs leave the systems with different data.
        for measurement in phase:
            with measurement.recording_failure():
                check(stage, measurement)
        for measurement in phase:
            if not measurement.error:
                with measurement.recording_failure():
                    measure(stage, measurement, args)


def hold(stage: Stage, measurements: Sequence[Measurement], args: argparse.Namespace) -> None:
    """Keeps the loaded servers running until the benchmark is interrupted."""
    prepare(stage, measurements)
    for (system, part), error in stage.loaded.items():
        if error:
            progress(f"{system} could not load {part}: {error}")
    with contextlib.ExitStack() as stack:
        for system in stage.servers:
            server = stack.enter_context(stage.resumed(system))
            print_addresses(system, server)
        progress("holding until interrupted")
        while args.loop:
            for measurement in measurements:
                case, first = measurement.case, random.randrange(stage.game.column_length)
                with measurement.recording_failure():
                    report = stage.run(case.galoo, clients=case.clients, seconds=args.seconds, first=first)
                    progress(f"{case.name}: " + ", ".join(f"{key} {number(value)}" for key, value in report.items()))
        signal.pause()


def selected[T: (Case, Scan)](cases: Sequence[T], args: argparse.Namespace) -> list[T]:
    return [
        case for case in cases if (args.only.search(case.name) if args.only else case.is_headline or not args.quick)
    ]


def planned(case: Case, players: int, args: argparse.Namespace) -> Measurement:
    baseline = {BASELINE: replace(case.galoo, system=BASELINE)} if args.baseline else {}
    sides = {GALOO: case.galoo, REFERENCE: case.reference, **baseline}
    size = f"{players:,} players"
    return Measurement(case.name, size, case.limit, case.quantity, case.reference.system, case=case, sides=sides)


def measure_calls(tools: Tools, cases: Sequence[Case], args: argparse.Namespace, results: list[Result]) -> None:
    if any(case.galoo.caller == "go" for case in cases):
        subprocess.run([Path(__file__).parent / "loadgen/build", PROGRAMS["go"][0]], check=True)

    sizes = sorted({size.players for size in args.sizes} if args.sizes else SIZES.values())
    sizes = sizes[-1:] if args.hold or (args.quick and not args.sizes) else sizes
    binaries = {GALOO: tools.galoo, BASELINE: args.baseline}
    for players in sizes:
        with scratch() as files:
            game = Game(Path(files), players)
            for nodes in sorted({case.nodes for case in cases if case.nodes == 1 or players == sizes[-1]}):
                progress(f"{players:,} players on {nodes} node{'s' if nodes > 1 else ''}")
                staged = [planned(case, players, args) for case in cases if case.nodes == nodes]
                results += staged
                has_redis_port = any(REDIS_KEYS in each.case.needs for each in staged)
                with scratch() as directory, contextlib.ExitStack() as stack:
                    stage = Stage(game, nodes, binaries, has_redis_port, directory, stack)
                    (hold if args.hold else compare)(stage, staged, args)


def measure_all(tools: Tools, args: argparse.Namespace) -> list[Result]:
    for name, value in (QUICK if args.quick else FULL).items():
        if getattr(args, name) is None:
            setattr(args, name, value)
    args.hold |= args.loop
    if args.data and not Path(args.data).is_file():
        raise SystemExit(f"--data: {args.data} is not a file")
    # `make bench` names a default file, which need not exist.
    data = args.data or (tools.data if tools.data and Path(tools.data).is_file() else None)
    workload = args.workload or tools.workload or str(Path(tools.galoo).absolute().with_name("galoo-workload"))
    tools = Tools(tools.galoo, None, workload, data)

    calls = [] if args.scans else selected(CASES, args)
    scans = [] if args.calls else selected([scan for scan in SCANS if data or not scan.needs_file], args)
    if not calls and not scans:
        raise SystemExit(f"no case matches {args.only.pattern!r}; --list prints the names, and real events need --data")
    if args.list:
        print(*(case.name for case in calls), *(scan.name for scan in scans), sep="\n")
        return []
    if calls and scans and args.hold:
        raise SystemExit("--hold and --loop serve either calls or scans; add --calls or --scans")
    if any(scan.needs_generator for scan in scans) and not shutil.which(workload):
        raise SystemExit(f"the reference game needs {workload}; give the path of galoo-workload with --workload")

    # SystemExit would count as the failure of one case.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    results: list[Result] = []
    try:
        if calls:
            measure_calls(tools, calls, args, results)
        if scans:
            measure_scans(tools, scans, args, results)
    finally:
        print_results(results, args.rounds, has_baseline=bool(args.baseline))
    return results


def benchmark(tools: Tools, args: argparse.Namespace) -> list[Figure]:
    """Prints the table, and returns the figures that miss their limits. Exits with 2 if a case has failed."""
    measurements = measure_all(tools, args)
    if any(each.error for each in measurements):
        sys.exit(2)
    return [figure for each in measurements if (figure := each.figure()).missed()]


def parse_size(text: str) -> Size:
    word, _, events = text.partition(":")
    players = SIZES.get(word) or int(word)
    size = Size(players, int(events) if events else max(round(players * EVENTS_PER_PLAYER), EVENTS_MIN))
    if size.players < PLAYERS_MIN or size.events < EVENTS_MIN:
        raise argparse.ArgumentTypeError(f"a game needs at least {PLAYERS_MIN} players and {EVENTS_MIN} events")
    return size


def parse_sizes(text: str) -> list[Size]:
    return [parse_size(word) for word in text.split(",")]


def parse_pattern(text: str) -> re.Pattern[str]:
    try:
        return re.compile(text)
    except re.PatternError as error:
        raise argparse.ArgumentTypeError(f"{text!r} is not a regular expression: {error}") from None


def parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("--only", type=parse_pattern, metavar="REGEX", help="select the cases whose names contain a match")
    add("--list", action="store_true", help="print the names of the selected cases")
    kind = parser.add_mutually_exclusive_group().add_argument
    kind("--calls", action="store_true", help="omit the scans")
    kind("--scans", action="store_true", help="run only the scans")
    add("--quick", action="store_true", help=f"use {QUICK}, not {FULL}, one size, and without --only the headlines")
    add("--sizes", type=parse_sizes, help=f"comma-separated PLAYERS[:EVENTS]; PLAYERS may be a name from {SIZES}")
    add("--data", metavar="FILE", help="real events for the scans, as NDJSON that may be compressed with zstd")
    add("--workload", metavar="PATH", help="the galoo-workload binary (default: in the directory of GALOO)")
    add("--rounds", type=positive_integer, help="runs of each side of a case")
    add("--seconds", type=positive, help="length of a run; a quarter of it for the latency of one client")
    add("--baseline", metavar="GALOO", help="a second galoo binary, which joins the rounds")
    add("--hold", action="store_true", help="load the largest game, print the addresses and process ids, and wait")
    add("--loop", action="store_true", help="like --hold, but repeat Galoo's side of the selected cases meanwhile")
    return parser


def run(tools: Tools) -> list[Figure]:
    return run_from_make(benchmark, parser(), tools)


def main() -> None:
    options = parser()
    options.add_argument("galoo", help="path of the galoo binary")
    args = options.parse_args()
    try:
        sys.exit(1 if benchmark(Tools(args.galoo, None, None, None), args) else 0)
    except KeyboardInterrupt:
        sys.exit(130)


if __name__ == "__main__":
    main()
