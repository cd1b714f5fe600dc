"""Starts a Galoo node or a PostgreSQL server in a temporary directory. Neither outlives this process."""

import contextlib
import ctypes
import os
import pathlib
import pwd
import signal
import subprocess
import tempfile
import time
from collections.abc import Iterator
from dataclasses import dataclass

from galoo_nodes import WAIT_SECONDS_MAX, Cluster

PR_SET_PDEATHSIG = 1


@contextlib.contextmanager
def running(command: list, stop: signal.Signals, **options) -> Iterator[subprocess.Popen]:
    """Runs a program until the block ends. The kernel also sends it `stop` if this process is killed."""
    prctl = ctypes.CDLL(None).prctl
    with subprocess.Popen(command, preexec_fn=lambda: prctl(PR_SET_PDEATHSIG, int(stop)), **options) as process:
        try:
            yield process
        finally:
            process.send_signal(stop)


@dataclass
class Node:
    """A running Galoo node."""

    binary: str
    grpc: str
    pg: str
    scratch: pathlib.Path

    def command(self, *words: str) -> subprocess.CompletedProcess:
        """Runs a CLI command against the node."""
        command = [self.binary, *words, "--addr", self.grpc]
        return subprocess.run(command, capture_output=True, text=True, timeout=WAIT_SECONDS_MAX)

    def url(self, game: str) -> str:
        return f"postgresql://galoo@{self.pg}/{game}"


@contextlib.contextmanager
def galoo(binary: str) -> Iterator[Node]:
    """Runs an empty node on free ports."""
    with Cluster(binary, 1, config="", is_standalone=True) as cluster:
        cluster.form()
        [node] = cluster.nodes
        yield Node(binary, node.grpc, node.address("pg"), cluster.scratch)


def postgresql_programs() -> pathlib.Path:
    """Returns the program directory of the newest PostgreSQL server that Debian's packages installed."""
    found = [initdb.parent for initdb in pathlib.Path("/usr/lib/postgresql").glob("*/bin/initdb")]
    if not found:
        raise FileNotFoundError("no PostgreSQL server in /usr/lib/postgresql; run .ci/setup")
    return max(found, key=lambda directory: float(directory.parent.name))


@contextlib.contextmanager
def postgresql() -> Iterator[str]:
    """Runs an empty server that listens only on a private Unix socket, and yields its connection string."""
    programs = postgresql_programs()
    # TMPDIR may be closed to other users, or too long for the path of a socket.
    with tempfile.TemporaryDirectory(dir="/tmp") as scratch, open(f"{scratch}/log", "w") as log:
        options = {"cwd": scratch, "env": {}, "stdout": log, "stderr": log}
        # PostgreSQL refuses to run as root.
        if os.geteuid() == 0:
            user = pwd.getpwnam("nobody")
            os.chown(scratch, user.pw_uid, user.pw_gid)
            options |= {"user": user.pw_uid, "group": user.pw_gid, "extra_groups": []}
        initdb = [programs / "initdb", "-D", "data", "-U", "galoo", "-A", "trust", "--locale=C.UTF-8", "--no-sync"]
        if subprocess.run(initdb, timeout=WAIT_SECONDS_MAX, **options).returncode:
            raise RuntimeError(f"initdb failed: {pathlib.Path(log.name).read_text()}")
        settings = ["--listen_addresses=", "--fsync=off", "--jit=off", "--timezone=UTC"]
        connection = f"host={scratch} port=5432 user=galoo dbname=postgres"
        # SIGQUIT is the immediate shutdown, which also ends the server's children.
        with running(
            [programs / "postgres", "-D", "data", "-k", scratch, *settings], signal.SIGQUIT, **options
        ) as server:
            deadline = time.monotonic() + WAIT_SECONDS_MAX
            while subprocess.run([programs / "pg_isready", "--quiet", "--dbname", connection]).returncode:
                if server.poll() is not None or time.monotonic() > deadline:
                    raise RuntimeError(f"PostgreSQL did not start: {pathlib.Path(log.name).read_text()}")
                time.sleep(0.02)
            yield connection
