"""Calls through each backend SDK, beside that language's usual PostgreSQL driver.

Usage on its own, after `.ci/setup callers`: sdks.py GALOO [--galoo-bench PATH] [OPTIONS]

Each of 20,000 players has one cell of about 500 bytes. A read fetches a random player, and a write replaces a random
player's cell. One Galoo node and PostgreSQL both sync before they acknowledge a write. With TLS, both present the same
certificate, which the callers verify, and Galoo also checks an API key.

The SDKs have their default options. The drivers use prepared statements and a pool with one connection per concurrent
call, which does not reset sessions. Calls run in a closed loop, one at a time or 64 at once. Blocking Python uses
threads for that.

A case starts one caller process per system, and warms each up for the length of one run, or of six runs for the JIT
compilers of Node.js and .NET. In every round, the systems then take turns in alternating order, while the other server
is paused. A run follows a further warm-up of a quarter of its length. CPU times cover all threads of the caller, and
all processes of the server. All reads precede the writes, so that every SDK reads the same data.

The callers are in callers/, loadgen/ and galoo-bench, and share this interface:

    CALLER --system=galoo-sdk|postgres --addresses=ADDRESS --workload=read-row|write --clients=N --players=N
           --payloads=FILE

Each line of standard input is the length of a run in seconds. After the run, the caller prints one line such as
{"calls": 5000, "p50_ms": 0.2, "p99_ms": 0.5}, for the calls that completed in time. It exits if a call fails or reads
another player's cell. With TLS, GALOO_CA_CERT names the CA's certificate file, and GALOO_API_KEY contains the key.
"""

import argparse
import contextlib
import itertools
import json
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator, Sequence
from dataclasses import astuple, dataclass
from pathlib import Path

import processes
from harness import Figure, Tools, scratch, table
from load_generator import CHECKOUT, LoadGenerator, names, positive, positive_integer, progress, run_from_make
from peer_servers import CACHE
from rounds import rotated
from store_servers import GAME, SDK_DRIVER, Galoo, Postgres, Server
from tables import print_table, ratios, spread

PLAYERS = 20_000
CLIENTS = (1, 64)
SETTLE_SECONDS_MAX = 60
CALLERS = Path(__file__).resolve().parent / "callers"
DRIVERS = {
    "python": "psycopg",
    "asyncio": "asyncpg",
    "node": "pg",
    "go": "pgx",
    "csharp": "Npgsql",
    "rust": "tokio-postgres",
}
# Their CPU time per call falls by more than half during the first five seconds or 10,000 calls.
JIT_SDKS = ("node", "csharp")
JIT_WARM_UP_RUNS = 6
# The load generator's name for each operation.
WORKLOADS = {"read": "read-row", "write": "write"}
TLS_MODES = {"off": [False], "on": [True], "both": [False, True]}
FULL = {"rounds": 5, "seconds": 3}
QUICK = {"rounds": 3, "seconds": 1}
# Cells are excerpts of this text. Its quotes need escapes in a JSON request, like those of a serialised profile.
PAYLOADS = "".join(
    f'purchase\t{{"item":"sword-{number}","price":{number * 7919 % 1000},"shop":"harbour market"}}\n'
    for number in range(1_000)
)


@dataclass(frozen=True)
class Case:
    is_tls: bool
    operation: str
    sdk: str
    clients: int

    @property
    def name(self) -> str:
        return f"{self.sdk}{', TLS' if self.is_tls else ''}, {self.operation}, {self.clients} at once"

    @property
    def rate_ratio_min(self) -> float:
        if self.clients == 1:
            return 0.45
        return 1.0 if self.sdk == "asyncio" else 0.7


@dataclass(frozen=True)
class Run:
    """One measurement. The CPU times are per call."""

    per_second: float
    p50_ms: float
    p99_ms: float
    caller_cpu_us: float
    server_cpu_us: float


@dataclass(frozen=True)
class Program:
    """The caller of one SDK. The shared options go between `command` and `suffix`."""

    command: Sequence[str]
    suffix: Sequence[str] = ()
    has_driver: bool = True


def build(sdk: str, tools: Tools, generator: LoadGenerator, folder: str) -> Program:
    match sdk:
        case "python" | "asyncio":
            style = "threads" if sdk == "python" else "asyncio"
            source = f"PYTHONPATH={CHECKOUT}/sdk/python/src"
            return Program(["env", source, sys.executable, f"{CALLERS}/caller.py", style])
        case "node":
            return Program(["env", f"NODE_PATH={CACHE}/callers/node_modules", "node", f"{CALLERS}/caller.js"])
        case "go":
            return Program([str(generator.binary), "--active=0"], ["caller"])
        case "csharp":
            output = Path(folder, "csharp")
            subprocess.run([CALLERS / "csharp/build", output], check=True)
            return Program([f"{output}/caller"], has_driver=(output / "Npgsql.dll").exists())
        case _:
            assert sdk == "rust"
            return Program([tools.bench, "caller"])


def selected_sdks(tools: Tools, args: argparse.Namespace) -> list[str]:
    """Returns the SDKs of `--sdks`, or else all that can run."""
    obstacles = {}
    if not tools.bench:
        obstacles["rust"] = "needs --galoo-bench"
    if not (shutil.which("dotnet") or (CACHE / "toolchains/dotnet").exists()):
        obstacles["csharp"] = "needs .NET: run .ci/setup dotnet"
    for sdk, obstacle in obstacles.items():
        if not args.sdks:
            progress(f"skipping {sdk}, which {obstacle}")
        elif sdk in args.sdks:
            raise SystemExit(f"{sdk} {obstacle}")
    return [sdk for sdk in args.sdks or DRIVERS if sdk not in obstacles]


def server_cpu_seconds(server: Server) -> dict[int, float]:
    """Returns the CPU time of each process. Ticks of 10 ms would hide much of the work of PostgreSQL's backends."""
    seconds = {}
    for pid in processes.with_descendants(server.pids):
        with contextlib.suppress(OSError):
            seconds[pid] = processes.precise_cpu_seconds(pid)
    return seconds


class Caller:
    """A running caller of one case on one server."""

    def __init__(self, case: Case, server: Server, process: subprocess.Popen[str]) -> None:
        self.case = case
        self.server = server
        self.process = process

    def call_for(self, seconds: float) -> dict[str, float]:
        assert self.process.stdin and self.process.stdout
        # The missing report shows that the caller has exited.
        with contextlib.suppress(BrokenPipeError):
            os.write(self.process.stdin.fileno(), f"{seconds:.3f}\n".encode())
        line = self.process.stdout.readline()
        if not line:
            raise self.server.failure(f"the caller of {self.case.name} has exited")
        report: dict[str, float] = json.loads(line)
        return report

    def measure(self, seconds: float) -> Run:
        with self.server.resumed():
            # Connections may have expired since the last turn. Reopening them can take all of the first half of the
            # warm-up, and Node.js opens more only once calls follow each other.
            self.call_for(seconds / 8)
            self.call_for(seconds / 8)
            server_before = server_cpu_seconds(self.server)
            caller_before = processes.precise_cpu_seconds(self.process.pid)
            report = self.call_for(seconds)
            caller_cpu = processes.precise_cpu_seconds(self.process.pid) - caller_before
            server_after = server_cpu_seconds(self.server)

        if report["calls"] == 0:
            raise self.server.failure(f"no call of {self.case.name} completed within {seconds:g} s")
        server_cpu = sum(after - server_before.get(pid, 0) for pid, after in server_after.items())
        # Each client's last call ends after the run, but its CPU time is included.
        made = report["calls"] + self.case.clients
        per_second = report["calls"] / seconds
        return Run(per_second, report["p50_ms"], report["p99_ms"], 1e6 * caller_cpu / made, 1e6 * server_cpu / made)


@contextlib.contextmanager
def started(case: Case, program: Program, server: Server, generator: LoadGenerator) -> Iterator[Caller]:
    is_galoo = isinstance(server, Galoo)
    # The Rust SDK uses gRPC, and the others HTTP.
    addresses = server.other_drivers[SDK_DRIVER] if is_galoo and case.sdk != "rust" else server.addresses
    options = [
        f"--system={SDK_DRIVER if is_galoo else server.driver}",
        f"--addresses={addresses[0]}",
        f"--workload={WORKLOADS[case.operation]}",
        f"--clients={case.clients}",
        f"--players={generator.players}",
        f"--payloads={generator.payloads}",
    ]
    command = [*program.command, *options, *program.suffix]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        try:
            yield Caller(case, server, process)
        finally:
            process.kill()


@contextlib.contextmanager
def credentials(galoo: Galoo) -> Iterator[None]:
    """Gives a secure node's CA and a new API key to the programs that start in the block."""
    os.environ["GALOO_API_KEY"] = galoo.command("key", "create", GAME, "--scope", "backend")["key"]
    os.environ["GALOO_CA_CERT"] = str(galoo.cluster.ca_file)
    try:
        yield
    finally:
        del os.environ["GALOO_API_KEY"], os.environ["GALOO_CA_CERT"]


@contextlib.contextmanager
def loaded_servers(tools: Tools, generator: LoadGenerator, is_tls: bool) -> Iterator[list[Server]]:
    """Yields Galoo and PostgreSQL, both paused."""
    with scratch() as folder, contextlib.ExitStack() as stack:
        galoo = stack.enter_context(Galoo("galoo", folder, tools.galoo, is_secure=is_tls))
        postgres = stack.enter_context(Postgres("postgres", folder, galoo.cluster.ca_file))
        servers = [galoo, postgres]
        with credentials(galoo) if is_tls else contextlib.nullcontext():
            generator.call(galoo, "load", driver=SDK_DRIVER)
        generator.call(postgres, "load")

        # A backend's key would not be allowed to compact.
        for server in servers:
            server.settle()
            processes.await_quiet(server.pids, SETTLE_SECONDS_MAX)
            progress(f"{server.name}{' with TLS' if is_tls else ''}: {server.describe()}")
        if is_tls:
            stack.enter_context(credentials(galoo))
        for server in servers:
            server.pause()
        yield servers


def compare(
    case: Case, program: Program, servers: Sequence[Server], generator: LoadGenerator, args: argparse.Namespace
) -> list[list[Run]]:
    """Returns the SDK's runs, and then the driver's if it is installed."""
    with contextlib.ExitStack() as stack:
        runs: dict[Caller, list[Run]] = {}
        for server in servers if program.has_driver else servers[:1]:
            # Connecting, JIT compilation and the first cache misses fall into this warm-up.
            with server.resumed():
                caller = stack.enter_context(started(case, program, server, generator))
                caller.call_for(args.seconds * (JIT_WARM_UP_RUNS if case.sdk in JIT_SDKS else 1))
            runs[caller] = []
        for turn in range(args.rounds):
            for caller in rotated(list(runs), turn):
                runs[caller].append(caller.measure(args.seconds))
    return list(runs.values())


def figures_of(case: Case, sdk: Sequence[Run], driver: Sequence[Run]) -> list[Figure]:
    rate = ratios((run.per_second for run in sdk), (run.per_second for run in driver))
    cpu = ratios((run.caller_cpu_us for run in sdk), (run.caller_cpu_us for run in driver))
    return [
        Figure(f"{case.name}, rate ratio", rate, (">=", case.rate_ratio_min)),
        Figure(f"{case.name}, caller CPU ratio", cpu, ("<=", 2)),
    ]


def print_runs(results: dict[Case, list[list[Run]]], args: argparse.Namespace) -> None:
    rows = []
    for case, sides in results.items():
        for client, runs in zip(("Galoo", DRIVERS[case.sdk]), sides, strict=False):
            columns = zip(*map(astuple, runs), strict=True)
            rows.append([case.name, client, *map(spread, columns)])
    header = ["case", "client", "calls/s", "p50, ms", "p99, ms", "caller CPU, µs/call", "server CPU, µs/call"]
    print_table(f"One node. Median (min-max) of {args.rounds} rounds of {args.seconds:g} s.", header, rows)


def benchmark(tools: Tools, args: argparse.Namespace) -> list[Figure]:
    """Prints the measurements, and returns the ratios of each SDK to its driver."""
    for name, value in (QUICK if args.quick else FULL).items():
        if getattr(args, name) is None:
            setattr(args, name, value)
    sdks = selected_sdks(tools, args)
    operations = [operation for operation in WORKLOADS if operation in (args.operations or WORKLOADS)]
    results: dict[Case, list[list[Run]]] = {}
    with scratch() as folder:
        generator = LoadGenerator(tools, folder, PLAYERS, 0, PAYLOADS)
        programs = {sdk: build(sdk, tools, generator, folder) for sdk in sdks}
        try:
            for is_tls in TLS_MODES[args.tls]:
                with loaded_servers(tools, generator, is_tls) as servers:
                    for operation, sdk, clients in itertools.product(operations, sdks, CLIENTS):
                        case = Case(is_tls, operation, sdk, clients)
                        results[case] = compare(case, programs[sdk], servers, generator, args)
                        rates = (spread(run.per_second for run in runs) for runs in results[case])
                        progress(f"{case.name}: {' beside '.join(rates)} calls/s")
        finally:
            print_runs(results, args)
    return [figure for case, sides in results.items() if len(sides) == 2 for figure in figures_of(case, *sides)]


def parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    for flag, known in {"--sdks": list(DRIVERS), "--operations": list(WORKLOADS)}.items():
        parser.add_argument(flag, type=names(known), action="extend", help=f"some of {','.join(known)}")
    parser.add_argument("--tls", choices=list(TLS_MODES), default="both", help="default: both")
    parser.add_argument("--quick", action="store_true", help=f"use the defaults {QUICK} instead of {FULL}")
    parser.add_argument("--rounds", type=positive_integer, help="runs of each case on each system")
    parser.add_argument("--seconds", type=positive, help="length of a run")
    return parser


def run(tools: Tools) -> list[Figure]:
    return run_from_make(benchmark, parser(), tools)


def main() -> None:
    options = parser()
    options.add_argument("galoo", help="path of the galoo binary")
    options.add_argument("--galoo-bench", metavar="PATH", help="the galoo-bench binary, which is the Rust caller")
    args = options.parse_args()
    # The servers may be paused, so they must be killed on the way out.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    figures = benchmark(Tools(args.galoo, args.galoo_bench, None, None), args)
    sys.exit(1 if figures and table(figures) else 0)


if __name__ == "__main__":
    main()
