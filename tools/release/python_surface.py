"""Lists the public items of the Python SDK, as the items of signatures.py.

It reads the source instead of importing it, so the result depends on neither the interpreter nor installed packages.
"""

import ast
from collections.abc import Iterator
from pathlib import Path

from nodes import RecordingError

# The classes that programs instantiate, besides exceptions. The constructors of all others may change.
INSTANTIATED = {"Event", "IndexColumn", "Writes"}

Function = ast.FunctionDef | ast.AsyncFunctionDef
Definition = ast.ClassDef | Function | ast.expr


def is_public(name: str) -> bool:
    # Every object has the two excluded methods.
    return not name.startswith("_") or (name.endswith("__") and name not in ("__repr__", "__str__"))


def decorators(node: ast.ClassDef | Function) -> list[str]:
    return [ast.unparse(decorator) for decorator in node.decorator_list]


def fields(node: ast.ClassDef) -> list[ast.AnnAssign]:
    return [statement for statement in node.body if isinstance(statement, ast.AnnAssign)]


class Package:
    """The top-level definitions of a package whose modules import each other with `from .module import name`."""

    def __init__(self, directory: Path) -> None:
        self.modules = {path.stem: ast.parse(path.read_text(encoding="utf-8")) for path in directory.glob("*.py")}
        self.module_of = {node: name for name, module in self.modules.items() for node in ast.walk(module)}

    def find(self, module: str, name: str) -> Definition | None:
        """Returns the class, function or value that a name has in a module, or None if it is from another package."""
        for node in self.modules[module].body:
            match node:
                case ast.ClassDef() | ast.FunctionDef() | ast.AsyncFunctionDef() if node.name == name:
                    return node
                case ast.Assign([ast.Name(target)], value) | ast.AnnAssign(ast.Name(target), _, value) if (
                    target == name
                ):
                    return value
                case ast.ImportFrom(str(origin), imported, 1):
                    for entry in imported:
                        if (entry.asname or entry.name) == name:
                            return self.find(origin, entry.name)
        return None

    def lookup(self, node: ast.expr) -> Definition | None:
        """Returns the definition that an expression names."""
        if isinstance(node, ast.Attribute) and ast.unparse(node.value) in self.modules:
            return self.find(ast.unparse(node.value), node.attr)
        return self.find(self.module_of[node], node.id) if isinstance(node, ast.Name) else None

    def text(self, node: ast.expr | None) -> str:
        """Returns an annotation, with type aliases expanded and without the quotes of forward references."""
        match node:
            case None:
                return "Any"
            case ast.Constant(str(reference)):
                return reference
            case ast.BinOp(left, ast.BitOr(), right):
                return f"{self.text(left)} | {self.text(right)}"
            case ast.Subscript(ast.Name("Literal"), values):
                return " | ".join(map(ast.unparse, values.elts if isinstance(values, ast.Tuple) else [values]))
            case ast.Subscript(generic, arguments):
                return f"{self.text(generic)}[{self.text(arguments)}]"
            case ast.Tuple(elements):
                return ", ".join(map(self.text, elements))
            case ast.List(elements):
                return f"[{', '.join(map(self.text, elements))}]"
        target = self.lookup(node)
        if isinstance(target, ast.ClassDef):
            return target.name
        # A call defines a type variable.
        return (
            self.text(target)
            if isinstance(target, ast.expr) and not isinstance(target, ast.Call)
            else ast.unparse(node)
        )

    def parameter(self, name: str, annotation: ast.expr | None, default: ast.expr | None = None) -> str:
        declaration = f"{name}: {self.text(annotation)}"
        return f"{declaration} = {ast.unparse(self.lookup(default) or default)}" if default else declaration

    def signature(self, function: Function, is_method: bool) -> str:
        arguments = function.args
        positional = arguments.posonlyargs + arguments.args
        defaults = [None] * (len(positional) - len(arguments.defaults)) + arguments.defaults
        parts = [self.parameter(a.arg, a.annotation, default) for a, default in zip(positional, defaults, strict=True)]
        if arguments.posonlyargs:
            parts.insert(len(arguments.posonlyargs), "/")
        if is_method and "staticmethod" not in decorators(function):
            del parts[0]

        keyword_only = zip(arguments.kwonlyargs, arguments.kw_defaults, strict=True)
        named = [self.parameter(a.arg, a.annotation, default) for a, default in keyword_only]
        match arguments.kwarg:
            case ast.arg(_, ast.Subscript(ast.Name("Unpack"), options)):
                named += self.options(options)
            case ast.arg(name, annotation):
                named.append(self.parameter(f"**{name}", annotation))
        if arguments.vararg:
            parts.append(self.parameter(f"*{arguments.vararg.arg}", arguments.vararg.annotation))
        elif named:
            parts.append("*")

        result = self.text(function.returns)
        if isinstance(function, ast.AsyncFunctionDef) and not any(isinstance(n, ast.Yield) for n in ast.walk(function)):
            result = f"Awaitable[{result}]"
        return f"function ({', '.join(parts + named)}) -> {result}"

    def options(self, reference: ast.expr) -> list[str]:
        """Returns the keys of a TypedDict as keyword parameters."""
        definition = self.lookup(reference)
        if not isinstance(definition, ast.ClassDef):
            raise RecordingError(f"cannot find the TypedDict {ast.unparse(reference)}")
        parts = []
        for owner in self.lineage(definition):
            is_partial = "total=False" in map(ast.unparse, owner.keywords)
            for field in fields(owner):
                parts.append(self.parameter(ast.unparse(field.target), field.annotation) + " = ..." * is_partial)
        return parts

    def lineage(self, node: ast.ClassDef) -> list[ast.ClassDef]:
        """Returns the ancestors of a class in this package, most distant first, and then the class."""
        bases = [base for base in map(self.lookup, reversed(node.bases)) if isinstance(base, ast.ClassDef)]
        return [ancestor for base in bases for ancestor in self.lineage(base)] + [node]

    def members(self, node: ast.ClassDef) -> Iterator[tuple[str, str]]:
        """Yields the name and the description of each member that a class defines itself."""
        for field in fields(node):
            yield ast.unparse(field.target), f"provides {self.text(field.annotation)}"
        is_named_tuple = "NamedTuple" in map(ast.unparse, node.bases)
        if is_named_tuple or any(decorator.startswith("dataclass") for decorator in decorators(node)):
            parts = [self.parameter(ast.unparse(f.target), f.annotation, f.value) for f in fields(node)]
            yield (
                "__init__",
                f"function ({'*, ' * ('kw_only=True' in str(decorators(node)))}{', '.join(parts)}) -> None",
            )
        for statement in node.body:
            match statement:
                case ast.FunctionDef(name) if {"property", "cached_property"} & set(decorators(statement)):
                    yield name, f"provides {self.text(statement.returns)}"
                case ast.FunctionDef(name) | ast.AsyncFunctionDef(name):
                    yield name, self.signature(statement, is_method=True)
                    if name == "__init__":
                        yield from self.attributes(statement)

    def attributes(self, constructor: Function) -> Iterator[tuple[str, str]]:
        """Yields the attributes that a constructor sets. One that copies a parameter has that parameter's type."""
        parameters = {a.arg: a.annotation for a in constructor.args.args + constructor.args.kwonlyargs}
        for node in ast.walk(constructor):
            match node:
                case ast.AnnAssign(ast.Attribute(ast.Name("self"), name), annotation):
                    yield name, f"provides {self.text(annotation)}"
                case ast.Assign([ast.Attribute(ast.Name("self"), name)], ast.BoolOp(ast.Or(), [ast.Name(given), _])):
                    yield name, f"provides {self.text(parameters.get(given)).removesuffix(' | None')}"
                case ast.Assign([ast.Attribute(ast.Name("self"), name)], value):
                    yield name, f"provides {self.text(parameters.get(ast.unparse(value)))}"

    def class_items(self, node: ast.ClassDef, exported: list[str]) -> Iterator[str]:
        lineage = self.lineage(node)
        external = [self.text(base) for owner in lineage for base in owner.bases if self.lookup(base) is None]
        yield f"{node.name}: class"
        if bases := [owner.name for owner in lineage[:-1] if owner.name in exported] + external:
            yield f"{node.name} bases: includes {' | '.join(bases)}"
        members = dict(member for owner in lineage for member in self.members(owner))
        if node.name not in INSTANTIATED and "Exception" not in external:
            members.pop("__init__", None)
        yield from (f"{node.name}.{name}: {description}" for name, description in members.items() if is_public(name))


def items(source: Path) -> list[str]:
    """Returns the `sdk-python` list."""
    package = Package(source / "sdk/python/src/galoo")
    listed = package.find("__init__", "__all__")
    if not isinstance(listed, ast.List):
        raise RecordingError("the Python SDK has no literal __all__")
    exported: list[str] = ast.literal_eval(listed)
    lines = []
    for name in exported:
        definition = package.find("__init__", name)
        if isinstance(definition, ast.Name):
            definition = package.lookup(definition) or definition
        if isinstance(definition, ast.expr):
            lines.append(f"{name}: includes {package.text(definition)}")
        elif definition is not None:
            if definition.name != name:
                lines.append(f"{name}: alias {definition.name}")
            if isinstance(definition, ast.ClassDef):
                lines += package.class_items(definition, exported)
            else:
                lines.append(f"{definition.name}: {package.signature(definition, is_method=False)}")
    return list(dict.fromkeys(lines))
