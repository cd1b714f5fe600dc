"""A node that hears nothing for ten minutes while the others take half of peak load, and how long it takes to catch up while that goes on."""

import signal
import time
from concurrent.futures import ThreadPoolExecutor

from harness import Figure, ask, cluster, create_game, scratch

SECONDS_APART = 600
# The load goes on for so long behind it.
SECONDS_AFTER = 300
APPEND = ["bench", "append", "--game", "apart", "--batch", "100"]


def applied(tools, nodes, node):
    """Log entries that a node has applied, of all shards; 0 if it does not answer."""
    shards = ask(tools, nodes, "shard", "list", "--game", "apart")
    replicas = (replica for shard in shards for replica in shard["replicas"])
    return sum(replica["applied"] for replica in replicas if replica["node"] == node)


def run(tools):
    with scratch() as folder, cluster(tools, folder) as nodes:
        create_game(tools, nodes, "apart", 8, len(nodes))
        peak = ask(tools, nodes, *APPEND, "--seconds", "15")["calls_per_second"]
        load = [*APPEND, "--rate", str(peak / 2)]
        quiet = ask(tools, nodes[:2], *load, "--seconds", "15")
        with ThreadPoolExecutor() as threads:
            before, apart = applied(tools, nodes, 1), nodes[2].process
            apart.send_signal(signal.SIGSTOP)
            writes = threads.submit(ask, tools, nodes[:2], *load, "--seconds", str(SECONDS_APART + SECONDS_AFTER))
            try:
                time.sleep(SECONDS_APART)
                missed = applied(tools, nodes[:2], 1) - before
            finally:
                apart.send_signal(signal.SIGCONT)
            began = time.monotonic()
            # Half a second of the load is always under way.
            while applied(tools, nodes[:2], 1) - applied(tools, nodes[:2], 3) > peak / 4 and not writes.done():
                time.sleep(0.5)
            took = time.monotonic() - began
            # A write that fails ends the load, and this with it.
            busy = writes.result()
    return [
        Figure("calls a second at half of peak load", [busy["calls_per_second"]]),
        Figure("log entries that the node has missed", [missed]),
        Figure("seconds until it has caught up", [took], ("<=", SECONDS_AFTER)),
        Figure("p99 of writes meanwhile / quiet", [busy["p99_ms"] / quiet["p99_ms"]]),
    ]
