"""The Kinesis API with boto3, on real nodes. Usage: streams.py GALOO SCENARIO ..."""

import base64
import contextlib
import hashlib
import json
import os
import ssl
import subprocess
import time
import uuid
from datetime import UTC, datetime, timedelta
from unittest import mock

import boto3
import httpx
from botocore.config import Config
from botocore.exceptions import ClientError
from kafka import KafkaConsumer, KafkaProducer, TopicPartition

from galoo_nodes import Cluster, expect, expect_equal, run_scenarios, running, wait_until
from galoo_nodes.faults import repeating

# The SDK must use only what `connect` gives it.
for variable in [name for name in os.environ if name.startswith("AWS_")]:
    del os.environ[variable]
os.environ.update(AWS_EC2_METADATA_DISABLED="true", AWS_CONFIG_FILE=os.devnull, AWS_SHARED_CREDENTIALS_FILE=os.devnull)

SESSION = boto3.Session(aws_access_key_id="any", aws_secret_access_key="any", region_name="eu-west-1")
ANY_KEY = {"id": "any", "key": "any"}
FIRST = "shardId-000000000000"
JSON = "application/x-amz-json-1.1"
MIB = 1 << 20


def connect(cluster, node=0, key=ANY_KEY, attempts=1):
    return SESSION.client(
        "kinesis",
        endpoint_url=cluster.urls[node],
        region_name="eu-west-1",
        aws_access_key_id=key["id"],
        aws_secret_access_key=key["key"],
        verify=str(cluster.ca_file) if cluster.ca_file else None,
        config=Config(retries={"mode": "standard", "total_max_attempts": attempts}, proxies={}),
    )


def outcome(operation, **arguments):
    """Returns the name of a call's error, or "ok"."""
    try:
        operation(**arguments)
    except ClientError as error:
        return error.response["Error"]["Code"]
    return "ok"


def post(cluster, operation, body, headers=None):
    """Sends an unsigned call."""
    headers = {"Content-Type": JSON, "X-Amz-Target": f"Kinesis_20131202.{operation}"} | (headers or {})
    verify = ssl.create_default_context(cafile=cluster.ca_file) if cluster.ca_file else False
    return httpx.post(cluster.urls[0], content=body, headers=headers, verify=verify, trust_env=False, timeout=60)


def iterator(client, stream, shard=FIRST, kind="TRIM_HORIZON", **start):
    return client.get_shard_iterator(StreamName=stream, ShardId=shard, ShardIteratorType=kind, **start)["ShardIterator"]


def drain(client, position, **limit):
    """Returns the records from an iterator to the end of its shard."""
    records = []
    while True:
        page = client.get_records(ShardIterator=position, **limit)
        records += page["Records"]
        position = page["NextShardIterator"]
        if page["MillisBehindLatest"] == 0:
            return records


def values(records):
    return [record["Data"] for record in records]


def pipeline_record(number):
    """Returns a record in the form that the AWS Game Analytics Pipeline's generator sends."""
    event = {
        "event_version": "1.0.0",
        "event_id": str(uuid.UUID(int=number)),
        "event_type": "level_started",
        "event_name": "level_started",
        "event_timestamp": int(time.time()),
        "app_version": "1.1.0",
        "event_data": {"level_id": str(number % 5), "level_version": 1},
    }
    return {"PartitionKey": event["event_id"], "Data": json.dumps({"event": event, "application_id": "arena"})}


def create_source(cluster):
    cluster.cli("game", "create", "g")
    cluster.cli(
        "source", "create", "load", "--game", "g", "--topic", "events", "--from", "aws", "--id-field", "event.event_id"
    )


def check_loaded(cluster, events):
    def is_loaded():
        return cluster.cli("source", "list", "--game", "g")[0]["lag"] == 0 and totals() == [[events, 5, "arena"]]

    def totals():
        query = """SELECT count(*), count(DISTINCT level_id), min(application_id) FROM events
            WHERE event_type = 'level_started' AND player_id LIKE 'anonymous-%'"""
        url = f"{cluster.live_nodes()[0].url}/v1/games/g/sql"
        return httpx.post(url, json={"query": query}, trust_env=False, timeout=60).json().get("rows")

    wait_until(is_loaded, f"the source to load {events} events")
    expect_equal(cluster.cli("source", "list", "--game", "g")[0]["dead_letters"], 0, "dead letters")


def pipeline(binary):
    """A stream is written on one node, read on another, and loaded by a source. Kafka clients share it."""
    with Cluster(binary, 3, listeners=["kafka"]) as cluster:
        cluster.form()
        writer, reader = connect(cluster, 0), connect(cluster, 1)
        writer.create_stream(StreamName="events", ShardCount=3)
        reader.get_waiter("stream_exists").wait(StreamName="events", WaiterConfig={"Delay": 1})
        create_source(cluster)

        arn = reader.describe_stream_summary(StreamName="events")["StreamDescriptionSummary"]["StreamARN"]
        expect_equal(arn, "arn:aws:kinesis:eu-west-1:000000000000:stream/events", "the ARN")
        sent = [pipeline_record(number) for number in range(500)]
        response = writer.put_records(StreamARN=arn, Records=sent)
        expect_equal(response["FailedRecordCount"], 0, "failed records")

        for shard in reader.list_shards(StreamARN=arn)["Shards"]:
            keys = range(int(shard["HashKeyRange"]["StartingHashKey"]), int(shard["HashKeyRange"]["EndingHashKey"]) + 1)
            expected = [
                (receipt["ShardId"], receipt["SequenceNumber"], record["PartitionKey"], record["Data"].encode())
                for record, receipt in zip(sent, response["Records"], strict=True)
                if int(hashlib.md5(record["PartitionKey"].encode()).hexdigest(), 16) in keys
            ]
            records = drain(reader, iterator(writer, "events", shard["ShardId"]), Limit=70)
            found = [(shard["ShardId"], one["SequenceNumber"], one["PartitionKey"], one["Data"]) for one in records]
            expect(len(found) > 100, "the keys are spread over the shards")
            expect_equal(found, expected, shard["ShardId"])

        # The source drops the duplicates of a producer that retries.
        writer.put_records(StreamName="events", Records=sent[:50])
        check_loaded(cluster, 500)
        check_kafka(cluster, writer)


def check_kafka(cluster, client):
    client.create_stream(StreamName="shared", ShardCount=1)
    client.put_record(StreamName="shared", PartitionKey="é", Data=b"\x00\xff")
    broker = cluster.nodes[2].address("kafka")
    with contextlib.closing(KafkaProducer(bootstrap_servers=broker, compression_type="gzip")) as producer:
        producer.send("shared", value=b"x" * 1000, timestamp_ms=1_700_000_000_250).get(60)
    records = drain(client, iterator(client, "shared"))
    found = [(record["PartitionKey"], record["Data"]) for record in records]
    expect_equal(found, [("é", b"\x00\xff"), ("", b"x" * 1000)], "the records of both protocols")
    expect_equal(records[1]["ApproximateArrivalTimestamp"].timestamp(), 1_700_000_000.25, "a Kafka timestamp")

    consumer = KafkaConsumer(bootstrap_servers=broker, auto_offset_reset="earliest", consumer_timeout_ms=60_000)
    with contextlib.closing(consumer):
        consumer.assign([TopicPartition("shared", 0)])
        message = next(consumer)
        expect_equal((message.key, message.value), ("é".encode(), b"\x00\xff"), "a record in Kafka")


def calls(binary):
    """Paging, iterators, limits and invalid input on one node."""
    with running(binary, 1) as cluster:
        client = connect(cluster)
        check_paging(client)
        check_iterators(cluster, client)
        check_limits(client)
        check_invalid_requests(cluster, client)


def check_paging(client):
    client.create_stream(StreamName="wide", ShardCount=5)
    client.create_stream(StreamName="one", ShardCount=1)
    client.create_stream(StreamName="demand", StreamModeDetails={"StreamMode": "ON_DEMAND"})

    def pages(operation, **arguments):
        return list(client.get_paginator(operation).paginate(**arguments, PaginationConfig={"PageSize": 2}))

    expect_equal([page["StreamNames"] for page in pages("list_streams")], [["demand", "one"], ["wide"]], "streams")
    listed = [page["Shards"] for page in pages("list_shards", StreamName="wide")]
    expect_equal([len(page) for page in listed], [2, 2, 1], "pages of shards")
    described = [page["StreamDescription"]["Shards"] for page in pages("describe_stream", StreamName="wide")]
    expect_equal(described, listed, "described shards")
    after = client.list_shards(StreamName="wide", ShardFilter={"Type": "AFTER_SHARD_ID", "ShardId": FIRST})
    expect_equal(len(after["Shards"]), 4, "filtered shards")
    summary = client.describe_stream_summary(StreamName="demand")["StreamDescriptionSummary"]
    expect_equal((summary["OpenShardCount"], summary["MaxRecordSizeInKiB"]), (4, 1024), "an on-demand stream")

    for shard in listed[1]:
        for hash_key in shard["HashKeyRange"].values():
            receipt = client.put_record(StreamName="wide", PartitionKey="k", Data=b"", ExplicitHashKey=hash_key)
            expect_equal(receipt["ShardId"], shard["ShardId"], f"the shard of hash key {hash_key}")


def check_iterators(cluster, client):
    def put(data):
        return client.put_record(StreamName="one", PartitionKey="k", Data=data)["SequenceNumber"]

    def read(kind, **start):
        return values(drain(client, iterator(client, "one", FIRST, kind, **start)))

    put(b"a")
    latest = iterator(client, "one", kind="LATEST")
    future = iterator(client, "one", kind="AT_TIMESTAMP", Timestamp=datetime.now(UTC) + timedelta(hours=1))
    # Some versions of boto3 send whole seconds.
    between = int(time.time()) + 1
    wait_until(lambda: time.time() > between + 0.05, "the next second")
    second = put(b"b")
    expect(int(put(b"c")) > int(second), "sequence numbers increase")
    start = client.list_shards(StreamName="one")["Shards"][0]["SequenceNumberRange"]["StartingSequenceNumber"]

    expect_equal(values(drain(client, latest)), [b"b", b"c"], "LATEST")
    expect_equal(drain(client, future), [], "a time in the future")
    expect_equal(read("AT_TIMESTAMP", Timestamp=between), [b"b", b"c"], "AT_TIMESTAMP")
    expect_equal(read("AT_SEQUENCE_NUMBER", StartingSequenceNumber=second), [b"b", b"c"], "AT_SEQUENCE_NUMBER")
    expect_equal(read("AFTER_SEQUENCE_NUMBER", StartingSequenceNumber=second), [b"c"], "AFTER_SEQUENCE_NUMBER")
    expect_equal(read("AFTER_SEQUENCE_NUMBER", StartingSequenceNumber=start), [b"a", b"b", b"c"], "after the start")

    # Positions in a dropped stream must not skip the records of a new one.
    cluster.cli("topic", "drop", "one")
    client.create_stream(StreamName="one", ShardCount=1)
    expect_equal(outcome(client.get_records, ShardIterator=latest), "ResourceNotFoundException", "an old iterator")
    refused = outcome(read, kind="AT_SEQUENCE_NUMBER", StartingSequenceNumber=start)
    expect_equal(refused, "InvalidArgumentException", "an old sequence number")


def check_limits(client):
    largest = {"PartitionKey": "k", "Data": bytes(MIB - 1)}
    small = {"PartitionKey": "k", "Data": b""}
    for records, expected in [
        ([small, largest | {"PartitionKey": "kk"}], "ValidationException"),
        ([small] * 501, "ValidationException"),
        ([largest] * 10 + [small], "InvalidArgumentException"),
        ([largest] * 10, "ok"),
    ]:
        expect_equal(
            outcome(client.put_records, StreamName="one", Records=records), expected, f"{len(records)} records"
        )
    expect_equal(
        outcome(client.put_record, StreamName="one", DryRun=True, **small), "DryRunOperationException", "DryRun"
    )
    stored = [len(data) for data in values(drain(client, iterator(client, "one")))]
    expect_equal(stored, [MIB - 1] * 10, "only the valid call stored records")


def check_invalid_requests(cluster, client):
    expect_equal(outcome(client.create_stream, StreamName="one", ShardCount=1), "ResourceInUseException", "a used name")
    expect_equal(outcome(client.list_shards, StreamName="missing"), "ResourceNotFoundException", "a missing stream")
    expect_equal(outcome(client.delete_stream, StreamName="one"), "UnknownOperationException", "DeleteStream")
    missing = outcome(iterator, client=client, stream="one", shard="shardId-000000000001")
    expect_equal(missing, "ResourceNotFoundException", "a missing shard")

    record = json.dumps({"StreamName": "demand", "PartitionKey": "k", "Data": base64.b64encode(b"page").decode()})
    scope = "Credential=any/20260101/eu-west-1/kinesis/aws4_request"
    signature = {"Authorization": f"AWS4-HMAC-SHA256 {scope}, SignedHeaders=host, Signature={'0' * 64}"}
    for body, headers, status, name in [
        ("{", {}, 400, "SerializationException"),
        ("[]", {}, 400, "SerializationException"),
        (record, {"Content-Encoding": "gzip"}, 400, "SerializationException"),
        (record, {"Origin": "https://page.example"}, 403, "AccessDeniedException"),
        (record, {"Origin": "https://page.example"} | signature, 403, "AccessDeniedException"),
        (record, {"Host": "rebound.example"} | signature, 403, "AccessDeniedException"),
    ]:
        response = post(cluster, "PutRecord", body, headers)
        expect_equal((response.status_code, response.json()["__type"]), (status, name), f"{body} with {headers}")
    expect_equal(post(cluster, "PutRecord", record, signature).status_code, 200, "the same call from a program")

    response = post(cluster, "ListStreams", b"\xbf\xff", {"Content-Type": "application/x-amz-cbor-1.1"})
    expect(response.status_code == 400 and b"AWS_CBOR_DISABLE" in response.content, f"CBOR: {response.content}")
    unknown = connect(cluster, key={"id": "0123456789abcdef", "key": "any"})
    expect_equal(outcome(unknown.list_streams), "UnrecognizedClientException", "an unknown key of Galoo")


def create_key(cluster, role):
    key = cluster.cli("key", "create", "--scope", "kinesis")
    cluster.cli("key", "grant", key["id"], role, "--topics", "rpg.*")
    return key


def secure(binary):
    """Signatures, roles, revocation, rate limits and the audit log."""
    with running(binary, 1, is_secure=True) as cluster:
        keys = {role: create_key(cluster, role) for role in ["backend", "ingest", "viewer"]}
        clients = {role: connect(cluster, key=key) for role, key in keys.items()}
        check_roles(cluster, clients)
        check_signatures(cluster, keys["backend"])
        check_key_reaches_only_topics(cluster, keys["backend"])

        cluster.cli("key", "limit", keys["ingest"]["id"], "1")
        batch = {"StreamName": "rpg.events", "Records": [{"PartitionKey": "k", "Data": b""}] * 500}
        outcomes = [outcome(clients["ingest"].put_records, **batch) for _ in range(2)]
        expect_equal(outcomes, ["ok", "ProvisionedThroughputExceededException"], "a rate limit")
        for command, expected in [("disable", False), ("enable", True), ("revoke", False)]:
            cluster.cli("key", command, keys["viewer"]["id"])
            found = outcome(clients["viewer"].list_streams)
            expect_equal(found, "ok" if expected else "UnrecognizedClientException", f"after {command}")

        log = cluster.nodes[0].log()
        for role, action, result in [
            ("backend", "create_topic", "ok"),
            ("ingest", "create_topic", "denied"),
            ("backend", "login", "denied"),
        ]:
            parts = [f'"key {keys[role]["id"]}" protocol="kinesis"', f'action="{action}"', f'outcome="{result}"']
            expect(any(all(part in line for part in parts) for line in log.splitlines()), f"no audit entry {parts}")
        listed = cluster.cli("key", "list")
        expect_equal([key["scope"] for key in listed], ["kinesis"] * 2, "the listed keys")
        expect(not any(key["key"] in log + json.dumps(listed) for key in keys.values()), "a secret was shown again")


def check_roles(cluster, clients):
    cluster.cli("topic", "create", "other")
    clients["backend"].create_stream(StreamName="rpg.events", ShardCount=1)
    record = {"PartitionKey": "k", "Data": b"x"}
    position = iterator(clients["backend"], "rpg.events")
    for operation, arguments, allowed in [
        ("describe_stream", {}, {"backend", "ingest", "viewer"}),
        ("describe_stream_summary", {}, {"backend", "ingest", "viewer"}),
        ("list_shards", {}, {"backend", "ingest", "viewer"}),
        ("put_record", record, {"backend", "ingest"}),
        ("put_records", {"Records": [record]}, {"backend", "ingest"}),
        ("get_shard_iterator", {"ShardId": FIRST, "ShardIteratorType": "LATEST"}, {"backend", "viewer"}),
    ]:
        for role, client in clients.items():
            found = [
                outcome(getattr(client, operation), StreamName=name, **arguments) for name in ["rpg.events", "other"]
            ]
            expected = ["ok" if role in allowed else "AccessDeniedException", "AccessDeniedException"]
            expect_equal(found, expected, f"{operation} as {role}")
    for role, client in clients.items():
        expect_equal(client.list_streams()["StreamNames"], ["rpg.events"], f"the streams of {role}")
        found = outcome(client.get_records, ShardIterator=position)
        expect_equal(found, "AccessDeniedException" if role == "ingest" else "ok", f"get_records as {role}")
    for role, name in [("ingest", "rpg.new"), ("viewer", "rpg.new"), ("backend", "new")]:
        expect_equal(outcome(clients[role].create_stream, StreamName=name), "AccessDeniedException", f"{role}: {name}")


def check_signatures(cluster, key):
    expect_equal(post(cluster, "ListStreams", "{}").status_code, 401, "a call without credentials")
    operator = cluster.cli("key", "create", "--scope", "operator")
    bearer = {"Authorization": f"Bearer {operator['key']}"}
    expect_equal(post(cluster, "ListStreams", "{}", bearer).status_code, 200, "a bearer key")
    for credentials, expected in [
        (ANY_KEY, "UnrecognizedClientException"),
        (operator, "UnrecognizedClientException"),
        (key | {"key": operator["key"]}, "InvalidSignatureException"),
    ]:
        expect_equal(outcome(connect(cluster, key=credentials).list_streams), expected, f"key {credentials['id']}")
    cluster.cli("key", "revoke", operator["id"])

    def change_body(request, **_):
        request.body = request.body.replace(b"1", b"2")

    def change_target(request, **_):
        request.headers["X-Amz-Target"] = "Kinesis_20131202.ListShards"

    for change in [change_body, change_target]:
        client = connect(cluster, key=key)
        client.meta.events.register("before-send", change)
        expect_equal(outcome(client.list_streams, Limit=1), "InvalidSignatureException", change.__name__)
    for minutes, expected in [(-6, "InvalidSignatureException"), (6, "InvalidSignatureException"), (-3, "ok")]:
        skewed = datetime.now(UTC) + timedelta(minutes=minutes)
        with mock.patch("botocore.auth.get_current_datetime", return_value=skewed):
            expect_equal(outcome(connect(cluster, key=key).list_streams), expected, f"a skew of {minutes} minutes")


def check_key_reaches_only_topics(cluster, key):
    bearer = {"Authorization": f"Bearer {key['key']}"}
    expect_equal(post(cluster, "ListStreams", "{}", bearer).status_code, 401, "the secret as a bearer key")
    options = ["--addr", cluster.nodes[0].grpc, "--certs-dir", str(cluster.scratch / "certs")]
    for grant in [["operator"], ["backend", "--game", "g"]]:
        command = [cluster.binary, "key", "grant", key["id"], *grant, *options]
        done = subprocess.run(command, capture_output=True, text=True, timeout=60)
        expect(done.returncode != 0 and "only roles on topics" in done.stderr, f"granting {grant}: {done.stderr}")


def largest_shards(cluster):
    return sorted(cluster.shards("_system"), key=lambda shard: shard["state_bytes"], reverse=True)


def faults(binary):
    """Acknowledged records keep their sequence numbers across splits, a dead leader and a restore."""
    with running(binary, 4) as cluster:
        key = cluster.cli("key", "create", "--scope", "kinesis")
        cluster.cli("key", "grant", key["id"], "backend", "--topics", "events")
        writer = connect(cluster, 0, key, attempts=10)
        writer.create_stream(StreamName="events", ShardCount=8)
        create_source(cluster)
        acknowledged = {}

        def write(batch):
            pending = [pipeline_record(number) for number in range(20 * batch, 20 * (batch + 1))]

            def is_stored():
                receipts = writer.put_records(StreamName="events", Records=pending)["Records"]
                for record, receipt in zip(list(pending), receipts, strict=True):
                    if "ErrorCode" not in receipt:
                        acknowledged[receipt["SequenceNumber"]] = record["Data"].encode()
                        pending.remove(record)
                return not pending

            wait_until(is_stored, "a batch")
            time.sleep(0.05)

        def wait_for_progress():
            goal = len(acknowledged) + 100
            # `batches` raises the writer's error.
            wait_until(lambda: batches() and len(acknowledged) >= goal, "further records")

        with repeating(write) as batches:
            wait_for_progress()
            for shard in largest_shards(cluster)[:2]:
                cluster.split(shard)
                wait_for_progress()
            shard = largest_shards(cluster)[0]
            victim = next(node for node in cluster.nodes[1:] if node.id in shard["voters"])
            cluster.cli("shard", "transfer-leader", f"s{shard['shard']}", "--to", f"n{victim.id}")
            cluster.kill(victim)
            wait_for_progress()
        check_loaded(cluster, len(acknowledged))

        # With three replicas on four nodes, some of these reads have no local replica.
        cluster.restart(victim)
        for node in range(4):
            check_stored(connect(cluster, node, key, attempts=10), acknowledged)

        repository = str(cluster.scratch / "backups")
        cluster.cli("backup", "create", "--to", repository)
        with running(binary, 3) as restored:
            restored.cli("backup", "restore", "--from", repository, "--copy")
            check_stored(connect(restored, 0, key, attempts=10), acknowledged)


def check_stored(client, acknowledged):
    stored = {}
    for shard in client.list_shards(StreamName="events")["Shards"]:
        records = drain(client, iterator(client, "events", shard["ShardId"]))
        numbers = [int(record["SequenceNumber"]) for record in records]
        expect_equal(numbers, sorted(set(numbers)), "the order of a shard")
        stored |= {record["SequenceNumber"]: record["Data"] for record in records}
    # A retry after an unknown outcome may have stored further copies.
    expect(acknowledged.items() <= stored.items(), "an acknowledged record is missing or has changed")


if __name__ == "__main__":
    run_scenarios(pipeline, calls, secure, faults)
