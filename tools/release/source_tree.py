"""Reads the source tree of a release, for the parts of its surface that the binary does not list."""

from pathlib import Path

NOT_PRODUCT = {"bench", "examples", "fuzz", "harness", "jepsen", "tests", "tools", "workload"}


def product_files(source: Path) -> list[str]:
    """Returns the text of each Rust file of the product's crates, without their integration tests."""
    paths = (path for path in sorted(source.rglob("*.rs")) if NOT_PRODUCT.isdisjoint(path.relative_to(source).parts))
    return [path.read_text(encoding="utf-8") for path in paths]


def product_code(source: Path) -> str:
    """Returns the product's Rust files as one text."""
    return "\n".join(product_files(source))
