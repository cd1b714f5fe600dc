"""Topics, compacted topics and consumer groups. Topics are opaque, so an erasure does not change them."""

import contextlib
import time

import kafka_operations
from deployment import TransientError, eventually, retry
from kafka_operations import error_codes, join_fields, wire

from galoo_nodes import expect_equal

from .feature import Feature, execute

# A leader or a coordinator is unavailable or overloaded, or the request has timed out.
RETRIABLE_ERRORS = {5, 6, 7, 19, *wire.COORDINATOR_ERRORS}
ILLEGAL_GENERATION = 22
PARTITIONS = range(2)


class Connection(kafka_operations.Connection):
    """Raises the errors after which a Kafka client retries."""

    def another(self, servers):
        return Connection(self.world, self.identity, servers)

    def receive(self, *request):
        if not self.reader.peek(1):
            raise ConnectionError("the broker closed the connection")
        response = super().receive(*request)
        if RETRIABLE_ERRORS & set(error_codes(response)):
            raise TransientError(response)
        return response


def call(cluster, request, group=None):
    """Returns `request(connection)` for any broker, or for the coordinator of a group. It must be idempotent."""

    def attempt():
        with contextlib.closing(Connection(cluster, cluster.operator)) as broker:
            if group is None:
                return request(broker)
            with contextlib.closing(broker.coordinator(group)) as coordinator:
                return request(coordinator)

    return retry(attempt)


def stored(cluster, topic, partition=0):
    """Returns the offset, key and value of each record."""
    records = call(cluster, lambda broker: wire.stored_records(broker, topic, partition))
    return [(offset, key, value) for offset, _, key, value, _ in records]


class Producer:
    """An idempotent producer, and the only one of its new topic. `records` has what `stored` returns by partition."""

    def __init__(self, cluster, topic, options=""):
        execute(cluster.game, f"CREATE TOPIC {topic} WITH (partitions = {len(PARTITIONS)}{options})")
        self.topic, self.id = topic, call(cluster, lambda broker: broker.producer_id())
        self.records, self.last_batches = [[] for _ in PARTITIONS], {}

    def send(self, cluster, partition, pairs):
        """Appends pairs of a key and a value."""
        offset, now_ms = len(self.records[partition]), time.time_ns() // 1_000_000
        data = wire.batch([(now_ms, key, value, []) for key, value in pairs], sender=(self.id, 0, offset))
        self.last_batches[partition] = (offset, data)
        self.repeat(cluster, partition)
        self.records[partition] += [(offset + index, *pair) for index, pair in enumerate(pairs)]

    def repeat(self, cluster, partition):
        """Sends the partition's last batch, which must get its first offset."""
        offset, data = self.last_batches[partition]
        response = call(cluster, lambda broker: broker.produce(self.topic, data, partition))
        expect_equal((response.error_code, response.base_offset), (0, offset), f"the append to {self.topic}")


class Topics(Feature):
    def define(self, cluster):
        self.producer = Producer(cluster, "chat")

    def write(self, cluster, round):
        for partition in PARTITIONS:
            self.producer.send(cluster, partition, [(None, b"%d" % round), (b"key", bytes(range(256)))])

    def check(self, cluster):
        for partition in PARTITIONS:
            self.producer.repeat(cluster, partition)
            expect_equal(stored(cluster, "chat", partition), self.producer.records[partition], "the records")


class CompactedTopics(Feature):
    def define(self, cluster):
        self.producer = Producer(cluster, "profiles", ", cleanup_policy = 'compact', compaction_lag_max = '100ms'")

    def write(self, cluster, round):
        self.producer.send(cluster, 0, [(key, b"%d" % round) for key in (b"hot", b"key%d" % round, b"hot")])

    def check(self, cluster):
        latest = sorted({record[1]: record for record in self.producer.records[0]}.values())
        eventually(lambda: expect_equal(stored(cluster, "profiles"), latest, "the compacted records"))


class ConsumerGroups(Feature):
    """One member joins once. It keeps its generation and assignment, and commits all but the newest record."""

    def define(self, cluster):
        self.producer = Producer(cluster, "orders")
        fields = join_fields("billing", "orders") | {"session_timeout_ms": 1_800_000}
        joined = call(cluster, lambda coordinator: coordinator.call("JoinGroup", 3, **fields), "billing")
        expect_equal(joined.error_code, 0, "the error of the join")
        self.member = {"group_id": "billing", "member_id": joined.member_id, "generation_id": joined.generation_id}
        self.sync(cluster, [{"member_id": joined.member_id, "assignment": b"both partitions"}])

    def sync(self, cluster, assignments):
        synced = call(cluster, lambda c: c.call("SyncGroup", 3, **self.member, assignments=assignments), "billing")
        expect_equal((synced.error_code, synced.assignment), (0, b"both partitions"), "the assignment")

    def commit(self, cluster, offset, generation):
        partitions = [{"partition_index": p, "committed_offset": offset, "committed_metadata": ""} for p in PARTITIONS]
        fields = {"group_id": "billing", "member_id": self.member["member_id"]}
        fields |= {
            "generation_id_or_member_epoch": generation,
            "topics": [{"name": "orders", "partitions": partitions}],
        }
        return set(error_codes(call(cluster, lambda c: c.call("OffsetCommit", 7, **fields), "billing")))

    def write(self, cluster, round):
        for partition in PARTITIONS:
            self.producer.send(cluster, partition, [(None, b"%d" % round)])
        expect_equal(self.commit(cluster, round, self.member["generation_id"]), {0}, "the errors of the commit")
        self.offset = round

    def check(self, cluster):
        self.sync(cluster, [])
        fenced = self.commit(cluster, 0, self.member["generation_id"] + 1)
        expect_equal(fenced, {ILLEGAL_GENERATION}, "the errors of another generation's commit")
        found = call(cluster, lambda c: [c.committed("billing", "orders", p)[:2] for p in PARTITIONS], "billing")
        expect_equal(found, [(0, self.offset)] * len(PARTITIONS), "the committed offsets")
        for partition in PARTITIONS:
            expect_equal(stored(cluster, "orders", partition), self.producer.records[partition], "the records")
