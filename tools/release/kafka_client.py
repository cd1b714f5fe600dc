"""A minimal Kafka client for the feature fixtures, over TLS and SASL PLAIN.

It sends single requests, so a fixture can repeat a batch or act as a group's member after the client that wrote them
has gone. It needs no package, so the bytes that it sends never change.
"""

import socket
import ssl
import struct
from collections.abc import Callable, Sequence
from typing import Any, Self

from nodes import TIMEOUT_S, require

PRODUCE, FETCH, OFFSET_COMMIT, OFFSET_FETCH, FIND_COORDINATOR, JOIN_GROUP = 0, 1, 8, 9, 10, 11
SYNC_GROUP, DESCRIBE_GROUPS, SASL_HANDSHAKE, INIT_PRODUCER_ID, SASL_AUTHENTICATE = 14, 15, 17, 22, 36
# The coordinator is loading, is not available, or is another broker.
COORDINATOR_ERRORS = (14, 15, 16)
NOT_LEADER = 6

RECORD_TIME_MS = 1_704_067_200_000
SESSION_TIMEOUT_MS_MAX = 30 * 60_000
NULL_STRING = b"\xff\xff"


class RetriableError(ConnectionError):
    """The broker changed nothing, and asks for a retry."""


def string(text: str) -> bytes:
    return struct.pack(">h", len(text.encode())) + text.encode()


def blob(data: bytes) -> bytes:
    return struct.pack(">i", len(data)) + data


def array(*elements: bytes) -> bytes:
    return struct.pack(">i", len(elements)) + b"".join(elements)


def varint(number: int) -> bytes:
    """Encodes a number that is not negative as a zigzag varint."""
    rest, encoded = number << 1, bytearray()
    while rest > 0x7F:
        encoded.append(rest & 0x7F | 0x80)
        rest >>= 7
    return bytes([*encoded, rest])


def varint_blob(text: str | None) -> bytes:
    """Encodes the key or the value of a record. The length of null is -1."""
    return b"\x01" if text is None else varint(len(text.encode())) + text.encode()


def crc32c(data: bytes) -> int:
    crc = 0xFFFFFFFF
    for byte in data:
        crc ^= byte
        for _ in range(8):
            crc = (crc >> 1) ^ (0x82F63B78 if crc & 1 else 0)
    return crc ^ 0xFFFFFFFF


def encode_batch(records: Sequence[Sequence[str | None]], producer_id: int, sequence: int) -> bytes:
    """Encodes key-value pairs as an uncompressed batch of an idempotent producer."""
    encoded = b""
    for index, (key, value) in enumerate(records):
        record = b"\0" + varint(0) + varint(index) + varint_blob(key) + varint_blob(value) + varint(0)
        encoded += varint(len(record)) + record
    times = (RECORD_TIME_MS, RECORD_TIME_MS)
    body = struct.pack(">hiqqqhii", 0, len(records) - 1, *times, producer_id, 0, sequence, len(records)) + encoded
    return struct.pack(">q", 0) + blob(struct.pack(">ibI", -1, 2, crc32c(body)) + body)


class Reader:
    """Decodes the fields of a response in order."""

    def __init__(self, data: bytes) -> None:
        self.rest = data

    def take(self, size: int) -> bytes:
        """Returns the next bytes. A negative size stands for null, which is returned as empty."""
        size = max(size, 0)
        require(size <= len(self.rest), "a Kafka response is truncated")
        taken, self.rest = self.rest[:size], self.rest[size:]
        return taken

    def integer(self, size: int) -> int:
        return int.from_bytes(self.take(size), signed=True)

    def string(self) -> str:
        return self.take(self.integer(2)).decode()

    def blob(self) -> bytes:
        return self.take(self.integer(4))

    def array[T](self, element: Callable[[], T]) -> list[T]:
        return [element() for _ in range(self.integer(4))]

    def varint(self) -> int:
        number, shift = 0, 0
        while (byte := self.take(1)[0]) & 0x80:
            number, shift = number | (byte & 0x7F) << shift, shift + 7
        number |= byte << shift
        return (number >> 1) ^ -(number & 1)

    def varint_string(self) -> str | None:
        size = self.varint()
        return None if size < 0 else self.take(size).decode()

    def error_code(self) -> int:
        """Returns the next error code, or raises RetriableError."""
        code = self.integer(2)
        if code in (NOT_LEADER, *COORDINATOR_ERRORS):
            raise RetriableError(f"Kafka error {code}")
        return code

    def only_partition(self) -> Self:
        """Skips to the fields of the only partition of the only topic."""
        self.take(4)
        self.string()
        self.take(8)
        return self


def decode_batches(data: bytes) -> list[list[Any]]:
    """Returns the offset, the key and the value of each record of uncompressed batches."""
    batches, records = Reader(data), []
    while batches.rest:
        base_offset, batch = batches.integer(8), Reader(batches.blob())
        batch.take(5)
        require(int.from_bytes(batch.take(4)) == crc32c(batch.rest), f"the batch at {base_offset} has a wrong CRC")
        batch.take(36)
        for _ in range(batch.integer(4)):
            record = Reader(batch.take(batch.varint()))
            record.take(1)
            record.varint()
            offset = base_offset + record.varint()
            records.append([offset, record.varint_string(), record.varint_string()])
    return records


class Kafka:
    """A connection to one broker. Leaving the context closes it."""

    def __init__(self, address: str, tls: ssl.SSLContext, api_key: str) -> None:
        host, port = address.split(":")
        self._socket = tls.wrap_socket(socket.create_connection((host, int(port)), TIMEOUT_S), server_hostname=host)
        self._input = self._socket.makefile("rb")
        self._call(SASL_HANDSHAKE, 1, string("PLAIN"))
        if self._call(SASL_AUTHENTICATE, 0, blob(f"\0key\0{api_key}".encode())).error_code():
            raise RetriableError("the Kafka login failed")

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._input.close()
        self._socket.close()

    def _call(self, api: int, version: int, *fields: bytes) -> Reader:
        self._socket.sendall(blob(struct.pack(">hhi", api, version, 1) + string("fixture") + b"".join(fields)))
        response = self._input.read(int.from_bytes(self._input.read(4)))
        if not response:
            raise ConnectionError(f"the broker closed the connection instead of responding to API {api}")
        return Reader(response[4:])

    def new_producer(self) -> int:
        """Returns the id of a new idempotent producer."""
        response = self._call(INIT_PRODUCER_ID, 1, NULL_STRING, struct.pack(">i", 60_000))
        response.take(4)
        require(response.error_code() == 0, "InitProducerId failed")
        return response.integer(8)

    def produce(self, topic: str, partition: int, batch: bytes) -> dict[str, int]:
        """Stores a batch, and returns the error code and the offset of its first record."""
        topics = array(string(topic) + array(struct.pack(">i", partition) + blob(batch)))
        response = self._call(PRODUCE, 3, NULL_STRING, struct.pack(">hi", -1, 30_000), topics).only_partition()
        return {"error": response.error_code(), "offset": response.integer(8)}

    def fetch(self, topic: str, partition: int) -> list[list[Any]]:
        """Returns all records of a partition that starts at offset 0. Compaction never removes the last one."""
        records: list[list[Any]] = []
        offset = 0
        while True:
            topics = array(string(topic) + array(struct.pack(">iqi", partition, offset, 1 << 20)))
            response = self._call(FETCH, 4, struct.pack(">iiiib", -1, 0, 0, 1 << 20, 0), topics)
            response.take(4)
            code, end_offset = response.only_partition().error_code(), response.integer(8)
            require(code == 0, f"fetching {topic}/{partition} failed with error {code}")
            response.take(8)
            response.take(16 * response.integer(4))
            records += [record for record in decode_batches(response.blob()) if record[0] >= offset]
            offset = records[-1][0] + 1 if records else 0
            if offset >= end_offset:
                return records

    def coordinator(self, group: str) -> str:
        """Returns the address of a group's coordinator."""
        response = self._call(FIND_COORDINATOR, 0, string(group))
        require(response.error_code() == 0, f"{group} has no coordinator")
        response.take(4)
        return f"{response.string()}:{response.integer(4)}"

    def join(self, group: str, topic: str, partitions: Sequence[int]) -> tuple[int, str]:
        """Becomes the only member of a new group, and returns the generation and the member id."""
        subscription = struct.pack(">h", 0) + array(string(topic)) + blob(b"")
        protocols = array(string("range") + blob(subscription))
        timeouts = struct.pack(">ii", SESSION_TIMEOUT_MS_MAX, 60_000)
        response = self._call(JOIN_GROUP, 1, string(group), timeouts, string(""), string("consumer"), protocols)
        require(response.error_code() == 0, f"joining {group} failed")
        generation, _protocol, _leader = response.integer(4), response.string(), response.string()
        member = response.string()

        indexes = array(*(struct.pack(">i", partition) for partition in partitions))
        assignments = array(string(member) + blob(struct.pack(">h", 0) + array(string(topic) + indexes) + blob(b"")))
        response = self._call(SYNC_GROUP, 0, string(group), struct.pack(">i", generation), string(member), assignments)
        require(response.error_code() == 0, f"syncing {group} failed")
        return generation, member

    def commit(self, group: str, generation: int, member: str, topic: str, partition: int, offset: int) -> int:
        """Commits an offset with a note, and returns the error code."""
        topics = array(string(topic) + array(struct.pack(">iq", partition, offset) + string(f"note {offset}")))
        sender = struct.pack(">i", generation) + string(member)
        response = self._call(OFFSET_COMMIT, 2, string(group), sender, struct.pack(">q", -1), topics)
        return response.only_partition().error_code()

    def committed(self, group: str, topic: str, partition: int) -> list[Any]:
        """Returns a committed offset, its note and the error code."""
        topics = array(string(topic) + array(struct.pack(">i", partition)))
        response = self._call(OFFSET_FETCH, 1, string(group), topics).only_partition()
        return [response.integer(8), response.string(), response.error_code()]

    def describe(self, group: str) -> dict[str, Any]:
        """Returns a group's state, and the subscription and the assignment of each member in hexadecimal."""
        response = self._call(DESCRIBE_GROUPS, 0, array(string(group)))
        response.take(4)

        def member() -> dict[str, str]:
            member_id, client, _host = response.string(), response.string(), response.string()
            subscription, assignment = response.blob().hex(), response.blob().hex()
            return {"id": member_id, "client": client, "subscription": subscription, "assignment": assignment}

        code = response.error_code()
        _group, state, kind, protocol = (response.string() for _ in range(4))
        return {"error": code, "state": state, "type": kind, "protocol": protocol, "members": response.array(member)}
