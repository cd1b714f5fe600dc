"""Generates SQL from the typed grammar in the `.grammar` files, and proposes simpler forms of a statement.

A line `[kind ...]` starts the productions of one or more kinds. Each following line holds productions, separated by
` ; `, and an indented line continues the previous one. In a production, `$kind` stands for any production of that
kind, and `$same` for the kind being defined. A kind `x` may be recursive only if there is a kind `x_atom`, which ends
the recursion. A production that is listed twice is chosen twice as often.
"""

import pathlib
import random
import re
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, replace

HOLE = re.compile(r"\$([a-z][a-z_]*)")
ATOM_PROBABILITY = 0.3


def read_productions() -> dict[str, list[str]]:
    productions = defaultdict(list)
    for path in sorted(pathlib.Path(__file__).parent.glob("*.grammar")):
        kinds = []
        for line in re.sub(r"\n +", " ", path.read_text(encoding="utf-8")).splitlines():
            if line.startswith("["):
                kinds = line.strip("[]").split()
            elif line and not line.startswith("#"):
                for kind in kinds:
                    productions[kind] += line.replace("$same", f"${kind}").split(" ; ")
    return dict(productions)


PRODUCTIONS = read_productions()
# The kinds that can stand alone in a select list.
VALUES = {production[1:] for production in PRODUCTIONS["value"]}


@dataclass(frozen=True)
class Tree:
    """A production and the trees that fill its holes."""

    kind: str
    production: str
    children: tuple[Tree, ...] = ()

    def __str__(self) -> str:
        children = iter(self.children)
        return HOLE.sub(lambda _: str(next(children)), self.production)

    def descendants(self) -> Iterator[Tree]:
        for child in self.children:
            yield child
            yield from child.descendants()


def generate(rng: random.Random, kind: str, depth: int) -> Tree:
    """Returns a random tree in which recursive kinds nest at most `depth` times."""
    choices = PRODUCTIONS[kind]
    if atoms := PRODUCTIONS.get(f"{kind}_atom"):
        if depth <= 0 or rng.random() < ATOM_PROBABILITY:
            choices = atoms
        depth -= 1
    production = rng.choice(choices)
    return Tree(kind, production, tuple(generate(rng, hole, depth) for hole in HOLE.findall(production)))


def simplifications(statement: Tree) -> Iterator[Tree]:
    """Yields valid statements that are derived from `statement` and usually shorter, the boldest changes first."""
    for part in statement.descendants():
        if part.kind in VALUES:
            yield Tree("statement", f"SELECT ${part.kind} AS v FROM events ORDER BY n", (part,))
    yield from replacements(statement)


def replacements(tree: Tree) -> Iterator[Tree]:
    """Yields `tree` with one subtree replaced by the first production of its kind, or by a part of itself."""
    first = PRODUCTIONS.get(f"{tree.kind}_atom", PRODUCTIONS[tree.kind])[0]
    if not HOLE.search(first):
        yield Tree(tree.kind, first)
    yield from (part for part in tree.descendants() if part.kind == tree.kind)
    for index, child in enumerate(tree.children):
        for other in replacements(child):
            yield replace(tree, children=(*tree.children[:index], other, *tree.children[index + 1 :]))
