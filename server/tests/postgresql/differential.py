"""Runs generated statements on Galoo and on PostgreSQL, and prints each difference with a minimal reproduction.

Galoo must return the same column names and values, with fractions equal to nine digits, or raise the same data error.
It may refuse a small share of the statements, each with a specific SQLSTATE and no internal text.
"""

import argparse
import contextlib
import math
import random
import re
import sys
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field

import events
import grammar
import psycopg
import servers
from psycopg import pq

from galoo_nodes.postgresql import postgresql

ZONES = ["UTC", "America/New_York", "UTC", "Europe/Berlin", "UTC", "Asia/Kolkata", "UTC", "Australia/Lord_Howe"]
STATEMENTS_PER_ZONE = 20
SHRINK_ATTEMPTS_MAX = 100
# The OIDs of real, double precision and numeric.
FRACTION_TYPES = {700, 701, 1700}
TEXT_TYPE = 25
# Forms whose columns keep the names of release 0.1.0, as the manual says.
RELEASED_NAME = re.compile(
    r"substr\(|\)\["  # substr and subscripts
    r"|::[\w ]+(\([\d, ]+\))?\)*::|CAST\(.*(::|CAST\()|CAST\(.*\)::"  # a cast of a cast
    r"|(date|time|timestamp|timestamptz|interval) '[^']*'( day)?\)*(::| AS )"  # a cast of a typed constant
    r"|trim\((LEADING|TRAILING)|END\)*::|CAST\(\(*CASE"  # a one-sided trim, and a cast of a CASE
    r"|ELSE .*(::|CAST\(|\w ').* END"  # a CASE that ends with either
)
INTERNAL_TEXT = re.compile(
    r"internal error|datafusion|arrow error|panic|Error during planning|Execution error|Schema error|Optimizer rule"
    r"|type_coercion|ParserError|physical plan|This feature is not implemented|No function matches"
    r"|(?-i:\b(U?Int(8|16|32|64)|Float(32|64)|Utf8(View)?|Decimal(128|256)|Date32|MonthDayNano)\b|\b(Timestamp|Some)\()",
    re.IGNORECASE,
)
REFUSED = "refused"


@dataclass
class Result:
    """The columns and text rows of a statement, or its error."""

    names: list[str] = field(default_factory=list)
    types: list[int] = field(default_factory=list)
    rows: list[list[str | None]] = field(default_factory=list)
    sqlstate: str = ""
    message: str = ""

    def __str__(self) -> str:
        return f"{self.sqlstate} {self.message[:300]}" if self.sqlstate else f"{len(self.rows)} rows: {self.rows[:2]}"


class Session:
    """A connection that reconnects after a failure and tracks its time zone."""

    def __init__(self, url: str):
        self.url = url
        self.connection = None
        self.zone = "UTC"

    def run(self, zone: str, sql: str) -> Result:
        if self.connection is None or self.connection.closed:
            self.connection, self.zone = psycopg.connect(self.url, autocommit=True, client_encoding="UTF8"), "UTC"
        if zone != self.zone:
            if (result := self.execute(f"SET TIME ZONE '{zone}'")).sqlstate:
                return result
            self.zone = zone
        return self.execute(sql)

    def execute(self, sql: str) -> Result:
        result = self.connection.pgconn.exec_(sql.encode())
        if result.status == pq.ExecStatus.COPY_OUT:
            return self.copied_lines()
        if result.status == pq.ExecStatus.FATAL_ERROR:
            # A lost connection has no SQLSTATE.
            sqlstate = result.error_field(pq.DiagnosticField.SQLSTATE) or b"XX000"
            message = result.error_field(pq.DiagnosticField.MESSAGE_PRIMARY) or result.error_message
            return Result(sqlstate=sqlstate.decode(), message=" ".join(message.decode().split()))
        columns = range(result.nfields)
        rows = [[result.get_value(row, column) for column in columns] for row in range(result.ntuples)]
        return Result(
            names=[result.fname(column).decode() for column in columns],
            types=[result.ftype(column) for column in columns],
            rows=[[None if cell is None else cell.decode() for cell in row] for row in rows],
        )

    def copied_lines(self) -> Result:
        """Reads the output of `COPY ... TO STDOUT`, with one row per line."""
        output = b""
        while (chunk := self.connection.pgconn.get_copy_data(0))[0] > 0:
            output += chunk[1]
        while self.connection.pgconn.get_result():
            pass
        return Result(names=["line"], types=[TEXT_TYPE], rows=[[line] for line in output.decode().splitlines()])


@dataclass
class Finding:
    """A disagreement about one statement."""

    kind: str
    zone: str
    statement: grammar.Tree
    expected: object
    got: object

    def __str__(self) -> str:
        setting = "" if self.zone == "UTC" else f"SET TIME ZONE '{self.zone}'; "
        return f"{self.kind}: {setting}{self.statement}\n  PostgreSQL: {self.expected}\n  Galoo:      {self.got}"


def equal(expected: str | None, got: str | None, type_oid: int) -> bool:
    if expected == got or expected is None or got is None or type_oid not in FRACTION_TYPES:
        return expected == got
    try:
        # The absolute tolerance covers terms that cancel out.
        return math.isclose(float(expected), float(got), rel_tol=1e-9, abs_tol=1e-11)
    except ValueError:
        return False


def compare(sql: str, expected: Result, got: Result) -> tuple[str, object, object] | None:
    """Returns the kind of disagreement and what each side returned, or None if Galoo's result is right."""
    if expected.sqlstate and not expected.sqlstate.startswith("22"):
        return "invalid statement in the grammar", expected, got
    if got.sqlstate:
        if got.sqlstate.startswith("XX") or (
            got.sqlstate.endswith("000") and got.sqlstate not in ("0A000", expected.sqlstate)
        ):
            return "unspecific SQLSTATE", expected, got
        if INTERNAL_TEXT.search(got.message):
            return "internal text", expected, got
        if got.sqlstate == expected.sqlstate:
            return None
        return ("wrong SQLSTATE" if expected.sqlstate and got.sqlstate != "0A000" else REFUSED), expected, got
    if expected.sqlstate:
        return "missing error", expected, got
    if len(expected.names) == len(got.names):
        for number, (left, right) in enumerate(zip(expected.rows, got.rows, strict=False), start=1):
            if not all(map(equal, left, right, expected.types, strict=True)):
                return "wrong result", f"row {number} is {left}", f"row {number} is {right}"
    if len(expected.rows) != len(got.rows):
        return "wrong result", expected, got
    is_named_alike = len(expected.names) == len(got.names) if RELEASED_NAME.search(sql) else expected.names == got.names
    return None if is_named_alike else ("wrong column names", expected.names, got.names)


@dataclass
class Pair:
    """The reference and the server under test, which hold the same events."""

    reference: Session
    subject: Session

    def check(self, zone: str, statement: grammar.Tree) -> Finding | None:
        sql = str(statement)
        verdict = compare(sql, self.reference.run(zone, sql), self.subject.run(zone, sql))
        return verdict and Finding(verdict[0], zone, statement, *verdict[1:])

    def shrink(self, finding: Finding) -> Finding:
        """Returns the shortest statement found that has the same kind of disagreement."""
        tried = set()
        while True:
            for candidate in grammar.simplifications(finding.statement):
                sql = str(candidate)
                if sql in tried or len(sql) >= len(str(finding.statement)) or len(tried) >= SHRINK_ATTEMPTS_MAX:
                    continue
                tried.add(sql)
                if (smaller := self.check(finding.zone, candidate)) and smaller.kind == finding.kind:
                    finding = smaller
                    break
            else:
                in_utc = self.check("UTC", finding.statement)
                return in_utc if in_utc and in_utc.kind == finding.kind else finding


def run(pair: Pair, options: argparse.Namespace) -> bool:
    """Checks the statements, prints the findings and returns whether the run passed."""
    print(f"differential.py {options.binary} --seed {options.seed} --count {options.count}")
    differences, refusals, printed = 0, defaultdict(list), set()
    for number in range(options.count):
        # Each statement has its own generator, so a shorter run is a prefix of a longer one.
        rng = random.Random(f"{options.seed} {number}")
        zone = ZONES[number // STATEMENTS_PER_ZONE % len(ZONES)]
        finding = pair.check(zone, grammar.generate(rng, "statement", rng.choice([1, 1, 2, 2, 3])))
        if finding and finding.kind == REFUSED:
            refusals[re.sub(r"\d+|'[^']*'", "", finding.got.message)[:80]].append(finding)
        elif finding:
            differences += 1
            finding = pair.shrink(finding) if differences <= options.shrink else finding
            if str(finding) not in printed:
                printed.add(str(finding))
                print(f"#{number} {finding}", flush=True)
    refused = sum(map(len, refusals.values()))
    refused_max = int(options.count * options.refused_percent / 100)
    for rank, group in enumerate(sorted(refusals.values(), key=len, reverse=True)):
        shortest = min(group, key=lambda finding: len(str(finding.statement)))
        print(
            f"{len(group)} x {pair.shrink(shortest) if refused > refused_max and rank < options.shrink else shortest}"
        )
    print(f"{options.count} statements: {differences} differ, {refused} refused (limit {refused_max})")
    return differences == 0 and refused <= refused_max


@contextlib.contextmanager
def loaded(binary: str, seed: int) -> Iterator[tuple[str, str]]:
    """Runs the reference and the server under test with the same events, and yields their connection strings."""
    data = events.generate(seed)
    with contextlib.ExitStack() as stack:
        reference = events.load_postgresql(stack.enter_context(postgresql()), data)
        if binary == "postgresql":
            # Another row order and other plans expose statements whose result is not determined.
            subject = events.load_postgresql(stack.enter_context(postgresql()), data[::-1])
            subject += " options='-c enable_hashagg=off -c enable_hashjoin=off'"
        else:
            subject = events.load_galoo(stack.enter_context(servers.galoo(binary)), data)
        yield reference, subject


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", help="a galoo binary, or 'postgresql' to check the grammar on a second PostgreSQL")
    parser.add_argument("--seed", type=int, default=1, help="selects the events and the statements (default 1)")
    parser.add_argument("--count", type=int, default=300, help="the number of statements (default 300)")
    parser.add_argument("--shrink", type=int, default=20, help="the number of findings to minimise (default 20)")
    parser.add_argument("--refused-percent", type=float, default=3, help="the share that may be refused (default 3)")
    options = parser.parse_args()
    with loaded(options.binary, options.seed) as (reference, subject):
        return 0 if run(Pair(Session(reference), Session(subject)), options) else 1


if __name__ == "__main__":
    sys.exit(main())
