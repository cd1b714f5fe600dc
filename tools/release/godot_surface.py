"""Lists the public items of the Godot add-on, as the items of signatures.py.

Its public scripts are those with a `class_name`. Options are keys of a dictionary, so they are listed from the tables
that the add-on checks them against.
"""

from collections.abc import Iterator
from pathlib import Path

import signatures
from gdtoolkit.parser import parser  # type: ignore[import-untyped]
from lark import Token, Tree
from nodes import RecordingError

Node = Tree[Token]

# The tables of each method's options, as a script and its constant.
OPTIONS = {
    "GalooClient.open": [("internal/endpoint.gd", "OPTION_TYPES"), ("internal/client_options.gd", "TYPES")],
    "GalooPlayer._init": [("internal/endpoint.gd", "OPTION_TYPES"), ("internal/caller.gd", "OPTION_TYPES")],
    "GalooPlayer.read": [("player.gd", "READ_OPTION_TYPES")],
    "GalooPlayer.watch": [("player.gd", "WATCH_OPTION_TYPES")],
    "GalooWrite.increment": [("write.gd", "INCREMENT_OPTION_TYPES")],
}
# The options whose default is in a variable or a constant.
DEFAULTS = {
    "GalooClient.open send_interval_ms": ("internal/client_options.gd", "send_interval_ms"),
    "GalooClient.open queue_bytes_max": ("internal/client_options.gd", "queue_bytes_max"),
    "GalooPlayer._init timeout_ms": ("internal/caller.gd", "TIMEOUT_MS"),
}
# The types that `:=` infers from a literal, by its first character.
INFERRED = {'"': "String", "{": "Dictionary", "[": "Array"}


def subtrees(node: Node, *prefixes: str) -> list[Node]:
    """Returns the children whose rule starts with one of the prefixes, or all if there is no prefix."""
    return [child for child in node.children if isinstance(child, Tree) and child.data.startswith(prefixes or "")]


def words(node: Node) -> list[str]:
    return [str(child) for child in node.children if isinstance(child, Token)]


def members(scope: Node) -> Iterator[tuple[str, Node]]:
    """Yields each declaration of a script or a class, and "static " or "" before it."""
    for node in subtrees(scope):
        prefix = "static " if node.data.startswith("static_") else ""
        while node.data in ("static_class_var_stmt", "static_func_def", "class_var_stmt", "const_stmt", "enum_stmt"):
            node = subtrees(node)[0]
        yield prefix, node


class Script:
    def __init__(self, path: Path) -> None:
        self.path = path
        self.source = path.read_text(encoding="utf-8")
        self.tree: Node = parser.parse(self.source, gather_metadata=True)

    def text(self, node: Node | Token) -> str:
        if isinstance(node, Token):
            return str(node)
        return " ".join(self.source[node.meta.start_pos : node.meta.end_pos].split())

    def value(self, name: str) -> Node:
        """Returns the expression that initializes a constant or a variable."""
        for _, node in members(self.tree):
            if words(node)[:1] == [name]:
                return subtrees(node, "expr")[0]
        raise RecordingError(f"{self.path} has no {name}; update the tables in {__file__}")

    def variable(self, node: Node) -> str:
        """Returns the type and the initial value of a variable or a parameter."""
        value = "".join(map(self.text, subtrees(node, "expr")))
        inferred = "bool" if value in ("true", "false") else "int" if value.isdigit() else INFERRED.get(value[:1])
        implied = (inferred or "inferred") if node.data.endswith("_inf") else "Variant"
        return [*words(node), implied][1] + f" = {value}" * bool(value)

    def function(self, node: Node) -> str:
        (header,) = subtrees(node, "func_header")
        parts = [f"{words(part)[0]}: {self.variable(part)}" for part in subtrees(subtrees(header, "func_args")[0])]
        result = [*words(header), "Variant"][1]
        if any(node.find_data("await_expr")):
            result = f"Awaitable[{result}]"
        return f"function ({', '.join([*parts, '/'])}) -> {result}"

    def class_items(self, owner: str, scope: Node) -> Iterator[str]:
        tables = {name for listed in OPTIONS.values() for _, name in listed}
        for prefix, node in members(scope):
            name = [*words([*subtrees(node, "func_header"), node][0]), ""][0]
            if (name.startswith("_") and name != "_init") or name in tables:
                continue
            item = f"{prefix}{owner}.{name}".rstrip(".")
            match node.data.split("_"):
                case ["extends", _]:
                    yield f"{owner}: extends {name}"
                case ["func", _]:
                    yield f"{item}: {self.function(node)}"
                case ["class", "var", *_]:
                    yield f"{item}: var {self.variable(node)}"
                case ["const", *_] if 'preload("internal/' not in self.text(node):
                    yield f"{item}: const {self.text(subtrees(node, 'expr')[0])}"
                case ["signal", _]:
                    yield f"{item}: {self.text(node)}"
                case ["class", "def"]:
                    yield from (f"{item}: class", *self.class_items(item, node))
                case ["enum", _]:
                    elements = [self.text(element).partition("=") for element in node.find_data("enum_element")]
                    yield from signatures.enum_items(item, [(key.strip(), value.strip()) for key, _, value in elements])


def items(source: Path) -> list[str]:
    """Returns the `sdk-godot` list."""
    directory = source / "sdk/godot/addons/galoo"
    scripts = {str(path.relative_to(directory)): Script(path) for path in sorted(directory.rglob("*.gd"))}
    lines: list[str] = []
    for file, script in scripts.items():
        for statement in subtrees(script.tree, "classname_"):
            owner = words(statement)[0]
            lines += [f"{owner}: script {file}", *script.class_items(owner, script.tree)]
    for method, tables in OPTIONS.items():
        for file, name in tables:
            for element in subtrees(subtrees(scripts[file].value(name), "dict")[0], "c_dict_element"):
                key, type_name = map(scripts[file].text, element.children)
                lines.append(f"{method} {key[1:-1]}: option {type_name}")
    for option, (file, name) in DEFAULTS.items():
        lines.append(f"{option}: default {scripts[file].text(scripts[file].value(name))}")
    return lines
