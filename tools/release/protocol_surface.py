"""Lists what a running node offers over HTTP, Kinesis, Kafka and Redis, as the items of signatures.py."""

import http.client
import json
import socket
import struct
import subprocess
from collections.abc import Iterator
from contextlib import closing, contextmanager
from io import BufferedIOBase
from pathlib import Path
from typing import Any

import http_surface
from nodes import TIMEOUT_S, RecordingError, environment, read_line, require
from scenarios import key_paths

KAFKA_API_VERSIONS = 18

# COMMAND lists neither subcommands nor protocol versions, so these are sent. HELLO 3 changes the protocol: it is last.
REDIS_PROBES = [
    "CLIENT ID",
    "CLIENT SETNAME name",
    "CLIENT GETNAME",
    "CLIENT INFO",
    "CLIENT SETINFO lib-name name",
    "CLIENT SETINFO lib-ver 1",
    "CLIENT NO-EVICT on",
    "CLIENT NO-TOUCH on",
    "COMMAND COUNT",
    "COMMAND DOCS",
    "COMMAND INFO get",
    "COMMAND LIST",
    "CONFIG GET databases",
    "HELLO 2",
    "HELLO 3",
]


@contextmanager
def empty_node(binary: Path, scratch: Path, protocol: str) -> Iterator[dict[str, str]]:
    """Runs an empty standalone node that serves a protocol, and yields the address of each listener."""
    scratch.mkdir(parents=True, exist_ok=True)
    # The node chooses its ports, because tests run in parallel.
    addresses = [f"--{flag}=127.0.0.1:0" for flag in sorted({"grpc", "pg", "http", protocol})]
    command = [str(binary), "server", "--json", "--data-dir", str(scratch / protocol), *addresses]
    log = scratch / f"{protocol}.log"
    with (
        log.open("wb") as stderr,
        subprocess.Popen(command, stdout=subprocess.PIPE, stderr=stderr, env=environment(), bufsize=0) as node,
    ):
        try:
            line = read_line(node)
            require(line, f"the node did not start:\n{log.read_text()}")
            yield json.loads(line)
        finally:
            node.kill()


@contextmanager
def listener(binary: Path, scratch: Path, protocol: str) -> Iterator[tuple[str, int]]:
    """Runs an empty standalone node, and yields the host and the port on which it serves a protocol."""
    with empty_node(binary, scratch, protocol) as addresses:
        host, port = addresses[protocol].split(":")
        yield host, int(port)


def openapi_document(host: str, port: int) -> Any:
    with closing(http.client.HTTPConnection(host, port, timeout=TIMEOUT_S)) as connection:
        connection.request("GET", "/v1/openapi.json")
        response = connection.getresponse()
        require(response.status == 200, f"GET /v1/openapi.json returned {response.status}")
        return json.load(response)


def http_items(binary: Path, scratch: Path) -> list[str]:
    """Returns the `openapi` list."""
    with listener(binary, scratch, "http") as (host, port):
        return http_surface.items(openapi_document(host, port))


def kinesis_items(binary: Path, scratch: Path) -> list[str]:
    """Returns the `kinesis` list: the response fields of each operation, and the errors of some invalid calls."""
    lines: list[str] = []
    with (
        listener(binary, scratch / "kinesis", "http") as (host, port),
        closing(http.client.HTTPConnection(host, port, timeout=TIMEOUT_S)) as connection,
    ):

        def send(operation: str, request: dict[str, object]) -> tuple[int, Any]:
            headers = {"X-Amz-Target": f"Kinesis_20131202.{operation}", "Content-Type": "application/x-amz-json-1.1"}
            connection.request("POST", "/", json.dumps(request), headers)
            response = connection.getresponse()
            return response.status, json.loads(response.read() or "{}")

        def call(operation: str, **request: object) -> Any:
            status, body = send(operation, request)
            require(status == 200, f"{operation} returned {status}: {body}")
            name = f"{operation}({','.join(request)})"
            lines.extend(f"{name} {path}: provides {kind}" for path, kind in sorted(key_paths(body)))
            return body

        call("CreateStream", StreamName="events", ShardCount=2)
        call("CreateStream", StreamName="other")
        arn = call("DescribeStream", StreamName="events", Limit=1)["StreamDescription"]["StreamARN"]
        call("DescribeStreamSummary", StreamARN=arn)
        call("ListStreams", NextToken=call("ListStreams", Limit=1)["NextToken"])
        call("ListShards", NextToken=call("ListShards", StreamName="events", MaxResults=1)["NextToken"])
        record = {"PartitionKey": "ann", "Data": "e30=", "ExplicitHashKey": "0"}
        stored = call("PutRecord", StreamName="events", **record)
        call("PutRecords", StreamName="events", Records=[record])

        # The shard has two records, so each type of iterator has a meaning that the count shows.
        starts: dict[str, dict[str, object]] = {
            "TRIM_HORIZON": {},
            "LATEST": {},
            "AT_SEQUENCE_NUMBER": {"StartingSequenceNumber": stored["SequenceNumber"]},
            "AFTER_SEQUENCE_NUMBER": {"StartingSequenceNumber": stored["SequenceNumber"]},
            "AT_TIMESTAMP": {"Timestamp": 1},
        }
        for kind, start in starts.items():
            found = call("GetShardIterator", StreamARN=arn, ShardId=stored["ShardId"], ShardIteratorType=kind, **start)
            records = call("GetRecords", ShardIterator=found["ShardIterator"], Limit=10)["Records"]
            lines.append(f"records from {kind}: count {len(records)}")

        for case, operation, stream in [
            ("an existing stream", "CreateStream", "events"),
            ("an invalid name", "CreateStream", "not a name"),
            ("a missing stream", "DescribeStream", "missing"),
        ]:
            status, body = send(operation, {"StreamName": stream})
            lines.append(f"{operation} of {case}: returns {status} {body.get('__type')}")
    return list(dict.fromkeys(lines))


def kafka_items(binary: Path, scratch: Path) -> list[str]:
    """Returns the `kafka` list: the versions of each API key, from version 0 of an ApiVersions request."""
    with (
        listener(binary, scratch, "kafka") as address,
        socket.create_connection(address, TIMEOUT_S) as connection,
        connection.makefile("rb") as stream,
    ):
        # The API key, its version, a correlation id and an empty client id.
        request = struct.pack(">hhih", KAFKA_API_VERSIONS, 0, 1, 0)
        connection.sendall(struct.pack(">i", len(request)) + request)
        _size, _correlation_id, error_code, count = struct.unpack(">iihi", stream.read(14))
        require(error_code == 0, f"ApiVersions returned the error code {error_code}")
        versions = sorted(struct.iter_unpack(">hhh", stream.read(6 * count)))
    return [f"versions of API key {key}: range {oldest}..{newest}" for key, oldest, newest in versions]


def read_reply(stream: BufferedIOBase) -> tuple[str, Any]:
    """Reads a RESP reply, and returns the name of its type and its value."""
    line = stream.readline().decode().rstrip()
    marker, text = line[:1], line[1:]
    if marker in ("+", "-"):
        return "status" if marker == "+" else "error", text
    if marker == ":":
        return "integer", int(text)
    if marker == "$":
        return ("null", None) if text == "-1" else ("string", stream.read(int(text) + 2)[:-2].decode())
    if marker == "*":
        return "array", [read_reply(stream)[1] for _ in range(int(text))]
    if marker == "%":
        return "map", [read_reply(stream)[1] for _ in range(2 * int(text))]
    raise RecordingError(f"unexpected Redis reply {line!r}")


def redis_items(binary: Path, scratch: Path) -> list[str]:
    """Returns the `redis` list: the arity and the key positions of each command, and the replies to REDIS_PROBES."""
    with (
        listener(binary, scratch, "redis") as address,
        socket.create_connection(address, TIMEOUT_S) as connection,
        connection.makefile("rb") as stream,
    ):

        def call(command: str) -> tuple[str, Any]:
            words = command.split()
            request = f"*{len(words)}\r\n" + "".join(f"${len(word)}\r\n{word}\r\n" for word in words)
            connection.sendall(request.encode())
            return read_reply(stream)

        kind, commands = call("COMMAND")
        require(kind == "array", f"COMMAND returned {commands}")
        lines = []
        for name, arity, _flags, first, last, step, *_ in sorted(commands):
            # An arity counts the command's name, and a negative one is a minimum.
            lines.append(f"arguments of {name.upper()}: range {abs(arity) - 1}..{arity - 1 if arity > 0 else 'inf'}")
            if first:
                lines.append(f"keys of {name.upper()}: positions {first} to {last} by {step}")
        replies = [(probe, call(probe)[0]) for probe in REDIS_PROBES]
    return lines + [f"{probe}: returns {kind}" for probe, kind in replies if kind != "error"]
