"""Reads tree-sitter's syntax trees, for the lists of the C# and C++ SDKs."""

from collections.abc import Iterable, Iterator
from pathlib import Path

import signatures
from nodes import RecordingError
from tree_sitter import Language, Node, Parser, Query, QueryCursor

# Comments and attributes are not part of a signature.
IGNORED = {"comment", "attribute_list", "attribute_declaration"}


def parse(path: Path, language: Language) -> Node:
    """Parses a file. It fails on invalid syntax, because the parser would skip the declarations in it."""
    root = Parser(language).parse(path.read_bytes()).root_node
    # `has_error` would also count a missing token, which the C++ grammar reports for the default argument `{}`.
    for error in QueryCursor(Query(language, "(ERROR) @error")).captures(root).get("error", []):
        raise RecordingError(f"cannot parse {path}:{error.start_point.row + 1}")
    return root


def children(node: Node | None, *types: str) -> list[Node]:
    """Returns the children that have one of the types."""
    return [child for child in node.children if child.type in types] if node else []


def tokens(node: Node | None) -> Iterator[Node]:
    if node is None or node.type in IGNORED or node.is_missing:
        return
    if node.child_count == 0 or node.type.endswith(("string_literal", "character_literal", "char_literal")):
        yield node
    else:
        for child in node.children:
            yield from tokens(child)


def join(parts: Iterable[Node]) -> str:
    """Returns tokens with a space only between words and after a comma, so that formatting makes no difference."""
    result = ""
    for part in parts:
        token = (part.text or b"").decode()
        follows_word = result[-1:].isalnum() or result.endswith(("_", ">", "]", "?", ")"))
        result += " " * (result.endswith(",") or (follows_word and token[:1].isidentifier())) + token
    return result


def text(node: Node | None) -> str:
    return join(tokens(node))


def field(node: Node, name: str) -> str:
    """Returns the text of a field, or "" if it is absent."""
    return text(node.child_by_field_name(name))


def initializer(node: Node) -> str:
    """Returns the text after a declaration's `=`, or "" if it has none."""
    return "".join(text(sign.next_sibling) for sign in children(node, "="))


def enum_items(name: str, members: list[Node]) -> Iterator[str]:
    return signatures.enum_items(name, [(field(member, "name"), initializer(member)) for member in members])
