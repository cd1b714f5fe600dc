"""Runs the statements of `fixed/*.sql` on Galoo and on PostgreSQL, and prints each case in which they differ.

A case starts with the line `-- case: NAME`, and has a connection of its own to each server. A statement ends with a
semicolon at the end of a line. The results are compared as in `differential.py`, but Galoo may not refuse a statement.
So that no comparison is vacuous, PostgreSQL must succeed, and a query must return a value that is not null.

A line before a statement changes these rules for that statement:

    -- expect: no rows             The query returns no rows.
    -- expect: error               Both servers fail with the same SQLSTATE.
    -- expect: result or refusal   Galoo returns PostgreSQL's result, or refuses the statement.
    -- expect: refusal             Galoo refuses the statement. PostgreSQL does not run it.
    -- reference:                  PostgreSQL runs this statement instead of the previous one, which it lacks or which
                                   differs on purpose. Derive it from the definition, never from Galoo's output.
"""

import argparse
import pathlib
import re
import sys
from dataclasses import dataclass, replace

from differential import REFUSED, Result, Session, compare, loaded

DIRECTORY = pathlib.Path(__file__).parent / "fixed"
# The constants in the statements suit the events of this seed.
SEED = 1
COMMENT = re.compile(r"^--.*\n", re.MULTILINE)
EXPECTATIONS = ("result", "no rows", "error", "result or refusal", "refusal")


@dataclass
class Statement:
    """A statement for Galoo, and the statement that gives its right result on PostgreSQL."""

    sql: str
    reference: str
    expectation: str


def parse_statements(text: str) -> list[Statement]:
    *parts, rest = re.split(r";$", text, flags=re.MULTILINE)
    assert parts and not COMMENT.sub("", rest).strip(), f"a statement lacks its semicolon: {text}"
    statements = []
    for part in parts:
        sql = COMMENT.sub("", part).strip()
        if "\n-- reference:\n" in part:
            statements[-1].reference = sql
            continue
        [expectation] = re.findall(r"^-- expect: (.*)", part, flags=re.MULTILINE) or ["result"]
        assert expectation in EXPECTATIONS, f"unknown expectation: {expectation}"
        statements.append(Statement(sql, sql, expectation))
    return statements


def read_cases() -> dict[str, list[Statement]]:
    """Returns the statements of each case by its name, `FILE/NAME`."""
    cases = {}
    for path in sorted(DIRECTORY.glob("*.sql")):
        _, *parts = re.split(r"^-- case: (.*)$", path.read_text(encoding="utf-8"), flags=re.MULTILINE)
        for name, text in zip(parts[::2], parts[1::2], strict=True):
            assert f"{path.stem}/{name}" not in cases, f"{path.name} has two cases named {name}"
            cases[f"{path.stem}/{name}"] = parse_statements(text)
    return cases


def for_postgresql(statements: list[Statement]) -> list[Statement]:
    """Returns a case in the form that a second PostgreSQL can run in Galoo's place."""
    return [replace(item, sql=item.reference) for item in statements if item.expectation != "refusal"]


def meets(expected: Result, expectation: str) -> bool:
    """Returns whether PostgreSQL's result is of the kind that the case states."""
    if expected.sqlstate or expectation == "error":
        return bool(expected.sqlstate) and expectation == "error"
    if expectation == "no rows":
        return not expected.rows
    return not expected.names or any(cell is not None for row in expected.rows for cell in row)


def check(statement: Statement, reference: Session, subject: Session) -> tuple[str, object, object] | None:
    """Returns the kind of disagreement and what each side returned, or None if Galoo's result is right."""
    got = subject.run("UTC", statement.sql)
    if statement.expectation == "refusal":
        verdict = compare(statement.sql, Result(), got) if got.sqlstate else ("missing refusal", "not run", got)
    else:
        expected = reference.run("UTC", statement.reference)
        if not meets(expected, statement.expectation):
            return f"invalid case, which expects {statement.expectation}", expected, got
        if expected.sqlstate:
            return None if got.sqlstate == expected.sqlstate else ("missing or wrong error", expected, got)
        if statement.sql != statement.reference and len(expected.names) == len(got.names):
            expected.names = got.names
        verdict = compare(statement.sql, expected, got)
    return None if verdict and verdict[0] == REFUSED and "refusal" in statement.expectation else verdict


def run_case(name: str, statements: list[Statement], urls: tuple[str, str]) -> bool:
    """Prints the first disagreement of a case, and returns whether the case passed."""
    sessions = [Session(url) for url in urls]
    try:
        for statement in statements:
            if verdict := check(statement, *sessions):
                kind, expected, got = verdict
                print(f"{name}: {kind}\n{statement.sql}\n  PostgreSQL: {expected}\n  Galoo:      {got}", flush=True)
                return False
        return True
    finally:
        for session in sessions:
            if session.connection:
                session.connection.close()


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", help="a galoo binary, or 'postgresql' to check that the results are determined")
    parser.add_argument("prefixes", nargs="*", help="selects the cases whose FILE/NAME starts with one of these")
    options = parser.parse_args()
    cases = {name: case for name, case in read_cases().items() if name.startswith(tuple(options.prefixes) or "")}
    if options.binary == "postgresql":
        cases = {name: for_postgresql(statements) for name, statements in cases.items()}
    with loaded(options.binary, SEED) as urls:
        failed = sum(not run_case(name, statements, urls) for name, statements in cases.items())
    print(f"{len(cases)} cases with {sum(map(len, cases.values()))} statements: {failed} failed")
    return 1 if failed or not cases else 0


if __name__ == "__main__":
    sys.exit(main())
