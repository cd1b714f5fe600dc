#!/usr/bin/env python3
"""Prints how the HTTP, Kafka, Kinesis or Redis interface of a build is incompatible with that of the last release.

The recorder and the check list an interface with the same code. signatures.py has the rules of the comparison.
"""

import argparse
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path

import protocol_surface
import recordings
import signatures
from nodes import RecordingError, require

# The function that lists each interface, from a binary and a scratch directory.
INTERFACES: dict[str, Callable[[Path, Path], list[str]]] = {
    "openapi": protocol_surface.http_items,
    "kafka": protocol_surface.kafka_items,
    "kinesis": protocol_surface.kinesis_items,
    "redis": protocol_surface.redis_items,
}


def items(name: str, binary: Path, scratch: Path) -> list[str]:
    lines = INTERFACES[name](binary, scratch)
    require(lines, f"the {name} interface has no items")
    return lines


def record(binary: Path, scratch: Path) -> dict[str, list[str]]:
    """Returns the list of each interface."""
    comment = "# See tools/release/signatures.py for the format."
    return {name: [comment, *items(name, binary, scratch)] for name in INTERFACES}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path, help="the galoo binary to check")
    parser.add_argument("interface", choices=INTERFACES)
    arguments = parser.parse_args()
    try:
        with tempfile.TemporaryDirectory(prefix="galoo-interfaces-") as scratch:
            current = items(arguments.interface, arguments.binary.resolve(), Path(scratch))
        recordings.report(signatures.regressions(recordings.read_list(arguments.interface), current))
    except (RecordingError, OSError) as error:
        sys.exit(f"error: {error}")


if __name__ == "__main__":
    main()
