"""The table of breadth.py, which has a row for each case and size."""

import contextlib
import math
import statistics
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field

from breadth_model import BASELINE, GALOO, Quantity
from breadth_stage import FAILURES
from harness import Figure
from load_generator import progress
from tables import number, print_table, ratios, spread

# The side that the ratios are divided by.
REFERENCE = "reference"


@dataclass
class Result:
    """A case at one size. `values` and `cpu_us` have the rounds of each side, and `reference` describes that side."""

    name: str
    size: str
    limit: float | None
    quantity: Quantity = Quantity.TIME_PER_CALL
    reference: str = "-"
    values: dict[str, list[float]] = field(default_factory=dict)
    cpu_us: dict[str, list[float]] = field(default_factory=dict)
    error: str | None = None

    @contextlib.contextmanager
    def recording_failure(self) -> Iterator[None]:
        try:
            yield
        except FAILURES as error:
            self.error = str(error) or repr(error)
            progress(f"{self.name} FAILED: {self.error}")

    def figure(self) -> Figure:
        goal = None if self.limit is None else (">=" if self.quantity is Quantity.RATE else "<=", self.limit)
        return Figure(f"{self.name}, {self.size}", self.ratios(REFERENCE), goal)

    def ratios(self, side: str) -> list[float]:
        return ratios(self.values[GALOO], self.values[side]) if side in self.values else []

    def cost(self) -> float:
        """Returns the median ratio, converted so that a higher one is worse."""
        if self.error:
            return math.inf
        ratio = statistics.median(self.ratios(REFERENCE))
        return 1 / ratio if self.quantity is Quantity.RATE else ratio

    def row(self, has_baseline: bool) -> list[str]:
        if self.error:
            return [self.name, self.size, "-", "-", "FAILED", *["-"] * (7 if has_baseline else 5)]
        figure = self.figure()
        limit = "{} {:g}".format(*figure.goal) if figure.goal else "-"
        result = "-" if not figure.goal else "missed" if figure.missed() else "met"
        sides = (GALOO, REFERENCE)
        cpu = " / ".join(number(statistics.median(self.cpu_us.get(side, [math.nan]))) for side in sides)
        cells = [spread(figure.values), limit, result, *(spread(self.values[side]) for side in sides)]
        cells += [self.quantity.value, self.reference, cpu]
        if has_baseline:
            cells += [spread(self.values[BASELINE]), spread(self.ratios(BASELINE))]
        return [self.name, self.size, *cells]


def print_results(results: Sequence[Result], rounds: int, has_baseline: bool) -> None:
    header = ["case", "size", "ratio", "limit", "result", "Galoo", "reference", "unit", "reference is"]
    header += ["server CPU, µs/call", *(["baseline", "Galoo / baseline"] if has_baseline else [])]
    ended = [each for each in results if each.values or each.error]
    rows = [each.row(has_baseline) for each in sorted(ended, key=Result.cost, reverse=True)]
    print_table(f"Galoo / reference, worst first. Median (min-max) of {rounds} rounds.", header, rows)
    for each in ended:
        if each.error:
            print(f"FAILED {each.name}, {each.size}: {each.error.splitlines()[-1]}")
