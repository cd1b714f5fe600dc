"""Writes the blocking client, `_sync.py`, from the asyncio client, `_async.py`. `./check` fails if it is outdated."""

import argparse
import re
import subprocess
import sys
from pathlib import Path

PACKAGE = Path(__file__).resolve().parent / "src/galoo"

# Passages that differ by more than syntax. Each must occur in the source, so that an edit cannot disable it silently.
PASSAGES = {
    "The asyncio client. `generate_sync.py` derives the blocking client from this file.": (
        "The blocking client. `generate_sync.py` generates this file from `_async.py`, so do not edit it."
    ),
    "the tasks of one event loop": "threads",
    " `decide`\n        may be a coroutine function.": "",
    "Awaitable[T] | T": "T",
    "Awaitable, ": "",
    ")._open()": ")",
    "(await self.get_many([player_id], **options))": "self.get_many([player_id], **options)",
    "for event in events:\n                yield event": "yield from events",
    "[event async for event in self]": "list(self)",
}
# Regular expressions, which also apply to docstrings.
SYNTAX = {
    r"\basync (def|with|for)\b": r"\1",
    r"\bawait ": "",
    r"\bAsync(?=[A-Z])": "",
    r"\b__a(enter|exit|iter)__": r"__\1__",
    r"\bconnect_async\b": "connect",
    r"\bpush_async_callback\b": "callback",
}


def generate(ruff: str, target: Path) -> str:
    """Returns the formatted source of the blocking client."""
    source = (PACKAGE / "_async.py").read_text(encoding="utf-8")
    for passage, replacement in PASSAGES.items():
        if passage not in source:
            sys.exit(f"_async.py does not contain {passage!r}; update PASSAGES in generate_sync.py")
        source = source.replace(passage, replacement)
    for pattern, replacement in SYNTAX.items():
        source = re.sub(pattern, replacement, source)

    # Shorter names change the order of imports and the line breaks.
    for arguments in (["check", "--select", "I", "--fix"], ["format"]):
        command = [ruff, *arguments, "--quiet", "--no-cache", "--stdin-filename", str(target)]
        source = subprocess.run(command, input=source, stdout=subprocess.PIPE, encoding="utf-8", check=True).stdout
    return source


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("ruff", help="the ruff executable")
    parser.add_argument("--check", action="store_true", help="write nothing, and fail if the file is outdated")
    arguments = parser.parse_args()

    target = PACKAGE / "_sync.py"
    source = generate(arguments.ruff, target)
    if not arguments.check:
        target.write_text(source, encoding="utf-8")
    elif source != target.read_text(encoding="utf-8"):
        sys.exit("_sync.py is outdated; make the change in _async.py, and run sdk/python/generate")


if __name__ == "__main__":
    main()
