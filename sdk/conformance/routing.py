"""Checks that the HTTP SDKs send a single player's writes to the leader of that player's shard.

The evidence is the nodes' count of forwarded commands, so the cluster must be otherwise idle. It must also be insecure,
because writes to the audit log are forwarded too.
"""

import contextlib
import re
from http.client import HTTPConnection

from drivers import Driver, Sdk
from scenarios import op, write

from galoo_nodes import WAIT_SECONDS_MAX, Cluster, expect, wait_until

GAME = "routing"
METRIC = "galoo_forwarded_commands_total"
LEARNING_WRITES = 100
MEASURED_WRITES = 200
FORWARDED_MAX = MEASURED_WRITES * 5 // 100
CONTROL_WRITES = 40
# An election on a busy machine invalidates a measurement.
MEASUREMENTS_MAX = 3


def forwarded_commands(cluster: Cluster) -> int:
    """Returns the number of commands that all nodes have sent to a leader on another node."""
    total = 0
    for node in cluster.nodes:
        with contextlib.closing(HTTPConnection(node.address("http"), timeout=WAIT_SECONDS_MAX)) as connection:
            connection.request("GET", "/metrics")
            metrics = connection.getresponse().read().decode()
        samples = re.findall(rf"^{METRIC} (\S+)$", metrics, re.MULTILINE)
        expect(len(samples) == 1, f"n{node.id} does not export {METRIC}")
        total += int(float(samples[0]))
    return total


def spread_leaders(cluster: Cluster) -> bool:
    """Makes each node lead one of the game's groups, and returns whether that was already so."""
    shards = cluster.shards(GAME)
    groups = sorted({shard["group"] for shard in shards})
    expect(len(groups) == len(cluster.nodes), f"the game needs one group per node: {shards}")
    leaders = {group: node.id for group, node in zip(groups, cluster.nodes, strict=True)}
    misplaced = {shard["group"]: shard for shard in shards if shard["leader"] != leaders[shard["group"]]}
    for group, shard in misplaced.items():
        cluster.cli("shard", "transfer-leader", f"s{shard['shard']}", "--to", f"n{leaders[group]}")
    return not misplaced


def write_players(driver: Driver, prefix: str, count: int) -> None:
    """Commits one transaction for each of `count` distinct players, one at a time."""
    for index in range(count):
        driver.ok("transact", writes=[write(f"{prefix}-{index}", op("increment", "stats:n", 1))])


def measure(cluster: Cluster, sdk: Sdk, ports: list[int], learning_writes: int, measured_writes: int) -> int:
    """Returns the number of commands that were forwarded during the measured writes of a new client."""
    for _ in range(MEASUREMENTS_MAX):
        with Driver(sdk, GAME, ports) as driver:
            write_players(driver, "learning", learning_writes)
            before = forwarded_commands(cluster)
            write_players(driver, "measured", measured_writes)
            forwarded = forwarded_commands(cluster) - before
            driver.finish()
        if spread_leaders(cluster):
            return forwarded
        wait_until(lambda: spread_leaders(cluster), "each node to lead one group")
    raise AssertionError(f"a leader changed during each of {MEASUREMENTS_MAX} measurements of {sdk.name}")


def run(cluster: Cluster, sdks: list[Sdk]) -> list[str]:
    """Measures each HTTP SDK in turn, and returns the failures."""
    sdks = [sdk for sdk in sdks if not sdk.uses_grpc]
    if not sdks:
        return []
    cluster.cli("game", "create", GAME, "--shards", "6", "--groups", "3", "--replicas", "3")
    wait_until(lambda: spread_leaders(cluster), "each node to lead one group")
    ports = [node.ports["http"] for node in cluster.nodes]

    # A client with one address cannot route, so about two thirds of its writes must be counted.
    forwarded = measure(cluster, sdks[0], ports[:1], 0, CONTROL_WRITES)
    expect(forwarded >= CONTROL_WRITES // 3, f"{METRIC} counted {forwarded} of {CONTROL_WRITES} writes to one node")

    failures = []
    for sdk in sdks:
        forwarded = measure(cluster, sdk, ports, LEARNING_WRITES, MEASURED_WRITES)
        print(f"routing: {sdk.name}: {forwarded} of {MEASURED_WRITES} writes were forwarded")
        if forwarded > FORWARDED_MAX:
            failures.append(f"{sdk.name}: {forwarded} writes were forwarded; the limit is {FORWARDED_MAX}")
    return failures
