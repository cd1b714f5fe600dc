"""A local cluster of `galoo server` processes. No process outlives the suite, even if the suite is killed."""

import contextlib
import json
import os
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import IO, Any

WAIT_SECONDS_MAX = 120
LOG_SHOWN_BYTES_MAX = 4096
EXIT_UNAVAILABLE = 4

# The port range and block size of tools/harness/src/ports.rs.
PORTS = range(12_000, 32_000)
BLOCK_PORTS = 32


def expect(condition: object, message: str) -> None:
    """Fails the test unless the condition holds."""
    if not condition:
        raise AssertionError(message)


def expect_equal(actual: object, expected: object, subject: str) -> None:
    """Fails the test unless the values are equal."""
    if actual != expected:
        raise AssertionError(f"{subject}: got {actual!r:.2000}, expected {expected!r:.2000}")


def wait_until(condition: Callable[[], object], subject: str) -> None:
    """Polls until the condition holds."""
    deadline = time.monotonic() + WAIT_SECONDS_MAX
    while not condition():
        expect(time.monotonic() < deadline, f"timed out waiting for {subject}")
        time.sleep(0.05)


def spawn(
    command: Sequence[str], stdin: int, stdout: int | IO[bytes], stderr: IO[bytes], **variables: str
) -> subprocess.Popen[bytes]:
    """Starts a program that the kernel kills when the calling thread ends, so call this from the main thread."""
    command = ["setpriv", "--pdeathsig", "KILL", *command]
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
    """A node, which keeps its ports across restarts. `id` is known once the cluster has formed."""

    directory: Path
    grpc_port: int
    http_port: int
    scheme: str
    id: int = 0
    process: subprocess.Popen[bytes] | None = None

    @property
    def grpc(self) -> str:
        return f"127.0.0.1:{self.grpc_port}"

    @property
    def url(self) -> str:
        return f"{self.scheme}://127.0.0.1:{self.http_port}"


class Cluster:
    """Nodes with the balancer disabled, so that leaders and replicas stay where a test puts them."""

    def __init__(self, binary: str, scratch: Path, ports: list[int], is_secure: bool = False) -> None:
        self.binary = binary
        self.scratch = scratch
        self.ca_file = create_certificates(binary, scratch / "certs") if is_secure else None
        self._certs_options = ["--certs-dir", str(scratch / "certs")] if is_secure else []
        scheme = "https" if is_secure else "http"
        pairs = zip(ports[::2], ports[1::2], strict=True)
        self.nodes = [Node(scratch / f"node{i}", grpc, http, scheme) for i, (grpc, http) in enumerate(pairs, 1)]
        self.urls = [node.url for node in self.nodes]
        (scratch / "galoo.toml").write_text("[cluster]\nbalance = false\n")

    def form(self) -> None:
        """Starts all nodes and initializes the cluster."""
        for node in self.nodes:
            self._launch(node)
        for node in self.nodes:
            self._wait_for_line(node, "galoo waiting")
        self.cli("cluster", "init")
        for node in self.nodes:
            self._wait_for_line(node, "galoo ready")
        ids = {member["grpc"]: member["id"] for member in self.cli("node", "list")}
        for node in self.nodes:
            node.id = ids[node.grpc]

    def kill(self, node: Node) -> None:
        """Sends SIGKILL and waits for the exit."""
        assert node.process and node.process.poll() is None, f"n{node.id} exited by itself"
        node.process.kill()
        node.process.wait()
        node.process = None

    def restart(self, node: Node) -> None:
        """Starts a killed node and waits until it is ready."""
        self._launch(node)
        self._wait_for_line(node, "galoo ready")

    def cli(self, *words: str, node: Node | None = None, stdin: str = "") -> Any:
        """Runs a command with `--json`, and repeats it while the cluster is unavailable."""
        addresses = node.grpc if node else ",".join(node.grpc for node in self.nodes if node.process)
        deadline = time.monotonic() + WAIT_SECONDS_MAX
        while True:
            command = [self.binary, *words, "--addr", addresses, "--json", *self._certs_options]
            done = subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=WAIT_SECONDS_MAX)
            if done.returncode != EXIT_UNAVAILABLE or time.monotonic() > deadline:
                expect(done.returncode == 0, f"galoo {' '.join(words)}: {done.stdout}{done.stderr}")
                return json.loads(done.stdout or "null")
            time.sleep(0.1)

    def shards(self, game: str) -> list[dict[str, Any]]:
        """Returns the game's shards as `galoo shard list` reports them."""
        return [shard for shard in self.cli("shard", "list") if shard["game"] == game]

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

    def check_running(self) -> None:
        """Fails if a node has exited by itself."""
        for node in self.nodes:
            expect(not node.process or node.process.poll() is None, f"{node.directory.name} exited by itself")

    def _launch(self, node: Node) -> None:
        node.directory.mkdir(exist_ok=True)
        command = [self.binary, "server", "--data-dir", str(node.directory / "data")]
        command += ["--config", str(self.scratch / "galoo.toml"), "--join", ",".join(n.grpc for n in self.nodes)]
        command += ["--grpc", node.grpc, "--http", f"127.0.0.1:{node.http_port}", "--pg", "127.0.0.1:0"]
        command += self._certs_options
        with open(node.directory / "stdout", "wb") as stdout, open(node.directory / "log", "ab") as log:
            node.process = spawn(command, subprocess.DEVNULL, stdout, log)

    def _wait_for_line(self, node: Node, line: str) -> None:
        def printed() -> bool:
            self.check_running()
            return line in (node.directory / "stdout").read_text()

        wait_until(printed, f"{node.directory.name} to print {line!r}")


@contextlib.contextmanager
def running(binary: str, nodes: int, *, is_secure: bool = False) -> Iterator[Cluster]:
    """Runs a new cluster until the block ends. If the block fails, prints the end of each node's log."""
    with contextlib.ExitStack() as stack:
        scratch = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        cluster = Cluster(binary, scratch, reserve_ports(stack, 2 * nodes), is_secure)
        try:
            cluster.form()
            yield cluster
            cluster.check_running()
        except Exception:
            for log in sorted(scratch.glob("node*/log")):
                end = log.read_bytes()[-LOG_SHOWN_BYTES_MAX:].decode(errors="replace")
                print(f"--- last lines of {log.parent.name}:\n{end}", file=sys.stderr)
            raise
        finally:
            for node in cluster.nodes:
                if node.process:
                    node.process.kill()
                    node.process.wait()
