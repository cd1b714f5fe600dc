"""Lists the items in the public headers of the C++ SDK, as the items of signatures.py.

The library is static, so the list guards source compatibility and not the ABI. Types are listed as they are written,
because compilers and their versions spell them differently.
"""

from collections.abc import Iterator
from pathlib import Path

import tree_sitter_cpp
from syntax import children, enum_items, field, initializer, join, parse, text, tokens
from tree_sitter import Language, Node

LANGUAGE = Language(tree_sitter_cpp.language())
SPECIFIERS = {"static", "inline", "virtual", "explicit", "constexpr"}


def declarators(node: Node) -> list[Node]:
    """Returns the nested declarators of a declaration, the last of which is its name."""
    inner = node.child_by_field_name("declarator")
    if node.type in ("reference_declarator", "parenthesized_declarator"):
        inner = node.named_children[-1]
    return [inner, *declarators(inner)] if inner else []


def type_of(node: Node) -> str:
    """Returns the type of a variable or a parameter, or the result type of a function."""
    names = [name for name in declarators(node)[-1:] if not name.type.startswith("abstract")]
    end = min((part.start_byte for part in names + children(node, "=")), default=node.end_byte)
    return join(token for token in tokens(node) if token.start_byte < end and text(token) not in SPECIFIERS)


def function_items(owner: str, node: Node, function: Node) -> Iterator[str]:
    parts = []
    for parameter in children(
        function.child_by_field_name("parameters"), "parameter_declaration", "optional_parameter_declaration"
    ):
        name = "".join(text(name) for name in declarators(parameter)[-1:] if name.type == "identifier") or "_"
        parts.append(f"{name}: {type_of(parameter)}" + f" = {initializer(parameter)}" * bool(initializer(parameter)))
    name = f"{owner}.{field(function, 'declarator')}"
    signature = f"function ({', '.join([*parts, '/'])}) -> {type_of(node) or 'this'}"
    if node.parent and node.parent.type == "template_declaration":
        name += field(node.parent, "parameters")
    yield f"{name}: {signature}"

    # Each of these allows further uses, so it is a second item, which a later release may add but not remove.
    words = {text(child) for child in node.children + function.children}
    if field(function, "declarator") == owner.rpartition(".")[2] and "explicit" not in words:
        yield f"implicit {name}: {signature}"
    for word in ("static", "constexpr", "noexcept"):
        if word in words:
            yield f"{word} {name}: {signature}"
    if "const" in map(text, function.children):
        yield f"const {name}: {signature}"
    if "virtual" in words:
        yield f"{name}: overridable {signature}"


def scope_items(owner: str, body: Node, is_public: bool = True) -> Iterator[str]:
    """Lists the declarations in a file, a namespace or a class. Scopes are separated by dots."""
    position = 0
    for node in body.named_children:
        if node.type == "access_specifier":
            is_public = text(node) != "private"
        if node.type == "template_declaration":
            node = node.named_children[-1]
        if not is_public or children(node, "delete_method_clause"):
            continue
        # A nested type is the type of a field without a name.
        if node.type == "field_declaration" and not declarators(node):
            node = node.named_children[0]
        name = f"{owner}.{field(node, 'name')}".lstrip(".")
        inner = node.child_by_field_name("body")

        match node.type:
            case "namespace_definition" if inner:
                if "detail" not in field(node, "name").split("::"):
                    yield from scope_items(name, inner)
            case "preproc_if" | "preproc_ifdef" | "preproc_elif" | "preproc_else" | "linkage_specification":
                yield from scope_items(owner, inner or node)
            case "class_specifier" | "struct_specifier" if inner:
                yield f"{name}: class"
                yield from (f"{name}: bases {text(bases)}" for bases in children(node, "base_class_clause"))
                yield from scope_items(name, inner, is_public=node.type == "struct_specifier")
            case "enum_specifier":
                yield f"{name}: enum {field(node, 'base') or 'int'}"
                yield from enum_items(name, children(inner, "enumerator"))
            case "alias_declaration":
                yield f"{name}: type {field(node, 'type')}"
            case "declaration" | "field_declaration" | "function_definition":
                *outer, identifier = declarators(node)
                if outer and outer[-1].type == "function_declarator":
                    yield from function_items(owner, node, outer[-1])
                elif node.type == "declaration" or "static" in map(text, node.children):
                    yield f"{owner}.{text(identifier)}: constant {type_of(node)} = {initializer([*outer, node][0])}"
                else:
                    # Aggregate initialization depends on the position, so only an addition at the end passes.
                    default = field(node, "default_value") or "{}"
                    yield f"{owner}.{text(identifier)}: field {position} {type_of(node)} = {default}"
                    position += 1


def items(source: Path) -> list[str]:
    """Returns the `sdk-cpp` list."""
    directory = source / "sdk/cpp/include"
    lines = []
    for path in sorted(directory.rglob("*.h")):
        lines += [f"{path.relative_to(directory)}: header", *scope_items("", parse(path, LANGUAGE))]
    return lines
