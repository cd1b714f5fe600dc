#!/usr/bin/env python3
"""Rewrites the tables of docs/benchmarks.md from the saved output of the commands on that page.

Usage: publish.py OUTPUT...

A table follows a comment such as `<!-- table: scans -->`. The text around the tables is not changed.
"""

import re
import sys
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from pathlib import Path

from scan_queries import QUERIES

PAGE = Path(__file__).resolve().parents[2] / "docs/benchmarks.md"
PRINTED_TABLE = re.compile(r"^([^|\n].*)\n\n((?:\|.*\n)+)", re.MULTILINE)
PUBLISHED_TABLE = re.compile(r"^(<!-- table: (.+) -->\n\n)(?:\|.*\n)*", re.MULTILINE)

SDKS = {
    "python": ("Python", "psycopg"),
    "asyncio": ("asyncio", "asyncpg"),
    "node": ("Node.js", "pg"),
    "go": ("Go", "pgx"),
    "rust": ("Rust", "tokio-postgres"),
    "csharp": ("C#", "Npgsql"),
}
WORKLOADS = {
    "read": "Read a cell",
    "write": "Write a cell",
    "trade": "Trade",
    "rank": "Rank",
    "newest-settled": "Newest 100 events",
    "append-1-client": "Append 1 event, 1 client",
    "append": "Append 1 event",
    "append-100": "Append 100 events",
    "game-basic": "Mix",
    "game": "Mix with trades and ranks",
}
ONE_NODE = {"galoo": "Galoo", "postgres": "PostgreSQL", "redis": "Redis"}
THREE_NODES = {"galoo3": "Galoo", "cassandra": "Cassandra", "kafka": "Kafka"}
PANELS = (
    "online now",
    "concurrent players",
    "events",
    "active players",
    "revenue",
    "sessions",
    "retention",
    "top items",
    "levels",
    "funnel",
    "best scores",
)
GROWTH = {
    ("read, one client, p50, ms", "galoo"): "Read a cell, ms",
    ("write, one client, p50, ms", "galoo"): "Write a cell, ms",
    ("append, one client, p50, ms", "galoo"): "Append 1 event, ms",
    ("trade, one client, p50, ms", "galoo"): "Trade, ms",
    ("rank, one client, p50, ms", "galoo"): "Rank, ms",
    ("newest, one client, p50, ms", "galoo"): "Newest 100 events, ms",
    ("SQL count of a player's events, another player, ms", "galoo"): "SQL count of one player's events, ms",
    ("exact daily distinct players, ms", "galoo"): "Exact daily players, ms",
    ("exact daily distinct players, ms", "DuckDB"): "The same in DuckDB, ms",
    ("import, events/s", "galoo"): "Import, events/s",
    ("server CPU, µs/event", "galoo"): "CPU per event with compaction, µs",
    ("segments, bytes/event", "galoo"): "Bytes per event in segments",
    ("row files, bytes/event", "galoo"): "Bytes per event in row files",
    ("RSS / memory_bytes", "galoo"): "Resident memory, GiB",
    ("peak RSS / memory_bytes", "galoo"): "Its peak, GiB",
}

Row = Mapping[str, str]
# The header comes first.
Table = Iterator[list[str]]


class Output:
    """The rows of all printed tables."""

    def __init__(self, text: str) -> None:
        self._rows: list[tuple[str, Row]] = []
        for title, lines in PRINTED_TABLE.findall(text):
            header, _, *rows = ([cell.strip() for cell in line.split("|")[1:-1]] for line in lines.splitlines())
            self._rows += [(title, dict(zip(header, row, strict=True))) for row in rows]

    def find(self, title: str = "", **cells: str) -> Row:
        """Returns the last row with these cells in the tables whose titles match a pattern, or an empty one."""
        matching = [row for name, row in self._rows if re.match(title, name) and cells.items() <= row.items()]
        return matching[-1] if matching else {}

    def figure(self, name: str) -> str:
        row = self.find("Figures", figure=name)
        if not row:
            raise SystemExit(f"the output has no figure {name!r}; run all commands of {PAGE.name}")
        return row["median (min-max)"]


def median(cell: str) -> str:
    return cell.partition(" (")[0]


def sdks(output: Output) -> Table:
    yield ["Calls/s", "One at a time, SDK/driver", "Ratio", "64 at once, SDK/driver", "Ratio"]
    for operation in ("read", "write"):
        for sdk, (language, driver) in SDKS.items():
            cells = []
            for clients in (1, 64):
                case = f"{sdk}, {operation}, {clients} at once"
                sides = [row for client in ("Galoo", driver) if (row := output.find(case=case, client=client))]
                has_driver = len(sides) == 2
                cells.append("/".join(median(row["calls/s"]) for row in sides))
                cells.append(output.figure(f"{case}, rate ratio") if has_driver else "")
            yield [f"{operation.title()}: {language}{f', {driver}' if has_driver else ''}", *cells]


def workloads(output: Output, title: str, systems: Mapping[str, str]) -> Iterator[tuple[str, list[Row]]]:
    """Yields each workload that Galoo has run, with a row for each system."""
    for workload, name in WORKLOADS.items():
        rows = [output.find(title, workload=workload, system=system) for system in systems]
        if rows[0]:
            yield name, rows


def rates(group: str, systems: Mapping[str, str], output: Output) -> Table:
    galoo, *peers = systems
    yield ["Operations/s", *systems.values(), *(f"Galoo / {systems[peer]}" for peer in peers), "Galoo's CPU, µs"]
    for name, rows in workloads(output, f"{group}, .* closed loop", systems):
        medians = (median(row.get("ops/s", "")) for row in rows)
        ratios = (row.get(f"{galoo} / system", "") for row in rows[1:])
        yield [name, *medians, *ratios, median(rows[0]["server CPU, µs/op"])]


def latencies(group: str, systems: Mapping[str, str], output: Output) -> Table:
    yield ["p50/p99, ms", "Operations/s", *systems.values()]
    for name, rows in workloads(output, f"{group}, .* open loop", systems):
        yield [name, rows[0]["ops/s"], *(f"{median(row['p50, ms'])}/{row['p99, ms']}" if row else "" for row in rows)]


def scans(output: Output) -> Table:
    engines = ("Galoo", "DuckDB", "ClickHouse")
    yield ["ms", *engines]
    for query in QUERIES:
        yield [query.capitalize(), *(median(output.figure(f"{query}, {engine}, ms")) for engine in engines)]
    yield ["**Geometric mean**", *(output.figure(f"geometric mean, {engine}, ms") for engine in engines)]
    yield ["**Galoo's ratio**", "", *(output.figure(f"Galoo / {engine}") for engine in engines[1:])]


def dashboards(output: Output) -> Table:
    yield ["ms", "Median (range)", "p95"]
    for panel in PANELS:
        yield [panel.capitalize(), output.figure(f"live, {panel}, ms"), output.figure(f"live, {panel}, p95, ms")]


def ingest(output: Output) -> Table:
    costs = ("CPU per event, µs", "bytes in segments", "peak memory, MiB")
    yield ["Event types", "CPU per event, µs", "Bytes per event in segments", "Peak memory, MiB"]
    for case in ("1 type", "300 types"):
        yield [case.split()[0], *(output.figure(f"{case}, {cost}") for cost in costs)]


def bulk_state(output: Output) -> Table:
    yield ["Seconds", "Load", "Update"]
    for case, name in {"import": "`galoo import --state`", "SQL": "Galoo's SQL", "PostgreSQL": "PostgreSQL"}.items():
        yield [name, *(output.figure(f"{case}, {step}, seconds") for step in ("load", "update"))]


def growth(output: Output) -> Table:
    rows = {name: output.find("Growth", figure=figure, system=system) for (figure, system), name in GROWTH.items()}
    _, _, *steps, ratio = next(iter(rows.values()))
    yield ["Measurement", *steps, "Last / first"]
    for name, row in rows.items():
        yield [name, *(median(row[step]) for step in steps), row[ratio]]


TABLES: dict[str, Callable[[Output], Table]] = {
    "sdks": sdks,
    "one node": partial(rates, "One node", ONE_NODE),
    "one node, latency": partial(latencies, "One node", ONE_NODE),
    "three nodes": partial(rates, "Three nodes", THREE_NODES),
    "three nodes, latency": partial(latencies, "Three nodes", THREE_NODES),
    "scans": scans,
    "dashboards": dashboards,
    "ingest": ingest,
    "bulk state": bulk_state,
    "growth": growth,
}


def markdown(name: str, output: Output) -> str:
    header, *rows = TABLES[name](output)
    if not rows:
        raise SystemExit(f"the output has no rows for {name!r}; run all commands of {PAGE.name}")
    lines = ["| " + " | ".join(row) + " |\n" for row in (header, *rows)]
    lines.insert(1, "|---|" + "---:|" * (len(header) - 1) + "\n")
    return re.sub(r"(?<=\d)-(?=\d)", "\N{EN DASH}", "".join(lines))


def main(paths: list[str]) -> None:
    if not paths:
        raise SystemExit(__doc__)
    output = Output("\n".join(Path(path).read_text() for path in paths))
    PAGE.write_text(PUBLISHED_TABLE.sub(lambda match: match[1] + markdown(match[2], output), PAGE.read_text()))


if __name__ == "__main__":
    main(sys.argv[1:])
