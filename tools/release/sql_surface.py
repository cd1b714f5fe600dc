"""Records the results of every SQL function and setting of a release, in the format of sql_replay.py.

The catalog lists PostgreSQL's functions and not Galoo's. So the recorder collects every word that could name a function
from the sources, asks the node which ones exist, and requires a successful sample for each in sql_samples.txt.
"""

import os
import re
import sys
import tomllib
from pathlib import Path

import psycopg
import signatures
from nodes import require
from source_tree import product_code
from sql_replay import LISTS, Result, Session, differences, format_sample, new_session

SAMPLES = Path(__file__).with_name("sql_samples.txt")
FUNCTION_CRATES = re.compile(r"datafusion-(functions(-aggregate|-nested|-table|-window)?|pg-catalog|sql)")
# A string literal, or an early argument of a macro such as `make_math_unary_udf!(AcosFunc, acos, ...)`.
NAME = re.compile(r'"([a-z][a-z0-9_]*)[".]|!\(\s*(?:[A-Z]\w*,\s*)?([a-z][a-z0-9_]*),')

# A later release may accept a call that fails with one of these: unsupported, unclassified, invalid SQL or internal.
UNSTABLE_ERRORS = ("0A", "22000", "42", "XX")
TYPE_ONLY = "type of "

# The tables that the samples read.
SETUP = [
    "CREATE VIEW sample AS SELECT * FROM (VALUES (1, 3, 1.5::float8, 'b', true), (2, -1, -0.25, 'a', false), "
    "(3, NULL, NULL, NULL, NULL), (4, 3, 10, 'b', true), (5, 8, 2, '', true)) AS v (k, i, f, s, b)",
    "INSERT INTO events (player_id, event_time, event_type, properties) VALUES "
    """('ann', '2024-01-01 10:00:00.123', 'login', '{"team": 0, "pattern": "%Y-%m"}'), """
    """('bob', '2024-01-01 23:59:59.999', 'login', '{"team": 1, "pattern": "%H:%M"}'), """
    """('cid', '2024-01-02 00:00:00', 'login', '{"team": 1}'), """
    """('dee', '2024-01-02 01:00:00', 'login', '{"team": 0}'), """
    """('ann', '2024-01-02 09:00:00', 'purchase', '{"cents": 499}'), """
    """('bob', '2024-01-04 12:30:00', 'purchase', '{"cents": 100}')""",
    "CREATE ROLLUP days AS SELECT time_bucket('1 day', event_time) AS day, count(*) AS events FROM events GROUP BY 1",
    "CREATE TABLE items (item text PRIMARY KEY)",
]

# Every name is accepted as a setting, so only a default, a rejected value or an effect shows that one is known.
SETTINGS = [
    "SHOW galoo.rewrite",
    "SET galoo.rewrite = off",
    "SHOW galoo.rewrite",
    "SET galoo.rewrite = 'perhaps'",
    "RESET galoo.rewrite",
    "SHOW galoo.max_staleness",
    "SET galoo.max_staleness = '5s'",
    "SHOW galoo.max_staleness",
    "SET galoo.max_staleness = 1500",
    "SHOW galoo.max_staleness",
    "SET galoo.max_staleness = 'soon'",
    "RESET galoo.max_staleness",
    "SET galoo.player_column = 'owner'",
    "SHOW galoo.player_column",
    "RESET galoo.player_column",
    "SHOW statement_timeout",
    "SET statement_timeout = '1h'",
    "SHOW statement_timeout",
    "SET statement_timeout = 'soon'",
    "SHOW idle_in_transaction_session_timeout",
    "SHOW default_transaction_isolation",
    "SET default_transaction_isolation = 'repeatable read'",
    "SHOW transaction_isolation",
    "RESET default_transaction_isolation",
    "SET default_transaction_read_only = on",
    "CREATE TABLE refused (id text)",
    "RESET default_transaction_read_only",
    "SHOW client_encoding",
    "SHOW standard_conforming_strings",
    "SHOW DateStyle",
    "SHOW IntervalStyle",
    "SET TimeZone = 'Nowhere'",
    "SET TimeZone = 'Asia/Tokyo'",
    "to_timestamp(0)",
    "date_trunc('day', timestamptz '2024-02-29 23:30Z')",
    "date_format(timestamptz '2024-02-29 23:30Z', '%d %H')",
    "from_unixtime(0)",
    "SET TimeZone = 'UTC'",
]


def candidate_names(source: Path) -> set[str]:
    """Returns the words that could name a function in a release and in its version of DataFusion."""
    texts = [product_code(source / "crates/sql")]
    registry = Path(os.environ.get("CARGO_HOME", Path.home() / ".cargo")) / "registry/src"
    for package in tomllib.loads((source / "Cargo.lock").read_text(encoding="utf-8"))["package"]:
        if FUNCTION_CRATES.fullmatch(package["name"]):
            paths = list(registry.glob(f"*/{package['name']}-{package['version']}/src/**/*.rs"))
            require(paths, f"{registry} lacks the source of {package['name']}; build the release first")
            texts += [path.read_text(encoding="utf-8") for path in paths]
    return {literal or identifier for text in texts for literal, identifier in NAME.findall(text)}


def is_function(session: Session, name: str) -> bool:
    """Calls a name without arguments. The error for a wrong signature differs from that for an unknown name."""
    for query in (f'"{name}"()', f'"{name}"() OVER ()', f"* FROM {name}()"):
        try:
            # A query that mentions the catalog is planned with all of the catalog's functions.
            session.columns(f"SELECT pg_backend_pid(), {query}")
        except psycopg.Error as error:
            # The name of a table function cannot be quoted, so a keyword is a syntax error there.
            is_keyword = "FROM" in query and error.sqlstate == "42601"
            if is_keyword or error.diag.message_primary == f"function {name} does not exist":
                continue
        return True
    return False


def read_templates() -> dict[str, list[str]]:
    """Returns the samples in sql_samples.txt by function."""
    templates: dict[str, list[str]] = {}
    text = re.sub(r"(?m)^ *#.*\n", "", SAMPLES.read_text(encoding="utf-8"))
    for header, body in re.findall(r"(?m)^((?:\S.*\n)+)((?: .*\n)+)", text):
        lines = re.sub(r"\\\n +", "", body).splitlines()
        for name in header.split():
            templates.setdefault(name, []).extend(sample for line in lines for sample in line.strip().split(" | "))
    return templates


def record_function(session: Session, name: str, templates: list[str]) -> dict[str, Result]:
    """Runs the samples of a function, and the first one again with null for each argument in turn."""
    samples: dict[str, Result] = {}

    def add(template: str, is_required: bool) -> None:
        sql = template.removeprefix(TYPE_ONLY)
        sql = name + sql if sql.startswith("(") else sql.replace("$f", name)
        result = session.run(sql)
        if result.get("error", "").startswith(UNSTABLE_ERRORS):
            require(not is_required, f"the sample {sql} fails with {result['error']}")
        else:
            samples[sql] = dict.fromkeys(result) if template.startswith(TYPE_ONLY) and "error" not in result else result

    for template in templates:
        add(template, is_required=True)
    if call := re.fullmatch(rf"((?:{TYPE_ONLY})?)\((.*)\)", templates[0]):
        arguments = signatures.split(call[2], ",")
        for index in range(len(arguments)):
            add(f"{call[1]}({', '.join([*arguments[:index], 'NULL', *arguments[index + 1 :]])})", is_required=False)
    require(any("error" not in result for result in samples.values()), f"no sample of {name} succeeds")
    return samples


def record(binary: Path, source: Path, scratch: Path) -> dict[str, list[str]]:
    """Returns the `sql-functions` and `sql-settings` lists, after checking that they replay on another node."""
    with new_session(binary, scratch / "record") as session:
        listed = read_templates()
        print("searching for SQL functions, which takes minutes", file=sys.stderr)
        missing = [name for name in sorted(candidate_names(source) - listed.keys()) if is_function(session, name)]
        require(not missing, f"add samples of these functions to {SAMPLES.name}: {' '.join(missing)}")
        manual = (source / "docs/analytics/sql.md").read_text(encoding="utf-8").partition("## Settings")[2]
        for name in re.findall(r"^\| `([\w.]+)`", manual.partition("\n## ")[0], re.MULTILINE):
            require(any(name in sql for sql in SETTINGS), f"add samples of {name} to SETTINGS")

        results = {sql: session.run(sql) for sql in SETUP}
        require(all("error" not in result for result in results.values()), f"the setup failed: {results}")
        for name, templates in listed.items():
            if templates != ["none"]:
                results |= record_function(session, name, templates)
        functions = list(results.items())
        settings = [(sql, session.run(sql)) for sql in SETTINGS]
    with new_session(binary, scratch / "replay") as session:
        problems = differences(session, functions + settings)
        require(not problems, "these samples do not repeat:\n" + "\n".join(map(" ".join, problems)))

    comment = "# See tools/release/sql_replay.py for the format."
    lists = ([comment, *(format_sample(*sample) for sample in samples)] for samples in (functions, settings))
    return dict(zip(LISTS, lists, strict=True))
