"""Starts a PostgreSQL server to compare with. It does not outlive this process."""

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
from typing import Any

from galoo_nodes import WAIT_SECONDS_MAX

PR_SET_PDEATHSIG = 1


@contextlib.contextmanager
def _running(command: list[Any], stop: signal.Signals, **options: Any) -> Iterator[subprocess.Popen[bytes]]:
    """Runs a program until the block ends. The kernel also sends it `stop` if this process is killed."""
    prctl = ctypes.CDLL(None).prctl
    with subprocess.Popen(command, preexec_fn=lambda: prctl(PR_SET_PDEATHSIG, int(stop)), **options) as process:
        try:
            yield process
        finally:
            process.send_signal(stop)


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
        options: dict[str, Any] = {"cwd": scratch, "env": {}, "stdout": log, "stderr": log}
        # PostgreSQL refuses to run as root.
        if os.geteuid() == 0:
            user = pwd.getpwnam("nobody")
            os.chown(scratch, user.pw_uid, user.pw_gid)
            options |= {"user": user.pw_uid, "group": user.pw_gid, "extra_groups": []}
        initdb: list[Any] = [
            programs / "initdb",
            "-D",
            "data",
            "-U",
            "galoo",
            "-A",
            "trust",
            "--locale=C.UTF-8",
            "--no-sync",
        ]
        if subprocess.run(initdb, timeout=WAIT_SECONDS_MAX, **options).returncode:
            raise RuntimeError(f"initdb failed: {pathlib.Path(log.name).read_text()}")
        settings = ["--listen_addresses=", "--fsync=off", "--jit=off", "--timezone=UTC"]
        connection = f"host={scratch} port=5432 user=galoo dbname=postgres"
        # SIGQUIT is the immediate shutdown, which also ends the server's children.
        with _running(
            [programs / "postgres", "-D", "data", "-k", scratch, *settings], signal.SIGQUIT, **options
        ) as server:
            deadline = time.monotonic() + WAIT_SECONDS_MAX
            while subprocess.run([programs / "pg_isready", "--quiet", "--dbname", connection]).returncode:
                if server.poll() is not None or time.monotonic() > deadline:
                    raise RuntimeError(f"PostgreSQL did not start: {pathlib.Path(log.name).read_text()}")
                time.sleep(0.02)
            yield connection
