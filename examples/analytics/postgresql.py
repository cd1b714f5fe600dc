"""Runs a temporary PostgreSQL server, which listens only on a private Unix socket."""

import contextlib
import os
import pwd
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from sandbox import WAIT_SECONDS, note, wait_for


@contextlib.contextmanager
def temporary_postgresql() -> Iterator[str]:
    """Yields the connection string of an empty database."""
    initdb = max(Path("/usr/lib/postgresql").glob("*/bin/initdb"), default=None) or shutil.which("initdb")
    if not initdb:
        sys.exit("PostgreSQL's initdb is neither in /usr/lib/postgresql nor on PATH: install the package postgresql")
    programs = Path(initdb).resolve().parent
    # TMPDIR may be closed to other users, or too long for the path of a socket.
    with tempfile.TemporaryDirectory(prefix="galoo-example-", dir="/tmp") as directory:
        options: dict[str, Any] = {"cwd": directory, "env": {}, "stdout": subprocess.DEVNULL}
        # PostgreSQL refuses to run as root.
        if os.geteuid() == 0:
            user = pwd.getpwnam("nobody")
            os.chown(directory, user.pw_uid, user.pw_gid)
            options |= {"user": user.pw_uid, "group": user.pw_gid, "extra_groups": []}
        arguments = ["-D", "data", "-U", "shop", "-A", "trust", "-E", "UTF8", "--no-sync"]
        subprocess.run([programs / "initdb", *arguments], check=True, timeout=WAIT_SECONDS, **options)
        arguments = ["-D", "data", "-k", directory, "--listen_addresses=", "--fsync=off"]
        log = Path(directory, "postgres.log")
        with (
            log.open("w") as output,
            subprocess.Popen([programs / "postgres", *arguments], stderr=output, **options) as server,
        ):
            try:
                connection = f"host={directory} port=5432 user=shop dbname=postgres"
                wait_for("PostgreSQL", lambda: subprocess.call([programs / "pg_isready", "-qd", connection]) == 0)
                yield connection
            except Exception:
                note(f"The end of {log.name}:\n{log.read_text()[-4000:]}")
                raise
            finally:
                # SIGINT is the fast shutdown, which does not wait for clients.
                server.send_signal(signal.SIGINT)
