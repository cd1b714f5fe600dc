"""An MkDocs hook that adds the repository's files to the site wherever the manual links to them.

The pages are written to be read in the repository, so their links may leave docs/. Each target of such a link appears
below repository/ in the site:

- A Markdown file is a page, whose own links are followed in turn.
- An image is copied.
- Another file is a page with its highlighted text, and a directory is a page that lists its entries. Search omits both.

A link to a missing file is left alone, so that MkDocs reports it. MkDocs is not installed where mypy runs, so its
objects are typed as `Any`.
"""

import os
import re
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[2]
DOCS = ROOT / "docs"
LOGO = ROOT / "console/src/icon.svg"
IMAGE_SUFFIXES = (".png", ".svg")
UNSEARCHED = "---\nsearch:\n  exclude: true\n---\n"

# Code is matched too, so that text that resembles a link inside it is skipped. A target with a colon has a scheme.
CODE_OR_LINK = re.compile(
    r"^[ ]*```.*?^[ ]*```$ | `[^`]*` | \]\( (?P<path>[^)\s\#:]+) (?P<anchor>\#[^)\s]*)? \)",
    re.DOTALL | re.MULTILINE | re.VERBOSE,
)
# The words after the language tell server/tests/process/docs.rs how to test a block. Python-Markdown rejects them.
TEST_ANNOTATION = re.compile(r"^( *```\w+) (?:no-run|output)$", re.MULTILINE)


def site_path(path: Path) -> str:
    """Returns the path in the site's sources of a file or directory of the repository."""
    if path.is_relative_to(DOCS) and path.is_file():
        return path.relative_to(DOCS).as_posix()
    # MkDocs omits hidden files, such as those in .ci/.
    name = "/".join(re.sub(r"^\.", "dot-", part) for part in path.relative_to(ROOT).parts)
    return f"repository/{name}" if path.suffix in (".md", *IMAGE_SUFFIXES) else f"repository/{name}.source.md"


def convert_page(page: Path, targets: list[Path]) -> str:
    """Returns a Markdown file's text for the site, and appends the targets of its links to `targets`."""

    def convert_link(match: re.Match[str]) -> str:
        if not match["path"]:
            return match[0]
        target = (page.parent / match["path"]).resolve()
        if not target.exists() or not target.is_relative_to(ROOT):
            return match[0]
        targets.append(target)
        link = os.path.relpath(site_path(target), Path(site_path(page)).parent)
        return f"]({link}{match['anchor'] or ''})"

    text = CODE_OR_LINK.sub(convert_link, page.read_text(encoding="utf-8"))
    return TEST_ANNOTATION.sub(r"\1", text)


def source_page(path: Path) -> str:
    """Returns a page that shows a text file, or the names in a directory."""
    if path.is_dir():
        entries = [entry for entry in sorted(path.iterdir()) if entry.name != "__pycache__"]
        text = "\n".join(entry.name + "/" * entry.is_dir() for entry in entries)
    else:
        text = path.read_text(encoding="utf-8")
    # The fence must be longer than any in the file.
    fence = "`" * max([3, *(len(run) + 1 for run in re.findall("`+", text))])
    language = path.suffix.removeprefix(".") or "text"
    return f"{UNSEARCHED}# {path.relative_to(ROOT)}\n\n{fence}{language}\n{text.rstrip()}\n{fence}\n"


def on_files(files: Any, config: Any) -> None:
    """Converts the pages in docs/, and adds every file that their links reach."""
    pages = files.documentation_pages()
    pending = [LOGO]
    for page in pages:
        page.content_string = convert_page(DOCS / page.src_uri, pending)

    file_class = type(pages[0])
    while pending:
        path = pending.pop()
        if files.get_file_from_path(site_path(path)) is not None:
            continue
        content: str | bytes
        if path.suffix == ".md":
            content = convert_page(path, pending)
        elif path.suffix in IMAGE_SUFFIXES:
            content = path.read_bytes()
        else:
            content = source_page(path)
        files.append(file_class.generated(config, site_path(path), content=content))
