"""Counts the background work on shards that nobody uses, which must not grow with their number."""

import time

from galoo_nodes import expect, run_scenarios, running, wait_until
from galoo_nodes.metrics import counters

SHARDS = 1_000
# Longer than the round of every worker that could poll all shards.
WINDOW_SECONDS = 11


def idle_shards(binary):
    with running(binary, 1) as cluster:
        cluster.cli("game", "create", "g", "--shards", str(SHARDS), "--replicas", "1")

        def views():
            return counters(cluster.nodes, "galoo_stale_views_total").total()

        def is_quiet():
            before = views()
            time.sleep(WINDOW_SECONDS)
            opened = views() - before
            print(f"{opened} views in {WINDOW_SECONDS} s", flush=True)
            return opened < SHARDS / 2

        wait_until(is_quiet, "the workers to stop reading the idle shards", 120)
        expect(views() >= SHARDS, "the workers' first visits are counted")


if __name__ == "__main__":
    run_scenarios(idle_shards)
