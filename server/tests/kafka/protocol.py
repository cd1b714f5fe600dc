"""Checks behaviour that client libraries hide: framing, pipelining, retries and error codes. See checks.py."""

import contextlib
import socket
import struct
import time

from checks import check, equal, main, until
from wire import (
    EARLIEST,
    LATEST,
    UNKNOWN_TOPIC_OR_PARTITION,
    Connection,
    batch,
    compacted_topic,
    decode,
    fetch_fields,
    frame,
    new_topic,
    produce_fields,
    stored_codecs,
    whole_batches,
)


def values(*items, **options):
    return batch([(int(time.time() * 1000), None, item, []) for item in items], **options)


def fetched(partition):
    return [(record[0], record[3]) for data in whole_batches(partition.records) for record in decode(data)]


@check
def advertised_addresses(servers, name):
    expected = set(servers.split(","))
    for address in expected:
        connection = Connection(address)

        def brokers(connection=connection):
            return {f"{broker.host}:{broker.port}" for broker in connection.call("Metadata", 8, topics=[]).brokers}

        until(f"the brokers {expected}", lambda: brokers() == expected)
        connection.coordinator(name)
        found = connection.call("FindCoordinator", 2, key=name, key_type=0)
        assert f"{found.host}:{found.port}" in expected, found


@check
def a_newer_client_learns_the_versions(servers, _):
    connection = Connection(servers)
    request = bytearray(frame("ApiVersions", 3, 7, client_software_name="wire", client_software_version="1"))
    request[6:8] = struct.pack(">h", 99)
    connection.socket.sendall(request)
    equal(connection.receive("ApiVersions", 0, 7).error_code, 35)
    equal(connection.call("ApiVersions", 0).error_code, 0)


@check
def a_malformed_frame_closes_only_its_connection(servers, topic):
    bystander = new_topic(servers, topic)

    def framed(data):
        return struct.pack(">i", len(data)) + data

    def request(key, version, body):
        return framed(struct.pack(">hhih", key, version, 1, -1) + body)

    produce = frame("Produce", 8, **produce_fields(topic, values(b"never stored")))
    frames = {
        "a negative size": struct.pack(">i", -5),
        "a size of 2 GiB": struct.pack(">i", 2**31 - 1),
        "HTTP": b"GET / HTTP/1.1\r\n\r\n",
        "half a header": framed(b"\x00\x03\x00"),
        "an unknown API": request(9999, 0, b""),
        "an unknown version": request(3, 99, b""),
        "two billion topics": request(3, 1, struct.pack(">i", 2**31 - 1)),
        "a string longer than its frame": request(3, 1, struct.pack(">ih", 1, 30_000) + b"abc"),
        "a truncated produce": framed(produce[4:-10]),
    }
    for offset, (description, data) in enumerate(frames.items()):
        connection = Connection(servers)
        with contextlib.suppress(ConnectionError):
            connection.socket.sendall(data)
        assert connection.is_closed(), description
        equal(bystander.produce(topic, values(b"x")).base_offset, offset)
    abandoned = Connection(servers)
    abandoned.socket.sendall(produce[:-1])
    abandoned.socket.shutdown(socket.SHUT_WR)
    assert abandoned.is_closed()
    equal(bystander.offset(topic, LATEST).offset, len(frames))


@check
def pipelined_requests_apply_and_respond_in_order(servers, topic):
    connection = new_topic(servers, topic)
    pending = []
    for i in range(60):
        # A request with acks=0 has no response.
        acks = (-1, 1, 0)[i % 3]
        sent = connection.send("Produce", 8, **produce_fields(topic, values(b"%d" % i), acks=acks))
        if acks:
            pending.append((i, sent))
    for i, sent in pending:
        equal(connection.receive(*sent).responses[0].partition_responses[0].base_offset, i)
    until("the last record", lambda: connection.offset(topic, LATEST).offset == 60)
    equal(fetched(connection.fetch(topic, 0)), [(i, b"%d" % i) for i in range(60)])


@check
def a_retry_through_another_broker_is_stored_once(servers, topic):
    producer = new_topic(servers, topic).producer_id()
    first, second = values(b"a", b"b", sender=(producer, 0, 0)), values(b"c", sender=(producer, 0, 2))
    for address in servers.split(",") * 2:
        connection = Connection(address)
        connection.await_topic(topic, 1)
        results = [connection.produce(topic, data) for data in (first, second)]
        equal([(result.error_code, result.base_offset) for result in results], [(0, 0), (0, 2)])
    equal(connection.produce(topic, values(b"gap", sender=(producer, 0, 4))).error_code, 45)
    equal(connection.produce(topic, values(b"d", sender=(producer, 1, 0))).base_offset, 3)
    equal(connection.produce(topic, values(b"fenced", sender=(producer, 0, 3))).error_code, 47)
    equal(fetched(connection.fetch(topic, 0)), list(enumerate([b"a", b"b", b"c", b"d"])))


@check
def a_waiting_fetch_returns_with_the_next_record(servers, topic):
    writer = new_topic(servers, topic)
    readers = [Connection(address) for address in servers.split(",")]
    for reader in readers:
        reader.await_topic(topic, 1)
    # The wait is longer than the socket's timeout.
    pending = [r.send("Fetch", 11, **fetch_fields(topic, [(0, 0, 1000)], wait_ms=300_000)) for r in readers]
    equal(writer.produce(topic, values(b"news")).error_code, 0)
    for reader, sent in zip(readers, pending, strict=True):
        partition = reader.receive(*sent).responses[0].partitions[0]
        equal((fetched(partition), partition.high_watermark, partition.last_stable_offset), ([(0, b"news")], 1, 1))


@check
def retention_by_time_keeps_the_offsets(servers, topic):
    connection = new_topic(servers, topic, configs={"retention.ms": 200})
    equal(connection.produce(topic, values(b"a", b"b", b"c")).error_code, 0)
    until("the records to expire", lambda: connection.offset(topic, EARLIEST).offset == 3)
    equal(connection.fetch(topic, 0).error_code, 1)
    equal(connection.produce(topic, values(b"d")).base_offset, 3)


@check
def retention_by_size_keeps_the_newest_records(servers, topic):
    connection = new_topic(servers, topic, configs={"retention.bytes": 1_500_000, "segment.bytes": 1 << 20})
    for offset in range(6):
        equal(connection.produce(topic, values(bytes(600_000))).base_offset, offset)
    until("the oldest records to be deleted", lambda: connection.offset(topic, EARLIEST).offset >= 2)
    equal(fetched(connection.fetch(topic, 4))[0], (4, bytes(600_000)))


@check
def a_compacted_topic_keeps_offsets_and_codecs_and_needs_keys(servers, topic):
    expected = compacted_topic(servers, topic)
    connection, offsets = Connection(servers), [offset for offset, _, _ in expected]
    equal(stored_codecs(servers, topic), set(range(5)))
    equal([connection.offset(topic, end).offset for end in (EARLIEST, LATEST)], [0, offsets[-1] + 1])
    for start in range(offsets[-1] + 1):
        following = next(offset for offset in offsets if offset >= start)
        first_batch = decode(whole_batches(connection.fetch(topic, start).records)[0])
        assert following in [record[0] for record in first_batch], (start, first_batch)
        equal(connection.offset(topic, 1000 * (start + 1)).offset, following)
    equal(connection.produce(topic, values(b"no key")).error_code, 87)
    equal(connection.delete_records(topic, 1).error_code, 44)
    settings = connection.settings(topic)
    equal([settings[key] for key in ("cleanup.policy", "delete.retention.ms")], ["compact", "0"])


@check
def an_added_partition_is_usable_on_every_broker(servers, topic):
    connection = new_topic(servers, topic, 2)
    equal([connection.add_partitions(topic, count) for count in (1, 2)], [37, 37])
    equal(connection.add_partitions(topic, 9, validate_only=True), 0)
    equal(connection.add_partitions(topic, 3), 0)
    for offset, address in enumerate(servers.split(",")):
        equal(Connection(address).produce(topic, values(b"x"), 2).base_offset, offset)
    equal(len(connection.metadata(topic).partitions), 3)
    connection.first_commit(topic, topic, 1, "", 2)


@check
def offsets_are_committed_with_the_oldest_versions(servers, topic):
    """Kafka 4 has dropped these versions."""
    coordinator = new_topic(servers, topic).first_commit(topic, topic, 7, "note", version=0)
    equal(coordinator.committed(topic, topic, version=1), (0, 7, "note"))
    equal(coordinator.commit(topic, topic, 8, "note", version=1), 0)
    equal(coordinator.committed(topic, topic, version=1), (0, 8, "note"))


@check
def the_internal_topics_of_kafka_are_not_created(servers, _):
    """Fails against Kafka, which has these topics."""
    connection = Connection(servers)
    for topic in ("__consumer_offsets", "__transaction_state"):
        equal(connection.create(topic), 17)
        equal(connection.metadata(topic, create=True).error_code, UNKNOWN_TOPIC_OR_PARTITION)


@check
def a_new_topic_retains_seven_days_and_has_no_acls(servers, topic):
    connection = new_topic(servers, topic)
    equal(connection.settings(topic)["retention.ms"], "604800000")
    equal(connection.call("DescribeAcls", 1, resource_type_filter=1, operation=1, permission_type=1).error_code, 54)


if __name__ == "__main__":
    main()
