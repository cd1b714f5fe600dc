"""Checks the limits and the waiting of Fetch, and large requests. See checks.py."""

import time

from checks import check, equal, main, until
from wire import LATEST, Connection, batch, decode, fetch_fields, new_topic, produce_fields, whole_batches


def of_size(size):
    return batch([(int(time.time() * 1000), None, bytes(size), [])])


def offsets(response):
    partitions = response.responses[0].partitions
    equal({partition.error_code for partition in partitions}, {0})
    return [[record[0] for data in whole_batches(p.records) for record in decode(data)] for p in partitions]


@check
def a_fetch_waits_for_its_minimum_size(servers, topic):
    writer, reader = new_topic(servers, topic, 2), Connection(servers)
    fields = fetch_fields(topic, [(0, 0, 10_000), (1, 0, 10_000)], wait_ms=25_000) | {"min_bytes": 3000}
    sent = reader.send("Fetch", 11, **fields)
    for partition in (0, 1, 0):
        equal(writer.produce(topic, of_size(1000), partition).error_code, 0)
    equal(offsets(reader.receive(*sent)), [[0, 1], [0]])
    # At the end of its wait, a fetch returns the records that there are.
    equal(offsets(reader.call("Fetch", 11, **fields | {"min_bytes": 9000, "max_wait_ms": 50})), [[0, 1], [0]])


@check
def large_pipelined_batches_keep_their_order(servers, topic):
    connection = new_topic(servers, topic, configs={"max.message.bytes": 4 << 20})
    fields = produce_fields(topic, of_size(3 << 20))
    pending = [connection.send("Produce", 8, **fields) for _ in range(7)]
    equal([connection.receive(*sent).responses[0].partition_responses[0].base_offset for sent in pending], [*range(7)])
    equal(connection.produce(topic, of_size(5 << 20)).error_code, 10)
    unlimited = fetch_fields(topic, [(0, 0, 2**31 - 1)], max_bytes=2**31 - 1)
    equal(offsets(connection.call("Fetch", 11, **unlimited)), [[*range(5)]])
    equal(offsets(connection.call("Fetch", 11, **fetch_fields(topic, [(0, 6, 1)], max_bytes=1))), [[6]])


@check
def one_request_covers_many_partitions(servers, topic):
    count, data = 300, of_size(1)
    connection = new_topic(servers, topic, count)
    fields = produce_fields(topic, data)
    fields["topic_data"][0]["partition_data"] = [{"index": index, "records": data} for index in range(count)]
    results = connection.call("Produce", 8, **fields).responses[0].partition_responses
    equal([(result.index, result.error_code) for result in results], [(index, 0) for index in range(count)])
    unread = set(range(count))

    def all_are_read():
        # A slow node responds with the partitions that it has read so far.
        fields = fetch_fields(topic, [(index, 0, 1000) for index in sorted(unread)])
        for partition in connection.call("Fetch", 11, **fields).responses[0].partitions:
            if partition.records:
                equal([decode(one) for one in whole_batches(partition.records)], [decode(data)])
                unread.remove(partition.partition_index)
        return not unread

    until("the record of each partition", all_are_read)


@check
def requests_without_acks_outlive_their_connection(servers, topic):
    observer, connection = new_topic(servers, topic), Connection(servers)
    for _ in range(200):
        connection.send("Produce", 8, **produce_fields(topic, of_size(1), acks=0))
    connection.reader.close()
    connection.socket.close()
    until("all records", lambda: observer.offset(topic, LATEST).offset == 200)


@check
def a_topic_that_is_created_again_loses_no_acknowledged_record(servers, topic):
    connections = [Connection(address) for address in servers.split(",")]
    for turn in range(6):
        admin, writer = connections[turn % len(connections)], connections[(turn + 1) % len(connections)]
        equal(admin.create(topic), 0)
        until("the produce", lambda writer=writer: writer.produce(topic, of_size(1)).error_code == 0)
        equal(admin.offset(topic, LATEST).offset, 1)
        equal(admin.delete(topic), 0)


if __name__ == "__main__":
    main()
