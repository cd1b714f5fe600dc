"""Syncs of a node's log for each event that is acknowledged, 64 calls of one event in flight: with 4 ms more for each sync, and as the disk is."""

import os
import urllib.request

from harness import Figure, ask, cluster, create_game, scratch

IN_FLIGHT = 64
SLOWER_MS = 4


def log_writes(nodes):
    """Writes of all nodes' logs, each with one sync."""
    def count(one):
        with urllib.request.urlopen(f"http://{one.http}/metrics", timeout=5) as metrics:
            lines = metrics.read().decode().splitlines()
        return next(float(line.split()[1]) for line in lines if line.startswith("galoo_log_write_seconds_count"))

    return sum(count(one) for one in nodes)


def run(tools, repeats=5):
    slow, quick = Figure("syncs an event a replica, 4 ms each", goal=("<=", 1 / 20)), Figure("the same as the disk is")
    with scratch() as folder:
        delay = f"{folder}/slow"
        slowed = {"LD_PRELOAD": f"{os.path.dirname(tools.bench)}/examples/libgaloo_faults.so", "GALOO_DISK_FAULT": delay}
        with cluster(tools, folder, environment=slowed) as nodes:
            create_game(tools, nodes, "syncs", 1, len(nodes))
            for _ in range(repeats):
                for figure, ms in ((slow, SLOWER_MS), (quick, 0)):
                    with open(delay, "w") as file:
                        file.write(f"/log/ {ms}")
                    before = log_writes(nodes)
                    load = ["--game", "syncs", "--batch", "1", "--in-flight", str(IN_FLIGHT), "--seconds", "10", "--warm-up-seconds", "0"]
                    events = ask(tools, nodes, "bench", "append", *load)["calls"]
                    figure.values.append((log_writes(nodes) - before) / len(nodes) / events)
    return [slow, quick]
