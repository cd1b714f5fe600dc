"""Counts the messages between nodes, which must not grow with the cluster."""

import collections
import json
import time

from confluent_kafka import Producer

from galoo_nodes import NO_BALANCER, Cluster, expect, expect_equal, run_scenarios, running, wait_until
from galoo_nodes.metrics import counters
from galoo_nodes.sdk import galoo

# Every node sends these to every other one. The balancer polls the status.
ALL_PAIRS = {"Liveness", "Probe", "Status"}
REQUESTS = 300
IDLE_SECONDS = 20
# A minute after a broker has joined, every broker lists the consumer groups once.
STARTUP_SECONDS = 70


def sent(cluster):
    counts = counters(cluster.nodes, "galoo_peer_messages_total")
    return collections.Counter({kind: count for kind, count in counts.items() if kind not in ALL_PAIRS})


def sent_during(cluster, work):
    before = sent(cluster)
    work()
    return sent(cluster) - before


def wait_for_hibernation(cluster):
    wait_until(lambda: not sent_during(cluster, lambda: time.sleep(1))["Raft"], "all groups to hibernate")


def measure(binary, count):
    """Returns the messages per request of each kind, and per idle second and node."""
    # The scrubber compares the replicas of each group now and then, which would only add noise.
    config = NO_BALANCER + "[storage]\nscrub_bytes_per_second = 0\n"
    with Cluster(binary, count, config=config, listeners=["kafka"]) as cluster:
        cluster.form()
        formed = time.monotonic()
        cluster.cli("game", "create", "g", "--shards", str(count), "--groups", str(count))
        cluster.cli("topic", "create", "t", "--partitions", "1")
        # Ann's requests go to a node that has no replica of her shard, which is the longest way.
        token = galoo._token.token_of("ann")
        [shard] = [s for s in cluster.shards("g") if int(s["start"], 16) <= token < (int(s["end"], 16) or 1 << 64)]
        outsider = next(node for node in cluster.nodes if node.id not in shard["voters"])
        producer = Producer({"bootstrap.servers": outsider.address("kafka"), "linger.ms": 0, "log_level": 0})
        with galoo.connect([outsider.url], "g") as game:

            def write():
                transaction = game.transaction()
                transaction.player("ann").increment("bag", "gold", 1)
                transaction.commit()

            def produce():
                producer.produce("t", b"record")
                expect_equal(producer.flush(30), 0, "the undelivered records")

            figures = {}
            for name, request in [("write", write), ("read", lambda: game.get("ann")), ("produce", produce)]:
                request()
                wait_for_hibernation(cluster)
                figures[name] = sent_during(cluster, lambda request=request: [request() for _ in range(REQUESTS)])
                figures[name] = {kind: number / REQUESTS for kind, number in figures[name].items()}
        time.sleep(max(0, formed + STARTUP_SECONDS - time.monotonic()))
        wait_for_hibernation(cluster)
        idle = sent_during(cluster, lambda: time.sleep(IDLE_SECONDS))
        figures["idle"] = {kind: number / IDLE_SECONDS / count for kind, number in idle.items()}
        return figures


def requests(binary):
    """Heartbeats make the counts vary a little. One message more per request, or per idle second, fails the test."""
    small, large = measure(binary, 5), measure(binary, 15)
    print(json.dumps({"5 nodes": small, "15 nodes": large}, indent=1))
    for name in small:
        allowed = 0.1 if name == "idle" else 0.5
        expect(sum(large[name].values()) <= sum(small[name].values()) + allowed, f"the messages per {name} have grown")


def sinks(binary):
    """The sink's node holds a quarter of the shards."""
    with running(binary, 4) as cluster, galoo.connect(cluster.urls, "g") as game:
        cluster.cli("game", "create", "g", "--shards", "8", "--groups", "8", "--replicas", "1")
        cluster.cli("topic", "create", "t", "--partitions", "1")
        game.sql("CREATE SINK copy TO TOPIC t")

        def deliver(players):
            for player in players:
                expected = delivered() + 1
                game.append(galoo.Event(player, "login"))
                wait_until(lambda expected=expected: delivered() == expected, f"the event of {player}", 30)

        def delivered():
            return cluster.cli("sink", "list", "--game", "g")[0]["delivered"]

        def opened(work):
            return sent_during(cluster, work)["OpenCut"]

        deliver(["ann"])
        expect_equal(opened(lambda: time.sleep(2)), 0, "the snapshots that an idle sink opens")

        # The list of sinks opens every shard too, so this waits for the topic instead.
        def records():
            return cluster.cli("topic", "list")[0]["records"]

        def append_one_by_one():
            for number in range(20):
                game.append(galoo.Event(f"p{number}", "login"))
                wait_until(lambda number=number: records() == number + 2, "the record", 30)

        count = opened(append_one_by_one)
        expect(count < 2 * 20, f"{count} remote snapshots for 20 batches; one of all shards needs three")

        # The sink must notice that its shards have changed.
        for shard in cluster.shards("g")[:3]:
            cluster.split(shard)
            deliver(f"s{shard['shard']}-{number}" for number in range(6))
        expect_equal(records(), 1 + 20 + 18, "the records")


if __name__ == "__main__":
    run_scenarios(requests, sinks)
