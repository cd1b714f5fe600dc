"""A cluster with Kafka listeners, and steady traffic for its sources."""

import collections
import json
import threading
import time
from collections.abc import Iterable
from typing import Any

from confluent_kafka import Consumer, KafkaError, Message, Producer, TopicPartition

from galoo_nodes import Cluster, expect, wait_until
from galoo_nodes.sql import sql

GAME = "rpg"


class KafkaCluster(Cluster):
    """A cluster whose nodes also serve the Kafka protocol."""

    def __init__(self, binary: str, count: int) -> None:
        super().__init__(binary, count, listeners=["kafka"])
        self.brokers = ",".join(node.address("kafka") for node in self.nodes)

    def sql(self, statement: str, game: str = GAME) -> Any:
        return sql(self.live_nodes()[0], statement, game=game)

    def status(self, kind: str, name: str, game: str = GAME) -> Any:
        return next(pipe for pipe in self.cli(kind, "list", "--game", game) if pipe["name"] == name)

    def wait_for(self, kind: str, name: str, game: str = GAME, **expected: object) -> None:
        seen: dict[str, object] = {}

        def matches() -> bool:
            seen.update(self.status(kind, name, game))
            return all(seen[key] == value for key, value in expected.items())

        try:
            wait_until(matches, f"{kind} {name} to show {expected}")
        except AssertionError as error:
            raise AssertionError(f"{error}; it shows {seen}") from None

    def producer(self) -> Producer:
        settings = {"enable.idempotence": True, "linger.ms": 2, "partitioner": "murmur2_random", "log_level": 0}
        return Producer({"bootstrap.servers": self.brokers, "reconnect.backoff.max.ms": 200, **settings})

    def produce(self, topic: str, records: Iterable[tuple[Any, Any]]) -> None:
        """Sends (key, value) pairs, and waits until they are acknowledged."""
        producer = self.producer()
        errors: list[KafkaError | None] = []
        for key, value in records:
            producer.produce(topic, value, key, timestamp=1_700_000_000_000, on_delivery=lambda e, _: errors.append(e))
        expect(producer.flush(60) == 0 and not any(errors), f"producing failed: {errors}")

    def consume(self, topic: str) -> list[Message]:
        """Returns all records of a topic, in order within each partition."""
        ends = self.sql(f"SELECT partition, end_offset FROM galoo.topic_partitions WHERE topic = '{topic}'")
        consumer = Consumer({"bootstrap.servers": self.brokers, "group.id": "unused", "enable.auto.commit": False})
        consumer.assign([TopicPartition(topic, partition, 0) for partition, _ in ends])
        records: list[Message] = []

        def is_complete() -> bool:
            records.extend(record for record in consumer.consume(10_000, 0.05) if not record.error())
            return len(records) >= sum(int(end) for _, end in ends)

        wait_until(is_complete, f"the records of {topic}")
        consumer.close()
        return records


class Traffic(threading.Thread):
    """Produces numbered records until it is stopped. A subclass can override `send` and `report`."""

    def __init__(self, cluster: KafkaCluster) -> None:
        super().__init__(daemon=True)
        self.producer = cluster.producer()
        self.stopping = threading.Event()
        self.errors: list[KafkaError] = []
        self.numbers: dict[str, list[int]] = collections.defaultdict(list)
        self.bad = 0

    def send(self, n: int) -> None:
        """Produces a record for one of 50 players. Every 97th is not JSON."""
        player, is_bad = f"p{n % 50}", n % 97 == 0
        value = f"bad {n}" if is_bad else json.dumps({"type": "move", "n": n})
        self.producer.produce("in", value, player, on_delivery=self.report)
        self.bad += is_bad
        self.numbers[player] += [] if is_bad else [n]

    def report(self, error: KafkaError | None, _message: Message) -> None:
        if error:
            self.errors.append(error)

    def run(self) -> None:
        n = 0
        while not self.stopping.is_set():
            for _ in range(10):
                n += 1
                self.send(n)
            self.producer.poll(0)
            time.sleep(0.005)

    def finish(self) -> None:
        self.stopping.set()
        self.join()
        expect(self.producer.flush(100) == 0 and not self.errors, f"producing failed: {self.errors}")
