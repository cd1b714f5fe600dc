"""Reads the interface recordings of the last release, and reports regressions to the Rust tests."""

import json
from pathlib import Path
from typing import NamedTuple

from nodes import require

REPOSITORY = Path(__file__).resolve().parents[2]


class Regression(NamedTuple):
    """An incompatible change. `name` is the text by which the changelog can list it."""

    name: str
    problem: str


def surface_directory() -> Path:
    """Returns the recordings of the last release, which is the only one that has a `surface` directory."""
    found = list(REPOSITORY.glob("server/tests/fixtures/*/surface"))
    require(len(found) == 1, f"exactly one release must have a surface directory, but these do: {found}")
    return found[0]


def read_list(name: str) -> list[str]:
    """Returns the lines of a recorded list, without comments."""
    path = surface_directory() / f"{name}.txt"
    lines = [line for line in path.read_text(encoding="utf-8").splitlines() if not line.startswith("#")]
    require(lines, f"{path} is empty")
    return lines


def report(regressions: list[Regression]) -> None:
    """Prints a JSON array of names and problems. server/tests/process/compat/changelog.rs decides which are allowed."""
    print(json.dumps(regressions, indent=2))
