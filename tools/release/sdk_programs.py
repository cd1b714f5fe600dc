#!/usr/bin/env python3
"""Builds and runs the programs of the last release against the SDKs of this checkout.

The recorder archives the release's conformance suite, its drivers and samples, and the examples of its READMEs. The
check unpacks that archive over a copy of the checkout and runs the suite there, so only the SDKs and the server are
new. The release's own scenarios run, because its drivers lack the operations that were added later.

If the changelog lists a break that affects these programs, `upgrade.patch` beside the archive has the upgrade step.
"""

import argparse
import os
import shutil
import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path

import sdk_examples
from nodes import require
from recordings import REPOSITORY, surface_directory

ARCHIVE = "programs.tar.gz"
# The files and directories that use an SDK without being part of it, and the suite that runs them.
PROGRAMS = [
    "client/examples/conformance_driver.rs",
    "sdk/conformance/*.py",
    "sdk/cpp/README.md",
    "sdk/cpp/programs",
    "sdk/cpp/tests/against_node.py",
    "sdk/csharp/conformance",
    "sdk/csharp/sample",
    "sdk/go/internal/driver",
    "sdk/godot/driver",
    "sdk/godot/sample",
    "sdk/godot/tests/player_test.gd",
    "sdk/python/conformance",
    "sdk/typescript/browser",
    "sdk/typescript/conformance",
    "sdk/typescript/sample",
    "tools/harness/python",
]
# The parts of the checkout that no SDK is built from.
NOT_COPIED = {".git", "bin", "dist", "target"}


def record(source: Path, surface: Path) -> None:
    """Writes the programs of a release to `surface`. Adds the examples to `source`, which is a scratch copy."""
    sdk_examples.add_to_drivers(source)
    (surface / "programs.rs").write_text(sdk_examples.rust_module(source), encoding="utf-8")
    with tarfile.open(surface / ARCHIVE, "w:gz") as archive:
        for pattern in PROGRAMS:
            paths = sorted(source.glob(pattern))
            require(paths, f"the release has no {pattern}; update PROGRAMS")
            for path in paths:
                archive.add(path, path.relative_to(source))


def assemble(tree: Path) -> None:
    """Copies the checkout to `tree`, and replaces its programs with those of the last release."""
    shutil.copytree(REPOSITORY, tree, ignore=lambda directory, _: NOT_COPIED if Path(directory) == REPOSITORY else ())
    # A newer file would otherwise be compiled together with the released ones.
    for directory in filter(Path.is_dir, (tree / pattern for pattern in PROGRAMS)):
        shutil.rmtree(directory)
    subprocess.run(["tar", "-xzf", surface_directory() / ARCHIVE, "--no-same-owner"], cwd=tree, check=True)
    if (patch := surface_directory() / "upgrade.patch").exists():
        subprocess.run(["git", "apply", patch], cwd=tree, check=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path, help="the galoo binary, which the commands find in $GALOO")
    parser.add_argument("commands", nargs="+", help="shell commands to run in the copy; $GALOO_PYTHON is this Python")
    arguments = parser.parse_args()
    environment = os.environ | {"GALOO": str(arguments.binary.resolve()), "GALOO_PYTHON": sys.executable}
    with tempfile.TemporaryDirectory(prefix="galoo-programs-") as scratch:
        tree = Path(scratch) / "galoo"
        assemble(tree)
        for command in arguments.commands:
            if subprocess.run(command, shell=True, cwd=tree, env=environment, check=False).returncode != 0:
                sys.exit(f"a program of the last release failed: {command}\nSee docs/contributing/compatibility.md.")


if __name__ == "__main__":
    main()
