"""Consumer groups while nodes fail, shards split and replicas move.

    group_failover.py SCENARIO GALOO GRPC_ADDRESSES KAFKA_ADDRESSES

The parent process owns the nodes. The script prints `kill NODE...`, `start NODE...` or `pid NODE` with indexes into the
addresses, and the parent replies with one line when it is done. After `skip NODE...`, those nodes start with a clock
that is eight days ahead. The balancer must be off.
"""

import faulthandler
import json
import os
import signal
import subprocess
import sys
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

from checks import WAIT_SECONDS, equal, until
from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaException, Producer, TopicPartition
from consumer_groups import NOT_COORDINATOR, Connection, describe, join_alone, listings, new_topic

TOPIC = GROUP = "purchases"
PARTITIONS = range(6)
EXIT_UNAVAILABLE = 4


class Cluster:
    def __init__(self, binary, grpc, kafka):
        self.binary, self.grpc, self.kafka = binary, grpc.split(","), kafka.split(",")
        self.up = set(range(len(self.grpc)))
        self.ids = [{node["grpc"]: node["id"] for node in self.cli("node", "list")}[address] for address in self.grpc]

    @property
    def servers(self):
        return ",".join(self.kafka[node] for node in sorted(self.up))

    def request(self, action, *nodes):
        print(action, *nodes, flush=True)
        return input()

    def kill(self, *nodes):
        self.up -= set(nodes)
        self.request("kill", *nodes)

    def start(self, *nodes):
        self.request("start", *nodes)
        self.up |= set(nodes)

    def cli(self, *words):
        command = [self.binary, *words, "--json", "--addr", ",".join(self.grpc[node] for node in self.up)]

        def attempt():
            done = subprocess.run(command, capture_output=True, text=True)
            return done.returncode != EXIT_UNAVAILABLE and done

        done = until("the cluster", attempt)
        assert done.returncode == 0, f"{words}: {done.stdout}{done.stderr}"
        return json.loads(done.stdout or "null")

    def change_shards(self, commands):
        """Runs `galoo shard` commands concurrently."""
        with ThreadPoolExecutor(16) as pool:
            list(pool.map(lambda words: self.cli("shard", *words), commands))

    def shards(self):
        return [shard for shard in self.cli("shard", "list") if shard["game"] == "_system"]

    def is_settled(self):
        return all(shard["leader"] and not shard["wanted"] and not shard["splitting_off"] for shard in self.shards())

    def coordinator(self, group):
        """Returns the index of a group's coordinator."""
        return self.kafka.index("{}:{}".format(*Connection(self.servers).coordinator(group).socket.getpeername()))

    def lead_from(self, node):
        """Makes a node the leader of all shards of which it has a replica."""
        leader = self.ids[node]

        def transferred():
            others = {s["group"]: s["shard"] for s in self.shards() if s["leader"] != leader and leader in s["voters"]}
            self.change_shards(["transfer-leader", f"s{shard}", "--to", f"n{leader}"] for shard in others.values())
            return not others

        until("the leaders to move", transferred)


def consume(servers):
    """A member's process. It prints its partitions, each record that it processes, and each acknowledged commit."""
    positions = {}

    def report(*words):
        print(json.dumps(words), flush=True)

    def commit():
        offsets = [TopicPartition(TOPIC, *position) for position in positions.items()]
        try:
            for result in consumer.commit(offsets=offsets, asynchronous=False) if offsets else []:
                if not result.error:
                    report("committed", result.partition, positions.pop(result.partition))
        except KafkaException as error:
            report("refused", error.args[0].name())

    def revoke(*_):
        commit()
        positions.clear()
        report("owns", 0)

    timeouts = {"session.timeout.ms": 6000, "heartbeat.interval.ms": 200, "reconnect.backoff.max.ms": 200}
    offsets = {"enable.auto.commit": False, "auto.offset.reset": "earliest"}
    consumer = Consumer({"bootstrap.servers": servers, "group.id": GROUP, "log_level": 0, **timeouts, **offsets})
    consumer.subscribe([TOPIC], on_assign=lambda _, owned: report("owns", len(owned)), on_revoke=revoke)
    parent, committed_at = os.getppid(), 0
    while os.getppid() == parent:
        if (message := consumer.poll(0.05)) is not None and not message.error():
            report("processed", message.partition(), message.offset(), int(message.value()))
            positions[message.partition()] = message.offset() + 1
        if time.monotonic() - committed_at > 0.05:
            commit()
            committed_at = time.monotonic()


class Workload:
    """An idempotent producer, the reports of the members, and a reader of the group's offsets."""

    def __init__(self, cluster):
        self.cluster, self.servers = cluster, cluster.servers
        self.stop_producing, self.stop_watching = threading.Event(), threading.Event()
        self.delivered, self.processed, self.refused = {}, set(), Counter()
        self.owns = {}
        # For each member and partition, the last acknowledged commit.
        self.acknowledged = [[-1 for _ in PARTITIONS] for _ in range(3)]
        self.observed = [-1 for _ in PARTITIONS]

    def produce(self):
        settings = {"enable.idempotence": True, "reconnect.backoff.max.ms": 200, "log_level": 0}
        producer, count = Producer({"bootstrap.servers": self.servers, **settings}), 0

        def delivered(error, message):
            assert error is None, error
            self.delivered[int(message.value())] = message.partition(), message.offset()

        while not self.stop_producing.wait(0.02):
            for partition in PARTITIONS:
                producer.produce(TOPIC, str(count), partition=partition, on_delivery=delivered)
                count += 1
            producer.poll(0)
        equal((producer.flush(WAIT_SECONDS), len(self.delivered)), (0, count))

    def follow(self, index, member):
        # The last line of a killed member can be incomplete.
        for kind, *values in (json.loads(line) for line in member.stdout if line.endswith(b"\n")):
            if kind == "processed":
                self.processed.add(tuple(values))
            elif kind == "committed":
                self.acknowledged[index][values[0]] = values[1]
            elif kind == "owns":
                self.owns[index] = values[0]
            else:
                self.refused[values[0]] += 1

    def watch(self):
        """Requires that no read of the offsets is below an earlier read or an earlier acknowledged commit."""
        topics = [{"name": TOPIC, "partition_indexes": list(PARTITIONS)}]
        while not self.stop_watching.wait(0.05):
            for server in self.cluster.kafka:
                floors = [max(offsets) for offsets in zip(self.observed, *self.acknowledged, strict=True)]
                try:
                    response = Connection(server).call("OffsetFetch", 5, group_id=GROUP, topics=topics)
                except OSError, AssertionError:
                    continue
                if response.error_code == 0:
                    found = [partition.committed_offset for partition in response.topics[0].partitions]
                    is_monotonic = all(map(int.__ge__, found, floors, strict=True))
                    assert is_monotonic, f"the offsets went back from {floors} to {found}"
                    self.observed = found


def read_topic(servers, count):
    consumer = Consumer({"bootstrap.servers": servers, "group.id": "unused", "enable.auto.commit": False})
    consumer.assign([TopicPartition(TOPIC, partition, OFFSET_BEGINNING) for partition in PARTITIONS])
    messages = []
    until("all records", lambda: messages.extend(consumer.consume(10_000, 0.1)) or len(messages) >= count)
    ends = [consumer.get_watermark_offsets(TopicPartition(TOPIC, partition))[1] for partition in PARTITIONS]
    consumer.close()
    return [(message.partition(), message.offset(), int(message.value())) for message in messages], ends


def failover(cluster):
    """A group of three loses a member while its coordinator, which leads its shards, is killed and the shards split.

    With a fourth node, the shards then move. Finally, all nodes are killed and restarted.
    """
    new_topic(cluster.servers, TOPIC, len(PARTITIONS))
    load = Workload(cluster)
    command = [sys.executable, __file__, "member", cluster.servers]
    members = [subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE) for _ in range(3)]
    with ThreadPoolExecutor(5) as pool:
        tasks = [pool.submit(load.produce), pool.submit(load.watch)]
        tasks += [pool.submit(load.follow, *member) for member in enumerate(members)]

        def wait_for(description, condition):
            # A task returns nothing, so its result only raises its failure.
            until(description, lambda: any(task.result() for task in tasks if task.done()) or condition())
            print(f"{time.monotonic() - started:.1f} s: {description}", file=sys.stderr)

        def wait_for_commits(when):
            ends = Counter(partition for partition, _ in list(load.delivered.values()))
            wait_for(f"commits {when}", lambda: all(load.observed[p] > ends[p] for p in PARTITIONS))

        try:
            started = time.monotonic()
            wait_for("three members", lambda: list(load.owns.values()) == [2, 2, 2])
            victim = cluster.coordinator(GROUP)
            cluster.lead_from(victim)
            wait_for_commits("before the faults")

            shards = cluster.shards()
            cluster.change_shards(["split", f"s{shard['shard']}", "--detach"] for shard in shards)
            members[0].kill()
            cluster.kill(victim)
            wait_for("two members", lambda: load.owns[1] == load.owns[2] == 3)
            wait_for_commits("without the leader")
            equal(listings(cluster.servers, GROUP), 1)
            cluster.start(victim)
            wait_for("the splits", lambda: len(cluster.shards()) == 2 * len(shards) and cluster.is_settled())

            if len(cluster.ids) > 3:
                # Afterwards the coordinator has no replica of the group's row.
                source = cluster.ids[cluster.coordinator(GROUP)]
                for shard in {s["group"]: s for s in cluster.shards() if source in s["voters"]}.values():
                    [target] = set(cluster.ids) - set(shard["voters"])
                    route = ["--from", f"n{source}", "--to", f"n{target}"]
                    cluster.cli("shard", "move", f"s{shard['shard']}", *route, "--detach")
                wait_for("the moves", lambda: all(source not in shard["voters"] for shard in cluster.shards()))
            wait_for_commits("after the faults")

            load.stop_producing.set()
            tasks[0].result()
            wait_for("the last commits", lambda: sum(load.observed) >= len(load.delivered))
        finally:
            load.stop_producing.set()
            load.stop_watching.set()
            for member in members:
                member.kill()
                member.wait()
        for task in tasks:
            task.result()

    records, ends = read_topic(cluster.servers, len(load.delivered))
    # The producer sends its numbers to the partitions in turn, so these are the records without gaps or duplicates.
    expected = {(n % len(PARTITIONS), n // len(PARTITIONS), n) for n in range(len(load.delivered))}
    equal(sorted(records), sorted(expected))
    equal({(*position, number) for number, position in load.delivered.items()}, expected)
    equal(load.processed, expected)
    equal(load.observed, ends)
    print(f"{len(expected)} records; refused commits: {dict(load.refused)}", file=sys.stderr)
    restart(cluster, ends)


def restart(cluster, offsets):
    """Offsets, members and assignments survive the death of all nodes, and the next generation is a new one."""
    metadata = bytes(3 << 19)
    member = join_alone(Connection(cluster.servers).coordinator("idle"), "idle", TOPIC, metadata=metadata)
    nodes = sorted(cluster.up)
    cluster.kill(*nodes)
    cluster.start(*nodes)

    coordinator = Connection(cluster.servers).coordinator(GROUP)
    equal([coordinator.committed(GROUP, TOPIC, partition)[1] for partition in PARTITIONS], offsets)
    coordinator = Connection(cluster.servers).coordinator("idle")
    equal(coordinator.call("Heartbeat", 3, **member).error_code, 0)
    [described] = describe(coordinator, "idle").members
    assert described.member_assignment == b"all" and bytes(described.member_metadata).endswith(metadata)
    equal(coordinator.call("LeaveGroup", 2, group_id="idle", member_id=member["member_id"]).error_code, 0)
    assert join_alone(coordinator, "idle", TOPIC)["generation_id"] > member["generation_id"]


def fencing(cluster):
    """A coordinator that was paused and replaced cannot store a commit that it received before a newer one."""
    old = new_topic(cluster.servers, TOPIC).coordinator(GROUP)
    member = join_alone(old, GROUP, TOPIC)
    paused = cluster.coordinator(GROUP)

    def send_commit(connection, offset):
        topics = [{"name": TOPIC, "partitions": [{"partition_index": 0, "committed_offset": offset}]}]
        sender = {"member_id": member["member_id"], "generation_id_or_member_epoch": member["generation_id"]}
        return connection.send("OffsetCommit", 7, group_id=GROUP, topics=topics, **sender)

    def is_replaced():
        found = Connection(cluster.servers).call("FindCoordinator", 2, key=GROUP)
        return found.error_code == 0 and found.node_id != cluster.ids[paused]

    pid = int(cluster.request("pid", paused))
    os.kill(pid, signal.SIGSTOP)
    try:
        cluster.up.remove(paused)
        delayed = [send_commit(old, offset) for offset in (1, 2, 3)]
        # The client must not wait for the paused node, so all others have to notice its absence.
        paused_at = time.monotonic()
        for node in cluster.up:
            connection = Connection(cluster.kafka[node])
            until("a lost peer", lambda c=connection: len(c.call("Metadata", 8, topics=[]).brokers) == len(cluster.up))
        assert time.monotonic() - paused_at < 28, "the node was advertised until its connection timed out"
        until("another coordinator", is_replaced)
        new = Connection(cluster.servers).coordinator(GROUP)
        equal(new.receive(*send_commit(new, 4)).topics[0].partitions[0].error_code, 0)
    finally:
        os.kill(pid, signal.SIGCONT)
    equal([old.receive(*sent).topics[0].partitions[0].error_code for sent in delayed], [NOT_COORDINATOR] * 3)
    equal(old.call("Heartbeat", 3, **member).error_code, NOT_COORDINATOR)
    equal(Connection(cluster.servers).coordinator(GROUP).committed(GROUP, TOPIC)[1], 4)


def expiry(cluster):
    """After eight days, a group without members is gone, and a group with a member still has its offsets."""
    connection = new_topic(cluster.servers, TOPIC)
    for group in ("active", "empty"):
        equal(connection.coordinator(group).commit(group, TOPIC, 1, ""), 0)
    join_alone(connection.coordinator("active"), "active", TOPIC, session_ms=1_800_000)
    nodes = sorted(cluster.up)
    cluster.kill(*nodes)
    cluster.request("skip", *nodes)
    cluster.start(*nodes)

    equal(listings(cluster.servers, "empty"), 1)
    cluster.cli("cluster", "confirm-clock")
    until("the expiry", lambda: listings(cluster.servers, "empty") == 0)
    offsets = [Connection(cluster.servers).coordinator(g).committed(g, TOPIC)[1] for g in ("active", "empty")]
    equal(offsets, [1, -1])


if __name__ == "__main__":
    scenario, *arguments = sys.argv[1:]
    if scenario == "member":
        consume(*arguments)
    else:
        faulthandler.dump_traceback_later(5 * WAIT_SECONDS, exit=True)
        {"failover": failover, "fencing": fencing, "expiry": expiry}[scenario](Cluster(*arguments))
