"""Compares the items of a released interface with the current ones.

An item is a line `NAME: KIND DETAILS`, and a name can have several. The kind selects the rule that the current item of
the same name and kind must satisfy. `A | B` is a set of alternatives.

| item | the current item must |
|---|---|
| `accepts A`, `includes A` | have every released alternative |
| `provides A`, `requires A` | have no new alternative |
| `range 1..9` | contain the released range |
| any other kind | be equal |
"""

import re
from collections import defaultdict

from recordings import Regression

TOKEN = re.compile(r""""(?:\\.|[^"\\])*"|'(?:\\.|[^'\\])*'|=>|->|.""")


def split(text: str, separator: str) -> list[str]:
    """Splits at each separator that is outside of brackets and quotes."""
    parts, depth = [""], 0
    for token in TOKEN.findall(text):
        depth += (token in ("(", "[", "{", "<")) - (token in (")", "]", "}", ">"))
        if depth == 0 and token == separator:
            parts.append("")
        else:
            parts[-1] += token
    return [part.strip() for part in parts if part.strip()]


def contains(wide: str, narrow: str) -> bool:
    """Returns whether one type, which is not a union, has every value of another."""
    if wide == narrow or (wide == "any" and narrow != "absent") or (wide, narrow) == ("number", "integer"):
        return True
    return wide == "string" and narrow.startswith('"')


def outside(wide: str, narrow: str) -> str:
    """Returns the alternatives of `narrow` that `wide` lacks, or "" if it has them all."""
    alternatives = split(wide, "|")
    return " | ".join(part for part in split(narrow, "|") if not any(contains(other, part) for other in alternatives))


def change(kind: str, released: str, current: str) -> str:
    """Describes how the details of an item changed incompatibly, or returns ""."""
    match kind:
        case "accepts" | "includes":
            lost = outside(current, released)
            return f"no longer {kind} {lost}" if lost else ""
        case "provides":
            added = outside(released, current)
            return f"can now be {added}" if added else ""
        case "requires":
            names = sorted(set(split(current, "|")) - set(split(released, "|")))
            return f"now requires {', '.join(names)}" if names else ""
        case "range":
            (old_min, old_max), (new_min, new_max) = (map(float, text.split("..")) for text in (released, current))
            return "" if new_min <= old_min and old_max <= new_max else "has a narrower range"
        case _:
            return "" if released == current else "changed"


def parse(line: str) -> tuple[str, str, str]:
    """Returns the name, the kind and the details of an item."""
    name, _, description = line.partition(": ")
    kind, _, details = description.partition(" ")
    return name, kind, details


def regressions(released: list[str], current: list[str]) -> list[Regression]:
    """Describes each released item that is missing or has changed incompatibly."""
    items = defaultdict(list)
    for name, kind, details in map(parse, current):
        items[name, kind].append(details)
    removed = {parse(line)[0] for line in released} - {name for name, _ in items}

    problems = []
    for line in released:
        if line in current:
            continue
        name, kind, details = parse(line)
        candidates = items.get((name, kind), [])
        changes = [change(kind, details, candidate) for candidate in candidates]
        if not changes:
            # The parts of a removed route or object have its name, so that the changelog lists only the whole.
            wholes = (name[: part.start()] for part in re.finditer(r"[ .[<]", name))
            problems.append(Regression(next(filter(removed.__contains__, wholes), name), f"removed: {line}"))
        elif all(changes):
            problems.append(Regression(name, f"{changes[0]} (released: {details}; current: {candidates[0]})"))
    return problems
