"""One Galoo node as it grows from 3 to 30 million events, and from 100,000 to 1,000,000 players.

Usage: growth.py GALOO GALOO_BENCH [--quick] [--scale FRACTION] [--baseline GALOO]

Each step adds players, imports the events of further days, waits until they are in segments, and measures. The first
2,000 players also have the history of the `stores` benchmark, which the time ranges read.
"""

import argparse
import contextlib
import subprocess
import time
from collections import defaultdict
from collections.abc import Callable
from dataclasses import dataclass, field
from datetime import UTC, datetime
from itertools import pairwise
from typing import Any

import duckdb
import processes
import psycopg
from harness import SETTLED, Figure, Tools, folder_bytes, scratch, wait_until
from load_generator import (
    LoadGenerator,
    positive,
    positive_integer,
    progress,
    run_from_make,
    run_from_shell,
    timed,
)
from rounds import rotated
from store_servers import GAME, Galoo
from tables import print_table, ratios, spread

# The totals after each step, as (events, players).
STEPS = [(3_000_000, 100_000), (10_000_000, 300_000), (30_000_000, 1_000_000)]
DAYS_PER_STEP = 10
DAY_MS = 86_400_000
# 2025-02-01, which is after the load generator's histories and before its appends.
FIRST_DAY_MS = 1_738_368_000_000
END_MS = FIRST_DAY_MS + len(STEPS) * DAYS_PER_STEP * DAY_MS
ACTIVE_PLAYERS = 2_000
MEMORY_BYTES = 2**30
OPERATIONS = ["read", "newest", "range", "rank", "write", "trade", "append"]
# The node deletes the chunks of a new segment ten seconds later.
SWEEP_SECONDS = 15

DAILY_PLAYERS = (
    "SELECT date_trunc('day', event_time) AS day, count(DISTINCT player_id) FROM events"
    " WHERE event_time >= TIMESTAMP '{}' AND event_time < TIMESTAMP '{}' GROUP BY 1 ORDER BY 1"
)
PLAYER_EVENTS = "SELECT count(*) FROM events WHERE player_id = 'p{}'"

Rows = list[tuple[Any, ...]]


@dataclass
class Step:
    """The values of one step's rounds, by figure and system."""

    title: str
    values: dict[tuple[str, str], list[float]] = field(default_factory=lambda: defaultdict(list))

    def add(self, figure: str, system: str, value: float) -> None:
        self.values[figure, system].append(value)


def sql_time(time_ms: int) -> str:
    return datetime.fromtimestamp(time_ms / 1000, UTC).strftime("%Y-%m-%d %H:%M:%S")


def elapsed_ms(query: Callable[[], Rows]) -> tuple[Rows, float]:
    began = time.perf_counter()
    rows = query()
    return rows, (time.perf_counter() - began) * 1000


def galoo_query(server: Galoo, sql: str) -> tuple[Rows, float]:
    """Returns the rows and the milliseconds, without the time to connect."""
    with psycopg.connect(f"postgresql://galoo@{server.nodes[0].address('pg')}/{GAME}", autocommit=True) as connection:
        return elapsed_ms(lambda: connection.execute(sql).fetchall())


def export(generator: LoadGenerator, path: str, events: int, from_ms: int, to_ms: int) -> None:
    command = generator.command("export", f"-events={events}", f"-from-ms={from_ms}", f"-to-ms={to_ms}")
    with subprocess.Popen(command, stdout=subprocess.PIPE) as writer:
        subprocess.run(["zstd", "-1qf", "-o", path], stdin=writer.stdout, check=True)
    if writer.returncode != 0:
        raise SystemExit("the load generator failed to export events")


def await_segments(server: Galoo) -> None:
    def is_settled() -> bool:
        return all(shard["chunks"] == 0 for shard in server.command("status")["shards"] if shard["game"] == GAME)

    wait_until(is_settled, 1_800, "the conversion of all chunks into segments")
    time.sleep(SWEEP_SECONDS)
    processes.await_quiet(server.pids, 600)


def grow(server: Galoo, path: str, events: int, step: Step) -> None:
    """Imports a file. The CPU time includes building and merging segments, but not the importer."""
    cpu_before, began = processes.cpu_seconds(server.pids), time.monotonic()
    report = server.command("import", "--game", GAME, path)
    # The events of a batch that was retried after a timeout are reported as duplicates.
    stored = report["events_stored"] + report["duplicates"]
    if stored != events:
        raise SystemExit(f"{server.name} stored {stored} of {events} events")
    step.add("import, events/s", server.name, events / (time.monotonic() - began))
    await_segments(server)
    step.add("server CPU, µs/event", server.name, (processes.cpu_seconds(server.pids) - cpu_before) * 1e6 / events)


def count_player_events(server: Galoo, duck: duckdb.DuckDBPyConnection, players: range, step: Step) -> None:
    """Runs the node's first queries since the import. The players must have no history."""
    first, *others = players
    queries = [("first query", first), *(("same player again", first) for _ in others)]
    counts = []
    for name, player in queries + [("another player", player) for player in others]:
        ((count,),), milliseconds = galoo_query(server, PLAYER_EVENTS.format(player))
        step.add(f"SQL count of a player's events, {name}, ms", server.name, milliseconds)
        counts.append((PLAYER_EVENTS.format(player), count))
    for sql, count in counts:
        # DuckDB lacks the events that earlier steps appended.
        ((appended,),), _ = galoo_query(server, f"{sql} AND event_time >= TIMESTAMP '{sql_time(END_MS)}'")
        if [(count - appended,)] != duck.execute(sql).fetchall():
            raise SystemExit(f"{server.name} and DuckDB disagree on {sql}")


def measure_disk(server: Galoo, step: Step) -> None:
    ((events,),), _ = galoo_query(server, "SELECT count(*) FROM events")
    directory = server.nodes[0].data
    row_bytes = server.row_file_bytes()
    step.add("segments, bytes/event", server.name, folder_bytes(f"{directory}/segments", ".rows") / events)
    step.add("row files, bytes/event", server.name, row_bytes / events)
    step.add("data directory with state and log, bytes/event", server.name, folder_bytes(directory) / events)


def daily_players(servers: list[Galoo], duck: duckdb.DuckDBPyConnection, to_ms: int, rounds: int, step: Step) -> None:
    """The first round is a warm-up."""
    sql, name = DAILY_PLAYERS.format(sql_time(FIRST_DAY_MS), sql_time(to_ms)), "exact daily distinct players, ms"
    for turn in range(-1, rounds):
        expected, duck_ms = elapsed_ms(lambda: duck.execute(sql).fetchall())
        for server in rotated(servers, turn):
            with server.resumed():
                rows, milliseconds = galoo_query(server, sql)
            if [count for _, count in rows] != [count for _, count in expected]:
                raise SystemExit(f"{server.name} and DuckDB disagree on the daily players: {rows} and {expected}")
            if turn >= 0:
                step.add(name, server.name, milliseconds)
                step.add("exact daily distinct players / DuckDB", server.name, milliseconds / duck_ms)
        if turn >= 0:
            step.add(name, "DuckDB", duck_ms)


def measure_operations(servers: list[Galoo], generator: LoadGenerator, args: argparse.Namespace, step: Step) -> None:
    for operation in OPERATIONS:
        for turn in range(args.rounds):
            for server in rotated(servers, turn):
                with server.resumed():
                    result = generator.run(server, operation, "-clients=1", *timed(args.seconds, args.seconds / 4))
                if result.failed:
                    raise SystemExit(f"{result.failed} requests to {server.name} failed")
                step.add(f"{operation}, one client, p50, ms", server.name, result.p50_ms)
                step.add(f"{operation}, server CPU, µs/op", server.name, result.server_cpu_us)


def measure_memory(server: Galoo, step: Step) -> None:
    for name, kind in (("RSS", "VmRSS"), ("peak RSS", "VmHWM")):
        step.add(f"{name} / memory_bytes", server.name, server.memory_mib(kind) * 2**20 / MEMORY_BYTES)


def print_steps(steps: list[Step]) -> None:
    first, last = steps[0].values, steps[-1].values
    figures = dict.fromkeys(figure for figure, _ in first)
    rows = [
        [*key, *(spread(step.values[key]) for step in steps), spread(ratios(last[key], first[key]))]
        for figure in figures
        for key in sorted(first)
        if key[0] == figure
    ]
    header = ["figure", "system", *(step.title for step in steps), "last / first"]
    columns = None if len(steps) > 1 else -1
    print_table("Growth. Median (min-max) of the rounds.", header[:columns], [row[:columns] for row in rows])


def benchmark(tools: Tools, args: argparse.Namespace) -> list[Figure]:
    scale = args.scale or (0.02 if args.quick else 1)
    args.seconds = args.seconds or (0.5 if args.quick else 2)
    sizes = [(round(events * scale), round(players * scale)) for events, players in STEPS]
    if sizes[0][1] < 4 * (args.rounds + 1):
        raise SystemExit(f"--scale {scale} leaves only {sizes[0][1]} players")
    steps: list[Step] = []
    with scratch() as folder, contextlib.ExitStack() as stack:
        generator = LoadGenerator(tools, folder, sizes[0][1], min(ACTIVE_PLAYERS, sizes[0][1] // 10))
        counted_players = range(generator.active, generator.active + args.rounds + 1)
        servers = []
        for name, binary in (("galoo", tools.galoo), ("baseline", args.baseline)):
            if binary:
                config = f"memory_bytes = {MEMORY_BYTES}\n{SETTLED}"
                servers.append(stack.enter_context(Galoo(name, folder, binary, config=config)))
                progress(f"{name}: {servers[-1].describe()}")
                servers[-1].pause()
        duck = stack.enter_context(duckdb.connect(config={"temp_directory": f"{folder}/duckdb"}))
        progress(f"DuckDB {duckdb.__version__} reads the same events from Parquet files")
        for index, ((events_before, players_before), (events, players)) in enumerate(pairwise([(0, 0), *sizes])):
            step, path = Step(f"{events:,} events, {players:,} players"), f"{folder}/step{index}.ndjson.zst"
            progress(f"step {index + 1}: {step.title}")
            step.add("bare fdatasync, ms", "disk", tools.fdatasync_ms(folder))
            generator.players = players
            from_ms, to_ms = (FIRST_DAY_MS + n * DAYS_PER_STEP * DAY_MS for n in (index, index + 1))
            export(generator, path, events - events_before, from_ms, to_ms)
            columns = "{player_id: 'VARCHAR', ts_ms: 'BIGINT', event_type: 'VARCHAR'}"
            source = f"read_ndjson('{path}', columns = {columns})"
            rows = f"SELECT player_id, epoch_ms(ts_ms) AS event_time, event_type FROM {source}"
            duck.execute(f"COPY ({rows}) TO '{folder}/step{index}.parquet'")
            duck.execute(f"CREATE OR REPLACE VIEW events AS FROM '{folder}/step*.parquet'")
            for server in rotated(servers, index):
                with server.resumed():
                    generator.load(server, players_before)
                    await_segments(server)
                    grow(server, path, events - events_before, step)
                    count_player_events(server, duck, counted_players, step)
                    measure_disk(server, step)
            daily_players(servers, duck, to_ms, args.rounds, step)
            measure_operations(servers, generator, args, step)
            for server in servers:
                measure_memory(server, step)
            steps.append(step)
            print_steps(steps)
    first, last = steps[0].values, steps[-1].values
    compared = [(operation, (f"{operation}, one client, p50, ms", "galoo")) for operation in OPERATIONS]
    return [Figure(f"{name}, p50, last step / first step", ratios(last[key], first[key])) for name, key in compared]


def parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--baseline", metavar="GALOO", help="a second galoo binary, measured in turns with the first")
    parser.add_argument("--quick", action="store_true", help="default to --scale 0.02 and --seconds 0.5")
    parser.add_argument("--scale", type=positive, help="a factor for the events and players (default: 1)")
    parser.add_argument("--seconds", type=positive, help="length of an operation's run (default: 2)")
    parser.add_argument("--rounds", type=positive_integer, default=3, help="runs of each measurement (default: 3)")
    return parser


def run(tools: Tools) -> list[Figure]:
    return run_from_make(benchmark, parser(), tools)


if __name__ == "__main__":
    run_from_shell(benchmark, parser())
