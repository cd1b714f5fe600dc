"""Prints Markdown tables whose cells summarise several rounds."""

import math
import statistics
from collections.abc import Iterable, Sequence


def number(value: float) -> str:
    """Formats a number with at least three significant digits, and at most three decimals."""
    if math.isnan(value):
        return "-"
    places = 0 if value >= 100 or value == 0 else 1 if value >= 10 else 2 if value >= 1 else 3
    return f"{value:,.{places}f}"


def spread(values: Iterable[float]) -> str:
    """Formats the median, the minimum and the maximum. NaN stands for a round without a value."""
    rounds = list(values)
    present = [value for value in rounds if not math.isnan(value)]
    if not present:
        return "-"
    text = number(statistics.median(present))
    if len(present) > 1:
        text += f" ({number(min(present))}-{number(max(present))})"
    return text if len(present) == len(rounds) else f"{text} in {len(present)} of {len(rounds)} rounds"


def ratios(numerators: Iterable[float], denominators: Iterable[float]) -> list[float]:
    """Divides round by round."""
    return [a / b if b else math.nan for a, b in zip(numerators, denominators, strict=True)]


def print_table(title: str, header: Sequence[str], rows: Sequence[Sequence[str]]) -> None:
    if not rows:
        return
    widths = [max(len(cell) for cell in column) for column in zip(header, *rows, strict=True)]
    print(f"\n{title}\n")
    for row in (header, ["-" * width for width in widths], *rows):
        print("| " + " | ".join(cell.ljust(width) for cell, width in zip(row, widths, strict=True)) + " |")
    print(flush=True)
