#!/usr/bin/env python3
"""Fails if shard apply has gained or lost a test of a command's format.

Each such test stays for ever, because log archives replay old commands. See docs/contributing/internals/formats.md.
"""

import re
import sys
from pathlib import Path

SOURCES = Path(__file__).resolve().parents[2] / "storage/src"
# Raise this only together with a golden replay of the old behaviour.
EXPECTED = 32
# A comparison of `format`, or a range pattern that ends at a named format.
FORMAT_TEST = re.compile(r"\bformat (?:[<>]=?|[=!]=) |\.\.=?\w*SINCE_FORMAT\b")


def count_in(path: Path) -> int:
    """Returns the number of format tests in a file, without those of its unit tests."""
    product, _, _ = path.read_text(encoding="utf-8").partition("#[cfg(test)]\nmod tests {")
    return len(FORMAT_TEST.findall(product))


def main() -> None:
    found = sum(count_in(path) for path in SOURCES.rglob("*.rs") if not path.name.endswith("tests.rs"))
    if found != EXPECTED:
        sys.exit(
            f"storage/src tests a command's format in {found} places, not {EXPECTED}. Decide in the proposer and put "
            f"the decision in the command, or else change EXPECTED in {Path(__file__).name}"
        )


if __name__ == "__main__":
    main()
