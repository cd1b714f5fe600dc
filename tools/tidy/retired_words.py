#!/usr/bin/env python3
"""Reports Rust identifiers that paraphrase a standard term with an everyday word.

Usage: tools/tidy/retired_words.py [PATH...]

retired.txt lists the words and their replacements. A name that is public or persisted must keep working, so it is
allowed as a type, field or method if a protobuf file or released.txt has it. It is never allowed as a local variable.
"""

import re
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from functools import cache
from pathlib import Path

HERE = Path(__file__).resolve().parent
ROOT = HERE.parent.parent
SOURCE_DIRECTORIES = ("client", "consensus", "crates", "jepsen", "proto", "sdk/rust", "server", "storage", "tools")

# Comments and literals are matched too, so that the words inside them are skipped.
TOKEN = re.compile(
    r"""//[^\n]* | /\*.*?\*/
      | b?r(?P<hashes>\#*)".*?"(?P=hashes) | b?"(?:\\.|[^"\\])*" | b?'(?:\\.[^']*|[^'\\])'
      | \d\w* | (?P<identifier>[A-Za-z_]\w*)""",
    re.DOTALL | re.VERBOSE,
)
IMPORT = re.compile(r"^\s*(pub )?use ", re.MULTILINE)
WORD = re.compile(r"[A-Z]+(?![a-z])|[A-Z]?[a-z]+")


@dataclass(frozen=True)
class Vocabulary:
    """The retired words and whole identifiers, each with its replacements, and the names that are exempt."""

    words: dict[str, str]
    identifiers: dict[str, str]
    released: frozenset[tuple[str, ...]]


@cache
def words_of(identifier: str) -> tuple[str, ...]:
    """Splits a snake_case or CamelCase identifier into lower-case words."""
    return tuple(word.lower() for word in WORD.findall(identifier))


def entries(path: Path) -> list[str]:
    """Returns the lines of a list file, without comments and blank lines."""
    lines = (line.partition("#")[0].strip() for line in path.read_text().splitlines())
    return [line for line in lines if line]


def load_vocabulary() -> Vocabulary:
    words: dict[str, str] = {}
    identifiers: dict[str, str] = {}
    for entry in entries(HERE / "retired.txt"):
        retired, _, replacements = entry.partition(":")
        for word in retired.split():
            table = identifiers if word.startswith("=") else words
            table[word.removeprefix("=")] = replacements.strip()

    released = entries(HERE / "released.txt")
    for schema in (ROOT / "proto" / "proto").rglob("*.proto"):
        released += re.findall(r"[A-Za-z_]\w*", re.sub(r"//.*", "", schema.read_text()))
    return Vocabulary(words, identifiers, frozenset(words_of(name) for name in released))


def is_member(source: str, start: int, end: int) -> bool:
    """Returns whether the identifier at this span is an item, a field or an import, and not a variable."""
    before = source[max(0, start - 4) : start]
    is_qualified = before.endswith((".", "::")) and not before.endswith("..")
    is_imported = IMPORT.search(source, source.rfind(";", 0, start) + 1, start) is not None
    return source[start].isupper() or is_qualified or is_imported or source.startswith((":", "("), end)


def findings(source: str, vocabulary: Vocabulary) -> Iterator[tuple[int, str, str]]:
    """Yields the line, the identifier and the suggested replacements for each retired name in Rust source."""
    for token in TOKEN.finditer(source):
        identifier = token["identifier"]
        if identifier is None:
            continue
        words = words_of(identifier)
        suggestions = [vocabulary.words[word] for word in words if word in vocabulary.words]
        if identifier in vocabulary.identifiers:
            suggestions.append(vocabulary.identifiers[identifier])
        if suggestions and not (words in vocabulary.released and is_member(source, *token.span())):
            yield source.count("\n", 0, token.start()) + 1, identifier, suggestions[0]


def main(arguments: list[str]) -> int:
    vocabulary = load_vocabulary()
    count = 0
    for path in [Path(argument) for argument in arguments] or [ROOT / name for name in SOURCE_DIRECTORIES]:
        if not path.exists():
            sys.exit(f"retired_words: {path} does not exist")
        for file in sorted(path.rglob("*.rs")) if path.is_dir() else [path]:
            for line, identifier, suggestion in findings(file.read_text(), vocabulary):
                print(f"{file}:{line}: {identifier}: use {suggestion}")
                count += 1
    if count:
        print(f"retired_words: {count} identifiers use a word of tools/tidy/retired.txt", file=sys.stderr)
    return 1 if count else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
