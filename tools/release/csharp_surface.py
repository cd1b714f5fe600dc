"""Lists the public items of the C# SDK and its Unity package, as the items of signatures.py.

It guards source compatibility, so a method may gain an optional parameter unless programs can override it.
"""

from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path

import tree_sitter_c_sharp
from syntax import children, enum_items, field, initializer, parse, text
from tree_sitter import Language, Node

LANGUAGE = Language(tree_sitter_c_sharp.language())
TYPES = {f"{kind}_declaration" for kind in ("class", "struct", "record", "interface", "enum", "delegate")}
CONDITIONALS = {"preproc_if", "preproc_elif", "preproc_else"}


def modifiers(*nodes: Node) -> set[str]:
    return {text(modifier) for node in nodes for modifier in children(node, "modifier")}


def is_visible(node: Node) -> bool:
    """Returns whether a member or an accessor does not restrict itself to the SDK."""
    return "private" not in modifiers(node) and ("internal" not in modifiers(node) or "protected" in modifiers(node))


def declarations(node: Node | None) -> Iterator[Node]:
    """Yields the declarations in a body, with those of every conditional branch."""
    for child in node.named_children if node else []:
        if child.type in CONDITIONALS:
            yield from declarations(child)
        elif child.type.endswith("_declaration"):
            yield child


def types(node: Node, prefix: str = "") -> Iterator[tuple[str, Node]]:
    """Yields the qualified name and the declaration of each type in a file, a namespace or a public type."""
    for child in declarations(node.child_by_field_name("body") or node):
        name = prefix + name_of(child)
        if child.type in TYPES:
            yield name, child
        if "namespace" in child.type or (child.type in TYPES and "public" in modifiers(child)):
            yield from types(child, f"{name}.")


def name_of(node: Node) -> str:
    match node.type:
        case "indexer_declaration":
            return "this[]"
        case "operator_declaration":
            return f"operator {field(node, 'operator')}"
        case "conversion_operator_declaration":
            return f"{text(children(node, 'implicit', 'explicit')[0])} operator {field(node, 'type')}"
    return field(node, "name") + "".join(map(text, children(node, "type_parameter_list")))


def parameters(listed: Node) -> str:
    parts = []
    for node in children(listed, "parameter"):
        # A parameter may become nullable.
        type_name = " ".join([*sorted(modifiers(node)), field(node, "type")])
        type_name = f"{type_name[:-1]} | null" if type_name.endswith("?") else type_name
        parts.append(f"{field(node, 'name')}: {type_name}" + (f" = {initializer(node)}" if initializer(node) else ""))
    # The grammar puts a `params` array into the list itself.
    if children(listed, "params"):
        parts.append(f"*{field(listed, 'name')}: {field(listed, 'type')}")
    return f"({', '.join(parts)})"


def constraints(name: str, *nodes: Node) -> Iterator[str]:
    if any(children(node, "type_parameter_list") for node in nodes):
        clauses = [clause for node in nodes for clause in children(node, "type_parameter_constraints_clause")]
        yield f"{name} constraints: requires {' | '.join(map(text, clauses))}".rstrip()


def member_items(owner: str, node: Node, words: set[str]) -> Iterator[str]:
    """Lists a member whose explicit and implied modifiers are `words`."""
    prefix = "".join(f"{word} " for word in ("protected", "static") if word in words)
    name = f"{prefix}{owner}.{name_of(node)}"
    result = field(node, "returns") or field(node, "type")
    listed = node.child_by_field_name("parameters")
    signature = f"{parameters(listed)} -> {result}" if listed else result
    if words & {"abstract", "virtual"}:
        yield f"{name}: overridable {signature}"
    yield from constraints(name, node)

    if node.type in ("property_declaration", "indexer_declaration"):
        accessors = children(node.child_by_field_name("accessors"), "accessor_declaration")
        kinds = [field(accessor, "name") for accessor in accessors if is_visible(accessor)] if accessors else ["get"]
        yield from (f"{name}: {kind} {signature}" for kind in kinds)
        if kinds != ["get"]:
            yield f"{name}: default {initializer(node) or 'default'}"
    elif listed and node.type == "constructor_declaration":
        yield f"{prefix}new {owner}: function {parameters(listed)} -> this"
    elif listed:
        yield f"{name}: function {signature}"
    else:
        # A field, a constant or an event.
        (variables,) = children(node, "variable_declaration") or [node]
        for variable in children(variables, "variable_declarator") or [node]:
            declared = " ".join([*sorted(words & {"const", "readonly"}), field(variables, "type")])
            yield f"{prefix}{owner}.{name_of(variable)}: field {declared} = {initializer(variable) or 'default'}"


def type_items(name: str, parts: list[Node]) -> Iterator[str]:
    """Lists a type, which has several declarations if it is partial."""
    kind = parts[0].type.removesuffix("_declaration")
    body = parts[0].child_by_field_name("body")
    if kind == "delegate":
        yield f"{name}: delegate {text(parts[0])}"
        return
    yield f"{name}: {kind}"
    if kind == "enum":
        yield from enum_items(name, children(body, "enum_member_declaration"))
        return
    bases = [base for part in parts for listed in children(part, "base_list") for base in listed.named_children]
    if bases:
        yield f"{name} bases: includes {' | '.join(text(base) for base in bases if base.type != 'argument_list')}"
    yield from constraints(name, *parts)

    members = [member for part in parts for member in declarations(part.child_by_field_name("body"))]
    primary = [listed for part in parts for listed in children(part, "parameter_list")]
    yield from (f"new {name}: function {parameters(listed)} -> this" for listed in primary)
    has_constructor = primary or any(member.type == "constructor_declaration" for member in members)
    if kind != "interface" and not has_constructor and "static" not in modifiers(*parts):
        yield f"new {name}: function () -> this"
    if kind == "class":
        limits = sorted(modifiers(*parts) & {"abstract", "sealed", "static"})
        yield f"{name} modifiers: requires {' | '.join(limits)}".rstrip()

    # A new abstract member breaks subclasses, and a new required one breaks object initializers.
    required = []
    for member in members:
        words = modifiers(member) | ({"public", "abstract"} if kind == "interface" else set())
        if member.type not in TYPES and words & {"public", "protected"} and is_visible(member):
            yield from member_items(name, member, words)
            required += [name_of(member)] if words & {"abstract", "required"} else []
    yield f"{name}: requires {' | '.join(required)}".rstrip()


def items(source: Path) -> list[str]:
    """Returns the `sdk-csharp` list."""
    parts = defaultdict(list)
    for directory in ("src", "unity"):
        for path in sorted((source / "sdk/csharp" / directory).rglob("*.cs")):
            for name, node in types(parse(path, LANGUAGE)):
                parts[name].append(node)
    public = [name for name in sorted(parts) if "public" in modifiers(*parts[name])]
    return list(dict.fromkeys(line for name in public for line in type_items(name, parts[name])))
