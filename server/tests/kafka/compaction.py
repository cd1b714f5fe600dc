"""Checks compacted topics and added partitions with pipes, and under faults.

Usage: compaction.py GALOO (pipes | faults)
"""

import json
import sys
from contextlib import closing

from confluent_kafka import Consumer, KafkaError, TopicPartition

from galoo_nodes import expect_equal, wait_until
from galoo_nodes.faults import outage
from galoo_nodes.pipes import GAME, KafkaCluster, Traffic

SYSTEM = "_system"
PARTITIONS = 4
KEYS = 300


def read(cluster, topic, partitions):
    """Returns (partition, offset, key, value) for each record up to the partitions' ends."""
    options = {"group.id": "unused", "enable.auto.commit": False, "enable.partition.eof": True, "check.crcs": True}
    brokers = ",".join(node.address("kafka") for node in cluster.live_nodes())
    records, ended = [], set()

    def has_ended():
        for message in consumer.consume(10_000, 0.05):
            if not message.error():
                records.append((message.partition(), message.offset(), message.key(), message.value()))
            elif message.error().code() == KafkaError._PARTITION_EOF:
                ended.add(message.partition())
        return len(ended) == partitions

    with closing(Consumer({"bootstrap.servers": brokers, "fetch.wait.max.ms": 20, **options})) as consumer:
        consumer.assign([TopicPartition(topic, partition, 0) for partition in range(partitions)])
        wait_until(has_ended, f"the end of {topic}")
    return records


def pipes(cluster):
    """A source passes the gaps of a compacted topic, and sources and sinks use added partitions."""
    cluster.cli("game", "create", GAME)
    cluster.sql("CREATE TOPIC state WITH (cleanup_policy = 'compact', compaction_lag_max = '100ms')")
    for first in (0, 30):
        cluster.produce("state", [(f"p{n % 3}", json.dumps({"n": n})) for n in range(first, first + 30)])
    wait_until(lambda: [record[1] for record in read(cluster, "state", 1)] == [57, 58, 59], "the compaction")
    cluster.sql("CREATE SOURCE load FROM TOPIC state")
    cluster.sql("CREATE SINK copy TO TOPIC out WITH (start = earliest)")
    cluster.wait_for("source", "load", lag=0, loaded=3, dead_letters=0)
    cluster.wait_for("sink", "copy", lag=0, delivered=3)

    altered = cluster.cli("topic", "alter", "state", "--partitions", "3", "--tombstone-retention", "0")
    expect_equal([altered[key] for key in ("partitions", "tombstone_retention_ms")], [3, 0], "the altered topic")
    cluster.sql("ALTER TOPIC out SET (partitions = 4)")
    listed = cluster.sql("SELECT name, partitions, cleanup_policy FROM galoo.topics ORDER BY name")
    expect_equal(listed, [("out", 4, "delete"), ("state", 3, "compact")], "the topics")
    cluster.produce("state", [(f"q{n}", json.dumps({"n": n})) for n in range(100, 140)])
    cluster.wait_for("source", "load", lag=0, loaded=43, dead_letters=0)
    cluster.wait_for("sink", "copy", lag=0, delivered=43)
    expect_equal({record[0] for record in read(cluster, "state", 3)}, {0, 1, 2}, "the partitions of the source")
    copied = read(cluster, "out", 4)
    expect_equal({record[0] for record in copied}, {0, 1, 2, 3}, "the partitions of the sink")
    numbers = sorted(json.loads(record[3])["properties"]["n"] for record in copied)
    expect_equal(numbers, [57, 58, 59, *range(100, 140)], "the copied events")


class Writer(Traffic):
    """Overwrites and deletes keys until it is stopped. `latest` has the last acknowledged record of each key."""

    def __init__(self, cluster):
        super().__init__(cluster)
        self.latest, self.acknowledged = {}, 0

    def report(self, error, message):
        super().report(error, message)
        self.latest[message.key()] = (message.partition(), message.offset(), message.key(), message.value())
        self.acknowledged += 1

    def send(self, n):
        # Each key is sometimes deleted, because 7 does not divide the number of keys.
        value = None if n % 7 == 0 else f"{n:0200}"
        self.producer.produce("state", value, f"k{n % KEYS}", on_delivery=self.report)

    def finish(self):
        """Returns the records that remain after compaction, which keeps a tombstone at the end of a partition."""
        super().finish()
        records = sorted(self.latest.values())
        ends = dict(record[:2] for record in records)
        return [record for record in records if record[3] is not None or ends[record[0]] == record[1]]


def faults(cluster):
    """Every key keeps its last acknowledged record across kills of leaders, splits and a restore."""
    settings = ["--cleanup-policy", "compact", "--compaction-lag-max", "200ms", "--tombstone-retention", "500ms"]
    cluster.cli("topic", "create", "state", "--partitions", str(PARTITIONS), *settings)
    writer = Writer(cluster)
    writer.start()

    def wait_for_progress():
        goal = writer.acknowledged + 10 * KEYS
        wait_until(lambda: writer.acknowledged >= goal, "further acknowledgements")

    for turn in range(4):
        wait_for_progress()
        shards = cluster.shards(SYSTEM)
        shard = shards[turn % len(shards)]
        leader = next((node for node in cluster.nodes if node.id == shard["leader"]), cluster.nodes[0])
        with outage(cluster, leader, split=[shard], before_kill=wait_for_progress):
            wait_for_progress()
    expected = writer.finish()
    wait_until(lambda: sorted(read(cluster, "state", PARTITIONS)) == expected, "the compaction")
    cluster.check_replicas(SYSTEM)

    repository = str(cluster.scratch / "backups")
    cluster.cli("backup", "schedule", "--to", repository, "--every", "1d", "--keep", "7d")
    wait_until(lambda: cluster.cli("backup", "status")["last_success_ms"], "the backup")
    with KafkaCluster(cluster.binary, 1) as restored:
        restored.form()
        restored.cli("backup", "restore", "--from", repository, "--copy")
        expect_equal(sorted(read(restored, "state", PARTITIONS)), expected, "the restored records")
        expect_equal(restored.cli("topic", "list"), cluster.cli("topic", "list"), "the restored topic")


def main():
    scenario, count = {"pipes": (pipes, 1), "faults": (faults, 3)}[sys.argv[2]]
    with KafkaCluster(sys.argv[1], count) as cluster:
        cluster.form()
        scenario(cluster)


if __name__ == "__main__":
    main()
