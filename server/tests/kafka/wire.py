"""Sends single Kafka requests, without a client's retries and routing. kafka-python encodes the messages."""

import itertools
import socket
import struct

from checks import WAIT_SECONDS, equal, until
from kafka.protocol import admin, consumer, metadata, producer, sasl
from kafka.record.default_records import DefaultRecordBatch, DefaultRecordBatchBuilder

EARLIEST, LATEST = -2, -1
NO_PRODUCER = (-1, -1, -1)
UNKNOWN_TOPIC_OR_PARTITION = 3
TOPIC_RESOURCE = 2
COMPACT_SOON = {"cleanup.policy": "compact", "max.compaction.lag.ms": 100, "delete.retention.ms": 0}
# The coordinator is loading, is not available, or is another broker.
COORDINATOR_ERRORS = (14, 15, 16)


def message_class(name):
    modules = (admin, consumer, metadata, producer, sasl)
    return next(getattr(module, name) for module in modules if hasattr(module, name))


def build(container, fields):
    """Converts nested dictionaries to the message class `container`."""

    def convert(name, value):
        field = container.fields[name]
        return [build(field.data_class, item) for item in value] if value and field.is_struct_array() else value

    return container(**{name: convert(name, value) for name, value in fields.items()})


def frame(api, version, correlation_id=0, **fields):
    request = build(message_class(f"{api}Request"), fields)
    request.API_VERSION = version
    request.with_header(correlation_id, "wire")
    return bytes(request.encode(header=True, framed=True))


def batch(records, codec=0, sender=NO_PRODUCER, transactional=False):
    """Encodes (timestamp, key, value, headers) tuples. `sender` is a producer id, an epoch and a sequence number."""
    builder = DefaultRecordBatchBuilder(2, codec, transactional, *sender, batch_size=1 << 30)
    for offset, record in enumerate(records):
        builder.append(offset, *record)
    return bytes(builder.build())


def whole_batches(data):
    """Splits a fetch response's records. Kafka may end them with a partial batch, which clients discard."""
    data, batches = bytes(data or b""), []
    while len(data) >= 12 and len(data) >= (size := 12 + int.from_bytes(data[8:12])):
        batches.append(data[:size])
        data = data[size:]
    return batches


def decode(data):
    """Returns a batch's records as (offset, timestamp, key, value, headers)."""
    decoded = DefaultRecordBatch(data)
    assert decoded.validate_crc()
    return [(r.offset, r.timestamp, r.key, r.value, r.headers) for r in decoded]


def codec_of(data):
    return data[22] & 7


def produce_fields(topic, data, partition=0, acks=-1):
    topics = [{"name": topic, "partition_data": [{"index": partition, "records": data}]}]
    return {"transactional_id": None, "acks": acks, "timeout_ms": 30_000, "topic_data": topics}


def fetch_fields(topic, positions, max_bytes=1 << 24, wait_ms=0, isolation=0):
    """`positions` has a partition, an offset and a byte limit for each partition."""
    partitions = [{"partition": p, "fetch_offset": offset, "partition_max_bytes": n} for p, offset, n in positions]
    limits = {"max_wait_ms": wait_ms, "min_bytes": 1, "max_bytes": max_bytes, "isolation_level": isolation}
    return {"replica_id": -1, **limits, "topics": [{"topic": topic, "partitions": partitions}]}


class Connection:
    """A connection to the first of the comma-separated `servers`."""

    def __init__(self, servers):
        host, port = servers.split(",")[0].rsplit(":", 1)
        self.socket = socket.create_connection((host, int(port)), WAIT_SECONDS)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.reader = self.socket.makefile("rb")
        self.ids = itertools.count(1)

    def another(self, servers):
        """Returns a connection of the same kind to another broker."""
        return type(self)(servers)

    def send(self, api, version, **fields):
        correlation_id = next(self.ids)
        self.socket.sendall(frame(api, version, correlation_id, **fields))
        return api, version, correlation_id

    def receive(self, api, version, correlation_id):
        size = self.reader.read(4)
        assert size, f"the broker closed the connection instead of responding to {api} v{version}"
        data = self.reader.read(struct.unpack(">i", size)[0])
        equal(int.from_bytes(data[:4]), correlation_id)
        return message_class(f"{api}Response").decode(data, version, header=True)

    def call(self, api, version, **fields):
        return self.receive(*self.send(api, version, **fields))

    def is_closed(self):
        """Waits for the broker to respond or to close the connection."""
        try:
            return self.reader.read(1) == b""
        except ConnectionResetError:
            return True

    def metadata(self, topic, version=8, create=False):
        return self.call("Metadata", version, topics=[{"name": topic}], allow_auto_topic_creation=create).topics[0]

    def create(self, topic, partitions=1, replicas=-1, configs=(), version=4, validate_only=False):
        entry = {"name": topic, "num_partitions": partitions, "replication_factor": replicas, "assignments": []}
        entry["configs"] = [{"name": name, "value": str(value)} for name, value in dict(configs).items()]
        response = self.call("CreateTopics", version, topics=[entry], timeout_ms=30_000, validate_only=validate_only)
        return response.topics[0].error_code

    def add_partitions(self, topic, count, validate_only=False):
        topics = [{"name": topic, "count": count, "assignments": None}]
        response = self.call("CreatePartitions", 1, topics=topics, timeout_ms=30_000, validate_only=validate_only)
        return response.results[0].error_code

    def settings(self, topic):
        resources = [{"resource_type": TOPIC_RESOURCE, "resource_name": topic, "configuration_keys": None}]
        [result] = self.call("DescribeConfigs", 3, resources=resources).results
        return {config.name: config.value for config in result.configs}

    def delete(self, topic):
        return self.call("DeleteTopics", 3, topic_names=[topic], timeout_ms=30_000).responses[0].error_code

    def await_topic(self, topic, partitions):
        """Kafka applies a new topic after it has responded."""
        until(topic, lambda: all(self.offset(topic, LATEST, p).error_code == 0 for p in range(partitions)))

    def produce(self, topic, data, partition=0, version=8, acks=-1):
        response = self.call("Produce", version, **produce_fields(topic, data, partition, acks))
        return response.responses[0].partition_responses[0]

    def fetch(self, topic, offset, partition=0):
        fields = fetch_fields(topic, [(partition, offset, 1 << 24)])
        return self.call("Fetch", 11, **fields).responses[0].partitions[0]

    def offset(self, topic, timestamp, partition=0, version=5):
        topics = [{"name": topic, "partitions": [{"partition_index": partition, "timestamp": timestamp}]}]
        return self.call("ListOffsets", version, replica_id=-1, topics=topics).topics[0].partitions[0]

    def delete_records(self, topic, offset, partition=0):
        topics = [{"name": topic, "partitions": [{"partition_index": partition, "offset": offset}]}]
        return self.call("DeleteRecords", 1, topics=topics, timeout_ms=30_000).topics[0].partitions[0]

    def producer_id(self):
        def attempt():
            response = self.call("InitProducerId", 1, transactional_id=None, transaction_timeout_ms=60_000)
            return response.error_code not in COORDINATOR_ERRORS and response

        response = until("a producer id", attempt)
        equal((response.error_code, response.producer_epoch), (0, 0))
        return response.producer_id

    def coordinator(self, group):
        """Returns a connection to the group's coordinator, once it serves the group."""

        def attempt():
            found = self.call("FindCoordinator", 2, key=group, key_type=0)
            if found.error_code:
                return None
            connection = self.another(f"{found.host}:{found.port}")
            return connection.call("OffsetFetch", 5, group_id=group, topics=None).error_code == 0 and connection

        return until("a coordinator", attempt)

    def first_commit(self, group, *arguments, **options):
        """Commits to a new group, and returns a connection to its coordinator.

        Until the group is stored, its coordinator follows a Raft leader, which the balancer may move. Like a real
        client, this then looks it up again.
        """

        def attempt():
            coordinator = self.coordinator(group)
            error = coordinator.commit(group, *arguments, **options)
            assert error in (0, *COORDINATOR_ERRORS), f"the commit failed with error {error}"
            return error == 0 and coordinator

        return until("a commit", attempt)

    def commit(self, group, topic, offset, note, partition=0, version=7):
        entry = {"partition_index": partition, "committed_offset": offset, "committed_metadata": note}
        topics = [{"name": topic, "partitions": [entry]}]
        response = self.call("OffsetCommit", version, group_id=group, member_id="", topics=topics)
        return response.topics[0].partitions[0].error_code

    def committed(self, group, topic, partition=0, version=5):
        topics = [{"name": topic, "partition_indexes": [partition]}]
        response = self.call("OffsetFetch", version, group_id=group, topics=topics)
        if response.error_code:
            return response.error_code, -1, None
        found = response.topics[0].partitions[0]
        return found.error_code, found.committed_offset, found.metadata


def new_topic(servers, topic, partitions=1, configs=()):
    """Creates a topic and returns a connection."""
    connection = Connection(servers)
    equal(connection.create(topic, partitions, configs=configs), 0)
    connection.await_topic(topic, partitions)
    return connection


def stored_records(connection, topic, partition=0):
    """Returns the records of a small partition that starts at offset 0."""
    found = connection.fetch(topic, 0, partition)
    return [record for data in whole_batches(found.records) for record in decode(data)]


def compacted_topic(servers, topic):
    """Creates a topic with gaps before, within and between batches of every codec. Returns (offset, key, value).

    Kafka does not compact its active segment, so the checks that use this topic fail against it.
    """
    connection = new_topic(servers, topic, configs=COMPACT_SOON)
    sent = []

    def send(pairs, codec=0):
        data = batch([(1000 * (len(sent) + i + 1), key, value, []) for i, (key, value) in enumerate(pairs)], codec)
        equal(connection.produce(topic, data).base_offset, len(sent))
        sent.extend(pairs)

    for codec in range(5):
        send([(b"hot", b"old"), (b"deleted", b"old")], codec)
        old, retained = (b"hot", b"old" * 50), b"kept" * 50
        send([old, (b"a%d" % codec, retained), old, (b"b%d" % codec, retained), old], codec)
    send([(b"deleted", None), (b"hot", b"new")])
    expected = [(offset, key, value) for offset, (key, value) in enumerate(sent) if value and b"old" not in value]

    def is_compacted():
        return [(offset, key, value) for offset, _, key, value, _ in stored_records(connection, topic)] == expected

    until("the compaction", is_compacted)
    return expected


def stored_codecs(servers, topic):
    return {codec_of(data) for data in whole_batches(Connection(servers).fetch(topic, 0).records)}
