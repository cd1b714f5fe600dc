#!/usr/bin/env python3
"""Twenty analyst's queries on the reference game, beside DuckDB and ClickHouse (chDB) in their own formats.

DuckDB has a table in a database file. ClickHouse has a MergeTree that is ordered by day, type and player, with
`LowCardinality` columns. Galoo has eight shards, default settings and no rollups. Each is compacted after the load,
uses every core, and is asked through its Python client. They take turns within each round and must return the same
rows. The first round does not count, and each round has other constants. Exits with 1 if a median misses its goal.
"""

import argparse
import itertools
import json
import math
import signal
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Generator, Iterable, Mapping
from datetime import date, datetime
from decimal import Decimal
from pathlib import Path
from typing import Any

import duckdb
import psycopg
from chdb.session import Session
from harness import Figure, Tools, create_game, node, scratch, table
from load_generator import positive_integer
from processes import await_idle
from reference_game import GAME, generate, pieces
from rounds import ratio, rotated
from scan_queries import DAYS, END_MS, QUERIES, constants

SESSIONS_PER_DAY, TYPES, ROUNDS = 4_000, 80, 5
GOAL_RATIOS = {"DuckDB": 1.25, "ClickHouse": 1.5}
IDLE_SECONDS = 5

Rows = list[tuple[Any, ...]]
Engine = Callable[[str], Rows]
Columns = Mapping[str, tuple[str, str]]

# The types of a column in DuckDB and in ClickHouse. A property that an event lacks has the type's default value in
# ClickHouse, which is faster than `Nullable`. No query reads such a value.
TEXT, LABEL = ("VARCHAR", "String"), ("VARCHAR", "LowCardinality(String)")
INTEGER, FLOAT, FLAG = ("INTEGER", "Int32"), ("DOUBLE", "Float64"), ("BOOLEAN", "Bool")
CUSTOM = {"kind": LABEL, "target": LABEL, "amount": INTEGER, "slot": INTEGER, "x": FLOAT, "ok": FLAG}
MILLISECONDS = ("BIGINT", "Int64")


def reference_columns(custom_types: Iterable[int]) -> Columns:
    """Returns the fields of the reference game's lines, with the properties of the given custom types."""
    return {
        "event_time_ms": MILLISECONDS,
        **dict.fromkeys(["player_id", "event_id", "session_id"], TEXT),
        **dict.fromkeys(["event_type", "platform", "build", "locale", "country", "device", "item"], LABEL),
        **dict.fromkeys(["level", "score", "duration_ms"], INTEGER),
        "price": FLOAT,
        **{f"a{number}_{name}": types for number in custom_types for name, types in CUSTOM.items()},
    }


def history(tools: Tools, sessions_per_day: int) -> Generator[bytes]:
    return generate(tools, f"--days={DAYS}", f"--sessions={sessions_per_day}", f"--types={TYPES}", f"--end-ms={END_MS}")


class DuckDB:
    """A table of events. The first of `columns` is the time in Unix milliseconds, for `event_time` and `ts_ms`."""

    def __init__(self, directory: Path, columns: Columns) -> None:
        self.connection = duckdb.connect(directory / "events.duckdb")
        self.types = {name: types[0] for name, types in columns.items()}
        self.time, *others = columns
        declared = ", ".join(f'"{name}" {self.types[name]}' for name in others)
        self.query(f"CREATE TABLE events (event_time TIMESTAMP, ts_ms BIGINT, {declared})")

    def load(self, piece: Path) -> None:
        self.query(
            f"INSERT INTO events SELECT epoch_ms({self.time}), * FROM read_ndjson('{piece}', columns = {self.types})"
        )

    def compact(self) -> None:
        self.query("CHECKPOINT")

    def query(self, sql: str) -> Rows:
        return self.connection.execute(sql).fetchall()


class ClickHouse:
    """A table of events with the same columns as `DuckDB`."""

    def __init__(self, session: Session, columns: Columns) -> None:
        self.session = session
        self.time = next(iter(columns))
        self.fields = [f'"{name}" {types[1]}' for name, types in columns.items()]
        declared = ", ".join(self.fields[1:])
        for setting in ("session_timezone = 'UTC'", "output_format_json_quote_64bit_integers = 0"):
            self.query(f"SET {setting}")
        self.query("CREATE DATABASE bench")
        self.query("USE bench")
        self.query(f"""CREATE TABLE events (event_time DateTime64(3, 'UTC'), ts_ms Int64, {declared})
            ENGINE = MergeTree ORDER BY (toDate(event_time), event_type, player_id)""")

    def load(self, piece: Path) -> None:
        self.query(f"""INSERT INTO events SELECT fromUnixTimestamp64Milli({self.time}), *
            FROM file('{piece}', JSONEachRow, '{", ".join(self.fields)}')""")

    def compact(self) -> None:
        self.query("OPTIMIZE TABLE events FINAL")

    def query(self, sql: str) -> Rows:
        return [tuple(json.loads(line)) for line in self.session.query(sql, "JSONCompactEachRow").bytes().splitlines()]


def comparable(rows: Rows) -> Rows:
    """Sorts the rows, and removes the differences between the clients' types."""

    def plain(value: object) -> object:
        if isinstance(value, datetime):
            return str(value.replace(tzinfo=None))
        if isinstance(value, date):
            return str(value)
        return float(value) if isinstance(value, Decimal) else value

    return sorted(tuple(map(plain, row)) for row in rows)


def are_equal(first: Rows, second: Rows) -> bool:
    """Sums of floats depend on the order of their terms, so they only need to be close."""
    values = itertools.zip_longest(itertools.chain(*first), itertools.chain(*second))
    return all(a == b or (isinstance(a, float) and isinstance(b, float) and math.isclose(a, b)) for a, b in values)


def compare(engines: Mapping[str, Engine], rounds: int) -> list[Figure]:
    times = {(query, name): Figure(f"{query}, {name}, ms") for query in QUERIES for name in engines}
    players = engines["DuckDB"](f"SELECT player_id FROM events GROUP BY 1 ORDER BY hash(player_id) LIMIT {1 + rounds}")
    for turn, (player,) in enumerate(players):
        for query, template in QUERIES.items():
            sql = template.format_map(constants(turn, player))
            results = {}
            for name in rotated(list(engines), turn):
                started = time.perf_counter()
                rows = engines[name](sql)
                if turn > 0:
                    times[query, name].values.append((time.perf_counter() - started) * 1_000)
                results[name] = comparable(rows)
            for name, rows in results.items():
                if not rows or not are_equal(rows, results["Galoo"]):
                    raise SystemExit(f"{query}: {name} returned {rows[:5]}, and Galoo {results['Galoo'][:5]}")
        print(f"scans: round {turn} of {rounds}, all results are equal", flush=True)

    means = {name: Figure(f"geometric mean, {name}, ms") for name in engines}
    for name, mean in means.items():
        by_round = zip(*(times[query, name].values for query in QUERIES), strict=True)
        mean.values += map(statistics.geometric_mean, by_round)
    ratios = [ratio(f"Galoo / {name}", means["Galoo"], means[name], ("<=", goal)) for name, goal in GOAL_RATIOS.items()]
    return [*times.values(), *means.values(), *ratios]


def run(tools: Tools, sessions_per_day: int = SESSIONS_PER_DAY, rounds: int = ROUNDS) -> list[Figure]:
    with scratch() as name, Session(f"{name}/chdb") as session, node(tools, name) as server:
        columns = reference_columns(range(TYPES))
        duck, house = DuckDB(Path(name), columns), ClickHouse(session, columns)
        create_game(tools, [server], GAME, shards=8, replicas=1)
        target = ["--addr", server.grpc, "--game", GAME]
        for piece in pieces(history(tools, sessions_per_day), Path(name)):
            subprocess.run([tools.galoo, "import", *target, piece], check=True)
            duck.load(piece)
            house.load(piece)

        subprocess.run([tools.galoo, "compact", *target], check=True)
        duck.compact()
        house.compact()
        await_idle([server.process.pid], IDLE_SECONDS)
        peak = Figure("peak memory of the load, Galoo, MiB", [server.peak_mib()])

        # A prepared statement would skip the planning, which an analyst's query includes.
        url = f"postgresql://galoo@{server.pg}/{GAME}"
        with psycopg.connect(url, autocommit=True, prepare_threshold=None) as connection:
            engines: dict[str, Engine] = {
                "Galoo": lambda sql: connection.execute(sql.encode()).fetchall(),
                "DuckDB": duck.query,
                "ClickHouse": house.query,
            }
            return [*compare(engines, rounds), peak]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    parser.add_argument("galoo", help="path of the galoo binary")
    parser.add_argument("galoo_workload", help="path of the galoo-workload binary")
    parser.add_argument("--sessions", type=positive_integer, default=SESSIONS_PER_DAY, help="per day, of 40 events")
    parser.add_argument("--rounds", type=positive_integer, default=ROUNDS, help="rounds after the first")
    args = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    sys.exit(1 if table(run(Tools(args.galoo, None, args.galoo_workload, None), args.sessions, args.rounds)) else 0)


if __name__ == "__main__":
    main()
