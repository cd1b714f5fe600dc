"""Every read and write of a backend, through each interface, beside PostgreSQL or Redis.

Usage on its own, after `.ci/setup breadth`: breadth.py GALOO [OPTIONS]

A case is named INTERFACE/OPERATION, and breadth_cases.py has the table of cases. The interfaces and their peers are:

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
import signal
import statistics
import subprocess
import sys
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path

from breadth_cases import CASES
from breadth_data import PLAYERS_MIN, REDIS_KEYS, Game
from breadth_model import BASELINE, GALOO, Case, Quantity, Side
from breadth_stage import FAILURES, PROGRAMS, Stage
from harness import Figure, Tools, scratch
from load_generator import positive, positive_integer, progress, run_from_make
from rounds import rotated
from store_servers import GAME, Galoo
from tables import number, print_table, ratios, spread

SIZES = {"small": 2_000, "large": 200_000}
FULL = {"rounds": 5, "seconds": 2, "sizes": list(SIZES.values())}
QUICK = {"rounds": 3, "seconds": 0.5, "sizes": [SIZES["large"]]}
CHECKED_CALLS = 3
# A median latency needs fewer calls than a rate, so its runs have this share of `--seconds`.
LATENCY_SHARE = 0.25
# The first warm-up of Node.js lasts this many runs, for its JIT compiler.
JIT_WARM_UP_RUNS = 3
# The side that the ratios are divided by.
REFERENCE = "reference"


@dataclass
class Measurement:
    """A case on a game of one size. `values` and `cpu_us` have the rounds of each side."""

    case: Case
    players: int
    sides: dict[str, Side]
    values: dict[str, list[float]] = field(default_factory=dict)
    cpu_us: dict[str, list[float]] = field(default_factory=dict)
    error: str | None = None

    @contextlib.contextmanager
    def recording_failure(self) -> Iterator[None]:
        try:
            yield
        except FAILURES as error:
            self.error = str(error) or repr(error)
            progress(f"{self.case.name} FAILED: {self.error}")

    def figure(self) -> Figure:
        case = self.case
        goal = None if case.limit is None else (">=" if case.quantity is Quantity.RATE else "<=", case.limit)
        return Figure(f"{case.name}, {self.players:,} players", self.ratios(REFERENCE), goal)

    def ratios(self, side: str) -> list[float]:
        return ratios(self.values[GALOO], self.values[side]) if side in self.values else []

    def cost(self) -> float:
        return math.inf if self.error else self.case.cost(statistics.median(self.ratios(REFERENCE)))

    def row(self) -> list[str]:
        case = self.case
        start = [case.name, f"{self.players:,}"]
        if self.error:
            return [*start, "-", "-", "FAILED", *["-"] * (7 if BASELINE in self.sides else 5)]
        figure = self.figure()
        limit = "{} {:g}".format(*figure.goal) if figure.goal else "-"
        result = "-" if not figure.goal else "missed" if figure.missed() else "met"
        sides = (GALOO, REFERENCE)
        cpu = " / ".join(number(statistics.median(self.cpu_us[side])) for side in sides)
        cells = [spread(figure.values), limit, result, *(spread(self.values[side]) for side in sides)]
        cells += [case.quantity.value, case.reference.system, cpu]
        if BASELINE in self.sides:
            cells += [spread(self.values[BASELINE]), spread(self.ratios(BASELINE))]
        return [*start, *cells]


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
            if not isinstance(server, Galoo):
                print(f"{system}: pid={server.pids[0]} {server.addresses[0]}")
                continue
            for node, pid in zip(server.nodes, server.pids, strict=True):
                listeners = (f"{listener}={node.address(listener)}" for listener in node.ports)
                print(f"{system}: pid={pid} game={GAME}", *listeners)
        progress("holding until interrupted")
        while args.loop:
            for measurement in measurements:
                case, first = measurement.case, random.randrange(stage.game.column_length)
                with measurement.recording_failure():
                    report = stage.run(case.galoo, clients=case.clients, seconds=args.seconds, first=first)
                    progress(f"{case.name}: " + ", ".join(f"{key} {number(value)}" for key, value in report.items()))
        signal.pause()


def selected_cases(args: argparse.Namespace) -> list[Case]:
    cases = [
        case for case in CASES if (args.only.search(case.name) if args.only else case.is_headline or not args.quick)
    ]
    if not cases:
        raise SystemExit(f"no case matches {args.only.pattern!r}; --list prints the names")
    return cases


def sides_of(case: Case, args: argparse.Namespace) -> dict[str, Side]:
    baseline = {BASELINE: replace(case.galoo, system=BASELINE)} if args.baseline else {}
    return {GALOO: case.galoo, REFERENCE: case.reference, **baseline}


def print_results(measurements: Sequence[Measurement], args: argparse.Namespace) -> None:
    header = ["case", "players", "ratio", "limit", "result", "Galoo", "reference", "unit", "reference is"]
    header += ["server CPU, µs/call", *(["baseline", "Galoo / baseline"] if args.baseline else [])]
    ended = [each for each in measurements if each.values or each.error]
    rows = [each.row() for each in sorted(ended, key=Measurement.cost, reverse=True)]
    print_table(f"Galoo / reference, worst first. Median (min-max) of {args.rounds} rounds.", header, rows)
    for each in ended:
        if each.error:
            print(f"FAILED {each.case.name}, {each.players:,} players: {each.error.splitlines()[-1]}")


def measure_all(tools: Tools, args: argparse.Namespace) -> list[Measurement]:
    for name, value in (QUICK if args.quick else FULL).items():
        if getattr(args, name) is None:
            setattr(args, name, value)
    cases = selected_cases(args)
    if args.list:
        print(*(case.name for case in cases), sep="\n")
        return []
    # SystemExit would count as the failure of one case.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    if any(case.galoo.caller == "go" for case in cases):
        subprocess.run([Path(__file__).parent / "loadgen/build", PROGRAMS["go"][0]], check=True)

    is_held = args.hold or args.loop
    sizes = sorted(set(args.sizes))[-1 if is_held else 0 :]
    binaries = {GALOO: tools.galoo, BASELINE: args.baseline}
    measurements: list[Measurement] = []
    try:
        for players in sizes:
            with scratch() as files:
                game = Game(Path(files), players)
                for nodes in sorted({case.nodes for case in cases if case.nodes == 1 or players == sizes[-1]}):
                    progress(f"{players:,} players on {nodes} node{'s' if nodes > 1 else ''}")
                    staged = [Measurement(case, players, sides_of(case, args)) for case in cases if case.nodes == nodes]
                    measurements += staged
                    has_redis_port = any(REDIS_KEYS in each.case.needs for each in staged)
                    with scratch() as directory, contextlib.ExitStack() as stack:
                        stage = Stage(game, nodes, binaries, has_redis_port, directory, stack)
                        (hold if is_held else compare)(stage, staged, args)
    finally:
        print_results(measurements, args)
    return measurements


def benchmark(tools: Tools, args: argparse.Namespace) -> list[Figure]:
    """Prints the table, and returns the figures that miss their limits. Exits with 2 if a case has failed."""
    measurements = measure_all(tools, args)
    if any(each.error for each in measurements):
        sys.exit(2)
    return [figure for each in measurements if (figure := each.figure()).missed()]


def parse_sizes(text: str) -> list[int]:
    sizes = [SIZES.get(word) or int(word) for word in text.split(",")]
    if min(sizes) < PLAYERS_MIN:
        raise argparse.ArgumentTypeError(f"a game needs at least {PLAYERS_MIN} players")
    return sizes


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
    add("--quick", action="store_true", help=f"use {QUICK} instead of {FULL}, and without --only the headline cases")
    add("--sizes", type=parse_sizes, help=f"comma-separated numbers of players, or names from {SIZES}")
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
