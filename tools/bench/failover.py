"""How long nobody can write when the leader is killed (kill -9): three nodes of Galoo and three of etcd, in turn, both with an
election timeout of one second (Galoo's default, and etcd's)."""

import json
import statistics
import urllib.request

from harness import Figure, Node, ask, cluster, create_game, scratch, wait_until
from writes import etcd

# A follower hears nothing for so long before it wants to lead.
ELECTION_TIMEOUT_MS = 1_000


def failover(tools, pid, addrs, *flags):
    """Kills a leader; returns the milliseconds until a write that began later was acknowledged by those who live on."""
    return tools.report(tools.bench, "failover", "--kill", str(pid), "--addrs", ",".join(addrs), *flags)["ms"]


def galoo_once(tools, nodes):
    """Kills the node that leads the game's only shard, and starts it again."""
    leader = 0
    def has_leader() -> bool:
        nonlocal leader
        leader = ask(tools, nodes, "shard", "list", "--game", "failover")[0]["leader"]
        return leader != 0

    wait_until(has_leader, 30, "Galoo has a leader")
    place = leader - 1
    others = [one.grpc for one in nodes if one is not nodes[place]]
    took = failover(tools, nodes[place].process.pid, others, "--game", "failover")
    nodes[place].process.wait()
    nodes[place] = Node(tools, nodes[place].folder, grpc=nodes[place].grpc).ready()
    return took


def etcd_once(tools, members):
    """The same with etcd's leader."""
    def status(addr):
        asked = urllib.request.Request(f"http://{addr}/v3/maintenance/status", data=b"{}")
        return json.load(urllib.request.urlopen(asked, timeout=5))

    def leader():
        for member in members:
            told = status(member.addr)
            if told.get("leader") == told["header"]["member_id"]:
                return member

    wait_until(leader, 30, "etcd has a leader")
    leads = leader()
    took = failover(tools, leads.process.pid, [member.addr for member in members if member is not leads])
    leads.process.wait()
    leads.start()
    wait_until(leads.healthy, 30, "etcd's member is back")
    return took


def run(tools, repeats=30):
    ours, theirs = Figure("Galoo, ms until a write is acknowledged"), Figure("etcd, the same")
    with scratch() as folder, cluster(tools, folder) as nodes, etcd(folder) as members:
        create_game(tools, nodes, "failover", 1, 3)
        for _ in range(repeats):
            ours.values.append(galoo_once(tools, nodes))
            theirs.values.append(etcd_once(tools, members))
    ratio = statistics.median(ours.values) / statistics.median(theirs.values)
    slowest = sorted(ours.values)[(len(ours.values) * 99 - 1) // 100]
    return [
        ours,
        theirs,
        Figure("Galoo / etcd, medians", [ratio], ("<=", 1.2)),
        Figure("Galoo, p99 in election timeouts", [slowest / ELECTION_TIMEOUT_MS], ("<=", 3)),
    ]
