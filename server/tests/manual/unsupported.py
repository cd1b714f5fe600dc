"""Sends every example of docs/reference/unsupported.md to a node, and requires the error that the page states.

    unsupported.py GALOO refusals

Each section of the page has a function that sends one example and returns the node's error as text. Every code span in
a row's column Error must occur in that text, for every code span in its column Example.
"""

import re
import shlex
import sys
from collections.abc import Iterator
from pathlib import Path

import adbc_driver_flightsql.dbapi as flight
import psycopg

from galoo_nodes import Cluster, expect, run_scenarios
from galoo_nodes.http_api import client
from galoo_nodes.sql import connect, sql

TESTS = Path(__file__).resolve().parents[1]
sys.path += [str(TESTS / "kafka"), str(TESTS / "redis")]

import resp  # noqa: E402
import wire  # noqa: E402

PAGE = TESTS.parents[1] / "docs/reference/unsupported.md"
GAME = "rpg"
ACCEPTED = "the node accepted it"

BROKER_RESOURCE = 4
MAX_TIMESTAMP = -3
KAFKA_ERRORS = {
    35: "UNSUPPORTED_VERSION",
    39: "INVALID_REPLICA_ASSIGNMENT",
    42: "INVALID_REQUEST",
    53: "TRANSACTIONAL_ID_AUTHORIZATION_FAILED",
    54: "SECURITY_DISABLED",
}
KAFKA_API_KEYS = {
    "CreateAcls": 30,
    "DeleteAcls": 31,
    "AlterClientQuotas": 49,
    "AlterUserScramCredentials": 51,
    "ConsumerGroupHeartbeat": 68,
    "ShareGroupHeartbeat": 76,
}

# The first bytes of each kind of file, by which the importer recognizes it.
FILE_STARTS = {
    ".xlsx": b"PK\x03\x04",
    ".xls": b"\xd0\xcf\x11\xe0",
    ".zip": b"PK\x03\x04",
    ".tar": b"events.csv".ljust(257, b"\0") + b"ustar",
    ".7z": b"7z\xbc\xaf",
    ".bz2": b"BZh91AY&SY",
    ".xz": b"\xfd7zXZ",
    ".lz4": b"\x04\x22\x4d\x18",
    ".avro": b"Obj\x01",
    ".xml": b"<?xml",
    ".sqlite": b"SQLite format 3",
}


def examples() -> Iterator[tuple[str, str, list[str]]]:
    """Yields the section, the example and the parts of the error for each example of the page."""
    section = ""
    for line in PAGE.read_text().splitlines():
        if line.startswith("## "):
            section = line.removeprefix("## ")
        elif line.startswith("| ") and not line.startswith("| Feature |"):
            _feature, requests, parts = (re.findall("`([^`]+)`", cell) for cell in line.split(" | "))
            expect(requests and parts, f"the row needs an example and an error in backticks: {line}")
            for request in requests:
                yield section, request, parts


def postgres_error(cluster, example):
    """Only the last of several statements may fail. Closing the connection rolls back an open transaction."""
    *preparation, statement = example.split("; ")
    with connect(cluster.nodes[0], GAME) as connection:
        for step in preparation:
            connection.execute(step)
        try:
            connection.execute(statement)
        except psycopg.Error as error:
            return f"{error.sqlstate}: {error}"
    return ACCEPTED


def flight_error(cluster, statement):
    options = {"adbc.flight.sql.rpc.call_header.database": GAME}
    url = f"grpc://{cluster.nodes[0].grpc}"
    with flight.connect(url, db_kwargs=options, autocommit=True) as connection, connection.cursor() as cursor:
        try:
            cursor.execute(statement)
            cursor.fetchall()
        except flight.Error as error:
            return str(error)
    return ACCEPTED


def kafka_error(cluster, api):
    broker = wire.Connection(cluster.nodes[0].address("kafka"))
    match api:
        case "InitProducerId":
            result = broker.call(api, 1, transactional_id="orders", transaction_timeout_ms=60_000)
        case "DescribeAcls":
            result = broker.call(api, 1, resource_type_filter=1, operation=1, permission_type=1)
        case "CreateTopics":
            assignments = [{"partition_index": 0, "broker_ids": [1]}]
            topic = {"name": "new", "num_partitions": -1, "replication_factor": -1, "assignments": assignments}
            [result] = broker.call(api, 4, topics=[topic], timeout_ms=30_000).topics
        case "AlterConfigs":
            configs = [{"name": "log.retention.ms", "value": "1000"}]
            resource = {"resource_type": BROKER_RESOURCE, "resource_name": "1", "configs": configs}
            [result] = broker.call(api, 1, resources=[resource]).responses
        case "ListOffsets":
            result = broker.offset("topic", MAX_TIMESTAMP)
        case _:
            offered = {entry.api_key for entry in broker.call("ApiVersions", 0).api_keys}
            return ACCEPTED if KAFKA_API_KEYS[api] in offered else "not offered"
    return KAFKA_ERRORS.get(result.error_code, f"the error code {result.error_code}")


def redis_error(cluster, command):
    reply = resp.Connection(cluster.nodes[0].address("redis")).call(*command.encode().split())
    return reply.value.decode() if reply.kind == "-" else ACCEPTED


def kinesis_error(cluster, example):
    operation, _, detail = example.partition(" ")
    content_type = "application/x-amz-cbor-1.1" if detail == "in CBOR" else "application/x-amz-json-1.1"
    query = "?X-Amz-Signature=0" if detail == "with a query string" else ""
    headers = {"X-Amz-Target": f"Kinesis_20131202.{operation}", "Content-Type": content_type}
    body = detail if detail.startswith("{") else "{}"
    response = client().post(f"{cluster.nodes[0].url}/{query}", headers=headers, content=body)
    return ACCEPTED if response.is_success else response.text


def import_error(cluster, name):
    path = cluster.scratch / name
    path.write_bytes(FILE_STARTS[path.suffix].ljust(512, b"\0"))
    return command_error(cluster, shlex.join(["galoo", "import", "--game", GAME, str(path)]))


def command_error(cluster, command):
    done = cluster.attempt(*shlex.split(command)[1:])
    return ACCEPTED if done.returncode == 0 else done.stderr


SENDERS = {
    "SQL": postgres_error,
    "Flight SQL": flight_error,
    "Kafka": kafka_error,
    "Redis": redis_error,
    "Kinesis": kinesis_error,
    "Import": import_error,
    "Operations": command_error,
}


def create_objects(cluster):
    """Creates the objects that the examples name, so that none fails for a missing one."""
    cluster.cli("game", "create", GAME, "--shards", "1")
    cluster.cli("put", "--game", GAME, "ann", "wallet:gold", "1")
    cluster.cli("leaderboard", "create", GAME, "arena", "--cell", "scores:arena")
    for statement in [
        "CREATE TABLE t (a bigint, b text)",
        "INSERT INTO t VALUES (1, 'x'), (2, 'y')",
        "CREATE ROLLUP r AS SELECT date_trunc('day', event_time) AS day, count(*) AS n FROM events GROUP BY 1",
        "CREATE TOPIC topic WITH (partitions = 2)",
    ]:
        sql(cluster.nodes[0], statement, game=GAME)


def refusals(binary):
    with Cluster(binary, 1, listeners=["kafka", "redis"], is_standalone=True) as cluster:
        cluster.form()
        create_objects(cluster)

        differences = []
        sections = set()
        for section, example, parts in examples():
            sections.add(section)
            error = SENDERS[section](cluster, example)
            if not all(part in error for part in parts):
                differences.append(f"{example}: expected {parts}, but: {error.strip()}")

    expect(sections == SENDERS.keys(), f"sections without examples: {SENDERS.keys() - sections}")
    expect(not differences, f"{PAGE.name} differs from the product:\n" + "\n".join(differences))


if __name__ == "__main__":
    run_scenarios(refusals)
