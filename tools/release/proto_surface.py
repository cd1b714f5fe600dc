"""Lists the services, methods, messages, fields, enum values and reserved numbers in the .proto files of a release.

The parser covers the subset of proto3 that Galoo uses, and rejects anything else. The line format matches
server/tests/process/compat/proto.rs, which produces it from the compiled descriptors.
"""

import re
from dataclasses import dataclass, field
from pathlib import Path

from nodes import RecordingError

SCALARS = re.compile(r"double|float|bool|string|bytes|(u|s)?int(32|64)|s?fixed(32|64)")
FIELD = re.compile(r"(?:(optional|repeated) )?([\w.]+) (\w+) ?= ?(\d+)(?: ?\[.*])?")
MAP = re.compile(r"map ?<(\w+), ?([\w.]+)> (\w+) ?= ?(\d+)")
ENUM_VALUE = re.compile(r"(\w+) ?= ?(-?\d+)(?: ?\[.*])?")
METHOD = re.compile(r"rpc (\w+) ?\((stream )?([\w.]+)\) returns \((stream )?([\w.]+)\)")


@dataclass
class Block:
    """A file, service, message, enum or oneof. A oneof has the `scope` of its message."""

    kind: str
    name: str
    scope: str
    statements: list[str] = field(default_factory=list)


def parse(text: str) -> list[Block]:
    """Splits a file into blocks, each with the statements directly inside it."""
    text = re.sub(r"//.*", "", text)
    (package,) = re.findall(r"\bpackage ([\w.]+);", text)
    stack, blocks = [Block("file", package, package)], []
    for raw, terminator in re.findall(r"([^;{}]*)([;{}])", text):
        statement = " ".join(raw.split())
        if terminator == "{":
            kind, name = statement.split()
            stack.append(Block(kind, name, stack[-1].scope if kind == "oneof" else f"{stack[-1].scope}.{name}"))
            blocks.append(stack[-1])
        elif terminator == "}":
            stack.pop()
        elif statement and not statement.startswith(('reserved "', "option ")):
            stack[-1].statements.append(statement)
    return blocks + [entry for block in blocks for entry in expand_maps(block)]


def expand_maps(block: Block) -> list[Block]:
    """Replaces each map with a repeated field, as the compiler does, and returns the messages of their entries."""
    entries = []
    for index, statement in enumerate(block.statements):
        if found := MAP.fullmatch(statement):
            key, value, name, number = found.groups()
            entry = name.title().replace("_", "") + "Entry"
            block.statements[index] = f"repeated {entry} {name} = {number}"
            entries.append(Block("message", entry, f"{block.scope}.{entry}", [f"{key} key = 1", f"{value} value = 2"]))
    return entries


def resolve(name: str, scope: str, types: set[str]) -> str:
    """Returns the full name of a type, searching from the innermost scope outwards."""
    if SCALARS.fullmatch(name):
        return name
    parts = scope.split(".")
    for length in range(len(parts), -1, -1):
        if (candidate := ".".join([*parts[:length], name])) in types:
            return candidate
    raise RecordingError(f"unknown type {name} in {scope}")


def describe(block: Block, statement: str, types: set[str]) -> str:
    """Returns the line for one method, enum value or field."""
    scope = block.scope
    if block.kind == "service" and (found := METHOD.fullmatch(statement)):
        name, client_stream, request, server_stream, response = found.groups("")
        request, response = resolve(request, scope, types), resolve(response, scope, types)
        return f"method {scope}.{name} ({client_stream}{request}) returns ({server_stream}{response})"
    if block.kind == "enum" and (found := ENUM_VALUE.fullmatch(statement)):
        return f"value {scope}.{found[1]} = {found[2]}"
    if block.kind in ("message", "oneof") and (found := FIELD.fullmatch(statement)):
        label, type_name, name, number = found.groups("singular")
        if block.kind == "oneof":
            label = f"oneof({block.name})"
        return f"field {scope}.{name} = {number} {label} {resolve(type_name, scope, types)}"
    raise RecordingError(f"unsupported statement in {scope}: {statement}")


def record(source: Path) -> list[str]:
    """Returns the `proto` list."""
    paths = sorted((source / "proto").rglob("*.proto"))
    blocks = [block for path in paths for block in parse(path.read_text(encoding="utf-8"))]
    types = {block.scope for block in blocks if block.kind in ("message", "enum")}
    lines = []
    for block in blocks:
        if block.kind != "oneof":
            lines.append(f"{block.kind} {block.scope}")
        for statement in block.statements:
            if statement.startswith("reserved "):
                for first, last in re.findall(r"(\d+)(?: to (\w+))?", statement):
                    numbers = range(int(first), int(last or first) + 1)
                    lines += [f"reserved {block.scope} = {number}" for number in numbers]
            else:
                lines.append(describe(block, statement, types))
    return lines
