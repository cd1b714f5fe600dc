"""Reads the source tree of a release, for the parts of its surface that the binary does not list."""

from pathlib import Path

NOT_PRODUCT = {"bench", "fuzz", "harness", "jepsen", "tests", "tools", "workload"}


def product_code(source: Path) -> str:
    """Returns the Rust source of the product's crates as one text, without their integration tests."""
    paths = (path for path in sorted(source.rglob("*.rs")) if NOT_PRODUCT.isdisjoint(path.relative_to(source).parts))
    return "\n".join(path.read_text(encoding="utf-8") for path in paths)
