"""The servers and the callers of breadth.py for one size of game and one number of nodes."""

import contextlib
import json
import math
import select
import subprocess
import sys
import time
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import breadth_data
import processes
from breadth_data import PARTS, REDIS_KEYS, Game
from breadth_model import POSTGRES, REDIS, Side
from load_generator import CHECKOUT, progress
from peer_servers import CACHE
from sdks import CALLERS, server_cpu_seconds
from store_servers import GAME, SDK_DRIVER, STRINGS_DRIVER, Galoo, Postgres, Redis, Server

SETTLE_SECONDS_MAX = 30
FILL_SECONDS_MAX = 6
# The time that a caller may take beyond the length of its run.
RESPONSE_SECONDS_MAX = 90
PROGRAMS = {
    "python": ["env", f"PYTHONPATH={CHECKOUT}/sdk/python/src", sys.executable, f"{CALLERS}/calls.py"],
    "node": ["env", f"NODE_PATH={CACHE}/callers/node_modules", "node", f"{CALLERS}/calls.js"],
    "go": [f"{CACHE}/bin/galoo-loadgen", "calls"],
}
# The servers' code reports a failure as SystemExit.
FAILURES = (Exception, SystemExit)


def sql_url(server: Server, game: str = GAME) -> str:
    if isinstance(server, Galoo):
        return f"postgresql://galoo@{server.nodes[0].address('pg')}/{game}?sslmode=disable"
    return server.addresses[0]


def print_addresses(system: str, server: Server, game: str = GAME) -> None:
    if not isinstance(server, Galoo):
        print(f"{system}: pid={server.pids[0]} {server.addresses[0]}", flush=True)
        return
    for node, pid in zip(server.nodes, server.pids, strict=True):
        listeners = (f"{listener}={node.address(listener)}" for listener in node.ports)
        print(f"{system}: pid={pid} game={game}", *listeners, sql_url(server, game), flush=True)


def target(server: Server, client: str) -> dict[str, object]:
    """Returns what a caller needs to reach a server with a kind of client."""
    match server, client:
        case Galoo(), "sdk":
            return {"addresses": server.other_drivers[SDK_DRIVER], "game": GAME}
        case Galoo(), "cli":
            return {"addresses": server.addresses, "game": GAME, "program": server.tools.galoo}
        case Galoo(), "sql" | "sql-text":
            return {"addresses": [sql_url(server)]}
        case Postgres(), "psql":
            return {"addresses": server.addresses, "program": f"{server.bin}/psql"}
        case _, "redis":
            return {"addresses": server.other_drivers[STRINGS_DRIVER]}
        case _:
            return {"addresses": server.addresses}


@dataclass
class Stage:
    """Paused servers, and the callers. Each starts when it is first needed, and ends with `stack`.

    `binaries` has the path for each system that is a Galoo.
    """

    game: Game
    nodes: int
    binaries: Mapping[str, str]
    has_redis_port: bool
    directory: str
    stack: contextlib.ExitStack
    servers: dict[str, Server] = field(default_factory=dict)
    callers: dict[str, subprocess.Popen[str]] = field(default_factory=dict)
    # The pairs of a system and a part that have been tried, with the error of those that failed.
    loaded: dict[tuple[str, str], str | None] = field(default_factory=dict)
    # The systems whose caches `fill_caches` has filled.
    filled: set[str] = field(default_factory=set)

    def create_server(self, system: str) -> Server:
        if system == POSTGRES:
            return Postgres(system, self.directory)
        if system == REDIS:
            return Redis(system, self.directory)
        binary = self.binaries[system]
        return Galoo(
            system, self.directory, binary, self.nodes, has_redis_port=self.has_redis_port, leaderboard_mode=None
        )

    @contextlib.contextmanager
    def resumed(self, system: str) -> Iterator[Server]:
        server = self.servers[system]
        if any(child.poll() is not None for child in server.children):
            raise server.failure("a process has exited")
        try:
            with server.resumed():
                yield server
        except FAILURES:
            server.pause()
            raise

    def prepare(self, system: str, needs: Collection[str]) -> None:
        """Starts a system and loads the parts that it lacks. `require` reports the failures."""
        parts = [part for part in (*PARTS, REDIS_KEYS) if part in needs and (system, part) not in self.loaded]
        if not parts:
            return
        seconds = {}
        try:
            if system not in self.servers:
                self.servers[system] = self.stack.enter_context(self.create_server(system))
                progress(f"{system}: {self.servers[system].describe()}")
            with self.resumed(system) as server:
                for part in parts:
                    began = time.monotonic()
                    self.load(server, part)
                    seconds[part] = time.monotonic() - began

                began = time.monotonic()
                # The few Redis keys are not worth another compaction of all the data.
                if parts != [REDIS_KEYS]:
                    server.settle()
                if isinstance(server, Postgres) and len(server.children) < self.nodes:
                    server.add_standbys(self.nodes - 1)
                processes.await_quiet(server.pids, SETTLE_SECONDS_MAX)
                seconds["compaction"] = time.monotonic() - began
            progress(f"{system}: loaded " + ", ".join(f"{name} {spent:.0f} s" for name, spent in seconds.items()))
        except FAILURES as error:
            self.loaded |= {(system, part): str(error) for part in parts}

    def load(self, server: Server, part: str) -> None:
        try:
            breadth_data.load(server, self.game, part)
            self.loaded[server.name, part] = None
        except FAILURES as error:
            self.loaded[server.name, part] = str(error)

    def require(self, system: str, needs: Collection[str]) -> None:
        for part in needs:
            if error := self.loaded[system, part]:
                raise RuntimeError(f"{system} could not load {part}: {error}")

    def request(self, side: Side, **options: float) -> Any:
        """Sends a request to the side's caller and returns the response. The side's server must be running."""
        if side.caller not in self.callers:
            self.callers[side.caller] = self.stack.enter_context(started(side.caller))
        process = self.callers[side.caller]
        assert process.stdin and process.stdout

        columns = [self.game.column(name) for name in side.arguments]
        request = {"client": side.client, "call": side.call, "columns": columns, "clients": 1, "first": 0, **options}
        line, seconds_max = "", options.get("seconds", 0) + RESPONSE_SECONDS_MAX
        with contextlib.suppress(BrokenPipeError):
            print(json.dumps(request | target(self.servers[side.system], side.client)), file=process.stdin, flush=True)
            if select.select([process.stdout], [], [], seconds_max)[0]:
                line = process.stdout.readline()
        if not line:
            # The next request starts another process.
            self.callers.pop(side.caller).kill()
            raise RuntimeError(f"the {side.caller} caller has exited, or did not respond within {seconds_max:.0f} s")
        response = json.loads(line)
        if "error" in response:
            raise RuntimeError(f"{side.system}: {response['error']}")
        return response

    def run(self, side: Side, **options: float) -> dict[str, float]:
        """Times a side, and adds the server's CPU time per call to the caller's report."""
        server = self.servers[side.system]
        before = server_cpu_seconds(server)
        report: dict[str, float] = self.request(side, **options)
        spent = sum(after - before.get(pid, 0) for pid, after in server_cpu_seconds(server).items())
        # The backends that served psql have exited, so their time is unknown.
        return report | {"cpu_us": math.nan if side.client == "psql" else 1e6 * spent / report["calls"]}

    def fill_caches(self, side: Side, clients: int) -> None:
        """Repeats a read about once per player, unless the side's server has done so before. It must be running."""
        calls, end = 0, time.monotonic() + FILL_SECONDS_MAX
        while side.system not in self.filled and calls < self.game.players and time.monotonic() < end:
            calls += self.request(side, clients=clients, seconds=FILL_SECONDS_MAX / 20, first=calls)["calls"]
        self.filled.add(side.system)

    def arguments(self, side: Side, first: int, count: int) -> list[list[object]]:
        """Returns the arguments of consecutive calls."""
        columns = [json.loads(Path(self.game.column(name)).read_text()) for name in side.arguments]
        return [[column[number % len(column)] for column in columns] for number in range(first, first + count)]


@contextlib.contextmanager
def started(caller: str) -> Iterator[subprocess.Popen[str]]:
    command = PROGRAMS[caller]
    with (
        contextlib.suppress(BrokenPipeError),
        subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process,
    ):
        try:
            yield process
        finally:
            process.kill()
