"""Consumer groups without faults: rebalances with real clients, and the rules and limits with single requests."""

import socket
import threading
from concurrent.futures import ThreadPoolExecutor

import confluent_kafka
import kafka
import wire
from checks import check, equal, main, until
from wire import batch

PARTITIONS = 4
ALL = set(range(PARTITIONS))
UNKNOWN_TOPIC_OR_PARTITION, OFFSET_METADATA_TOO_LARGE, NOT_COORDINATOR = 3, 12, 16
ILLEGAL_GENERATION, INVALID_GROUP_ID, UNKNOWN_MEMBER_ID = 22, 24, 25
NON_EMPTY_GROUP, GROUP_ID_NOT_FOUND, MEMBER_ID_REQUIRED, GROUP_SUBSCRIBED_TO_TOPIC = 68, 69, 79, 86


class Connection(wire.Connection):
    """It does not retry a group's requests, so that a check sees every error."""

    def commit(self, group, topic, offset, note, partition=0):
        entry = {"partition_index": partition, "committed_offset": offset, "committed_metadata": note}
        topics = [{"name": topic, "partitions": [entry]}]
        response = self.call("OffsetCommit", 7, group_id=group, member_id="", topics=topics)
        return response.topics[0].partitions[0].error_code

    def committed(self, group, topic, partition=0, version=5):
        topics = [{"name": topic, "partition_indexes": [partition]}]
        found = self.call("OffsetFetch", version, group_id=group, topics=topics).topics[0].partitions[0]
        return found.error_code, found.committed_offset, found.metadata


def new_topic(servers, topic, partitions=1):
    wire.new_topic(servers, topic, partitions)
    return Connection(servers)


def subscription(topic):
    return b"\0\0\0\0\0\1" + len(topic).to_bytes(2) + topic.encode() + b"\xff\xff\xff\xff"


def join_alone(connection, group, topic, version=5, metadata=b"", assignment=b"all", session_ms=60_000):
    """Makes a stable group of one member, and returns the fields that identify the member in requests."""
    protocols = [{"name": "range", "metadata": subscription(topic) + metadata}]
    fields = {"group_id": group, "session_timeout_ms": session_ms, "protocol_type": "consumer", "protocols": protocols}
    joined = connection.call("JoinGroup", version, member_id="", **fields)
    if version >= 4:
        equal(joined.error_code, MEMBER_ID_REQUIRED)
        joined = connection.call("JoinGroup", version, member_id=joined.member_id, **fields)
    equal((joined.error_code, joined.leader, len(joined.members)), (0, joined.member_id, 1))
    member = {"group_id": group, "member_id": joined.member_id, "generation_id": joined.generation_id}
    assignments = [{"member_id": joined.member_id, "assignment": assignment}]
    synced = connection.call("SyncGroup", min(version, 3), assignments=assignments, **member)
    equal((synced.error_code, synced.assignment), (0, assignment))
    return member


def describe(connection, group, version=4):
    return connection.call("DescribeGroups", version, groups=[group]).groups[0]


def listings(servers, group, version=2):
    """Returns how many brokers list a group."""
    lists = [Connection(server).call("ListGroups", version).groups for server in servers.split(",")]
    return sum(listed.group_id == group for groups in lists for listed in groups)


class Confluent:
    """A consumer that records its partitions and its revocations."""

    def __init__(self, servers, name, **settings):
        self.owned, self.revoked, self.errors = set(), [], []
        config = {"bootstrap.servers": servers, "group.id": name, "heartbeat.interval.ms": 100, "log_level": 0}
        self.consumer = confluent_kafka.Consumer(config | {key.replace("_", "."): v for key, v in settings.items()})
        self.consumer.subscribe([name], on_assign=self._assign, on_revoke=self._revoke)

    def _assign(self, _, partitions):
        self.owned |= {partition.partition for partition in partitions}

    def _revoke(self, _, partitions):
        self.revoked += [partition.partition for partition in partitions]
        self.owned -= {partition.partition for partition in partitions}

    def poll(self):
        if (message := self.consumer.poll(0)) is not None and message.error():
            self.errors.append(message.error().str())


def balance(*consumers):
    def is_balanced():
        for consumer in consumers:
            consumer.poll()
        owned = [consumer.owned for consumer in consumers]
        return set().union(*owned) == ALL and all(len(each) == PARTITIONS // len(owned) for each in owned)

    until("equal shares", is_balanced)


@check
def kafka_python_rebalances_and_resumes(servers, name):
    connection = new_topic(servers, name, PARTITIONS)
    owned, received = {}, []

    def consume(key, stop):
        settings = {"auto_offset_reset": "earliest", "heartbeat_interval_ms": 100}
        consumer = kafka.KafkaConsumer(name, bootstrap_servers=servers.split(","), group_id=name, **settings)
        # If kafka-python 3.0.13 joins before it knows the partitions, it joins again when it learns of them. It never
        # completes that join if a poll times out between the responses to JoinGroup and SyncGroup.
        equal(consumer.partitions_for_topic(name), ALL)
        while not stop.is_set():
            received.extend(record.value for records in consumer.poll(100).values() for record in records)
            owned[key] = {partition.partition for partition in consumer.assignment()}
        consumer.close()

    def produce(value, total):
        for partition in ALL:
            equal(connection.produce(name, batch([(1, None, value, [])]), partition).error_code, 0)
        until("the records", lambda: len(received) >= total)

    stops = [threading.Event(), threading.Event()]
    with ThreadPoolExecutor(2) as pool:
        try:
            first = pool.submit(consume, 0, stops[0])
            produce(b"1", PARTITIONS)
            second = pool.submit(consume, 1, stops[1])
            until("two halves", lambda: len(owned.get(1, ())) == 2 and owned[0] == ALL - owned[1])
            produce(b"2", 2 * PARTITIONS)
            stops[0].set()
            first.result()
            until("one owner", lambda: owned[1] == ALL)
            produce(b"3", 3 * PARTITIONS)
        finally:
            for stop in stops:
                stop.set()
        second.result()
    equal(received, [value for value in (b"1", b"2", b"3") for _ in ALL])
    coordinator = connection.coordinator(name)
    equal([coordinator.committed(name, name, partition)[1] for partition in ALL], [3] * PARTITIONS)
    equal(describe(coordinator, name).group_state, "Empty")


@check
def a_cooperative_consumer_gives_up_only_half(servers, name):
    new_topic(servers, name, PARTITIONS)
    first = Confluent(servers, name, partition_assignment_strategy="cooperative-sticky")
    balance(first)
    second = Confluent(servers, name, partition_assignment_strategy="cooperative-sticky")
    balance(first, second)
    equal(sorted(first.revoked), sorted(second.owned))
    second.consumer.close()
    balance(first)
    equal(len(first.revoked), 2)
    first.consumer.close()


@check
def a_static_member_restarts_without_a_rebalance(servers, name):
    coordinator = new_topic(servers, name, PARTITIONS).coordinator(name)
    first, other = (Confluent(servers, name, group_instance_id=instance) for instance in "ab")
    balance(first, other)
    owned, revoked = set(first.owned), list(other.revoked)
    first.consumer.close()
    restarted = Confluent(servers, name, group_instance_id="a")
    balance(restarted, other)
    duplicate = Confluent(servers, name, group_instance_id="a")
    balance(duplicate, other)
    until("the fencing error", lambda: restarted.poll() or any("fenced" in error for error in restarted.errors))
    equal((duplicate.owned, other.revoked), (owned, revoked))
    equal(sorted(member.group_instance_id for member in describe(coordinator, name).members), ["a", "b"])
    for consumer in (duplicate, other):
        consumer.consumer.close()


@check
def every_version_serves_a_group_from_join_to_deletion(servers, name):
    connection = new_topic(servers, name)
    new_topic(servers, f"{name}-other")

    def delete_offset(coordinator, group, topic):
        topics = [{"name": topic, "partitions": [{"partition_index": 0}]}]
        return coordinator.call("OffsetDelete", 0, group_id=group, topics=topics).topics[0].partitions[0].error_code

    def life(version):
        group = f"{name}-{version}"
        equal(Connection(servers).call("FindCoordinator", min(version, 2), key=group).error_code, 0)
        coordinator = Connection(servers).coordinator(group)

        def delete():
            return coordinator.call("DeleteGroups", min(version, 1), groups_names=[group]).results[0].error_code

        def commit(member_id, generation):
            topics = [{"name": name, "partitions": [{"partition_index": 0, "committed_offset": 5}]}]
            fields = {"member_id": member_id, "generation_id_or_member_epoch": generation, "topics": topics}
            response = coordinator.call("OffsetCommit", version + 2, group_id=group, **fields)
            return response.topics[0].partitions[0].error_code

        equal((describe(coordinator, group).group_state, delete()), ("Dead", GROUP_ID_NOT_FOUND))
        equal(coordinator.commit(group, f"{name}-other", 1, ""), 0)
        member = join_alone(coordinator, group, name, version)
        me, generation = member["member_id"], member["generation_id"]
        equal(coordinator.call("Heartbeat", min(version, 3), **member).error_code, 0)
        equal([commit(me, generation + 1), commit("", -1)], [ILLEGAL_GENERATION, UNKNOWN_MEMBER_ID])
        equal(commit(me, generation), 0)
        equal(coordinator.committed(group, name, version=max(version, 1)), (0, 5, ""))
        described = describe(coordinator, group, min(version, 4))
        equal((described.group_state, described.members[0].member_assignment), ("Stable", b"all"))
        equal((listings(servers, group, min(version, 2)), delete()), (1, NON_EMPTY_GROUP))
        equal([delete_offset(coordinator, group, t) for t in (name, f"{name}-other")], [GROUP_SUBSCRIBED_TO_TOPIC, 0])
        equal([topic.name for topic in coordinator.call("OffsetFetch", 5, group_id=group, topics=None).topics], [name])

        leaving = {"members": [{"member_id": me}]} if version >= 3 else {"member_id": me}
        equal(coordinator.call("LeaveGroup", min(version, 3), group_id=group, **leaving).error_code, 0)
        equal((delete(), listings(servers, group), coordinator.committed(group, name)), (0, 0, (0, -1, "")))
        equal((coordinator.commit(group, name, 1, "again"), coordinator.committed(group, name)), (0, (0, 1, "again")))

    with ThreadPoolExecutor(6) as pool:
        list(pool.map(life, range(6)))
    equal(connection.call("FindCoordinator", 2, key="g" * 250).error_code, INVALID_GROUP_ID)


@check
def only_the_coordinator_accepts_commits(servers, name):
    equal(new_topic(servers, name).coordinator(name).commit(name, name, 1, ""), 0)
    codes = sorted(Connection(server).commit(name, name, 2, "") for server in servers.split(","))
    equal(codes, [0] + [NOT_COORDINATOR] * (len(codes) - 1))


@check
def every_broker_reports_that_a_new_group_has_no_offsets(servers, name):
    """Such a group has no owner yet, so its coordinator changes whenever the leader of its shard does."""
    new_topic(servers, name)
    topics = [{"name": name, "partition_indexes": [0]}]
    for server in servers.split(","):
        fetched = Connection(server).call("OffsetFetch", 5, group_id=name, topics=topics)
        equal(fetched.error_code, 0)
        equal(fetched.topics[0].partitions[0].committed_offset, -1)

    equal(Connection(servers).coordinator(name).commit(name, name, 1, ""), 0)
    fetches = [Connection(server).call("OffsetFetch", 5, group_id=name, topics=topics) for server in servers.split(",")]
    equal(sorted(fetched.error_code for fetched in fetches), [0] + [NOT_COORDINATOR] * (len(fetches) - 1))


@check
def a_commit_on_a_closed_connection_does_not_replace_a_newer_one(servers, name):
    connection = new_topic(servers, name)
    old, new = connection.coordinator(name), connection.coordinator(name)
    # The fetch delays the commit until the topic has a record.
    fetch = old.send("Fetch", 11, **wire.fetch_fields(name, [(0, 0, 1000)], wait_ms=30_000))
    topics = [{"name": name, "partitions": [{"partition_index": 0, "committed_offset": 1}]}]
    commit = old.send("OffsetCommit", 7, group_id=name, member_id="", topics=topics)
    old.socket.shutdown(socket.SHUT_WR)
    equal(new.commit(name, name, 2, ""), 0)
    equal(new.produce(name, batch([(1, None, b"", [])])).error_code, 0)
    old.receive(*fetch)
    equal(old.receive(*commit).topics[0].partitions[0].error_code, NOT_COORDINATOR)
    equal(new.committed(name, name), (0, 2, ""))


@check
def a_recreated_topic_has_no_offsets(servers, name):
    connection = new_topic(servers, name)
    coordinator = connection.coordinator(name)
    equal(coordinator.commit(name, name, 9, "old"), 0)
    equal(connection.delete(name), 0)
    equal(coordinator.commit(name, name, 10, ""), UNKNOWN_TOPIC_OR_PARTITION)
    new_topic(servers, name)
    equal(coordinator.committed(name, name), (0, -1, ""))
    equal(coordinator.commit(name, name, 1, "", partition=1), UNKNOWN_TOPIC_OR_PARTITION)


@check
def a_commit_of_many_partitions_and_the_largest_member_are_stored(servers, name):
    connection, note = Connection(servers), "n" * 4096
    equal(connection.create(name, 1024), 0)
    coordinator = connection.coordinator(name)
    partitions = [{"partition_index": p, "committed_offset": p, "committed_metadata": ""} for p in range(1024)]
    for partition in partitions[-480:]:
        partition["committed_metadata"] = note
    topics = [{"name": name, "partitions": partitions}]
    response = coordinator.call("OffsetCommit", 7, group_id=name, member_id="", topics=topics)
    equal({partition.error_code for partition in response.topics[0].partitions}, {0})
    equal(coordinator.commit(name, name, 0, note + "n", partition=1023), OFFSET_METADATA_TOO_LARGE)
    equal(coordinator.committed(name, name, 1023), (0, 1023, note))
    join_alone(coordinator, name, name, metadata=bytes((2 << 20) - 1024), assignment=bytes(1 << 20))
    equal(connection.delete(name), 0)


@check
def concurrent_commits_are_read_back_at_once(servers, name):
    new_topic(servers, name, 8)

    def commit_and_read(partition):
        coordinator = Connection(servers).coordinator(name)
        for offset in range(20):
            equal(coordinator.commit(name, name, offset, "", partition), 0)
            equal(coordinator.committed(name, name, partition), (0, offset, ""))

    with ThreadPoolExecutor(8) as pool:
        list(pool.map(commit_and_read, range(8)))


if __name__ == "__main__":
    main()
