"""Runs the nodes and the command line of a released binary, and queries the nodes with psql."""

import contextlib
import json
import os
import select
import signal
import socket
import subprocess
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Self

TIMEOUT_S = 180

# A reopened cluster fixture dials the peer addresses that it has stored until it learns the new ones. Recording on a
# loopback address that nothing else uses, below the test harness's ports, keeps it from reaching an unrelated process.
HOST = "127.71.76.79"
PORTS = iter(range(10_000, 12_000))

Row = list[str | None]


class RecordingError(Exception):
    """The release did not behave as the recorder requires."""


def require(condition: object, message: str) -> None:
    """Raises RecordingError unless the condition is true."""
    if not condition:
        raise RecordingError(message)


def wait_until(description: str, condition: Callable[[], object]) -> None:
    """Polls a condition until it is true, for at most TIMEOUT_S."""
    deadline = time.monotonic() + TIMEOUT_S
    while not condition():
        require(time.monotonic() < deadline, f"timed out waiting until {description}")
        time.sleep(0.1)


def environment(extra: Mapping[str, str] | None = None) -> dict[str, str]:
    """Returns the caller's environment without the variables that configure Galoo or psql, plus `extra`."""
    inherited = {name: value for name, value in os.environ.items() if not name.startswith(("GALOO_", "PG"))}
    return inherited | dict(extra or {})


def execute(
    program: Path | str,
    arguments: Sequence[str],
    stdin: str = "",
    variables: Mapping[str, str] | None = None,
    directory: Path | None = None,
) -> subprocess.CompletedProcess[str]:
    """Runs a program to completion, whatever its exit code."""
    return subprocess.run(
        [program, *arguments],
        input=stdin,
        capture_output=True,
        text=True,
        env=environment(variables),
        cwd=directory,
        timeout=TIMEOUT_S,
        check=False,
    )


def json_lines(text: str) -> list[Any]:
    """Parses output that has one JSON value per line."""
    return [json.loads(line) for line in text.splitlines()]


def read_line(process: subprocess.Popen[bytes]) -> str:
    """Returns the next line that an unbuffered process prints, or "" if it exits or times out."""
    assert process.stdout is not None
    readable, _, _ = select.select([process.stdout], [], [], TIMEOUT_S)
    return process.stdout.readline().decode() if readable else ""


def free_address(host: str = HOST, ports: Iterator[int] = PORTS) -> str:
    """Returns an unused address that no earlier call has returned."""
    for port in ports:
        with socket.socket() as probe:
            try:
                probe.bind((host, port))
            except OSError:
                continue
        return f"{host}:{port}"
    raise RecordingError(f"no free port on {host}")


@dataclass(frozen=True)
class Node:
    """The data directory and the addresses of one node."""

    data: Path
    grpc: str
    pg: str
    http: str


class Deployment:
    """A standalone node or a cluster, with data in `node1`, `node2`, ... Leaving the context kills the nodes."""

    def __init__(
        self, binary: Path, directory: Path, node_count: int, new_address: Callable[[], str] = free_address
    ) -> None:
        directory.mkdir(parents=True, exist_ok=True)
        self.binary = binary.absolute()
        self.directory = directory.absolute()
        self.nodes = [
            Node(self.directory / f"node{number}", new_address(), new_address(), new_address())
            for number in range(1, node_count + 1)
        ]
        # Environment variables of the nodes and of the client commands.
        self.variables: dict[str, str] = {}
        self._processes: list[subprocess.Popen[bytes]] = []

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()

    def start(self, config: Path | None = None) -> None:
        """Starts every node, forms the cluster if it is new, and returns when all nodes serve clients."""
        is_cluster, is_new = len(self.nodes) > 1, not self.nodes[0].data.exists()
        shared = ["--config", str(config)] if config else []
        if is_cluster:
            shared += ["--join", ",".join(node.grpc for node in self.nodes)]
        # A node may need a quorum before it is ready, so none is awaited until all have been started.
        for node in self.nodes:
            addresses = ["--grpc", node.grpc, "--pg", node.pg, "--http", node.http]
            command = [str(self.binary), "server", "--data-dir", str(node.data), *addresses, *shared]
            self._processes.append(self._spawn(node, command))
        if is_cluster and is_new:
            self._await_line("galoo waiting")
            self.galoo("cluster", "init")
        self._await_line("galoo ready")

    def _spawn(self, node: Node, command: list[str]) -> subprocess.Popen[bytes]:
        """Starts a node in the deployment's directory. The kernel kills it when the calling thread ends."""
        with node.data.with_suffix(".log").open("ab") as log:
            return subprocess.Popen(
                ["setpriv", "--pdeathsig", "KILL", *command],
                stdout=subprocess.PIPE,
                stderr=log,
                env=environment(self.variables),
                cwd=self.directory,
                bufsize=0,
            )

    def _await_line(self, prefix: str) -> None:
        for node, process in zip(self.nodes, self._processes, strict=True):
            while not (line := read_line(process)).startswith(prefix):
                require(line, f"a node did not print {prefix!r}:\n{node.data.with_suffix('.log').read_text()}")

    def stop(self) -> None:
        """Shuts the nodes down cleanly, which flushes RocksDB."""
        for process in self._processes:
            process.terminate()
        codes = [process.wait(TIMEOUT_S) for process in self._processes]
        self._processes.clear()
        require(not any(codes), f"the nodes exited with {codes}")

    def kill(self) -> None:
        """Kills the nodes with SIGKILL, so that recent writes exist only in the Raft log."""
        for process in self._processes:
            process.kill()
        for process in self._processes:
            process.wait(TIMEOUT_S)
        self._processes.clear()

    @contextlib.contextmanager
    def suspended(self) -> Iterator[None]:
        """Suspends the nodes with SIGSTOP. Meanwhile their files are as SIGKILL would leave them."""
        for process in self._processes:
            process.send_signal(signal.SIGSTOP)
        for process in self._processes:
            os.waitid(os.P_PID, process.pid, os.WSTOPPED)
        try:
            yield
        finally:
            for process in self._processes:
                process.send_signal(signal.SIGCONT)

    def end(self, node: int, signal_number: int) -> None:
        """Ends one node with a signal. Call `kill` before the next start."""
        self._processes[node].send_signal(signal_number)
        self._processes[node].wait(TIMEOUT_S)

    def galoo(self, *arguments: str, stdin: str = "", password: str = "", node: int = 0) -> list[Any]:
        """Runs a client command with --json against a node. The command must succeed."""
        command = [*arguments, "--json", "--addr", self.nodes[node].grpc]
        result = execute(self.binary, command, stdin, self.variables | {"PGPASSWORD": password})
        require(result.returncode == 0, f"galoo {' '.join(arguments)}: {result.stdout}{result.stderr}")
        return json_lines(result.stdout)

    def psql(self, connection: str, sql: str, node: int = 0) -> list[Row]:
        """Runs one statement through psql. `connection` holds parameters such as `dbname=g user=galoo`."""
        host, port = self.nodes[node].pg.split(":")
        options = ["--no-psqlrc", "--no-password", "--quiet", "--no-align", "--tuples-only", "--set=ON_ERROR_STOP=1"]
        separators = ["--field-separator=\x1f", "--record-separator=\x1e", "--pset=null=\x1d"]
        result = execute("psql", [f"host={host} port={port} {connection}", *options, *separators, "--command", sql])
        require(result.returncode == 0, f"{sql}: {result.stderr}")
        records = result.stdout.removesuffix("\n").split("\x1e") if result.stdout else []
        return [[None if cell == "\x1d" else cell for cell in record.split("\x1f")] for record in records]
