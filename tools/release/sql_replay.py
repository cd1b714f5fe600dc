#!/usr/bin/env python3
"""Prints the SQL functions and settings of a build that do not return the results that the last release recorded.

A recording has one sample on each line, which run in order in one session on the new game `g`:

    abs(-1) => {"int8": ["1"]}
    sum(i) FROM sample => {"int8": ["13"]}
    random() => {"float8": null}
    ln(0) => {"error": "2201E"}
    SELECT * FROM generate_series(1, 2) => {"generate_series int8": ["1", "2"]}

A sample is a whole statement, or an expression that may end with `FROM sample`. Its result is an SQLSTATE, or the
values of each column in text format. Null instead of the values means that only the type is recorded. The columns of a
statement are named, and new ones may be added.
"""

import argparse
import itertools
import json
import re
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import psycopg
from nodes import RecordingError, execute, require
from protocol_surface import empty_node
from recordings import Regression, read_list, report

LISTS = ["sql-functions", "sql-settings"]

STATEMENT = re.compile(r"(BEGIN|COMMIT|CREATE|INSERT|RESET|SELECT|SET|SHOW) ?\b")
FROM_SAMPLE = " FROM sample"
BATCH_EXPRESSIONS_MAX = 40
# The last digits of functions such as `sin` depend on the platform's math library.
LONG_FRACTION = re.compile(r"\d+\.\d{13,}(e[-+]?\d+)?")

Result = dict[str, Any]
Sample = tuple[str, Result]


def format_sample(sql: str, result: Result) -> str:
    return f"{sql} => {json.dumps(result, ensure_ascii=False)}"


def parse_sample(line: str) -> Sample:
    sql, result = line.split(" => {", 1)
    return sql, json.loads("{" + result)


def has_result(actual: Result, expected: Result) -> bool:
    """Returns whether a result has the expected error or columns."""
    if "error" in actual:
        return actual == expected
    return all(column in actual and values in (None, actual[column]) for column, values in expected.items())


class Session:
    """A connection that runs samples."""

    def __init__(self, connection: psycopg.Connection[Any]) -> None:
        self.connection = connection

    def columns(self, statement: str) -> list[tuple[str, str, list[str | None]]]:
        """Returns the name, the type and the values of each column of a statement."""
        table = self.connection.execute(statement.encode()).pgresult
        assert table is not None
        columns = []
        for column in range(table.nfields):
            oid = table.ftype(column)
            known = self.connection.adapters.types[oid]
            cells = (table.get_value(row, column) for row in range(table.ntuples))
            values = [None if cell is None else cell.decode() for cell in cells]
            if known.name == "float8":
                values = [text and LONG_FRACTION.sub(lambda found: f"{float(found[0]):.12g}", text) for text in values]
            kind = known.name if oid == known.oid else f"{known.name}[]"
            columns.append(((table.fname(column) or b"").decode(), kind, values))
        return columns

    def evaluate(self, expressions: list[str]) -> list[Result]:
        """Evaluates expressions in one query. Either all of them end with FROM_SAMPLE, or none."""
        items = [f"{sql.removesuffix(FROM_SAMPLE)} AS c{index}" for index, sql in enumerate(expressions)]
        query = f"SELECT {', '.join(items)}{FROM_SAMPLE if expressions[0].endswith(FROM_SAMPLE) else ''}"
        return [{kind: values} for _, kind, values in self.columns(query)]

    def run(self, sql: str) -> Result:
        """Runs one sample on its own."""
        try:
            if STATEMENT.match(sql):
                return {f"{name} {kind}": values for name, kind, values in self.columns(sql)}
            return self.evaluate([sql])[0]
        except psycopg.Error as error:
            require(error.sqlstate, f"{sql}: {error}")
            return {"error": error.sqlstate}

    def matches_together(self, batch: list[Sample]) -> bool:
        try:
            results = self.evaluate([sql for sql, _ in batch])
        except psycopg.Error:
            return False
        return all(has_result(actual, expected) for actual, (_, expected) in zip(results, batch, strict=True))


@contextmanager
def new_session(binary: Path, scratch: Path) -> Iterator[Session]:
    """Runs a new node with the game `g`, and yields a session in UTC."""
    with empty_node(binary, scratch, "pg") as addresses:
        created = execute(binary, ["game", "create", "g", "--shards", "1", "--addr", addresses["grpc"]])
        require(created.returncode == 0, f"galoo game create: {created.stderr}")
        url = f"postgresql://galoo@{addresses['pg']}/g?sslmode=disable&client_encoding=UTF8"
        with psycopg.connect(url, autocommit=True, prepare_threshold=None) as connection:
            # libpq sends the zone in PGTZ, if that is set.
            connection.execute("SET TimeZone = 'UTC'")
            yield Session(connection)


def batches(samples: list[Sample]) -> Iterator[list[Sample]]:
    """Groups the expressions that can share a query. No sample moves past a statement, which may change the session."""
    for is_statement, run in itertools.groupby(samples, lambda sample: bool(STATEMENT.match(sample[0]))):
        groups: dict[tuple[bool, bool], list[Sample]] = {}
        for sql, result in run:
            if is_statement or "error" in result:
                yield [(sql, result)]
            else:
                groups.setdefault((sql.endswith(FROM_SAMPLE), " OVER " in sql), []).append((sql, result))
        for group in groups.values():
            for start in range(0, len(group), BATCH_EXPRESSIONS_MAX):
                yield group[start : start + BATCH_EXPRESSIONS_MAX]


def differences(session: Session, samples: list[Sample]) -> list[Regression]:
    """Describes each sample that has another result. A batch that differs is repeated one sample at a time."""
    problems = []
    for batch in batches(samples):
        if len(batch) > 1 and session.matches_together(batch):
            continue
        for sql, expected in batch:
            if not has_result(actual := session.run(sql), expected):
                now, before = (json.dumps(result, ensure_ascii=False) for result in (actual, expected))
                problems.append(Regression(sql, f"returns {now} instead of {before}"))
    return problems


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path, help="the galoo binary to check")
    binary = parser.parse_args().binary.resolve()
    try:
        samples = [parse_sample(line) for name in LISTS for line in read_list(name)]
        with tempfile.TemporaryDirectory(prefix="galoo-sql-") as scratch, new_session(binary, Path(scratch)) as session:
            report(differences(session, samples))
    except (RecordingError, OSError) as error:
        sys.exit(f"error: {error}")


if __name__ == "__main__":
    main()
