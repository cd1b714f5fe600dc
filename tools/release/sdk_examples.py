"""Turns the examples in a release's READMEs and Rust documentation into code that a compiler can check.

An example is a fragment that relies on the text around it. Each becomes a function that is never called, after a
prelude that declares the names which the fragments take for granted. Extend a prelude if a new example needs a name.
"""

import re
import textwrap
from pathlib import Path

from nodes import require

PYTHON_PRELUDE = """\
# mypy: allow-untyped-defs
import os
from typing import Any

import galoo

game = galoo.connect("http://a:7480", game="arena")
tx = game.transaction()
saved_cursor: str
save: Any
process: Any
"""

TYPESCRIPT_PRELUDE = """\
const { connect, JobFailed } = await import("galoo");
const game = connect("http://a:7480", { game: "arena" });
const tx = game.transaction(), weekly = game.leaderboard("weekly"), ingestKey = "", token = "";
const { loadCursor, saveCursor, saveTogether, signIn } = {} as any;
"""

GO_PRELUDE = """\
package main

import ("context"; "log"; "os"; "time"; "galoo.example/galoo")

func _(ctx context.Context, game *galoo.Client, cursor string, midnight time.Time, push func(...any)) error {
committed, _ := game.Transaction().Commit(ctx)
"""

CSHARP_PRELUDE = """\
#pragma warning disable
using Galoo;

internal static class Readme {
static async Task Examples(string url, string key, Func<string, string, Task<string>> FetchTokenAsync) {
"""


def blocks(text: str, language: str) -> list[str]:
    """Returns the fenced blocks of Markdown whose info string matches the pattern `language`."""
    found = re.findall(r"^```(.*)\n((?s:.*?))^```$", text, re.MULTILINE)
    return [body for info, body in found if re.fullmatch(language, info)]


def scopes(examples: list[str]) -> str:
    """Gives each example its own scope, in a language with braces."""
    return "".join(f"{{\n{example}}}\n" for example in examples)


def add_to_drivers(source: Path) -> None:
    """Writes the examples of each README where the build of that SDK's driver compiles them, or mypy finds them."""

    def examples(sdk: str, language: str) -> list[str]:
        found = blocks((source / "sdk" / sdk / "README.md").read_text(encoding="utf-8"), language)
        require(found, f"the README of {sdk} has no examples")
        return found

    def append(path: str, text: str) -> None:
        with (source / "sdk" / path).open("a", encoding="utf-8") as file:
            file.write(text)

    bodies = (textwrap.indent(example, "    ") for example in examples("python", "python"))
    functions = (f"\ndef example_{number}() -> None:\n{body}" for number, body in enumerate(bodies))
    # mypy would match the values of an unpacked dictionary with every keyword parameter.
    append("python/conformance/readme.py", PYTHON_PRELUDE + "".join(functions).replace(" = {", ": Any = {"))

    # A function cannot contain an import declaration.
    code = re.sub(
        r"(?m)^import (\{.*}) from (.*);", r"const \1 = await import(\2);", scopes(examples("typescript", "ts"))
    )
    append("typescript/conformance/driver.ts", f"\nexport async function readme() {{\n{TYPESCRIPT_PRELUDE}{code}}}\n")

    # Go rejects a variable that is never read.
    used = []
    for example in examples("go", "go"):
        names = {name for listed in re.findall(r"(?m)^(\w+(?:, \w+)*) :=", example) for name in listed.split(", ")}
        used.append(example + "".join(f"_ = {name}\n" for name in sorted(names - {"_"})))
    append("go/internal/driver/readme.go", f"{GO_PRELUDE}{scopes(used)}return nil\n}}\n")

    # Only Unity can compile its example.
    portable = [
        example.replace("using Galoo;", "") for example in examples("csharp", "csharp") if "Unity" not in example
    ]
    append("csharp/conformance/backend/Readme.cs", f"{CSHARP_PRELUDE}{scopes(portable)}}}}}\n")


def rust_module(source: Path) -> str:
    """Returns the Rust driver, followed by the examples of the client's documentation and of the manual."""
    closures = []
    for path in sorted((source / "client/src").rglob("*.rs")):
        # rustdoc hides the lines that start with `#`, but compiles them.
        comments = re.findall(r"(?m)^ *//[/!] ?(?:# )?(.*\n)", path.read_text(encoding="utf-8"))
        closures += [f"let _ = || {{\n{example}}};\n" for example in blocks("".join(comments), "no_run|")]
    result = "Ok::<(), Box<dyn std::error::Error>>(())"
    for path in sorted((source / "docs").rglob("*.md")):
        for example in blocks(path.read_text(encoding="utf-8"), "rust"):
            closures.append(f"let _ = |key: String| async move {{\n{example}{result}\n}};\n")
    driver = (source / "client/examples/conformance_driver.rs").read_text(encoding="utf-8")
    return f"{driver}\nmod examples {{\nfn all() {{\n{''.join(closures)}}}\n}}\n"
