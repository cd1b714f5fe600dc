"""What every benchmark needs: nodes and clusters of Galoo on free ports, a bare fdatasync loop, and figures with goals."""

import contextlib
import json
import os
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from dataclasses import dataclass, field

from tables import print_table, spread

# A node's configuration with which what was imported becomes segments at once.
SETTLED = """
[storage]
seal_age_ms = 3000
segment_age_ms = 3000
"""


@dataclass
class Figure:
    """A measured figure; `goal` is ("<=" or ">=", number), or None where there is none."""

    name: str
    values: list = field(default_factory=list)
    goal: tuple | None = None

    def missed(self):
        if self.goal is None:
            return False
        sense, bound = self.goal
        median = statistics.median(self.values)
        return median > bound if sense == "<=" else median < bound


def table(figures):
    """Prints the figures; returns whether one missed its goal."""
    rows = []
    for figure in figures:
        result = "" if figure.goal is None else "missed" if figure.missed() else "met"
        goal = "" if figure.goal is None else f"{figure.goal[0]} {figure.goal[1]:g}"
        rows.append([figure.name, spread(figure.values), str(len(figure.values)), goal, result])
    print_table("Figures.", ["figure", "median (min-max)", "repeats", "goal", "result"], rows)
    return any(figure.missed() for figure in figures)


class Tools:
    """The binaries that are measured, and where data and scratch files are."""

    def __init__(self, galoo, bench, workload, data):
        self.galoo, self.bench, self.workload, self.data = galoo, bench, workload, data

    def report(self, *command):
        """Runs a command that prints one JSON object last and returns it."""
        done = subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True)
        return json.loads(done.stdout.strip().splitlines()[-1])

    def fdatasync_ms(self, folder):
        """The median of 300 fdatasyncs of 4 KiB on the disk of a folder."""
        return self.report(self.bench, "fdatasync", "--file", f"{folder}/sync")["p50_ms"]


def free_ports(count):
    with contextlib.ExitStack() as stack:
        sockets = [stack.enter_context(socket.socket()) for _ in range(count)]
        for one in sockets:
            one.bind(("127.0.0.1", 0))
        return [one.getsockname()[1] for one in sockets]


class Node:
    """A server process; `grpc`, `pg` and `http` are its addresses once it is ready."""

    def __init__(self, tools, folder, *flags, grpc="127.0.0.1:0", environment={}):
        self.folder = folder
        self.log = open(f"{folder}.log", "a")
        ports = ["--grpc", grpc, "--pg", "127.0.0.1:0", "--http", "127.0.0.1:0"]
        command = [tools.galoo, "server", "--data-dir", folder, *ports, *flags]
        environment = {**os.environ, **environment}
        self.process = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=self.log, text=True, env=environment)

    def ready(self):
        for line in self.process.stdout:
            if line.startswith("galoo ready"):
                words = dict(word.split("=", 1) for word in line.split() if "=" in word)
                self.grpc, self.pg, self.http = words["grpc"], words["pg"], words["http"]
                return self
        raise SystemExit(f"the server ended: see {self.log.name}")

    def peak_mib(self):
        return self.memory_mib("VmHWM")

    def memory_mib(self, kind="VmRSS"):
        with open(f"/proc/{self.process.pid}/status") as status:
            return next(int(line.split()[1]) for line in status if line.startswith(kind)) / 1024

    def stop(self):
        self.process.terminate()
        try:
            self.process.wait(60)
        finally:
            # A node that stayed would compete with the following benchmarks.
            self.process.kill()
            self.process.wait()
            self.log.close()

    def print_log(self) -> None:
        """Prints the end of the log, which is deleted with the scratch directory."""
        with open(self.log.name, errors="replace") as log:
            print(f"--- last lines of {self.log.name}:\n{log.read()[-3_000:]}", file=sys.stderr)


@contextlib.contextmanager
def stopping(nodes: list[Node]) -> Iterator[None]:
    """Stops the nodes that are in the list when the block ends, and prints their logs if it has failed."""
    try:
        yield
    except (Exception, SystemExit):
        for one in nodes:
            one.print_log()
        raise
    finally:
        with contextlib.ExitStack() as stack:
            for one in nodes:
                stack.callback(one.stop)


@contextlib.contextmanager
def node(tools, folder, *flags):
    one = Node(tools, f"{folder}/galoo", *flags)
    with stopping([one]):
        yield one.ready()


@contextlib.contextmanager
def cluster(tools, folder, count=3, *flags, environment={}):
    """A cluster of nodes on one machine; yields them."""
    addrs = [f"127.0.0.1:{port}" for port in free_ports(count)]
    join = ["--join", ",".join(addrs)]
    nodes = [Node(tools, f"{folder}/n{place}", *join, *flags, grpc=addr, environment=environment) for place, addr in enumerate(addrs)]
    with stopping(nodes):
        for one in nodes:
            one.process.stdout.readline()
        subprocess.run([tools.galoo, "cluster", "init", "--addr", addrs[0]], check=True, stdout=subprocess.DEVNULL)
        for one in nodes:
            one.ready()
        # Whoever starts one anew puts it into its place here.
        yield nodes


def ask(tools, nodes, *command):
    """Runs a command of Galoo's on a cluster, and returns what it printed as JSON."""
    return tools.report(tools.galoo, *command, "--json", "--addr", ",".join(one.grpc for one in nodes))


def create_game(tools, nodes, name, shards, replicas):
    ask(tools, nodes, "game", "create", name, "--shards", str(shards), "--replicas", str(replicas))


@contextlib.contextmanager
def scratch():
    """A folder on the disk that is measured (TMPDIR names another)."""
    with tempfile.TemporaryDirectory(prefix="galoo-bench-") as folder:
        yield folder


def psql(pg, database, *commands):
    """Runs statements in one session of psql and returns what it printed, unaligned."""
    host, port = pg.rsplit(":", 1)
    flags = [part for command in commands for part in ("-c", command)]
    command = ["psql", "-XAt", "-vON_ERROR_STOP=1", f"postgresql://galoo@{host}:{port}/{database}", *flags]
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout


def psql_ms(pg, database, *commands):
    """Returns what the last of some statements answers, the others being SET, and the milliseconds that psql's \\timing says that it took."""
    printed = psql(pg, database, "\\timing on", *commands).splitlines()
    rows = [line for line in printed if not line.startswith(("Timing is on", "Time:", "SET"))]
    times = [line for line in printed if line.startswith("Time:")]
    return rows, float(times[-1].split()[1])


def python(script, *arguments):
    """Runs a script in a process of its own, and returns what it printed."""
    done = subprocess.run([sys.executable, "-c", script, *arguments], check=True, stdout=subprocess.PIPE, text=True)
    return done.stdout


def folder_bytes(folder, without=()):
    files = (os.path.join(at, name) for at, _, names in os.walk(folder) for name in names if not name.endswith(without))
    return sum(os.stat(file).st_blocks * 512 for file in files if os.path.exists(file))


def wait_until(holds, seconds, what):
    end = time.monotonic() + seconds
    while not holds():
        if time.monotonic() > end:
            raise SystemExit(f"{what}: not within {seconds} s")
        time.sleep(0.5)
