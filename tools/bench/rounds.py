"""The number and length of a benchmark's rounds, and the command line that runs it with given binaries."""

import argparse
import sys
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass

from harness import Figure, Tools, table


@dataclass(frozen=True)
class Plan:
    """`fill_seconds` limits the time for writing a large data set before the rounds."""

    rounds: int
    seconds: int
    warm_up_seconds: float
    fill_seconds: int

    def load(self, in_flight: int, connections: int) -> list[str]:
        """Returns the load options of galoo-bench for one measurement."""
        times = [f"--seconds={self.seconds}", f"--warm-up-seconds={self.warm_up_seconds}"]
        return [f"--in-flight={in_flight}", f"--connections={connections}", *times]


FULL = Plan(rounds=5, seconds=10, warm_up_seconds=2, fill_seconds=3_600)
QUICK = Plan(rounds=3, seconds=2, warm_up_seconds=0.5, fill_seconds=45)


def rotated[T](items: Sequence[T], turn: int) -> list[T]:
    """Returns the order of a round, so that no measurement always runs first."""
    first = turn % len(items)
    return [*items[first:], *items[:first]]


def ratio(name: str, numerator: Figure, denominator: Figure, goal: tuple[str, float] | None) -> Figure:
    """Divides two figures round by round."""
    return Figure(name, [a / b for a, b in zip(numerator.values, denominator.values, strict=True)], goal)


def main(parts: Mapping[str, Callable[[Tools, Plan], list[Figure]]]) -> None:
    """Runs the selected parts and prints a table after each. Exits with 1 if a median misses its goal."""
    parser = argparse.ArgumentParser()
    parser.add_argument("galoo", help="path of the galoo binary")
    parser.add_argument("galoo_bench", help="path of the galoo-bench binary")
    parser.add_argument("--quick", action="store_true", help="run fewer and shorter rounds")
    parser.add_argument("--only", choices=list(parts), action="append", help="run only this part (repeatable)")
    args = parser.parse_args()
    tools = Tools(args.galoo, args.galoo_bench, None, None)
    missed = [table(parts[name](tools, QUICK if args.quick else FULL)) for name in args.only or parts]
    sys.exit(1 if any(missed) else 0)
