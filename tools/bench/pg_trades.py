"""PostgreSQL's side of the trade benchmark: a temporary server, a table of wallets, and pgbench."""

import contextlib
import glob
import math
import os
import re
import secrets
import shutil
import signal
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from harness import free_ports, wait_until
from rounds import Plan

INITIAL_GOLD = 1_000_000_000
SETTINGS = ["listen_addresses=127.0.0.1", "unix_socket_directories=", "fsync=on", "synchronous_commit=on"]
TUNING = ["shared_buffers=1GB", "max_wal_size=8GB"]

# Draws two different players. `low` gains `gold`, which is positive or negative, and `high` loses it.
DRAW = r"""
\set buyer random(0, :players - 1)
\set seller (:buyer + random(1, :players - 1)) % :players
\set low least(:buyer, :seller)
\set high greatest(:buyer, :seller)
\set gold random(1, 100) * case when :low = :buyer then -1 else 1 end
"""
# The usual form has four round trips, and updates rows in key order to avoid deadlocks. The other has one round trip.
SCRIPTS = {
    "two updates": """
begin;
update wallets set gold = gold + :gold where player = :low;
update wallets set gold = gold - :gold where player = :high;
commit;
""",
    "one statement": """
update wallets set gold = case when player = :low then gold + :gold else gold - :gold end where player in (:low, :high);
""",
}


@dataclass(frozen=True)
class Postgres:
    """A running server. `environment` has the connection settings for its client programs."""

    bin: str
    folder: str
    environment: dict[str, str]

    def call(self, program: str, *arguments: str) -> str:
        command = [f"{self.bin}/{program}", *arguments]
        return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True, env=self.environment).stdout

    def sql(self, *statements: str) -> str:
        return self.call("psql", "-XAtq", "-vON_ERROR_STOP=1", *(f"-c{one}" for one in statements)).strip()

    def trades(self, script: str, players: int, clients: int, plan: Plan) -> tuple[float, int]:
        """Returns trades per second and the number of failed trades. Exits if gold is not conserved."""
        self.sql(
            "create table wallets (player bigint primary key, gold bigint not null check (gold >= 0))"
            " with (fillfactor = 80)",
            f"insert into wallets select n, {INITIAL_GOLD} from generate_series(0, {players - 1}) n",
            "vacuum analyze wallets",
        )
        file = Path(self.folder, "trade.sql")
        file.write_text(DRAW + SCRIPTS[script])
        threads = min(clients, len(os.sched_getaffinity(0)))
        flags = ["-n", "-Mprepared", f"-c{clients}", f"-j{threads}", f"-Dplayers={players}", f"-f{file}"]
        flags += ["--max-tries=10"]
        warm_up = self.call("pgbench", *flags, f"-T{math.ceil(plan.warm_up_seconds)}")
        report = self.call("pgbench", *flags, f"-T{plan.seconds}")
        total, changed = self.sql(
            f"select sum(gold), count(*) filter (where gold <> {INITIAL_GOLD}) from wallets", "drop table wallets"
        ).split("|")
        if int(total) != players * INITIAL_GOLD or int(changed) == 0:
            raise SystemExit(f"PostgreSQL has {total} gold in {changed} changed wallets, not {players * INITIAL_GOLD}")
        failed = sum(int(number("number of failed transactions: ", text)) for text in (warm_up, report))
        return number("tps = ", report), failed


def number(label: str, report: str) -> float:
    """Returns the number after a label at the start of a line of pgbench's report."""
    found = re.search(rf"^{label}([\d.]+)", report, re.MULTILINE)
    if found is None:
        raise SystemExit(f"pgbench did not print {label!r}:\n{report}")
    return float(found[1])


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
    # pgbench connects within its time limit, and 64 SCRAM logins would take a large part of a short run.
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
        yield Postgres(binaries, folder, environment)
    finally:
        server.send_signal(signal.SIGINT)
        server.wait(60)
