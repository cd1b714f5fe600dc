"""The Kafka rows of the access table: every API that ApiVersions offers."""

import contextlib
import functools
import sys
import threading
from pathlib import Path

from http_operations import tls
from world import ANYONE, APPEND, DEFINE, DESCRIBE, LOGIN, READ, TOPIC, WRITE, Denied, Operation, expect, expect_equal

sys.path.append(str(Path(__file__).parents[1] / "kafka"))
import wire

TOPIC_DENIED, GROUP_DENIED, LOGIN_FAILED = 29, 30, 58
GROUP = "table"
TOPIC_RESOURCE = 2
RECORD = (1, None, b"value", [])
# Held from the commit that restores the group until the request that deletes it has ended.
GROUP_LOCK = threading.Lock()


class Connection(wire.Connection):
    """A TLS connection that logs in with PLAIN, if its identity has a secret."""

    def __init__(self, world, identity, servers=None):
        super().__init__(servers or f"127.0.0.1:{world.ports['kafka']}")
        self.world, self.identity = world, identity
        self.reader.close()
        self.socket = tls(world.ca).wrap_socket(self.socket, server_hostname="127.0.0.1")
        self.reader = self.socket.makefile("rb")
        if identity.secret:
            expect_equal(self.call("SaslHandshake", 1, mechanism="PLAIN").error_code, 0, "the handshake")
            response = self.call("SaslAuthenticate", 1, auth_bytes=f"\0{identity.user}\0{identity.secret}".encode())
            if response.error_code:
                self.close()
                expect_equal(response.error_code, LOGIN_FAILED, "the error of the login")
                raise Denied(response.error_message)

    def another(self, servers):
        return Connection(self.world, self.identity, servers)

    def close(self):
        self.reader.close()
        self.socket.close()


def error_codes(message):
    """Returns the error codes of a response and of all its parts."""
    if isinstance(message, list):
        return [code for part in message for code in error_codes(part)]
    fields = getattr(message, "fields", {})
    lists = [getattr(message, name) or [] for name in fields if fields[name].is_struct_array()]
    return ([message.error_code] if "error_code" in fields else []) + error_codes(lists)


def join_fields(group, topic, protocol_type="consumer"):
    subscription = b"\0\0\0\0\0\1" + len(topic).to_bytes(2) + topic.encode() + b"\xff\xff\xff\xff"
    timeouts = {"session_timeout_ms": 6_000, "rebalance_timeout_ms": 6_000}
    protocols = [{"name": "range", "metadata": subscription}]
    return {"group_id": group, "member_id": "", "protocol_type": protocol_type, "protocols": protocols, **timeouts}


def table():
    """Yields an API, a version, the roles and a request. A permitted request changes nothing that others need."""

    def partitions(**fields):
        return [{"name": TOPIC, "partitions": [{"partition_index": 0, **fields}]}]

    resource = {"resource_type": TOPIC_RESOURCE, "resource_name": TOPIC}
    member = {"group_id": GROUP, "member_id": "missing", "generation_id": 1}
    new_topic = {"name": TOPIC, "num_partitions": 1, "replication_factor": -1, "assignments": [], "configs": []}
    commit = partitions(committed_offset=0, committed_metadata="")
    yield "ApiVersions", 2, ANYONE - {"wrong"}, {}
    yield "SaslHandshake", 1, ANYONE - {"wrong"}, {"mechanism": "PLAIN"}
    yield "SaslAuthenticate", 1, LOGIN, {"auth_bytes": b""}
    yield "InitProducerId", 1, LOGIN, {"transactional_id": None, "transaction_timeout_ms": 1}
    yield "FindCoordinator", 2, LOGIN, {"key": GROUP, "key_type": 0}
    yield "Metadata", 8, DESCRIBE, {"topics": [{"name": TOPIC}], "allow_auto_topic_creation": False}
    yield "Metadata", 8, DESCRIBE, {"topics": [{"name": "rpg.missing"}], "allow_auto_topic_creation": False}
    yield "Produce", 8, APPEND, wire.produce_fields(TOPIC, wire.batch([RECORD]))
    yield "Fetch", 11, READ, wire.fetch_fields(TOPIC, [(0, 0, 1_000)])
    yield "ListOffsets", 5, READ, {"replica_id": -1, "topics": partitions(timestamp=wire.LATEST)}
    yield "DescribeConfigs", 3, READ, {"resources": [{**resource, "configuration_keys": None}]}
    yield "DeleteRecords", 1, WRITE, {"topics": partitions(offset=0)}
    yield "CreateTopics", 4, DEFINE, {"topics": [new_topic]}
    yield "DeleteTopics", 3, DEFINE, {"topic_names": ["rpg.missing"]}
    more_partitions = [{"name": TOPIC, "count": 99, "assignments": None}]
    yield "CreatePartitions", 1, DEFINE, {"topics": more_partitions, "validate_only": True}
    yield "DescribeAcls", 1, LOGIN, {"resource_type_filter": 1, "operation": 1, "permission_type": 1}
    yield "AlterConfigs", 1, DEFINE, {"resources": [{**resource, "configs": []}], "validate_only": True}
    yield "IncrementalAlterConfigs", 0, DEFINE, {"resources": [{**resource, "configs": []}], "validate_only": True}
    yield "JoinGroup", 5, READ, {**join_fields(GROUP, TOPIC), "member_id": "missing"}
    yield "SyncGroup", 3, READ, {**member, "assignments": []}
    yield "Heartbeat", 3, READ, member
    yield "LeaveGroup", 2, READ, {"group_id": GROUP, "member_id": "missing"}
    yield "OffsetCommit", 7, READ, {"group_id": GROUP, "member_id": "", "topics": commit}
    yield "OffsetFetch", 5, READ, {"group_id": GROUP, "topics": None}
    yield "DescribeGroups", 4, READ, {"groups": [GROUP]}
    yield "ListGroups", 2, LOGIN, {}
    yield "OffsetDelete", 0, READ, {"group_id": GROUP, "topics": partitions()}
    yield "DeleteGroups", 1, READ, {"groups_names": [GROUP]}


def connect(owner, identity):
    """Connects to the broker of `owner`, which coordinates the group."""
    return Connection(owner.world, identity, "{}:{}".format(*owner.socket.getpeername()))


shared_connection = functools.cache(connect)


def run(owner, api, version, fields, identity):
    with contextlib.ExitStack() as stack:
        if api in ("OffsetDelete", "DeleteGroups"):
            stack.enter_context(GROUP_LOCK)
            expect_equal(owner.commit(GROUP, TOPIC, 0, ""), 0, "the commit that restores the group")
        if identity.secret and not api.startswith("Sasl"):
            client = shared_connection(owner, identity)
        else:
            # The broker closes a connection that has no login, or that repeats it.
            client = stack.enter_context(contextlib.closing(connect(owner, identity)))
        sent = client.send(api, version, **fields)
        if identity.kind == "none" and api not in ("ApiVersions", "SaslHandshake"):
            expect(client.is_closed(), "a response before the login")
            raise Denied("the connection was closed")
        codes = error_codes(client.receive(*sent))
    if {TOPIC_DENIED, GROUP_DENIED} & set(codes):
        raise Denied(codes)
    expect(not set(wire.COORDINATOR_ERRORS) & set(codes), f"the request was not decided: {codes}")


def operations(world):
    owner, rows = Connection(world, world.identity("operator")).coordinator(GROUP), list(table())
    expect_equal(owner.commit(GROUP, TOPIC, 0, ""), 0, "the commit that creates the group")
    offered = {api.api_key for api in owner.call("ApiVersions", 2).api_keys}
    missing = offered - {wire.message_class(f"{api}Request").API_KEY for api, *_ in rows}
    expect(not missing, f"the access table lacks the Kafka APIs {sorted(missing)}")
    return [
        Operation("kafka", api, allowed, functools.partial(run, owner, api, version, fields))
        for api, version, allowed, fields in rows
    ]
