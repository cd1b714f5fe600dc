"""A temporary PostgreSQL server that syncs its commits."""

import contextlib
import glob
import os
import secrets
import shutil
import signal
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from harness import free_ports, wait_until

SETTINGS = ["listen_addresses=127.0.0.1", "unix_socket_directories=", "fsync=on", "synchronous_commit=on"]
TUNING = ["shared_buffers=1GB", "max_wal_size=8GB"]


@dataclass(frozen=True)
class Postgres:
    """A running server. `environment` has the connection settings for its client programs."""

    bin: str
    environment: dict[str, str]

    def call(self, program: str, *arguments: str) -> str:
        command = [f"{self.bin}/{program}", *arguments]
        return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True, env=self.environment).stdout

    def sql(self, *statements: str) -> str:
        return self.call("psql", "-XAtq", "-vON_ERROR_STOP=1", *(f"-c{one}" for one in statements)).strip()


@contextlib.contextmanager
def postgres(folder: str) -> Iterator[Postgres]:
    """Runs the newest installed PostgreSQL on a loopback port. If the caller is root, it runs as `postgres`."""
    installed = sorted(glob.glob("/usr/lib/postgresql/*/bin/pgbench"))
    if not installed:
        raise SystemExit("PostgreSQL 15 or later is missing: apt-get install postgresql")
    binaries, home, password = os.path.dirname(installed[-1]), Path(folder, "pg"), secrets.token_hex(16)
    home.mkdir(mode=0o700)
    (home / "password").write_text(password)
    as_user = []
    if os.getuid() == 0:
        as_user = ["setpriv", "--reuid=postgres", "--regid=postgres", "--clear-groups"]
        os.chmod(folder, 0o755)
        for path in (home, home / "password"):
            shutil.chown(path, "postgres", "postgres")
    initdb = [f"{binaries}/initdb", "-Ddata", "-Ubench", "-Amd5", "--pwfile=password", "--no-locale"]
    subprocess.run([*as_user, *initdb], check=True, stdout=subprocess.DEVNULL, cwd=home)
    (port,) = free_ports(1)
    environment = {name: value for name, value in os.environ.items() if not name.startswith("PG")}
    environment |= {"PGHOST": "127.0.0.1", "PGPORT": str(port), "PGDATABASE": "postgres"}
    environment |= {"PGUSER": "bench", "PGPASSWORD": password}
    command = [*as_user, f"{binaries}/postgres", "-Ddata", *(f"-c{setting}" for setting in SETTINGS + TUNING)]
    with open(home / "log", "w") as log:
        server = subprocess.Popen(command, stdout=log, stderr=log, cwd=home, env=environment)

    def is_ready() -> bool:
        if server.poll() is not None:
            raise SystemExit(f"PostgreSQL exited:\n{(home / 'log').read_text()}")
        return subprocess.run([f"{binaries}/pg_isready", "-q"], env=environment).returncode == 0

    try:
        wait_until(is_ready, 60, "PostgreSQL is ready")
        yield Postgres(binaries, environment)
    finally:
        server.send_signal(signal.SIGINT)
        server.wait(60)
