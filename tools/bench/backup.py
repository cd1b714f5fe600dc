"""Measures write latency during backups against a quiet cluster, and a restore against an import of the same events.

Usage: backup.py GALOO [--events N] [--rounds N] [--seconds N]

Each round uses a new three-node cluster and a repository in a directory. The table shows medians and ranges.

A round imports the events, backs them up and restores them. It then appends batches of ten events at a fixed rate,
first alone and then during continuous full backups.
"""

import argparse
import json
import random
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

from harness import Figure, Tools, table

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "harness/python"))
from galoo_nodes import running

# The write load, well below saturation, so that latency is not queueing time.
WRITES = ["--batch", "10", "--rate", "500", "--in-flight", "16", "--warm-up-seconds", "1"]
GOALS = {"write p99, backup / quiet": ("<=", 1.5), "import time / restore time": (">=", 5)}
EVENTS, ROUNDS, SECONDS = 5_000_000, 3, 10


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
    with running(galoo, 3, config="") as cluster:
        repository = str(cluster.scratch / "repository")
        flags = ["--addr", ",".join(node.grpc for node in cluster.nodes), "--json"]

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


def run(tools: Tools, count: int = EVENTS, rounds: int = ROUNDS, seconds: int = SECONDS) -> list[Figure]:
    with tempfile.TemporaryDirectory(prefix="galoo-bench-") as directory:
        events = Path(directory, "events.ndjson")
        write_events(events, count)
        results = [measure(tools.galoo, events, seconds) for _ in range(rounds)]
    return [Figure(name, [result[name] for result in results], GOALS.get(name)) for name in results[0]]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("galoo")
    parser.add_argument("--events", type=int, default=EVENTS)
    parser.add_argument("--rounds", type=int, default=ROUNDS)
    parser.add_argument("--seconds", type=int, default=SECONDS)
    arguments = parser.parse_args()
    tools = Tools(arguments.galoo, None, None, None)
    sys.exit(1 if table(run(tools, arguments.events, arguments.rounds, arguments.seconds)) else 0)


if __name__ == "__main__":
    main()
