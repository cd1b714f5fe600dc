"""The part `points` of stores.py: the server's CPU time for single operations on player state, through each client.

One Galoo node is reached over gRPC, through the Go SDK and through its Redis port. All loops are closed, and players
are chosen uniformly. Both sides of a ratio run in the same round, in rotating order, while the other servers are
paused.

The part has servers of its own, without event histories. Its figures therefore do not depend on the other parts, and
its score writes cannot change the ranks that they verify. The leaderboard has the mode `latest`, which like UPDATE and
ZADD accepts every score.
"""

import argparse
import contextlib
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field, replace

import processes
from harness import Figure, Tools, scratch
from load_generator import COST_HEADER, LATENCY_HEADER, LoadGenerator, Result, costs, latencies, losses, progress, timed
from rounds import rotated
from store_servers import SDK_DRIVER, STRINGS_DRIVER, Galoo, Postgres, Redis, Server
from tables import print_table, ratios, spread

ROUNDS = 5
CLIENTS = 64
SETTLE_SECONDS_MAX = 60
GALOO, BASELINE, POSTGRES, REDIS = "galoo", "baseline", "postgres", "redis"
# The field of `Result` for each quantity that can be compared.
QUANTITIES = {"CPU": "server_cpu_us", "rate": "per_second", "p50": "p50_ms"}


@dataclass(frozen=True)
class Case:
    """A workload of the load generator on one system. `driver` is None for the system's usual driver."""

    name: str
    workload: str
    clients: int = CLIENTS
    driver: str | None = None
    system: str = GALOO

    def on(self, system: str) -> Case:
        return replace(self, system=system)

    @property
    def loading_driver(self) -> str | None:
        """The driver that loads the case's data. The SDK uses the same cells as gRPC."""
        return None if self.driver == SDK_DRIVER else self.driver


@dataclass(frozen=True)
class Ratio:
    """A quantity of a case, divided by that of a reference. `limit` is the highest median that meets the goal."""

    quantity: str
    case: Case
    reference: Case
    limit: float | None = None

    def with_baseline(self) -> Ratio:
        """Returns the same ratio for the baseline binary, which has no goal."""
        reference = self.reference.on(BASELINE) if self.reference.system == GALOO else self.reference
        return Ratio(self.quantity, self.case.on(BASELINE), reference)


READ = Case("read", "read")
READ_SDK = Case("read-sdk", "read", driver=SDK_DRIVER)
READ_ALONE = Case("read-1-client", "read", clients=1)
RANK = Case("rank", "rank", clients=4)
WRITE = Case("write", "write")
WRITE_SDK = Case("write-sdk", "write", driver=SDK_DRIVER)
WRITE_ALONE = Case("write-1-client", "write", clients=1)
APPEND_ALONE = Case("append-1-client", "append", clients=1)
TRADE = Case("trade", "trade")
SCORE = Case("score", "score")
GET = Case("redis-get", "read", driver=STRINGS_DRIVER)
SET = Case("redis-set", "write", driver=STRINGS_DRIVER)
# The Redis port's keys change the conditions, so the reference of SET is a case of its own.
WRITE_BESIDE_SET = Case("write-beside-set", "write")

# The cases of a stage share their rounds, and a stage ends before the next one begins. The order matters:
#
# - Reads come first, while the data is still settled.
# - Ranks are verified against the initial scores, so they precede the score writes.
# - The Redis port's keys are loaded last, because Galoo scans them for expired ones in the background.
STAGES = [
    [
        Ratio("CPU", READ, READ.on(POSTGRES), limit=1),
        Ratio("CPU", READ_SDK, READ.on(POSTGRES), limit=1),
        Ratio("CPU", RANK, READ, limit=5),
        *(Ratio("rate", case, READ.on(peer)) for case in (READ, READ_SDK) for peer in (POSTGRES, REDIS)),
    ],
    [Ratio("CPU", READ_ALONE, READ_ALONE.on(POSTGRES), limit=2)],
    [
        Ratio("CPU", WRITE_ALONE, WRITE_ALONE.on(POSTGRES), limit=1.75),
        Ratio("p50", WRITE_ALONE, WRITE_ALONE.on(POSTGRES)),
    ],
    [
        Ratio("CPU", APPEND_ALONE, APPEND_ALONE.on(POSTGRES), limit=1.75),
        Ratio("p50", APPEND_ALONE, APPEND_ALONE.on(POSTGRES)),
    ],
    [
        Ratio("CPU", WRITE, WRITE.on(POSTGRES), limit=1),
        Ratio("CPU", WRITE_SDK, WRITE.on(POSTGRES), limit=1),
        *(Ratio("rate", case, WRITE.on(peer)) for case in (WRITE, WRITE_SDK) for peer in (POSTGRES, REDIS)),
    ],
    [Ratio("CPU", TRADE, TRADE.on(POSTGRES), limit=1)],
    [Ratio("CPU", SCORE, SCORE.on(POSTGRES), limit=1)],
    [Ratio("CPU", GET, GET.on(REDIS), limit=4), Ratio("rate", GET, GET.on(REDIS))],
    [Ratio("CPU", SET, WRITE_BESIDE_SET, limit=1), Ratio("rate", SET, SET.on(REDIS))],
]
# The names for `--operations`. Each also selects the references of its ratios.
CASES = list(dict.fromkeys(ratio.case.name for stage in STAGES for ratio in stage))


def selected(stage: Sequence[Ratio], args: argparse.Namespace) -> list[Ratio]:
    """Returns the ratios of the selected cases. A baseline adds its own ratios, and Galoo's CPU time over its own."""
    chosen = [ratio for ratio in stage if not args.operations or ratio.case.name in args.operations]
    if not args.baseline:
        return chosen
    changes = [Ratio("CPU", case, case.on(BASELINE)) for case in dict.fromkeys(ratio.case for ratio in chosen)]
    return [*chosen, *(ratio.with_baseline() for ratio in chosen), *changes]


def cases_of(stage: Sequence[Ratio], args: argparse.Namespace) -> list[Case]:
    """Returns both sides of the ratios, except for the peers that `--systems` omits."""
    sides = dict.fromkeys(case for ratio in stage for case in (ratio.case, ratio.reference))
    return [case for case in sides if case.system in (GALOO, BASELINE, *args.systems)]


@dataclass
class Comparison:
    """Paused servers and their results. A server is started and loaded when a case first needs it."""

    tools: Tools
    generator: LoadGenerator
    args: argparse.Namespace
    rounds: int
    folder: str
    stack: contextlib.ExitStack
    servers: dict[str, Server] = field(default_factory=dict)
    # Pairs of a system and a loading driver.
    loaded: set[tuple[str, str | None]] = field(default_factory=set)
    # One result per round, for the stages that have ended.
    results: dict[Case, list[Result]] = field(default_factory=dict)
    sync_ms: list[float] = field(default_factory=list)

    def create_server(self, system: str) -> Server:
        if system == POSTGRES:
            return Postgres(system, self.folder)
        if system == REDIS:
            return Redis(system, self.folder)
        binary = self.tools.galoo if system == GALOO else self.args.baseline
        return Galoo(system, self.folder, binary, has_redis_port=True, leaderboard_mode="latest")

    def prepare(self, system: str, driver: str | None) -> None:
        """Starts a system and loads a driver's data, unless that has been done."""
        if system not in self.servers:
            self.servers[system] = self.stack.enter_context(self.create_server(system))
            progress(f"{system}: {self.servers[system].describe()}")
        if (system, driver) in self.loaded:
            return
        server = self.servers[system]
        began = time.monotonic()
        with server.resumed():
            self.generator.call(server, "load", "-active=0", driver=driver)
            server.settle()
            processes.await_quiet(server.pids, SETTLE_SECONDS_MAX)
            # These reads fill the caches. After them, the warm-up at the start of each run is enough.
            self.generator.run(server, "read", f"-clients={CLIENTS}", *timed(self.args.seconds, 0), driver=driver)
        self.loaded.add((system, driver))
        data = "strings" if driver else "players"
        progress(f"{system}: loaded and settled the {data} in {time.monotonic() - began:.0f} s")

    def run(self, case: Case) -> Result:
        server = self.servers[case.system]
        flags = [f"-clients={case.clients}", *timed(self.args.seconds, self.args.seconds / 4)]
        with server.resumed():
            result = self.generator.run(server, case.workload, *flags, driver=case.driver)
        # A ratio of NaN would not count as a missed goal.
        if result.operations == 0:
            raise server.failure(f"no request of {case.name} succeeded")
        return result

    def measure(self, cases: Sequence[Case]) -> None:
        """Runs all rounds of one stage."""
        assert not self.results.keys() & set(cases), "a case in two stages would pair results of different rounds"
        for case in cases:
            self.prepare(case.system, case.loading_driver)

        self.sync_ms.append(self.tools.fdatasync_ms(self.folder))
        results: dict[Case, list[Result]] = {case: [] for case in cases}
        for turn in range(self.rounds):
            for case in rotated(cases, turn):
                results[case].append(self.run(case))
        self.results.update(results)
        for case in cases:
            cpu_us, switches = costs(results[case])
            progress(f"{case.name}, {case.system}: {cpu_us} µs of CPU and {switches} switches per operation")

    def figures(self, wanted: Sequence[Ratio]) -> Iterator[tuple[Ratio, Figure]]:
        """Computes each ratio whose sides have both been measured, round by round."""
        for ratio in wanted:
            case, reference = ratio.case, ratio.reference
            if case not in self.results or reference not in self.results:
                continue
            numerators, denominators = (
                [getattr(result, QUANTITIES[ratio.quantity]) for result in self.results[side]]
                for side in (case, reference)
            )
            divisor = reference.name if reference.system == case.system else reference.system
            name = f"{case.name}, {ratio.quantity} of {case.system} / {divisor}"
            goal = None if ratio.limit is None else ("<=", ratio.limit)
            yield ratio, Figure(name, ratios(numerators, denominators), goal)

    def print(self, wanted: Sequence[Ratio]) -> None:
        method = f"Median (min-max) of {self.rounds} rounds."
        rows = []
        for case, results in self.results.items():
            cells = [spread(result.per_second for result in results), *costs(results), *latencies(results)]
            rows.append([case.name, str(case.clients), case.system, *cells, losses(results)])
        header = ["case", "clients", "system", "ops/s", *COST_HEADER, *LATENCY_HEADER, "failed / dropped"]
        print_table(f"One node, points. {method} A bare fdatasync took {spread(self.sync_ms)} ms.", header, rows)

        cpu_rows, other_rows = [], []
        for ratio, figure in self.figures(wanted):
            cells = [figure.name, spread(figure.values)]
            if ratio.quantity != "CPU":
                other_rows.append(cells)
            elif ratio.limit is None:
                cpu_rows.append([*cells, "-", "-"])
            else:
                cpu_rows.append([*cells, f"{ratio.limit:g}", "missed" if figure.missed() else "met"])
        print_table(f"Ratios of server CPU per operation. {method}", ["figure", "ratio", "limit", "result"], cpu_rows)
        print_table(f"Ratios of rates and latencies. {method}", ["figure", "ratio"], other_rows)


def benchmark(tools: Tools, generator: LoadGenerator, args: argparse.Namespace, rounds: int) -> list[Figure]:
    """Measures the selected cases and prints the tables. `args` has the options of stores.py."""
    stages = [chosen for stage in STAGES if (chosen := selected(stage, args))]
    wanted = [ratio for stage in stages for ratio in stage]
    with scratch() as folder, contextlib.ExitStack() as stack:
        comparison = Comparison(tools, generator, args, rounds, folder, stack)
        try:
            for stage in stages:
                comparison.measure(cases_of(stage, args))
        finally:
            comparison.print(wanted)
        return [figure for _, figure in comparison.figures(wanted)]
