"""Checks that a cluster keeps its state across a restart. Run the check `before`, restart, then run `after`."""

from checks import CODECS, RECORDS, check, equal, main, until
from wire import COORDINATOR_ERRORS, EARLIEST, LATEST, Connection, batch, decode, new_topic, whole_batches

TOPIC = GROUP = "restart"
TIMED = [(1_700_000_000_000 + i, *record) for i, record in enumerate(RECORDS)]


def batches(producer):
    return [batch(TIMED, codec, (producer, 0, i * len(TIMED))) for i, codec in enumerate([0, *CODECS.values()])]


def through_coordinator(connection, request):
    """Repeats a request while the coordinator moves. Its result is a tuple that starts with the error code."""

    def attempt():
        result = request(connection.coordinator(GROUP))
        return result[0] not in COORDINATOR_ERRORS and result

    return until("the coordinator's response", attempt)


@check
def before(servers, _):
    connection = new_topic(servers, TOPIC, 2, {"max.message.bytes": 200_000})
    producer = connection.producer_id()
    for data in batches(producer):
        equal(connection.produce(TOPIC, data, 1).error_code, 0)
    equal(connection.delete_records(TOPIC, 2, 1).low_watermark, 2)
    equal(through_coordinator(connection, lambda c: (c.commit(GROUP, TOPIC, 7, str(producer), 1),)), (0,))


@check
def after(servers, _):
    for address in servers.split(","):
        connection = Connection(address)
        connection.await_topic(TOPIC, 2)
        error, offset, producer = through_coordinator(connection, lambda c: c.committed(GROUP, TOPIC, 1))
        equal((error, offset), (0, 7))
        assert connection.producer_id() != int(producer)
        sent = batches(int(producer))
        retried = connection.produce(TOPIC, sent[-1], 1)
        equal((retried.error_code, retried.base_offset), (0, (len(sent) - 1) * len(TIMED)))
        equal(connection.produce(TOPIC, batch([(0, None, bytes(200_000), [])]), 1).error_code, 10)
        equal([connection.offset(TOPIC, end, 1).offset for end in (EARLIEST, LATEST)], [2, len(sent) * len(TIMED)])
        stored = [record for data in whole_batches(connection.fetch(TOPIC, 2, 1).records) for record in decode(data)]
        equal(stored[2:], [(offset, *record) for offset, record in enumerate(TIMED * len(sent))][2:])


if __name__ == "__main__":
    main()
