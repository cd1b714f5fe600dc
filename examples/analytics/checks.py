"""Prints the answers of an example, and exits with status 1 at the first one that differs from the planted truth."""

import math
import sys
from collections.abc import Iterable, Sequence
from itertools import zip_longest

ROWS_SHOWN_MAX = 8
Rows = Iterable[Sequence[object]]
_passed: list[str] = []


def _is_equal(actual: object, expected: object) -> bool:
    # The last digits of a sum of floats depend on the order of its terms.
    if isinstance(actual, float) and isinstance(expected, float):
        return math.isclose(actual, expected, rel_tol=1e-9, abs_tol=1e-12)
    return actual == expected


def check(question: str, answer: Rows, truth: Rows) -> None:
    """Prints the first rows of an answer, and compares all of them, in order, with a truth that is not empty."""
    rows = list(answer)
    print(question)
    for row in rows[:ROWS_SHOWN_MAX]:
        print("  " + " | ".join(f"{value:.3f}" if isinstance(value, float) else str(value) for value in row))
    if len(rows) > ROWS_SHOWN_MAX:
        print(f"  ... {len(rows)} rows in total")
    sys.stdout.flush()
    for number, (actual, expected) in enumerate(zip_longest(rows, truth, fillvalue=()), 1):
        if len(actual) != len(expected) or not all(map(_is_equal, actual, expected, strict=True)):
            sys.exit(f"FAILED: {question}\n  row {number} is {tuple(actual)}, but should be {tuple(expected)}")
    if not rows:
        sys.exit(f"FAILED: {question}\n  there are no rows to compare")
    _passed.append(question)


def confirm(claim: str, is_true: bool) -> None:
    """Prints a claim that must be true."""
    if not is_true:
        sys.exit(f"FAILED: {claim}")
    print(claim, flush=True)
    _passed.append(claim)


def finish() -> None:
    print(f"{len(_passed)} checks passed", flush=True)
