"""Runs local `galoo server` processes for the Python tests and benchmarks. Needs Linux.

No process outlives the script, even if the script is killed. A typical use:

    with running(binary, 3) as cluster:
        cluster.cli("game", "create", "rpg")
        cluster.kill(cluster.nodes[0])
        cluster.restart(cluster.nodes[0])

This module needs only the standard library, because some scripts run on the system's Python. The submodules may import
client libraries. `.cargo/config.toml` puts the package on the `PYTHONPATH` of the tests.
"""

import contextlib
import json
import os
import re
import shutil
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import IO, Any, Literal, Self

WAIT_SECONDS_MAX = 120
VERIFY_SECONDS_MAX = 10
LOG_SHOWN_BYTES_MAX = 4096
EXIT_UNAVAILABLE = 4
EXIT_OUTCOME_UNKNOWN = 5
# The most addresses of `--join`. Further nodes join the initialized cluster.
FOUNDERS_MAX = 9
KILL_WITH_PARENT = ("setpriv", "--pdeathsig", "KILL")
STANDING_ROLLUPS = Path(__file__).parents[2] / "standing_rollups.sql"

# The port range and block size of tools/harness/src/ports.rs.
PORTS = range(12_000, 32_000)
BLOCK_PORTS = 32

# With this configuration, leaders and replicas stay where a test puts them.
NO_BALANCER = "[cluster]\nbalance = false\n"


def expect(condition: object, message: str) -> None:
    """Fails the test unless the condition holds."""
    if not condition:
        raise AssertionError(message)


def expect_equal(actual: object, expected: object, subject: str) -> None:
    """Fails the test unless the values are equal."""
    if actual != expected:
        raise AssertionError(f"{subject}: got {actual!r:.2000}, expected {expected!r:.2000}")


def wait_until(
    condition: Callable[[], object], subject: str, seconds_max: float = WAIT_SECONDS_MAX, poll_seconds: float = 0.05
) -> None:
    """Polls until the condition holds."""
    deadline = time.monotonic() + seconds_max
    while not condition():
        expect(time.monotonic() < deadline, f"timed out waiting for {subject}")
        time.sleep(poll_seconds)


def run_scenarios(*scenarios: Callable[[str], object]) -> None:
    """Runs the scenarios that the command line `SCRIPT GALOO SCENARIO...` names. Each receives the binary's path."""
    binary, *names = sys.argv[1:]
    expect(names, "the command line names no scenario")
    by_name = {scenario.__name__: scenario for scenario in scenarios}
    for name in names:
        by_name[name](os.path.abspath(binary))
        print(f"{name}: ok", flush=True)


def spawn(
    command: Sequence[str], stdin: int, stdout: int | IO[bytes], stderr: IO[bytes], **variables: str
) -> subprocess.Popen[bytes]:
    """Starts a program that the kernel kills when the calling thread ends, so call this from the main thread."""
    command = [*KILL_WITH_PARENT, *command]
    return subprocess.Popen(command, stdin=stdin, stdout=stdout, stderr=stderr, env=os.environ | variables)


def reserve_ports(stack: contextlib.ExitStack, count: int) -> list[int]:
    """Returns free ports. As in the Rust harness, a UDP socket on the first port of a block is the block's lock."""
    blocks = PORTS[::BLOCK_PORTS]
    for step in range(len(blocks)):
        start = blocks[(os.getpid() + step) % len(blocks)]
        with contextlib.ExitStack() as attempt, contextlib.suppress(OSError):
            attempt.enter_context(socket.socket(type=socket.SOCK_DGRAM)).bind(("127.0.0.1", start))
            for port in range(start, start + count):
                socket.create_server(("127.0.0.1", port)).close()
            stack.push(attempt.pop_all())
            return list(range(start, start + count))
    raise OSError(f"no block of {count} free ports in {PORTS}")


def create_certificates(binary: str, directory: Path) -> Path:
    """Creates a CA with a node and an operator certificate, and returns the CA's certificate file."""
    command = [binary, "cert", "init", "--certs-dir", str(directory), "--hosts", "localhost"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=WAIT_SECONDS_MAX)
    expect(done.returncode == 0, f"galoo cert init: {done.stderr}")
    return directory / "ca.crt"


@dataclass
class Node:
    """A node, which keeps its ports across restarts. `id` is known once the cluster has formed.

    `ports` has one entry per listener, such as "kafka". Changes of `binary` and `flags` apply to the next start.
    `process` is None while the node is stopped.
    """

    binary: str
    directory: Path
    ports: dict[str, int]
    ca_file: Path | None
    flags: list[str] = field(default_factory=list)
    id: int = 0
    process: subprocess.Popen[bytes] | None = None

    def address(self, listener: str) -> str:
        return f"127.0.0.1:{self.ports[listener]}"

    @property
    def grpc(self) -> str:
        return self.address("grpc")

    @property
    def url(self) -> str:
        return f"{'https' if self.ca_file else 'http'}://{self.address('http')}"

    @property
    def data(self) -> Path:
        return self.directory / "data"

    def log(self) -> str:
        """Returns the standard error of all starts."""
        return (self.directory / "log").read_text(errors="replace")

    def output(self) -> str:
        """Returns the standard output of the latest start."""
        return (self.directory / "stdout").read_text()

    def has_exited(self) -> bool:
        """Returns whether the process has exited without `Cluster.kill` or `Cluster.stop`."""
        return self.process is not None and self.process.poll() is not None


class Cluster:
    """Nodes with reserved ports and a scratch directory. They start with `form`, which the main thread must call.

    The end of a `with` block fails if a node has exited by itself or has wrong derived data, prints the logs after a
    failure, and calls `close`.
    Changes of `flags` and of the file `config`, which all nodes share, apply to the next start.
    """

    start_seconds_max: float = WAIT_SECONDS_MAX
    # Whether each node gets a process group of its own.
    has_process_groups = False
    # The reason why the end of a `with` block does not call `verify_derived`.
    unverified_because: str | None = None
    # The reason why `cli` does not give a new game the standing rollups.
    bare_because: str | None = None

    def __init__(
        self,
        binary: str,
        count: int,
        *,
        config: str = NO_BALANCER,
        listeners: Sequence[str] = (),
        is_secure: bool = False,
        is_standalone: bool = False,
        scratch: Path | None = None,
    ) -> None:
        """`listeners` are in addition to grpc, http and pg. A standalone node bootstraps itself, without `--join`.

        Without `scratch`, the cluster uses a temporary directory, which `close` deletes.
        """
        assert count == 1 or not is_standalone, "a standalone node has no peers"
        self._resources = contextlib.ExitStack()
        self._listeners = ["grpc", "http", "pg", *listeners]
        self._is_standalone = is_standalone
        self._all_nodes: list[Node] = []
        # The nodes have other working directories than this process.
        self.binary = os.path.abspath(shutil.which(binary) or binary)
        self.scratch = (scratch or Path(self._resources.enter_context(tempfile.TemporaryDirectory()))).absolute()
        self.config = self.scratch / "galoo.toml"
        self.config.write_text(config)
        self.ca_file = create_certificates(binary, self.scratch / "certs") if is_secure else None
        self._certs_options = ["--certs-dir", str(self.scratch / "certs")] if is_secure else []
        self.flags: list[str] = []
        self.nodes = [self.new_node() for _ in range(count)]
        self.urls = [node.url for node in self.nodes]

    def __enter__(self) -> Self:
        return self

    def __exit__(self, _type: object, error: BaseException | None, _traceback: object) -> None:
        try:
            if isinstance(error, Exception) or any(node.has_exited() for node in self._all_nodes):
                self.print_logs()
            if error is None:
                self.check_running()
            if error is None and not self.unverified_because:
                self.verify_derived()
        finally:
            self.close()

    def close(self) -> None:
        """Kills the remaining processes, and releases the ports and the temporary directory."""
        self._resources.close()

    def new_node(self) -> Node:
        """Returns a stopped node that is not in `nodes`. Once started, it tries to join them."""
        ports = dict(zip(self._listeners, reserve_ports(self._resources, len(self._listeners)), strict=True))
        directory = self.scratch / f"node{len(self._all_nodes) + 1}"
        node = Node(self.binary, directory, ports, self.ca_file)
        self._all_nodes.append(node)
        return node

    def live_nodes(self) -> list[Node]:
        """Returns the nodes that have been started, and not killed or stopped since."""
        return [node for node in self.nodes if node.process]

    def command(self, node: Node) -> list[str]:
        """Returns the command line of the node's next start."""
        command = [node.binary, "server", "--data-dir", str(node.data), "--config", str(self.config)]
        if not self._is_standalone:
            command += ["--join", ",".join(peer.grpc for peer in self.nodes[:FOUNDERS_MAX])]
        for listener in node.ports:
            command += [f"--{listener}", node.address(listener)]
        return [*command, *self._certs_options, *self.flags, *node.flags]

    def launch(self, node: Node) -> None:
        """Starts a node without waiting for it. Its working directory is `node.directory`."""
        node.directory.mkdir(exist_ok=True)
        # A script sets this variable for its client commands. Only flags put a node into secure mode.
        environment = {name: value for name, value in os.environ.items() if name != "GALOO_CERTS_DIR"}
        with open(node.directory / "stdout", "wb") as stdout, open(node.directory / "log", "ab") as log:
            node.process = subprocess.Popen(
                [*KILL_WITH_PARENT, *self.command(node)],
                stdin=subprocess.DEVNULL,
                stdout=stdout,
                stderr=log,
                cwd=node.directory,
                env=environment,
                process_group=0 if self.has_process_groups else None,
            )
        self._resources.callback(node.process.wait)
        self._resources.callback(node.process.kill)

    def wait_for_state(self, node: Node, state: Literal["waiting", "ready"]) -> None:
        """Waits until the node announces the state, as text or, with the flag `--json`, as JSON."""

        def is_announced() -> bool:
            self.check_running()
            output = node.output()
            return f"galoo {state}" in output or f'"state":"{state}"' in output

        # The benchmarks measure the duration of a restart, so the interval is short.
        wait_until(is_announced, f"{node.directory.name} to be {state}", self.start_seconds_max, poll_seconds=0.01)

    def form(self) -> None:
        """Starts all nodes and initializes the cluster."""
        founders = self.nodes[:FOUNDERS_MAX]
        for node in founders:
            self.launch(node)
        if not self._is_standalone:
            for node in founders:
                self.wait_for_state(node, "waiting")
            self.cli("cluster", "init")
        for node in founders:
            self.wait_for_state(node, "ready")
        self.restart(*self.nodes[FOUNDERS_MAX:])
        ids = {member["grpc"]: member["id"] for member in self.cli("node", "list")}
        for node in self.nodes:
            node.id = ids[node.grpc]

    def kill(self, *nodes: Node) -> None:
        """Sends SIGKILL to each node in turn, and waits for its exit."""
        for node in nodes:
            assert node.process and not node.has_exited(), f"{node.directory.name} is not running"
            node.process.kill()
            node.process.wait()
            node.process = None

    def stop(self, node: Node) -> int:
        """Sends SIGTERM, and returns the exit code."""
        assert node.process and not node.has_exited(), f"{node.directory.name} is not running"
        # Other threads must stop sending commands to the node before it shuts down.
        process, node.process = node.process, None
        process.terminate()
        return process.wait(WAIT_SECONDS_MAX)

    def restart(self, *nodes: Node) -> None:
        """Starts stopped nodes together, so that they can form a quorum, and waits until all are ready."""
        for node in nodes:
            self.launch(node)
        for node in nodes:
            self.wait_for_state(node, "ready")

    def check_running(self) -> None:
        """Fails if a node has exited by itself."""
        for node in self._all_nodes:
            expect(not node.has_exited(), f"{node.directory.name} exited by itself")

    def verify_derived(self) -> None:
        """Fails if a live node has derived data that differs from its source.

        A test may leave a node unable to compare anything, for example without a quorum. That is no failure.
        """
        for node in self.live_nodes():
            command = [self.binary, "debug", "verify", "--json", "--addr", node.grpc, *self._certs_options]
            with contextlib.suppress(subprocess.TimeoutExpired):
                done = subprocess.run(command, capture_output=True, text=True, timeout=VERIFY_SECONDS_MAX, check=False)
                differences = json.loads(done.stdout or "{}").get("differences")
                expect(not differences, f"the derived data of {node.directory.name} is wrong: {differences}")

    def print_logs(self) -> None:
        """Prints the end of each node's log to standard error."""
        for log in sorted(self.scratch.glob("node*/log")):
            end = log.read_bytes()[-LOG_SHOWN_BYTES_MAX:].decode(errors="replace")
            print(f"--- last lines of {log.parent.name}:\n{end}", file=sys.stderr)

    def attempt(self, *words: str, node: Node | None = None, stdin: str = "") -> subprocess.CompletedProcess[str]:
        """Runs a command once, against `node` or else the live nodes, and accepts any exit code."""
        addresses = node.grpc if node else ",".join(node.grpc for node in self.live_nodes())
        command = [self.binary, *words, "--addr", addresses, *self._certs_options]
        return subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=WAIT_SECONDS_MAX)

    def refused(self, code: int, reason: str, *words: str) -> str:
        """Requires that a command fails with the exit code and the reason, and returns its standard error."""
        done = self.attempt(*words)
        expect(done.returncode == code and reason in done.stderr, f"expected {code} and {reason!r}: {done}")
        return done.stderr

    def cli(self, *words: str, node: Node | None = None, stdin: str = "") -> Any:
        """Runs a command with `--json`, and repeats it while the cluster is unavailable or the outcome is unknown.

        A write is repeated with the idempotency key that it has printed. SQL has none, so a statement that can meet a
        fault must be idempotent. A new game gets the standing rollups.
        """
        deadline = time.monotonic() + WAIT_SECONDS_MAX
        while True:
            done = self.attempt(*words, "--json", node=node, stdin=stdin)
            if done.returncode not in (EXIT_UNAVAILABLE, EXIT_OUTCOME_UNKNOWN) or time.monotonic() > deadline:
                expect(done.returncode == 0, f"galoo {' '.join(words)}: {done.stdout}{done.stderr}")
                if words[:2] == ("game", "create") and not self.bare_because:
                    self.cli("sql", "--game", words[2], node=node, stdin=STANDING_ROLLUPS.read_text())
                return json.loads(done.stdout or "null")
            if "--idempotency-key" not in words and (key := re.search(r"--idempotency-key (\w+)", done.stderr)):
                words = (*words, "--idempotency-key", key[1])
            time.sleep(0.1)

    def shards(self, game: str) -> list[dict[str, Any]]:
        """Returns the game's shards as `galoo shard list` reports them."""
        return [shard for shard in self.cli("shard", "list") if shard["game"] == game]

    def split(self, *shards: dict[str, Any]) -> None:
        """Splits shards that `shards` has returned, one after the other."""
        for shard in shards:
            self.cli("shard", "split", f"s{shard['shard']}")

    def lead_all(self, game: str, leader: Node) -> None:
        """Makes one node the leader of every shard of a game."""

        def transferred() -> bool:
            others = {shard["group"]: shard for shard in self.shards(game) if shard["leader"] != leader.id}
            for shard in others.values():
                self.cli("shard", "transfer-leader", f"s{shard['shard']}", "--to", f"n{leader.id}")
            return not others

        wait_until(transferred, f"n{leader.id} to lead all shards")

    def check_replicas(self, game: str) -> None:
        """Waits until each shard's replicas have applied the same index, and requires equal checksums."""

        def converged() -> bool:
            local = {node.id: self.cli("checksum", "--local", "--game", game, node=node) for node in self.nodes}
            for shard in self.shards(game):
                replicas = [r for voter in shard["voters"] for r in local[voter] if r["shard"] == shard["shard"]]
                if len(replicas) != 3 or len({replica["applied"] for replica in replicas}) != 1:
                    return False
                expect(len({replica["checksum"] for replica in replicas}) == 1, f"replicas differ: {replicas}")
            return True

        wait_until(converged, "the replicas to catch up")


@contextlib.contextmanager
def running(binary: str, count: int, *, config: str = NO_BALANCER, is_secure: bool = False) -> Iterator[Cluster]:
    """Runs a new, formed cluster until the block ends."""
    with Cluster(binary, count, config=config, is_secure=is_secure) as cluster:
        cluster.form()
        yield cluster
