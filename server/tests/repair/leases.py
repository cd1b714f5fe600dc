"""A node holds a snapshot for another node only while that one needs it. Usage: leases.py GALOO SCENARIO ..."""

import time

from galoo_nodes import expect_equal, run_scenarios, running, wait_until
from galoo_nodes.metrics import metric
from galoo_nodes.sql import Session

LEASE_SECONDS = 30
BEGIN = (("BEGIN ISOLATION LEVEL REPEATABLE READ", "BEGIN"), ("SELECT count(*) FROM events", [(1,)]))


def dead_reader(binary):
    with running(binary, 3) as cluster:
        cluster.cli("game", "create", "g", "--shards", "1", "--replicas", "1")
        cluster.cli("put", "--game", "g", "ann", "bag:gold", "5", "--event", "earned")
        [shard] = cluster.shards("g")
        owner = next(node for node in cluster.nodes if node.id == shard["leader"])
        dying, surviving = (node for node in cluster.nodes if node is not owner)

        def oldest():
            return metric(owner, "galoo_oldest_read_seconds")

        abandoned = Session(dying)
        abandoned.check(*BEGIN)
        cluster.kill(dying)
        wait_until(lambda: oldest() > 10, "the snapshot to age")
        session = Session(surviving)
        session.check(*BEGIN)
        began = time.monotonic()

        # Only the surviving node's snapshot remains, also beyond one lease.
        wait_until(lambda: oldest() < time.monotonic() - began + 5, "the release of the snapshot", 2 * LEASE_SECONDS)
        wait_until(lambda: oldest() > LEASE_SECONDS + 5, "the other snapshot to outlast a lease", 2 * LEASE_SECONDS)
        expect_equal(session.run("SELECT gold FROM players"), [(5,)], "the state in that snapshot")


if __name__ == "__main__":
    run_scenarios(dead_reader)
