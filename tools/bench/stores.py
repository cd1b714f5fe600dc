"""Galoo beside PostgreSQL, Redis, Cassandra and Kafka: single operations, mixes, cold reads and a hot player.

Usage: stores.py GALOO GALOO_BENCH [--quick] [--only cold,operations,mixes,hot,points] [--baseline GALOO] ...

One Galoo node runs against PostgreSQL and Redis, and then three nodes against Cassandra and Kafka. The systems of such
a group get the same data set and take turns in rotating order. All but the measured one are paused with SIGSTOP.
loadgen/workload describes the data and the mixes, and loadgen/drivers has the schemas. The part `points` has
servers of its own, and points.py describes it.
"""

import argparse
import contextlib
import math
import statistics
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field, replace

import points
import processes
from harness import Figure, Tools, folder_bytes, scratch
from load_generator import (
    COST_HEADER,
    LATENCY_HEADER,
    LoadGenerator,
    Result,
    costs,
    latencies,
    losses,
    names,
    positive,
    positive_integer,
    progress,
    run_from_make,
    run_from_shell,
    timed,
)
from rounds import rotated
from store_servers import SDK_DRIVER, Cassandra, Galoo, Kafka, Postgres, Redis, Server
from tables import number, print_table, ratios, spread

CLIENTS = 64
JVM_CLIENTS_MIN = 16
# HotSpot optimises a method fully after about 15,000 calls, and three nodes share the requests.
JVM_REQUESTS_MIN = 50_000
PLAYERS_PER_ACTIVE_PLAYER = 50
COLD_READS_MAX = 200
SETTLE_SECONDS_MAX = 60
PLAYER_REQUESTS_PER_SECOND = 100
# The first system of each group is Galoo.
GROUPS = {"one node": ("galoo", "postgres", "redis"), "three nodes": ("galoo3", "cassandra", "kafka")}
PEERS: dict[str, Callable[[str, str], Server]] = {
    "postgres": Postgres,
    "redis": Redis,
    "cassandra": Cassandra,
    "kafka": Kafka,
}


@dataclass(frozen=True)
class Case:
    """A workload of the load generator. `needs` is one of `Server.features`.

    Galoo is called over gRPC, or with `uses_sdk` through the Go SDK, whose writes have idempotency keys.
    """

    name: str
    workload: str
    clients: int = CLIENTS
    needs: str = "database"
    distribution: str = "uniform"
    uses_sdk: bool = False


# The reads come first, while the data is still settled.
OPERATIONS = [
    Case("read-1-client", "read", 1),
    Case("read", "read"),
    Case("newest-settled", "newest", 16),
    Case("range", "range", 16),
    Case("rank", "rank", 4, "economy"),
    Case("newest-fresh", "newest-fresh", 16),
    Case("write", "write", uses_sdk=True),
    Case("trade", "trade", needs="economy"),
    Case("append-1-client", "append", 1, "log"),
    Case("append", "append", needs="log"),
    Case("append-100", "append-100", 16, "log"),
]
MIXES = [
    *(Case(f"ycsb-{letter}", f"ycsb-{letter}", distribution="zipfian") for letter in "abcdef"),
    Case("game-basic", "game-basic", distribution="zipfian"),
    Case("game", "game", needs="economy", distribution="zipfian"),
]
COLD = [Case("read", "read", 1), Case("newest-settled", "newest", 1), Case("range", "range", 1)]
HOT = Case("hot", "hot")

# The results of each round, by system.
Rounds = dict[str, list[Result]]


@dataclass
class Group:
    """Loaded and paused systems that are compared with each other. The first one is Galoo."""

    title: str
    tools: Tools
    folder: str
    generator: LoadGenerator
    servers: list[Server]
    args: argparse.Namespace
    sync_ms: list[float] = field(default_factory=list)

    def selected(self, cases: Sequence[Case]) -> list[Case]:
        supported = [case for case in cases if self.supporting(case)]
        return [case for case in supported if not self.args.operations or case.name in self.args.operations]

    def supporting(self, case: Case) -> list[Server]:
        return [server for server in self.servers if case.needs in server.features]

    def run(self, server: Server, case: Case, seconds: float, *flags: str) -> Result:
        load = [f"-clients={case.clients}", f"-distribution={case.distribution}"]
        load += timed(seconds, self.args.seconds / 4)
        driver = SDK_DRIVER if case.uses_sdk and isinstance(server, Galoo) else None
        with server.resumed():
            return self.generator.run(server, case.workload, *load, *flags, driver=driver)

    def warm_up(self, case: Case) -> Rounds:
        """Runs a closed loop that is not reported, to fill the caches and to let the JVMs compile the workload."""
        results = {}
        for server in self.supporting(case):
            if server.is_jvm:
                with server.resumed():
                    self.warm_up_jvm(server, case, case.distribution)
            results[server.name] = [self.run(server, case, self.args.seconds)]
        return results

    def warm_up_jvm(self, server: Server, case: Case, distribution: str) -> None:
        """Repeats a workload until it has made enough requests, and two runs in a row have gained at most 5%."""
        flags = [f"-clients={max(case.clients, JVM_CLIENTS_MIN)}", f"-distribution={distribution}"]
        rates: list[float] = []
        requests, is_warm = 0, False
        while not is_warm and len(rates) < self.args.jvm_runs:
            result = self.generator.run(server, case.workload, *flags, *timed(self.args.seconds * 2, 0))
            rates.append(result.per_second)
            requests += result.operations
            is_warm = requests >= JVM_REQUESTS_MIN and len(rates) > 2 and max(rates[-2:]) <= max(rates[:-2]) * 1.05
        verdict = "" if is_warm else "; NOT KNOWN TO BE WARM (raise --jvm-runs)"
        progress(f"{case.name}, warm-up of {server.name}, per second: {' '.join(map(number, rates))}{verdict}")

    def turns(self, case: Case) -> Iterator[tuple[int, Server]]:
        for turn in range(self.args.rounds):
            self.sync_ms.append(self.tools.fdatasync_ms(self.folder))
            for server in rotated(self.supporting(case), turn):
                yield turn, server

    def measure(self, case: Case, *flags: str) -> Rounds:
        results: Rounds = {server.name: [] for server in self.supporting(case)}
        for _, server in self.turns(case):
            results[server.name].append(self.run(server, case, self.args.seconds, *flags))
        return results

    def fixed_rate(self, closed: Rounds, share: float) -> float:
        """Returns the rate of an open loop, which is the same for all systems: a share of the slowest one's rate."""
        counts = [statistics.median(result.operations and result.per_second for result in r) for r in closed.values()]
        return float(self.args.rate or max(1, round(min(counts) * share)))

    def print(self, part: str, header: Sequence[str], rows: Sequence[Sequence[str]]) -> None:
        sync = f"A bare fdatasync took {spread(self.sync_ms)} ms."
        print_table(f"{self.title}, {part}. Median (min-max) of {self.args.rounds} rounds. {sync}", header, rows)


def compare(group: Group, part: str, cases: Sequence[Case]) -> list[Figure]:
    """Measures each case in a closed loop for its rate, and in an open loop for its latency."""
    galoo = group.servers[0].name
    figures, closed_rows, open_rows = [], [], []
    try:
        for case in group.selected(cases):
            closed = group.warm_up(case)
            if group.args.mode != "open":
                closed = group.measure(case)
                rates = {name: [result.per_second for result in results] for name, results in closed.items()}
                progress(f"{case.name}, per second: " + ", ".join(f"{n} {spread(r)}" for n, r in rates.items()))
                for name, results in closed.items():
                    paired = ratios(rates[galoo], rates[name]) if name != galoo else []
                    cells = [spread(rates[name]), spread(paired), *costs(results), *latencies(results), losses(results)]
                    closed_rows.append([case.name, str(case.clients), name, *cells])
                    if paired and not any(map(math.isnan, paired)):
                        figures.append(Figure(f"{case.name}, rate of {galoo} / {name}", paired))
            if group.args.mode != "closed" and case.clients > 1:
                rate = group.fixed_rate(closed, 0.5)
                opened = group.measure(case, f"-rate={rate}")
                p99 = ", ".join(f"{name} {latencies(results)[1]}" for name, results in opened.items())
                progress(f"{case.name}, p99 in ms at {number(rate)} per second: {p99}")
                for name, results in opened.items():
                    cells = [*latencies(results), *costs(results), losses(results)]
                    open_rows.append([case.name, number(rate), name, *cells])
    finally:
        lost = "failed / dropped"
        header = ["workload", "clients", "system", "ops/s", f"{galoo} / system", *COST_HEADER, *LATENCY_HEADER, lost]
        group.print(f"{part}, closed loop", header, closed_rows)
        header = ["workload", "ops/s", "system", *LATENCY_HEADER, *COST_HEADER, lost]
        group.print(f"{part}, open loop", header, open_rows)
    return figures


def cold(group: Group) -> list[Figure]:
    """Reads distinct players after a restart and an eviction from the page cache, and then the same players again."""
    cases = group.selected(COLD)
    if not cases:
        return []
    count = min(COLD_READS_MAX, group.generator.active // len(COLD))
    results: dict[tuple[str, str, str], list[Result]] = {}
    disk_kib: dict[tuple[str, str, str], list[float]] = {}
    for turn, server in group.turns(cases[0]):
        with server.resumed():
            server.stop()
            processes.evict_from_page_cache(server.directory)
            began = time.monotonic()
            server.start()
            progress(f"cold, round {turn + 1}: {server.name} restarted in {time.monotonic() - began:.1f} s")
            for case in rotated(cases, turn):
                # Reads of one player warm up the code, but not the data.
                if server.is_jvm:
                    group.warm_up_jvm(server, case, "single")
                group.generator.run(server, case.workload, "-distribution=single", *timed(group.args.seconds / 4, 0))
                processes.evict_from_page_cache(server.directory)
                keys = ["-distribution=distinct", f"-skip={COLD.index(case) * count}", f"-count={count}", "-clients=1"]
                for state in ("cold", "cached"):
                    key, before = (case.name, server.name, state), processes.disk_read_bytes(server.pids)
                    results.setdefault(key, []).append(group.generator.run(server, case.workload, *keys))
                    after = processes.disk_read_bytes(server.pids)
                    read_bytes = math.nan if before is None or after is None else after - before
                    disk_kib.setdefault(key, []).append(read_bytes / 1024 / count)
    rows = [
        [*key, *latencies(results[key]), spread(disk_kib[key]), losses(results[key])]
        for key in sorted(results, key=lambda key: key[0])
    ]
    header = ["workload", "system", "data", "p50, ms", "p99, ms", "disk reads, KiB/op", "failed / dropped"]
    group.print(f"{count} cold reads by one client", header, rows)
    return []


def hot(group: Group) -> list[Figure]:
    """Compares the systems beside a hot player, and then measures Galoo with a rate limit for each player."""
    rate = group.fixed_rate(group.warm_up(HOT), 0.25)
    figures = beside_hot_player(group, rate)
    galoo = group.servers[0]
    assert isinstance(galoo, Galoo)
    with galoo.resumed():
        galoo.stop()
        galoo.configure(f"player_requests_per_second = {PLAYER_REQUESTS_PER_SECOND}\n")
        galoo.start()
    galoo.name += f", {PLAYER_REQUESTS_PER_SECOND}/s per player"
    limited = replace(group, servers=[galoo])
    limited.warm_up(HOT)
    return figures + beside_hot_player(limited, rate)


def beside_hot_player(group: Group, rate: float) -> list[Figure]:
    """Measures the other players at a fixed rate: alone, beside a hot player at that rate, and beside a flood.

    Twice the rate without a hot player shows how much of an increase is due to the load rather than to its skew.
    """
    flood = [f"-hot-clients={CLIENTS}"]
    variants = {
        "none": [f"-rate={rate}"],
        "none, twice the rate": [f"-rate={2 * rate}"],
        "half the load": [f"-rate={rate}", *flood, f"-hot-rate={rate}"],
        "closed-loop flood": [f"-rate={rate}", *flood],
    }
    results: dict[str, Rounds] = {server.name: {name: [] for name in variants} for server in group.supporting(HOT)}
    for turn, server in group.turns(HOT):
        for name in rotated(list(variants), turn):
            result = group.run(server, HOT, group.args.seconds, *variants[name])
            results[server.name][name].append(result)
            progress(f"hot, round {turn + 1}: {server.name}, hot player: {name}, p99 {number(result.p99_ms)} ms")
    figures, rows = [], []
    for system, by_variant in results.items():
        quiet = [result.p99_ms for result in by_variant["none"]]
        for name, others in by_variant.items():
            own = [result.hot for result in others if result.hot]
            paired = ratios((result.p99_ms for result in others), quiet) if name != "none" else []
            hot_cells = [spread(result.per_second for result in own), losses(own) if own else "-"]
            rows.append([system, name, *latencies(others), spread(paired), losses(others), *hot_cells])
            if paired and not any(map(math.isnan, paired)):
                figures.append(Figure(f"{system}, others' p99, {name} / quiet", paired))
    header = ["system", "hot player", "p50, ms", "p99, ms", "p99 / quiet", "failed / dropped"]
    group.print(f"the other players at {number(rate)} ops/s", [*header, "hot ops/s", "hot failed / dropped"], rows)
    return figures


# Cold reads come first, while every system has exactly the loaded data. The last part leaves a rate limit in place.
PARTS: dict[str, Callable[[Group], list[Figure]]] = {
    "cold": cold,
    "operations": lambda group: compare(group, "operations", OPERATIONS),
    "mixes": lambda group: compare(group, "mixes", MIXES),
    "hot": hot,
}


def create_servers(tools: Tools, folder: str, systems: Sequence[str], args: argparse.Namespace) -> Iterator[Server]:
    galoo, *peers = systems
    nodes = 1 if galoo == "galoo" else 3
    yield Galoo(galoo, folder, tools.galoo, nodes)
    if args.baseline:
        yield Galoo(galoo.replace("galoo", "baseline"), folder, args.baseline, nodes)
    yield from (PEERS[name](name, folder) for name in peers if name in args.systems)


def prepare(generator: LoadGenerator, server: Server) -> None:
    progress(f"{server.name}: {server.describe()}")
    began = time.monotonic()
    generator.load(server)
    server.settle()
    processes.await_quiet(server.pids, SETTLE_SECONDS_MAX)
    server.pause()
    mib = folder_bytes(server.directory) / 2**20
    progress(f"{server.name}: loaded and settled in {time.monotonic() - began:.0f} s, {mib:,.0f} MiB on disk with logs")


def benchmark(tools: Tools, args: argparse.Namespace) -> list[Figure]:
    points_rounds = args.rounds or points.ROUNDS
    for name, value in (QUICK if args.quick else FULL).items():
        if getattr(args, name) is None:
            setattr(args, name, value)
    args.systems = args.systems or [system for systems in GROUPS.values() for system in systems]
    if args.players < 2 * PLAYERS_PER_ACTIVE_PLAYER * len(COLD):
        raise SystemExit(f"--players must be at least {2 * PLAYERS_PER_ACTIVE_PLAYER * len(COLD)}")
    active = args.players // PLAYERS_PER_ACTIVE_PLAYER
    parts = [part for name, part in PARTS.items() if not args.only or name in args.only]
    figures = []
    with scratch() as shared:
        generator = LoadGenerator(tools, shared, args.players, active)
        histories = f", and {active:,} of them with 200 events" if parts else ""
        progress(f"data: {args.players:,} players with a cell of 500 bytes{histories}")
        for title, systems in GROUPS.items():
            if not parts or not set(systems) & set(args.systems):
                continue
            with scratch() as folder, contextlib.ExitStack() as stack:
                group = Group(title.capitalize(), tools, folder, generator, [], args)
                for server in create_servers(tools, folder, systems, args):
                    group.servers.append(stack.enter_context(server))
                    prepare(generator, server)
                for part in parts:
                    group.sync_ms.clear()
                    figures += part(group)
        if (not args.only or "points" in args.only) and set(GROUPS["one node"]) & set(args.systems):
            figures += points.benchmark(tools, generator, args, points_rounds)
    return figures


FULL = {"players": 1_000_000, "seconds": 5, "rounds": 3, "jvm_runs": 20, "mode": "both"}
QUICK = {"players": 20_000, "seconds": 1, "rounds": 3, "jvm_runs": 3, "mode": "closed"}


def parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    cases = dict.fromkeys([*(case.name for case in OPERATIONS + MIXES), *points.CASES])
    lists = {
        "--only": ("parts", [*PARTS, "points"]),
        "--systems": ("systems; a peer implies its Galoo", [name for group in GROUPS.values() for name in group]),
        "--operations": ("operations, mixes and cases of points", list(cases)),
    }
    for flag, (meaning, known) in lists.items():
        parser.add_argument(flag, type=names(known), action="extend", help=f"{meaning}: {', '.join(known)}")
    parser.add_argument("--baseline", metavar="GALOO", help="a second galoo binary, measured as another system")
    parser.add_argument("--quick", action="store_true", help=f"use the defaults {QUICK} instead of {FULL}")
    parser.add_argument("--players", type=positive_integer, help="players in the data set")
    parser.add_argument("--seconds", type=positive, help="length of a run, after a warm-up of a quarter of that")
    parser.add_argument("--rounds", type=positive_integer, help=f"runs of each workload; {points.ROUNDS} for points")
    parser.add_argument("--jvm-runs", type=positive_integer, help="limit of a JVM's warm-up runs, each twice --seconds")
    parser.add_argument("--mode", choices=["closed", "open", "both"], help="the loops of operations and mixes")
    parser.add_argument("--rate", type=positive, help="ops/s of open loops; by default derived from the slowest system")
    return parser


def run(tools: Tools) -> list[Figure]:
    return run_from_make(benchmark, parser(), tools)


if __name__ == "__main__":
    run_from_shell(benchmark, parser())
