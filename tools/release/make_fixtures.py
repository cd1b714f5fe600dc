#!/usr/bin/env python3
"""Records the data fixtures and the public surface of a release for the compatibility tests.

Usage: tools/release/make_fixtures.py "$(tools/release/build RELEASE)" RELEASE

RELEASE is the git revision that the binary was built from. Its `surface` directory replaces that of the previous
release. See docs/contributing/compatibility.md.
"""

import argparse
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

import cli_surface
import data_fixture
import feature_fixture
import interfaces
import proto_surface
import scenarios
import sdk_programs
import server_surface
import sql_surface
from nodes import RecordingError, require
from recordings import REPOSITORY


def export_source(release: str, directory: Path) -> None:
    """Writes the source tree of a release into a new directory."""
    directory.mkdir()
    archive = subprocess.run(["git", "-C", REPOSITORY, "archive", release], stdout=subprocess.PIPE, check=True)
    subprocess.run(["tar", "-x", "-C", directory], input=archive.stdout, check=True)


def record_surface(binary: Path, release: str, scratch: Path, surface: Path) -> None:
    """Writes the lists of the server's interfaces and the programs of the SDKs into a new directory."""
    print("recording the public surface", file=sys.stderr)
    source = scratch / "source"
    export_source(release, source)
    lists = cli_surface.record(binary, source)
    lists["proto"] = proto_surface.record(source)
    lists |= server_surface.record(binary, source, scratch / "server")
    lists["json"] = scenarios.record_json(binary, scratch / "json")
    lists["demo"] = scenarios.record_demo(binary, scratch / "demo")
    lists |= sql_surface.record(binary, source, scratch / "sql")
    lists |= interfaces.record(binary, scratch / "interfaces")

    surface.mkdir()
    header = f"# Recorded from release {release} by tools/release/make_fixtures.py. Do not edit."
    for name, lines in lists.items():
        (surface / f"{name}.txt").write_text("\n".join([header, *lines, ""]))
    sdk_programs.record(source, surface)


def record_data(binary: Path, scratch: Path, output: Path) -> None:
    """Writes the data fixtures and their expected results."""
    for fixture, node_count in [("single", 1), ("cluster", 3)]:
        print(f"recording the {fixture} fixture", file=sys.stderr)
        data_fixture.record(binary, node_count, scratch / fixture, output / fixture)
        features = f"{fixture}-features"
        print(f"recording the {features} fixture", file=sys.stderr)
        feature_fixture.record(binary, node_count, scratch / features, output / features)


def record(binary: Path, release: str, output: Path) -> None:
    """Records the parts that `output` lacks. Each is staged first, so that a failure leaves no partial recording."""
    has_data, has_surface = any(output.glob("*.tar.gz")), (output / "surface").exists()
    require(not (has_data and has_surface), f"{output} is complete; the fixtures of a release are never overwritten")
    with tempfile.TemporaryDirectory(prefix="galoo-release-") as name:
        scratch = Path(name)
        if not has_data:
            (scratch / "data").mkdir()
            record_data(binary, scratch, scratch / "data")
            shutil.copytree(scratch / "data", output, dirs_exist_ok=True)
        if not has_surface:
            record_surface(binary, release, scratch, scratch / "surface")
            for previous in list(output.parent.glob("*/surface")):
                shutil.rmtree(previous)
            shutil.copytree(scratch / "surface", output / "surface")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path, help="the released galoo binary")
    parser.add_argument("release", help="the tag or commit of the release; also names the fixture directory")
    parser.add_argument(
        "--fixtures",
        type=Path,
        default=REPOSITORY / "server/tests/fixtures",
        help="the directory that holds one subdirectory per release (default: server/tests/fixtures)",
    )
    arguments = parser.parse_args()
    output: Path = arguments.fixtures / arguments.release
    if "/" in arguments.release:
        parser.error("the release names a directory, so it must not contain '/'")
    if not arguments.binary.is_file():
        parser.error(f"{arguments.binary} is not a file")
    try:
        record(arguments.binary.resolve(), arguments.release, output)
    except (RecordingError, subprocess.SubprocessError) as error:
        sys.exit(f"error: {error}")
    print(output)


if __name__ == "__main__":
    main()
