"""Runs the requests of the feature fixtures, and compares their results.

A request is a JSON array: the name of a method of `Client`, and its arguments. Recordings contain requests, so a method
must keep its name and its meaning. Results omit text for people, such as error messages.
"""

import contextlib
import io
import json
import re
import socket
import time
from collections.abc import Iterator
from http.client import HTTPSConnection
from typing import Any

import kinesis_client
from feature_site import SecureDeployment
from kafka_client import Kafka, RetriableError, encode_batch
from nodes import TIMEOUT_S, RecordingError, execute, json_lines, require

POLL_TIMEOUT_S = 60
POLL_INTERVAL_S = 0.1

Request = list[Any]


def extends(actual: Any, expected: Any) -> bool:
    """Returns whether `actual` equals `expected`, ignoring object keys that only `actual` has."""
    if isinstance(expected, dict):
        return isinstance(actual, dict) and all(
            key in actual and extends(actual[key], value) for key, value in expected.items()
        )
    if isinstance(expected, list):
        return (
            isinstance(actual, list)
            and len(actual) == len(expected)
            and all(map(extends, actual, expected, strict=True))
        )
    return bool(actual == expected) and isinstance(actual, bool) == isinstance(expected, bool)


def as_before_version_5(request: Request, actual: Any) -> Any:
    """Removes the zone from the times of a query that reads a built-in table. Stored SQL must keep its result."""
    is_built_in = request[0] == "sql" and re.search(r"FROM (events|leaderboards|galoo\.)", str(request[2]))
    return json.loads(re.sub(r'(T[\d:.]+)Z"', r'\1"', json.dumps(actual))) if is_built_in else actual


def read_reply(stream: io.BufferedReader) -> Any:
    """Reads one RESP2 reply. An error is reduced to its code."""
    line = stream.readline()
    if not line:
        raise ConnectionError("the Redis listener closed the connection")
    kind, text = line[:1], line[1:-2].decode("latin-1")
    if kind == b"-":
        return {"error": text.split()[0]}
    if kind == b"+":
        return text
    if kind == b":":
        return int(text)
    if int(text) < 0:
        return None
    if kind == b"$":
        return stream.read(int(text) + 2)[:-2].decode("latin-1")
    return [read_reply(stream) for _ in range(int(text))]


def event_numbers(events: list[Any]) -> list[int]:
    """Returns the sorted property `n` of delivered events. It is unique, so a repeated number is a duplicate."""
    return sorted(event["properties"]["n"] for event in events)


class Client:
    """Sends requests to one node of a deployment. `keys` has the secrets of API keys and player tokens by name."""

    def __init__(self, deployment: SecureDeployment, keys: dict[str, str], node: int = 0) -> None:
        self._deployment = deployment
        self._keys = keys
        self._node = node

    def run(self, request: Request) -> Any:
        """Returns the result of a request. Repeats it only while the node reports that it has changed nothing."""
        deadline = time.monotonic() + POLL_TIMEOUT_S
        while True:
            try:
                return getattr(self, request[0])(*request[1:])
            except RetriableError as error:
                require(time.monotonic() < deadline, f"{request} on node {self._node + 1}: {error}")
                time.sleep(POLL_INTERVAL_S)

    def check(self, request: Request, expected: Any, poll: bool) -> Any:
        """Returns the result of a request, which must extend `expected` unless that is None.

        With `poll`, the request is a read and is repeated until background work has produced that result.
        """
        deadline = time.monotonic() + (POLL_TIMEOUT_S if poll else 0)
        while True:
            actual = self.run(request)
            if expected is None or extends(actual, expected) or extends(as_before_version_5(request, actual), expected):
                return actual
            if time.monotonic() >= deadline:
                raise RecordingError(
                    f"{request!r:.1000} on node {self._node + 1}\n  expected {expected!r}\n  actual {actual!r}"
                )
            time.sleep(POLL_INTERVAL_S)

    def galoo(self, *arguments: str) -> Any:
        """Runs a client command as the operator. Returns its JSON lines, or its exit code if it is rejected."""
        deployment = self._deployment
        command = [*arguments, "--json", "--addr", deployment.nodes[self._node].grpc]
        result = execute(deployment.binary, command, variables=deployment.variables, directory=deployment.directory)
        require(result.returncode in (0, 3), f"galoo {' '.join(arguments)}: {result.stdout}{result.stderr}")
        return {"exit_code": result.returncode} if result.returncode else json_lines(result.stdout)

    def psql(self, user: str, password: str, game: str, sql: str) -> Any:
        """Runs a statement as a user. Returns its lines, the SQLSTATE of an error, or that the login failed."""
        host, port = self._deployment.nodes[self._node].pg.split(":")
        login = f"host={host} port={port} dbname={game} user={user} password={password} sslmode=require"
        options = ["--no-psqlrc", "--no-password", "--quiet", "--no-align", "--tuples-only", "--set=VERBOSITY=sqlstate"]
        result = execute("psql", [login, *options, "--command", sql])
        if result.returncode == 2:
            return {"login": False}
        return {"sqlstate": result.stderr.split()[-1]} if result.returncode else result.stdout.splitlines()

    def connect_http(self) -> contextlib.closing[HTTPSConnection]:
        address, tls = self._deployment.nodes[self._node].http, self._deployment.tls
        return contextlib.closing(HTTPSConnection(address, timeout=TIMEOUT_S, context=tls))

    def send_http(
        self, connection: HTTPSConnection, key: str, route: str, body: Any, idempotency_key: str, method: str = "POST"
    ) -> None:
        """Like `http`, but does not wait for the response."""
        headers = {"Authorization": f"Bearer {self._keys[key]}", "Content-Type": "application/json"}
        if idempotency_key:
            headers["Idempotency-Key"] = idempotency_key
        method, payload = ("GET", None) if body is None else (method, json.dumps(body))
        connection.request(method, f"/v1/games/{route}", payload, headers)

    def http(self, key: str, route: str, body: Any = None, idempotency_key: str = "", method: str = "POST") -> Any:
        """Sends a request below `/v1/games/` with an API key. Returns the response, or the status and the error."""
        with self.connect_http() as connection:
            self.send_http(connection, key, route, body, idempotency_key, method)
            response = connection.getresponse()
            result = json.loads(response.read())
        if response.status in (429, 503):
            raise RetriableError(result)
        if response.status == 200:
            return result
        return {"status": response.status} | {name: item for name, item in result["error"].items() if name != "message"}

    def issue_token(self, name: str, key: str, route: str, body: Any) -> Any:
        """Issues a player token, which later requests use as the key `name`."""
        result = self.http(key, route, body)
        self._keys[name] = result.pop("token", "")
        return result

    def kinesis(self, key_id: str, key: str, stream: str, shard: str) -> Any:
        """Returns the first records of a stream's shard, read with a Kinesis key."""
        with self.connect_http() as connection:
            # A signature must have the cluster's time, which is that of the recording until the clock is confirmed.
            connection.request("GET", "/metrics", headers={"Authorization": f"Bearer {self._keys['operator']}"})
            offset = re.search(rb"^galoo_clock_offset_seconds (\S+)$", connection.getresponse().read(), re.MULTILINE)
            if offset is None:
                raise RetriableError("the node has not checked its clock")
            signer = kinesis_client.Signer(key_id, self._keys[key], time.time() - float(offset[1]))
            return kinesis_client.read_shard(connection, signer, stream, shard)

    def sql(self, game: str, query: str) -> Any:
        """Runs a statement with the operator key. Returns its rows or its error."""
        result = self.http("operator", f"{game}/sql", {"query": query})
        return result.get("rows", result)

    def sql_with_names(self, game: str, query: str) -> Any:
        """Like `sql`, but the names of the columns precede the rows."""
        result = self.http("operator", f"{game}/sql", {"query": query})
        return [[column["name"] for column in result["columns"]], *result["rows"]] if "rows" in result else result

    def redis(self, *commands: list[str]) -> list[Any]:
        """Sends a pipeline. Each character stands for one byte. Replies without a defined order are sorted."""
        host, port = self._deployment.redis[self._node].split(":")
        pipeline = [["AUTH", self._keys["operator"]], *commands]
        text = "".join(f"*{len(words)}\r\n" + "".join(f"${len(w)}\r\n{w}\r\n" for w in words) for words in pipeline)
        plain = socket.create_connection((host, int(port)), TIMEOUT_S)
        with self._deployment.tls.wrap_socket(plain, server_hostname=host) as tls, tls.makefile("rb") as stream:
            tls.sendall(text.encode("latin-1"))
            login, *replies = (read_reply(stream) for _ in pipeline)
        if login != "OK":
            raise RetriableError(f"the Redis login failed: {login}")
        for (name, *_), reply in zip(commands, replies, strict=True):
            if isinstance(reply, list) and name in ("KEYS", "SMEMBERS"):
                reply.sort()
            elif isinstance(reply, list) and name == "HGETALL":
                reply[:] = sorted(map(list, zip(reply[::2], reply[1::2], strict=True)))
        return replies

    def _broker(self) -> Kafka:
        return Kafka(self._deployment.kafka[self._node], self._deployment.tls, self._keys["operator"])

    @contextlib.contextmanager
    def _coordinator(self, group: str) -> Iterator[Kafka]:
        with self._broker() as broker:
            address = broker.coordinator(group)
        # A broker keeps its recorded address until it has registered the new one.
        if address not in self._deployment.kafka:
            raise RetriableError(f"the coordinator {address} is not a running broker")
        with Kafka(address, self._deployment.tls, self._keys["operator"]) as coordinator:
            yield coordinator

    def new_producer(self) -> int:
        with self._broker() as broker:
            return broker.new_producer()

    def produce(self, topic: str, partition: int, producer_id: int, sequence: int, records: list[list[Any]]) -> Any:
        with self._broker() as broker:
            return broker.produce(topic, partition, encode_batch(records, producer_id, sequence))

    def fetch(self, topic: str, partition: int) -> list[list[Any]]:
        with self._broker() as broker:
            return broker.fetch(topic, partition)

    def offsets(self, topic: str, partition: int) -> list[int]:
        return [offset for offset, _, _ in self.fetch(topic, partition)]

    def join(self, group: str, topic: str, partitions: list[int]) -> tuple[int, str]:
        with self._coordinator(group) as coordinator:
            return coordinator.join(group, topic, partitions)

    def commit(self, group: str, generation: int, member: str, topic: str, partition: int, offset: int) -> int:
        with self._coordinator(group) as coordinator:
            return coordinator.commit(group, generation, member, topic, partition, offset)

    def committed(self, group: str, topic: str, partition: int) -> list[Any]:
        with self._coordinator(group) as coordinator:
            return coordinator.committed(group, topic, partition)

    def describe(self, group: str) -> dict[str, Any]:
        with self._coordinator(group) as coordinator:
            return coordinator.describe(group)

    def topic_events(self, topic: str) -> list[int]:
        """Returns the numbers of the events that a sink has appended to a topic with one partition."""
        return event_numbers([json.loads(value) for _, _, value in self.fetch(topic, 0)])

    def topic_changes(self, topic: str, player: str) -> list[list[Any]]:
        """Returns a player's state changes that a sink has appended to a topic with one partition."""
        events = [json.loads(value) for _, _, value in self.fetch(topic, 0)]
        return [
            [event["event_type"], *map(event["properties"].get, ["qualifier", "old_value", "new_value"])]
            for event in events
            if event["player_id"] == player
        ]

    def file_events(self, location: str) -> list[int]:
        """Returns the numbers of the events that a sink has written to NDJSON files."""
        paths = (self._deployment.directory / "exports" / location).glob("*/[!.]*")
        return event_numbers([json.loads(line) for path in paths for line in path.read_text().splitlines()])

    def webhook(self, path: str) -> dict[str, Any]:
        """Returns what a webhook has received since the nodes were opened: ids, event numbers and notifications."""
        messages = dict(self._deployment.site.inbox.messages.get(path, {}))
        batches = [body["data"]["events"] for body in messages.values() if body["type"] == "events"]
        others = [
            {"type": body["type"], "data": body["data"]} for body in messages.values() if body["type"] != "events"
        ]
        events = event_numbers([event for batch in batches for event in batch])
        return {"ids": list(messages), "events": events, "notifications": others}

    def first_webhook(self, path: str) -> dict[str, Any]:
        """Returns the id, the body and the custom header of the first request that a webhook has received."""
        inbox = self._deployment.site.inbox
        for message_id, body in dict(inbox.messages.get(path, {})).items():
            return {"id": message_id, "body": body, "team": inbox.teams[path]}
        return {}
