"""Measures write latency during backups against a quiet cluster, and a restore against an import of the same events.

Usage: backup.py GALOO [--events N] [--rounds N] [--seconds N]

Each round uses a new three-node cluster and a repository in a directory. The table shows medians and ranges.

A round imports the events, backs them up and restores them. It then appends batches of ten events at a fixed rate,
first alone and then during continuous full backups.
"""

import argparse
import contextlib
import json
import random
import socket
import statistics
import subprocess
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

# The write load, well below saturation, so that latency is not queueing time.
WRITES = ["--batch", "10", "--rate", "500", "--in-flight", "16", "--warm-up-seconds", "1"]
GOALS = {"write p99, backup / quiet": "<= 1.5", "import time / restore time": ">= 5"}


def free_ports(count: int) -> list[int]:
    with contextlib.ExitStack() as stack:
        sockets = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(count)]
        return [int(bound.getsockname()[1]) for bound in sockets]


def wait_for(node: subprocess.Popen[str], prefix: str) -> None:
    if not any(line.startswith(prefix) for line in node.stdout or []):
        raise RuntimeError(f"a node exited without printing {prefix!r}")


@contextlib.contextmanager
def cluster(galoo: str, directory: str) -> Iterator[str]:
    """Runs three nodes, and yields their gRPC addresses."""
    addrs = [f"127.0.0.1:{port}" for port in free_ports(3)]
    with contextlib.ExitStack() as stack:
        nodes = []
        for number, addr in enumerate(addrs):
            command = [galoo, "server", "--data-dir", f"{directory}/{number}", "--join", ",".join(addrs)]
            command += ["--grpc", addr, "--pg", "127.0.0.1:0", "--http", "127.0.0.1:0"]
            node = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True)
            nodes.append(stack.enter_context(node))
            stack.callback(node.kill)
            wait_for(node, "galoo waiting")
        subprocess.run([galoo, "cluster", "init", "--addr", addrs[0]], check=True, capture_output=True)
        for node in nodes:
            wait_for(node, "galoo ready")
        yield ",".join(addrs)


def write_events(path: Path, count: int) -> None:
    generator, now_ms = random.Random(1), time.time_ns() // 1_000_000
    with path.open("w") as file:
        for number in range(count):
            event = {
                "player_id": f"p{generator.randrange(100_000)}",
                "event_type": generator.choice(["login", "kill", "loot", "purchase"]),
                "event_time": now_ms - count + number,
                "level": generator.randrange(100),
                "item": f"item{generator.randrange(1000)}",
                "x": round(generator.random() * 1000, 2),
            }
            print(json.dumps(event), file=file)


def measure(galoo: str, events: Path, seconds: int) -> dict[str, float]:
    with tempfile.TemporaryDirectory(prefix="galoo-bench-") as directory, cluster(galoo, directory) as addrs:
        repository, flags = f"{directory}/repository", ["--addr", addrs, "--json"]

        def timed(*words: str) -> tuple[float, Any]:
            began = time.monotonic()
            done = subprocess.run([galoo, *words, *flags], check=True, stdout=subprocess.PIPE, text=True)
            return time.monotonic() - began, json.loads(done.stdout.splitlines()[-1])

        timed("game", "create", "imported")
        import_s, _ = timed("import", "--game", "imported", str(events))
        # Most events of a real game are in segments.
        timed("compact", "--game", "imported")
        backup_s, _ = timed("backup", "create", "--to", repository)
        restore_s, _ = timed("backup", "restore", "--from", repository, "--game", "imported", "--as", "restored")

        load = ["bench", "append", *WRITES, "--seconds", str(seconds)]
        quiet_ms = timed(*load)[1]["p99_ms"]
        with subprocess.Popen([galoo, *load, *flags], stdout=subprocess.PIPE, text=True) as writer:
            while writer.poll() is None:
                timed("backup", "create", "--to", repository, "--full")
            busy_ms = json.loads(writer.communicate()[0])["p99_ms"]
    return {
        "write p99 ms, quiet": quiet_ms,
        "write p99 ms, during full backups": busy_ms,
        "write p99, backup / quiet": busy_ms / quiet_ms,
        "import s": import_s,
        "backup s": backup_s,
        "restore s": restore_s,
        "import time / restore time": import_s / restore_s,
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("galoo")
    parser.add_argument("--events", type=int, default=5_000_000)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=int, default=10)
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="galoo-bench-") as directory:
        events = Path(directory, "events.ndjson")
        write_events(events, arguments.events)
        rounds = [measure(arguments.galoo, events, arguments.seconds) for _ in range(arguments.rounds)]
    for name in rounds[0]:
        values = [figures[name] for figures in rounds]
        spread = f"{statistics.median(values):,.2f} ({min(values):,.2f} to {max(values):,.2f})"
        print(f"{name:36}{spread:32}{GOALS.get(name, '')}")


if __name__ == "__main__":
    main()
