#!/usr/bin/env python3
"""The game metrics of the reference game, while events arrive, are corrected and are erased.

Each measurement starts one node with default settings on a copy of the same history: 60 days in eight shards,
compacted, with the game metrics and their summaries. Live events arrive over HTTP, in batches of 20 events of
one player. Exits with 1 if a median misses its goal. The parts are:

live      The latency of the queries of the console's overview beside live events, erasures and corrections. The queries
          run one at a time, every three seconds at most, and accept the console's staleness. Afterwards the metrics
          must equal DuckDB's. The goals are relative to the baseline's daily actives at rest.
players   The node's CPU time for a query, and for a deletion until the node is idle, with a tenth of the players and
          with all. A query runs after a write to the shards, and then again. A shard's first deletion also rewrites its
          files, so it is reported separately.
erasures  The bytes that the node writes for many erasures, until none is pending, and for one erasure in each shard.
cpu       The node's CPU use for live events without queries, beside the baseline's.
"""

import argparse
import contextlib
import os
import shutil
import signal
import statistics
import sys
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path

import dashboards_oracle
import soak_dashboard
from dashboards_traffic import Session, Traffic, forget, stamped
from game_metrics import IDLE_SECONDS, await_summaries
from harness import Figure, Node, Tools, ask, create_game, node, psql, scratch, table, wait_until
from load_generator import names, positive, positive_integer, progress, run_from_make
from processes import await_idle, precise_cpu_seconds, written_bytes
from reference_game import BATCH_EVENTS, GAME, generate, pieces, post
from rounds import ratio, rotated
from soak_http import Client

METRICS = """CREATE GAME METRICS WITH (platform = 'platform', build = 'build', country = 'country', price = 'price',
    item = 'item', level = 'level', score = 'score', funnel = 'login, level_start, purchase')"""
SECONDS = {"live": 900, "erasures": 600, "cpu": 300}
# The period of the overview's fastest panels, from console/src/overview/page.tsx.
REFRESH_SECONDS = 3
QUERY_REPEATS = 10
# The players of 24 batches are in nearly all shards.
BATCHES_PER_WRITE = 24
# A shard starts a rewrite at most every 15 minutes.
PENDING_SECONDS_MAX, PENDING_POLL_SECONDS = 3_600, 5

SUBTRACTED = """CREATE ROLLUP hourly AS
    SELECT time_bucket('1 hour', event_time) AS hour, event_type, count(*) AS events FROM events GROUP BY 1, 2"""
# The events of a session that a deletion selects, and its goal. The distinct players of a level cannot be subtracted.
DELETIONS = {
    "deletion": ("event_type LIKE 'action%'", ("<=", 2.0)),
    "deletion of level events": ("event_type LIKE 'level%'", None),
}


class Histories:
    """Loads each history once, and starts nodes on copies of it."""

    def __init__(self, tools: Tools, directory: Path) -> None:
        self.tools, self.directory = tools, directory
        self.end_ms = time.time_ns() // 1_000_000
        self.loaded: dict[tuple[Tools, int], Path] = {}

    def lines(self, sessions_per_day: int) -> Iterator[bytes]:
        return generate(self.tools, f"--sessions={sessions_per_day}", f"--end-ms={self.end_ms}")

    def load(self, tools: Tools, sessions_per_day: int) -> Path:
        directory = self.directory / f"history-{len(self.loaded)}"
        directory.mkdir()
        progress(f"loading {sessions_per_day:,} sessions per day into {tools.galoo}")
        with node(tools, directory) as server:
            create_game(tools, [server], GAME, shards=8, replicas=1)
            for piece in pieces(self.lines(sessions_per_day), directory):
                ask(tools, [server], "import", "--game", GAME, piece)
            psql(server.pg, GAME, METRICS)
            ask(tools, [server], "compact", "--game", GAME)
            await_summaries(server, GAME)
        return directory

    @contextlib.contextmanager
    def node(self, tools: Tools, sessions_per_day: int) -> Iterator[Node]:
        key = (tools, sessions_per_day)
        if key not in self.loaded:
            self.loaded[key] = self.load(*key)
        with scratch() as directory:
            shutil.copytree(self.loaded[key], directory, dirs_exist_ok=True)
            # Writing the copy back would slow the node's syncs.
            os.sync()
            with node(tools, directory) as server:
                psql(server.pg, GAME, "SELECT count(*) FROM daily_players")
                await_rest(server)
                yield server


def await_rest(server: Node) -> None:
    await_idle([server.process.pid], IDLE_SECONDS)


def cpu_ms(server: Node) -> float:
    return precise_cpu_seconds(server.process.pid) * 1_000


def latency_ms(client: Client, sql: str, max_staleness_ms: int | None = None) -> float:
    started = time.perf_counter()
    client.sql(sql, max_staleness_ms)
    return (time.perf_counter() - started) * 1_000


def overview() -> dict[str, str]:
    """Returns the overview's statements for the game metrics, as in console/src/overview/queries.ts."""
    day_end = (int(time.time()) // soak_dashboard.DAY_SECONDS + 1) * soak_dashboard.DAY_SECONDS
    span = 30 * soak_dashboard.DAY_SECONDS
    minute_end = (int(time.time()) // 60 + 1) * 60
    statements = soak_dashboard.statements()
    statements["online now"] = """SELECT coalesce(sum(players_of_5_minutes), 0) AS players FROM metric_minutes
        WHERE minute > now() - interval '1 minute' AND minute <= now()"""
    charts = {"concurrent players": ("players", 1, minute_end - 3600), "events": ("events", 360, day_end - span)}
    for name, (column, minutes, start) in charts.items():
        statements[name] = f"""SELECT time_bucket_gapfill('{minutes} minutes', minute) AS time,
                coalesce(sum({column}), 0) AS {column}
            FROM metric_minutes WHERE {soak_dashboard.within("minute", start, minute_end)} GROUP BY 1 ORDER BY 1"""
    for suffix, end in {"": day_end, " before": day_end - span}.items():
        by_day = f"FROM daily_segments WHERE {soak_dashboard.within('day', end - span, end)} GROUP BY 1 ORDER BY 1"
        statements[f"active players{suffix}"] = f"""SELECT day, sum(players) AS daily,
            sum(players_of_30_days) AS monthly, sum(new_players) AS new {by_day}"""
        statements[f"revenue{suffix}"] = f"""SELECT day, sum(revenue) AS revenue, sum(players) AS players,
            sum(payers) AS payers, sum(unconverted) AS unconverted {by_day}"""
        statements[f"sessions{suffix}"] = f"""SELECT day, sessions, seconds / 3600 AS hours FROM daily_sessions
            WHERE {soak_dashboard.within("day", end - span, end)} ORDER BY day"""
    shares = ", ".join(
        f"100.0 * sum(retained_{day}) / sum(players) FILTER (WHERE retained_{day} IS NOT NULL) AS day_{day}"
        for day in dashboards_oracle.RETENTION_DAYS
    )
    statements["retention"] = f"""SELECT cohort, sum(players) AS new_players, {shares}
        FROM cohort_segments WHERE {soak_dashboard.within("cohort", day_end - span, day_end)} GROUP BY 1 ORDER BY 1"""
    return statements


def actives_at_rest(name: str, server: Node) -> Figure:
    with Client(server) as client:
        # The first query fills the caches.
        return Figure(name, [latency_ms(client, overview()["active players"]) for _ in range(1 + QUERY_REPEATS)][1:])


def best_sessions(server: Node, count: int) -> list[Session]:
    """Returns the sessions with the best scores, one per player, so that changing them affects the top ten."""
    with Client(server) as client:
        rows = client.sql(f"""SELECT player_id, first_value(session_id ORDER BY score DESC, session_id)
            FROM events WHERE event_type = 'level_complete'
            GROUP BY 1 ORDER BY max(score) DESC, 1 LIMIT {count}""")
    return [Session(*row) for row in rows]


def rate_figure(name: str, rates: list[float], rate: int) -> Figure:
    return Figure(f"{name}, events/s", rates, (">=", 0.99 * rate))


def live(histories: Histories, args: argparse.Namespace) -> Iterator[Figure]:
    tools, seconds = histories.tools, args.seconds or SECONDS["live"]
    goal = None
    if args.baseline:
        with histories.node(args.baseline, args.sessions) as server:
            rest = actives_at_rest("live, actives at rest, baseline, ms", server)
        goal = ("<=", round(3 * statistics.median(rest.values), 1))
        yield rest

    traffic = Traffic.prepare(tools, args.rate, seconds)
    latencies_ms: dict[str, list[float]] = defaultdict(list)
    with histories.node(tools, args.sessions) as server:
        yield actives_at_rest("live, actives at rest, ms", server)
        targets = best_sessions(server, round(seconds / args.erasure_seconds + seconds / args.correction_seconds))
        traffic.add_changes(iter(targets), args.erasure_seconds, args.correction_seconds)

        def watch(stopped: threading.Event) -> None:
            with Client(server) as client:
                while not stopped.is_set():
                    due = time.monotonic() + REFRESH_SECONDS
                    for name, sql in overview().items():
                        latencies_ms[name].append(latency_ms(client, sql, soak_dashboard.STALENESS_MS))
                    stopped.wait(max(0, due - time.monotonic()))

        progress(f"live: {len(traffic.batches):,} batches and {len(traffic.changes)} changes in {seconds:g} s")
        yield rate_figure("live", [traffic.send(tools, server, watch)], args.rate)
        for name, values in latencies_ms.items():
            yield Figure(f"live, {name}, ms", values)
            yield Figure(f"live, {name}, p95, ms", [sorted(values)[int(0.95 * len(values))]], goal)

        # The node may still overlay the last changes now, and has applied them when DuckDB has finished.
        with Client(server) as client:
            results = {"directly after the load": dashboards_oracle.actual(client)}
        expected = dashboards_oracle.expected(histories.lines(args.sessions), traffic, histories.directory)
        await_rest(server)
        with Client(server) as client:
            results["at rest"] = dashboards_oracle.actual(client)
        failures = [
            f"{difference} ({moment})"
            for moment, actual in results.items()
            for difference in dashboards_oracle.differences(actual, expected)
        ]
        if failures:
            raise SystemExit("\n".join(failures))
        progress(f"live: equal to DuckDB: {', '.join(expected)}")


def query_costs(server: Node, batches: Sequence[bytes], rounds: int) -> Iterator[tuple[str, float]]:
    """Yields each round's median CPU time of each query, in milliseconds."""
    writes = (batches[first : first + BATCHES_PER_WRITE] for first in range(0, len(batches), BATCHES_PER_WRITE))
    with Client(server) as client:
        for _ in range(rounds):
            samples: dict[str, list[float]] = defaultdict(list)
            for _ in range(QUERY_REPEATS):
                post(server.http, (stamped(body, time.time()) for body in next(writes)))
                for name in ("active players", "funnel", "best scores"):
                    for case in (name, f"{name} again"):
                        before_ms = cpu_ms(server)
                        client.sql(overview()[name])
                        samples[case].append(cpu_ms(server) - before_ms)
            yield from ((case, statistics.median(values)) for case, values in samples.items())


def deletion_costs(server: Node, rounds: int) -> Iterator[tuple[str, float]]:
    """Yields the CPU time of each deletion in milliseconds, without the CPU time that an idle node needs meanwhile."""
    psql(server.pg, GAME, SUBTRACTED)
    await_summaries(server, GAME)

    # All deletions are of one player, so only the first finds a shard that has not just been rewritten.
    with Client(server) as client:
        rows = client.sql("""SELECT DISTINCT player_id, session_id FROM events WHERE event_type = 'level_start'
            AND player_id = (SELECT player_id FROM player_lifetimes ORDER BY events DESC, 1 LIMIT 1) ORDER BY 2""")
    if len(rows) <= rounds:
        raise SystemExit(f"the most active player has {len(rows)} sessions; use fewer rounds than that")
    first, *later = (Session(*row).condition() for row in rows[: 1 + rounds])
    cases = [(name, f"{session} AND {events}") for session in later for name, (events, _) in DELETIONS.items()]

    def cpu_until_idle(action: Callable[[], object]) -> tuple[float, float]:
        before_ms, started = cpu_ms(server), time.monotonic()
        action()
        await_rest(server)
        return cpu_ms(server) - before_ms, time.monotonic() - started

    await_rest(server)
    idle_ms, idle_seconds = cpu_until_idle(lambda: None)
    for name, condition in [("first deletion", first), *cases]:
        sql = f"DELETE FROM events WHERE {condition}"
        busy_ms, seconds = cpu_until_idle(partial(psql, server.pg, GAME, sql))
        yield name, busy_ms - idle_ms * seconds / idle_seconds


def players(histories: Histories, args: argparse.Namespace) -> Iterator[Figure]:
    tools = histories.tools
    writes = Traffic.prepare(tools, BATCHES_PER_WRITE * BATCH_EVENTS, args.rounds * QUERY_REPEATS).batches
    sizes = {"N": max(1, args.sessions // 10), "10 N": args.sessions}
    costs: dict[str, dict[str, list[float]]] = defaultdict(lambda: defaultdict(list))
    for size, sessions_per_day in sizes.items():
        with histories.node(tools, sessions_per_day) as server:
            yield Figure(f"players, {size}", [int(psql(server.pg, GAME, "SELECT sum(players) FROM retention"))])
            for name, cost_ms in deletion_costs(server, args.rounds):
                costs[name][size].append(cost_ms)
            for name, cost_ms in query_costs(server, writes, args.rounds):
                costs[name][size].append(cost_ms)

    goals = {"first deletion": None} | {name: goal for name, (_, goal) in DELETIONS.items()}
    for name, by_size in costs.items():
        few, many = (Figure(f"players, {name}, {size}, CPU ms", by_size[size]) for size in sizes)
        yield from (few, many, ratio(f"players, {name}, 10 N / N", many, few, goals.get(name, ("<=", 2.0))))


def erase(tools: Tools, server: Node, targets: Sequence[str], seconds: float) -> tuple[float, list[str]]:
    """Erases players evenly over a time. Returns the MB written until none is pending, and one of them per shard."""
    before, started = written_bytes(server.process.pid), time.monotonic()
    by_shard = {}
    for number, player in enumerate(targets):
        time.sleep(max(0, started + number * seconds / len(targets) - time.monotonic()))
        by_shard[forget(tools, server, player)] = player

    def is_done() -> bool:
        time.sleep(PENDING_POLL_SECONDS)
        return not ask(tools, [server], "forget", "--game", GAME, "--pending")

    wait_until(is_done, PENDING_SECONDS_MAX, "no erasure is pending")
    progress(f"erasures: {len(targets)} in {len(by_shard)} shards took {time.monotonic() - started:.0f} s")
    return (written_bytes(server.process.pid) - before) / 1e6, list(by_shard.values())


def erasures(histories: Histories, args: argparse.Namespace) -> Iterator[Figure]:
    tools = histories.tools
    many, single = Figure(f"erasures, {args.erasures}, MB written"), Figure("erasures, one per shard, MB written")
    for _ in range(args.rounds):
        with histories.node(tools, args.sessions) as server:
            targets = [session.player for session in best_sessions(server, args.erasures)]
            written_mb, one_per_shard = erase(tools, server, targets, args.seconds or SECONDS["erasures"])
            many.values.append(written_mb)
        with histories.node(tools, args.sessions) as server:
            single.values.append(erase(tools, server, one_per_shard, 0)[0])
    yield from (many, single, ratio(f"erasures, {args.erasures} / one per shard", many, single, ("<=", 3.0)))


def cpu(histories: Histories, args: argparse.Namespace) -> Iterator[Figure]:
    traffic = Traffic.prepare(histories.tools, args.rate, args.seconds or SECONDS["cpu"])
    events = len(traffic.batches) * BATCH_EVENTS
    binaries = {"Galoo": histories.tools} | ({"baseline": args.baseline} if args.baseline else {})
    rates = {name: rate_figure(f"cpu, {name}", [], args.rate) for name in binaries}
    cores = {name: Figure(f"cpu, {name}, cores") for name in binaries}
    # A node that falls behind would look cheap during the load.
    totals = {name: Figure(f"cpu, {name}, until idle, µs per event") for name in binaries}
    for turn in range(args.rounds):
        for name in rotated(list(binaries), turn):
            with histories.node(binaries[name], args.sessions) as server:
                before_ms = cpu_ms(server)
                rate = traffic.send(binaries[name], server)
                rates[name].values.append(rate)
                cores[name].values.append((cpu_ms(server) - before_ms) / 1_000 * rate / events)
                await_rest(server)
                totals[name].values.append((cpu_ms(server) - before_ms) * 1_000 / events)
        progress(f"cpu: round {turn + 1} of {args.rounds}")
    yield from (*rates.values(), *cores.values(), *totals.values())
    if args.baseline:
        yield ratio("cpu, Galoo / baseline", cores["Galoo"], cores["baseline"], ("<=", 0.5))
        yield ratio("cpu, Galoo / baseline, until idle", totals["Galoo"], totals["baseline"], None)


PARTS = {"live": live, "players": players, "erasures": erasures, "cpu": cpu}


def benchmark(tools: Tools, args: argparse.Namespace) -> list[Figure]:
    """Prints a table after each part, also if it fails. Returns the figures that have a goal."""
    judged = []
    with scratch() as directory:
        histories = Histories(tools, Path(directory))
        for part in args.only:
            figures: list[Figure] = []
            try:
                figures.extend(PARTS[part](histories, args))
            finally:
                table(figures)
            judged += [figure for figure in figures if figure.goal]
    return judged


def options() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("--baseline", type=lambda path: Tools(path, None, None, None), help="path of another galoo binary")
    add("--only", type=names(list(PARTS)), default=list(PARTS), help="parts, separated by commas")
    add("--sessions", type=positive_integer, default=4_000, help="per day of history, of 40 events (%(default)s)")
    add("--rate", type=positive_integer, default=5_000, help="live events per second (%(default)s)")
    add("--seconds", type=positive, help=f"duration of a measurement ({SECONDS})")
    add("--rounds", type=positive_integer, default=3, help="rounds of all parts but live (%(default)s)")
    add("--erasure-seconds", type=positive, default=10, help="time between erasures in live (%(default)s)")
    add("--correction-seconds", type=positive, default=60, help="time between corrections in live (%(default)s)")
    add("--erasures", type=positive_integer, default=100, help="number of erasures in erasures (%(default)s)")
    return parser


def run(tools: Tools) -> list[Figure]:
    return run_from_make(benchmark, options(), tools)


def main() -> None:
    parser = options()
    parser.add_argument("galoo", help="path of the galoo binary")
    parser.add_argument("galoo_workload", help="path of the galoo-workload binary")
    args = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    figures = benchmark(Tools(args.galoo, None, args.galoo_workload, None), args)
    sys.exit(1 if any(figure.missed() for figure in figures) else 0)


if __name__ == "__main__":
    main()
