"""Runs the scans of breadth.py: breadth_scan_cases.py has the cases, and breadth_scan_data.py their data.

The data sets are loaded one at a time, with default settings, and compacted. In each round of a case, the systems take
turns in rotating order, and their results must be equal. Most cases start with a round that does not count. The
reference of a case is the peer with the lowest median, or for the data sets `flat` and `growth` a game with a tenth of
the data on the same node. A case without a peer compares with the baseline, or else with itself.
"""

import argparse
import contextlib
import itertools
import signal
import statistics
import time
from collections.abc import Iterator, Sequence
from pathlib import Path

from breadth_model import BASELINE, CLICKHOUSE, DUCKDB, GALOO
from breadth_results import REFERENCE, Result
from breadth_scan_cases import PUBLISHED, PUBLISHED_LIMIT, Scan
from breadth_scan_data import LOADERS, DataSet, Size, System
from breadth_stage import print_addresses
from harness import Tools, scratch
from load_generator import progress
from rounds import rotated
from scans import Rows, are_equal, comparable
from tables import number, spread

FULL_SIZES = [Size(15_000, 1_000_000), Size(150_000, 10_000_000)]
QUICK_SIZES = [Size(150_000, 1_000_000)]


def run_once(scan: Scan, data: DataSet, system: System, turn: int) -> Rows:
    return comparable(scan.forms[system.kind](system, {**data.constants(turn), **system.constants}))


def verify(name: str, rows: Rows, other: str, expected: Rows) -> None:
    if not expected:
        raise ValueError(f"{other} returned no rows; the data may be too small for this case")
    if not are_equal(rows, expected):
        own, theirs = next(pair for pair in itertools.zip_longest(rows, expected) if not is_same_row(*pair))
        counts = f"{name} returned {len(rows)} rows and {other} {len(expected)}"
        raise ValueError(f"{counts}; the first that differ are {own} and {theirs}")


def is_same_row(first: tuple[object, ...] | None, second: tuple[object, ...] | None) -> bool:
    return first is not None and second is not None and are_equal([first], [second])


def measure(scan: Scan, data: DataSet, rounds: int, result: Result) -> None:
    systems = {name: system for name, system in data.systems.items() if system.kind in scan.forms}
    peers = [name for name in systems if name not in (GALOO, BASELINE)] or [list(systems)[-1]]
    values: dict[str, list[float]] = {name: [] for name in systems}
    cpu_us: dict[str, list[float]] = {name: [] for name in systems}
    for turn in range(0 if scan.has_warm_up else 1, 1 + rounds):
        rows = {}
        for name in rotated(list(systems), turn):
            system, costs = systems[name], []
            for _ in range(scan.repeats):
                rows[name] = run_once(scan, data, system, turn)
                costs.append((system.elapsed_ms, system.cpu_us))
            if turn > 0:
                elapsed_ms, spent_us = statistics.median_low(costs)
                values[name].append(elapsed_ms)
                cpu_us[name].append(spent_us)
        for name, system in systems.items():
            if system.oracle:
                verify(name, rows[name], DUCKDB, run_once(scan, data, system.oracle, turn))
            else:
                verify(name, rows[name], peers[0], rows[peers[0]])

    medians = {name: statistics.median(times) for name, times in values.items()}
    result.reference = min(peers, key=medians.__getitem__)
    result.values = values | {REFERENCE: values[result.reference]}
    result.cpu_us = cpu_us | {REFERENCE: cpu_us[result.reference]}
    times = ", ".join(f"{name} {number(median)}" for name, median in medians.items())
    progress(f"{scan.name}: {times} (ms), ratio {spread(result.ratios(REFERENCE))}")


def published_means(results: Sequence[Result]) -> Iterator[Result]:
    """Yields the geometric mean against each peer, if all the published queries have been measured."""
    names = {scan.name for scan in PUBLISHED}
    measured = [result for result in results if result.name in names and result.values]
    if len(measured) < len(names):
        return
    means = {
        side: list(map(statistics.geometric_mean, zip(*(each.values[side] for each in measured), strict=True)))
        for side in measured[0].values
    }
    for peer in (DUCKDB, CLICKHOUSE):
        name, values = f"scan/reference/published/MEAN/{peer}", means | {REFERENCE: means[peer]}
        yield Result(name, measured[0].size, PUBLISHED_LIMIT, reference=peer, values=values)


@contextlib.contextmanager
def loaded(name: str, tools: Tools, size: Size, scans: Sequence[Scan], args: argparse.Namespace) -> Iterator[DataSet]:
    binaries = {GALOO: tools.galoo, **({BASELINE: args.baseline} if args.baseline else {})}
    peers = set() if args.hold else {kind for scan in scans if scan.data == name for kind in scan.forms} - {GALOO}
    progress(f"scan/{name}: loading")
    with scratch() as directory, contextlib.ExitStack() as stack:
        began = time.monotonic()
        data = DataSet(tools, binaries, peers, size, Path(directory), stack)
        LOADERS[name](data)
        data.await_idle()
        progress(f"scan/{name}: loaded {data.title} in {time.monotonic() - began:.0f} s")
        yield data


def hold(tools: Tools, size: Size, scans: Sequence[Scan], args: argparse.Namespace) -> None:
    """Keeps a node running for each data set, without the peers, until the benchmark is interrupted."""
    with contextlib.ExitStack() as stack:
        sets = {}
        for name in dict.fromkeys(scan.data for scan in scans):
            sets[name] = data = stack.enter_context(loaded(name, tools, size, scans, args))
            for label, system in data.systems.items():
                print_addresses(f"scan/{name}, {label}", system.node, system.game)
        progress("holding until interrupted")
        for turn in itertools.cycle(range(1 + args.rounds)) if args.loop else ():
            for scan in scans:
                data = sets[scan.data]
                run_once(scan, data, data.systems[GALOO], turn)
                progress(f"{scan.name}: {number(data.systems[GALOO].elapsed_ms)} ms")
        signal.pause()


def measure_scans(tools: Tools, scans: Sequence[Scan], args: argparse.Namespace, results: list[Result]) -> None:
    """Adds each result as soon as it exists, so that an interrupted run can print them."""
    sizes = sorted(set(args.sizes or (QUICK_SIZES if args.quick else FULL_SIZES)))
    if args.hold:
        hold(tools, sizes[-1], scans, args)
        return
    for size, name in itertools.product(sizes, dict.fromkeys(scan.data for scan in scans)):
        if name == "growth" and size != sizes[-1]:
            continue
        # This row appears in the table only if the load fails.
        loading = Result(f"scan/{name}", f"{size.players}:{size.events}", None)
        first = len(results)
        with loading.recording_failure(), loaded(name, tools, size, scans, args) as data:
            for scan in (scan for scan in scans if scan.data == name):
                results.append(result := Result(scan.name, data.title, scan.limit))
                with result.recording_failure():
                    measure(scan, data, args.rounds, result)
        results += [*published_means(results[first:]), *([loading] if loading.error else [])]
