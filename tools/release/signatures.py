"""Compares the items of a released interface with the current ones.

An item is a line `NAME: KIND DETAILS`, and a name can have several. The kind selects the rule that the current item of
the same name and kind must satisfy. `A | B` is a set of alternatives.

| item | the current item must |
|---|---|
| `accepts A`, `includes A` | have every released alternative |
| `provides A`, `requires A` | have no new alternative |
| `range 1..9` | contain the released range |
| `function (a: A, b: B = 1) -> R` | accept every released call, with the same defaults, and provide R |
| any other kind | be equal |

Parameters use Python's notation, including `/`, `*` and `*rest`. A current item `Old: alias New` makes the released
name `Old` stand for `New`, so a rename passes if it keeps the old name.
"""

import re
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass

# The types that contain every value.
TOP_TYPES = {"Any", "any", "object", "unknown"}
# Pairs of a type and a narrower one.
SUBTYPES = {("Iterable", "Sequence"), ("Iterable", "list"), ("Sequence", "list"), ("number", "integer")}
# The generic types that become wider when an argument does.
COVARIANT = {"AsyncIterator", "Awaitable", "Iterable", "Iterator", "Mapping", "Promise", "Sequence", "list", "tuple"}

TOKEN = re.compile(r""""(?:\\.|[^"\\])*"|'(?:\\.|[^'\\])*'|=>|->|.""")
GENERIC = re.compile(r"(\w+)[\[<](.+)[]>]")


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
    # In JSON, `object` is one type among others, so the HTTP list spells it `{}`.
    if wide == narrow or (wide in TOP_TYPES and narrow != "absent") or (wide, narrow) in SUBTYPES:
        return True
    if wide in ("str", "string") and narrow.startswith(('"', "'")):
        return True
    outer, inner = GENERIC.fullmatch(wide), GENERIC.fullmatch(narrow)
    if not outer or not inner or outer[1] not in COVARIANT or not contains(outer[1], inner[1]):
        return False
    wider, narrower = split(outer[2], ","), split(inner[2], ",")
    return len(wider) == len(narrower) and not any(map(outside, wider, narrower))


def outside(wide: str, narrow: str) -> str:
    """Returns the alternatives of `narrow` that `wide` lacks, or "" if it has them all."""
    alternatives = split(wide, "|")
    return " | ".join(part for part in split(narrow, "|") if not any(contains(other, part) for other in alternatives))


@dataclass
class Parameter:
    """A parameter of a function. `position` is None if a caller can only name it."""

    name: str
    type: str
    default: str | None
    position: int | None
    is_named: bool


def parse_function(details: str) -> tuple[list[Parameter], str]:
    """Returns the parameters and the result type of `(PARAMETERS) -> RESULT`."""
    listed, result = split(details, "->")
    parts = split(listed[1:-1], ",")
    parameters: list[Parameter] = []
    is_positional = True
    for index, part in enumerate(parts):
        if part not in ("/", "*"):
            declaration, *default = split(part, "=")
            name, _, type_name = declaration.partition(": ")
            is_named = "/" not in parts[index:] and not name.startswith("*")
            position = len(parameters) if is_positional else None
            parameters.append(Parameter(name, type_name, default[0] if default else None, position, is_named))
        is_positional &= not part.startswith("*")
    return parameters, result


def function_change(released: str, current: str) -> str:
    """Describes the first reason why a released call could break, or returns ""."""
    (old_parameters, old_result), (unmatched, new_result) = parse_function(released), parse_function(current)
    for old in old_parameters:
        found = (
            new
            for new in unmatched
            if (not old.is_named or (new.is_named and new.name == old.name))
            and (old.position is None or new.position == old.position)
            and old.name.count("*") == new.name.count("*")
        )
        new = next(found, None)
        if new is None:
            return f"lost, moved or renamed the parameter {old.name}"
        unmatched.remove(new)
        if lost := outside(new.type, old.type):
            return f"no longer accepts {lost} for {old.name}"
        if old.default is not None and new.default != old.default:
            return f"changed the default of {old.name}"
    if required := [new.name for new in unmatched if new.default is None and not new.name.startswith("*")]:
        return f"has the new required parameter {required[0]}"
    added = outside(old_result, new_result)
    return f"can now return {added}" if added else ""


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
        case "function":
            return function_change(released, current)
        case _:
            return "" if released == current else "changed"


def enum_items(name: str, members: list[tuple[str, str]]) -> Iterator[str]:
    """Lists an enum's members, each a name and its explicit value or "". Programs store the values, so they count."""
    base, offset = "", 0
    for member, value in members:
        if value:
            base, offset = ("", int(value)) if value.isdigit() else (f"{value} + ", 0)
        yield f"{name}.{member}: value {base}{offset}"
        offset += 1


def parse(line: str) -> tuple[str, str, str]:
    """Returns the name, the kind and the details of an item."""
    name, _, description = line.partition(": ")
    kind, _, details = description.partition(" ")
    return name, kind, details


def regressions(released: list[str], current: list[str]) -> list[str]:
    """Describes each released item that is missing or has changed incompatibly."""
    items = defaultdict(list)
    for name, kind, details in map(parse, current):
        items[name, kind].append(details)
    aliases = {name: targets[0] for (name, kind), targets in items.items() if kind == "alias"}

    problems = []
    for line in released:
        if line in current:
            continue
        name, kind, details = parse(re.sub(r"(?<![\w.])\w+", lambda word: aliases.get(word[0], word[0]), line))
        candidates = items.get((name, kind), [])
        changes = [change(kind, details, candidate) for candidate in candidates]
        if not changes:
            problems.append(f"removed: {line}")
        elif all(changes):
            problems.append(f"{name} {changes[0]}\n  released: {kind} {details}\n  current:  {kind} {candidates[0]}")
    return problems
