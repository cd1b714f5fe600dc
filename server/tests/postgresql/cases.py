"""Runs cases with known results on one node and reports every case that fails.

Usage: cases.py GALOO_BINARY DIRECTORY [NAME...]

Each line of DIRECTORY/cases.jsonl is a case. Its steps run in order, on the game that it names or on one of its own:

    {"import": FILE, "flags": [...]}   `galoo import`, which must succeed
    {"galoo": [...]}                   another command, which must succeed; the word "g" stands for the game
    {"sql": TEXT, "rows": [[...]]}     the rows as `psql -At` prints them; fractions are compared to nine digits
    {"sql": TEXT, "error": true}       the statement must fail

"or_error" also accepts an error. "or_message_naming" also accepts an error or a warning that names the given property.
"stdin" is the data of a COPY.
The case "load" runs even if NAME selects other cases. The files are invented data.
"""

import json
import math
import pathlib
import subprocess
import sys

import servers


def equal(got: str, expected: str) -> bool:
    try:
        return got == expected or ("." in got + expected and math.isclose(float(got), float(expected), rel_tol=1e-9))
    except ValueError:
        return False


def equal_rows(got: list[list[str]], expected: list[list[str]]) -> bool:
    pairs = zip(got, expected, strict=True)
    return len(got) == len(expected) and all(len(a) == len(b) and all(map(equal, a, b)) for a, b in pairs)


def run_sql(url: str, step: dict) -> str | None:
    """Returns why the step failed, or None."""
    sql = step["sql"]
    command = ["psql", url, "-XAtqw", "-F", "\x1f", "-c", sql]
    try:
        data = step.get("stdin", "")
        done = subprocess.run(command, input=data, capture_output=True, text=True, timeout=servers.WAIT_SECONDS_MAX)
    except subprocess.TimeoutExpired:
        return f"{sql}\n  no response in {servers.WAIT_SECONDS_MAX} s"
    # psql exits with 1 after an SQL error, and with 2 after a connection failure.
    if done.returncode not in (0, 1) or "Internal" in done.stderr:
        return f"{sql}\n  {done.stderr.strip()}"
    if step.get("error"):
        return None if done.returncode else f"{sql}\n  got      {done.stdout.strip()}\n  expected an error"
    if (step.get("or_error") and done.returncode) or step.get("or_message_naming", "\0") in done.stderr:
        return None
    rows = [line.split("\x1f") for line in done.stdout.split("\n")[:-1]]
    if not done.returncode and equal_rows(rows, step["rows"]):
        return None
    return f"{sql}\n  got      {done.stderr.strip() if done.returncode else rows}\n  expected {step['rows']}"


def run_step(node: servers.Node, directory: pathlib.Path, game: str, step: dict) -> str | None:
    """Returns why the step failed, or None."""
    if "sql" in step:
        return run_sql(node.url(game), step)
    if "import" in step:
        flags = ["--game", game, "--rejected", str(node.scratch / "rejected"), *step.get("flags", [])]
        words = ["import", *flags, str(directory / step["import"])]
    else:
        words = [game if word == "g" else word for word in step["galoo"]]
    done = node.command(*words)
    return f"galoo {' '.join(words)}\n  {done.stderr.strip()}" if done.returncode else None


def main() -> int:
    if len(sys.argv) < 3:
        sys.exit(__doc__)
    binary, directory, names = sys.argv[1], pathlib.Path(sys.argv[2]), sys.argv[3:]
    cases = [json.loads(line) for line in (directory / "cases.jsonl").read_text().splitlines()]
    if unknown := set(names) - {case["name"] for case in cases}:
        sys.exit(f"no such cases: {', '.join(sorted(unknown))}")
    cases = [case for case in cases if not names or case["name"] in ("load", *names)]
    failed = 0
    with servers.galoo(binary) as node:
        for number, case in enumerate(cases):
            failures = (run_step(node, directory, case.get("game", f"g{number}"), step) for step in case["steps"])
            if failure := next(filter(None, failures), None):
                failed += 1
                print(f"{case['name']}: {failure}", flush=True)
    print(f"{len(cases) - failed} passed, {failed} failed")
    return 1 if failed or not cases else 0


if __name__ == "__main__":
    sys.exit(main())
