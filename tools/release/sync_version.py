#!/usr/bin/env python3
"""Copies `workspace.package.version` of Cargo.toml into the files that cannot derive it.

The crates, the SDK packages and the console derive the version, so they are not listed here.
"""

import argparse
import re
import sys
import tomllib
from pathlib import Path

REPOSITORY = Path(__file__).resolve().parents[2]

# For each file, a pattern for the text that precedes each copy of the version.
PREFIXES = {
    "client/Cargo.toml": r'galoo-proto = \{.*version = "',
    "deploy/docker/Dockerfile": r"-t galoo:",
    "deploy/docker/compose.yaml": r"image: galoo:",
    "deploy/kubernetes/galoo.yaml": r"image: galoo:",
}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--check", action="store_true", help="change nothing, and fail if a file has another version")
    is_check = parser.parse_args().check
    version = tomllib.loads((REPOSITORY / "Cargo.toml").read_text(encoding="utf-8"))["workspace"]["package"]["version"]

    outdated = []
    for name, prefix in PREFIXES.items():
        path = REPOSITORY / name
        text = path.read_text(encoding="utf-8")
        updated, count = re.subn(rf"({prefix})[\w.+-]+", rf"\g<1>{version}", text)
        if count == 0:
            sys.exit(f"error: found no version in {name}; update PREFIXES in tools/release/sync_version.py")
        if updated != text:
            outdated.append(name)
            if not is_check:
                path.write_text(updated, encoding="utf-8")
                print(name)
    if is_check and outdated:
        sys.exit(f"error: the version is not {version} in {', '.join(outdated)}; run tools/release/sync_version.py")


if __name__ == "__main__":
    main()
