#!/usr/bin/env python3
"""Prints the slowest tests of a nextest run and the tests that skipped themselves.

Usage: .ci/test_report.py JUNIT_FILE

A test that lacks a program or a data set prints a line "SKIPPED subject: reason" and passes, so nextest would hide it.
With CI=true, the exit status is 1 unless .ci/allowed-skips lists each reason. The reason "no PROGRAM ..." is also
allowed for the programs in GALOO_UNAVAILABLE.
"""

import os
import re
import sys
from dataclasses import dataclass
from pathlib import Path
from xml.etree import ElementTree

SLOWEST_COUNT = 15
SKIP = re.compile(r"\bSKIPPED\b.*")


@dataclass(frozen=True)
class Test:
    name: str
    seconds: float
    skips: list[str]


def read_tests(junit: Path) -> list[Test]:
    return [
        Test(
            name=f"{case.get('classname')} {case.get('name')}",
            seconds=float(case.get("time", "0")),
            skips=SKIP.findall("\n".join(case.itertext())),
        )
        for case in ElementTree.parse(junit).iter("testcase")
    ]


def allowed_reasons() -> tuple[str, ...]:
    lines = Path(__file__).with_name("allowed-skips").read_text().splitlines()
    listed = [line for line in lines if line and not line.startswith("#")]
    return (*listed, *(f"no {program} " for program in os.environ.get("GALOO_UNAVAILABLE", "").split()))


def main(arguments: list[str]) -> int:
    if len(arguments) != 1:
        sys.exit("usage: .ci/test_report.py JUNIT_FILE")
    tests = read_tests(Path(arguments[0]))

    print(f"Slowest of {len(tests)} tests, which took {sum(test.seconds for test in tests):.0f} s in sum:")
    for test in sorted(tests, key=lambda test: -test.seconds)[:SLOWEST_COUNT]:
        print(f"{test.seconds:7.1f} s  {test.name}")

    allowed = allowed_reasons()
    unlisted = 0
    for test in tests:
        for skip in test.skips:
            is_listed = skip.partition(": ")[2].startswith(allowed)
            unlisted += not is_listed
            print(f"{test.name}: {skip}{'' if is_listed else ' [not in .ci/allowed-skips]'}")
    if unlisted and os.environ.get("CI") == "true":
        print(f"test_report: {unlisted} skips have a reason that .ci/allowed-skips does not list", file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
