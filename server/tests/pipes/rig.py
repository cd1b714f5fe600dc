"""A cluster with Kafka listeners, and steady traffic for its sources."""

import collections
import contextlib
import http.client
import json
import re
import threading
import time

import psycopg
from confluent_kafka import Consumer, Producer, TopicPartition

from galoo_nodes import Cluster, expect, wait_until

GAME = "rpg"


class KafkaCluster(Cluster):
    """A cluster whose nodes also serve the Kafka protocol."""

    def __init__(self, binary, count):
        super().__init__(binary, count, listeners=["kafka"])
        self.brokers = ",".join(node.address("kafka") for node in self.nodes)

    def sql(self, statement, game=GAME):
        port = self.live_nodes()[0].ports["pg"]
        with psycopg.connect(host="127.0.0.1", port=port, dbname=game, user="galoo", autocommit=True) as connection:
            cursor = connection.execute(statement)
            return cursor.fetchall() if cursor.description else None

    def status(self, kind, name, game=GAME):
        return next(pipe for pipe in self.cli(kind, "list", "--game", game) if pipe["name"] == name)

    def wait_for(self, kind, name, game=GAME, **expected):
        seen = {}

        def matches():
            seen.update(self.status(kind, name, game))
            return all(seen[key] == value for key, value in expected.items())

        try:
            wait_until(matches, f"{kind} {name} to show {expected}")
        except AssertionError as error:
            raise AssertionError(f"{error}; it shows {seen}") from None

    def producer(self):
        settings = {"enable.idempotence": True, "linger.ms": 2, "partitioner": "murmur2_random", "log_level": 0}
        return Producer({"bootstrap.servers": self.brokers, "reconnect.backoff.max.ms": 200, **settings})

    def produce(self, topic, records):
        """Sends (key, value) pairs, and waits until they are acknowledged."""
        producer, errors = self.producer(), []
        for key, value in records:
            producer.produce(topic, value, key, timestamp=1_700_000_000_000, on_delivery=lambda e, _: errors.append(e))
        expect(producer.flush(60) == 0 and not any(errors), f"producing failed: {errors}")

    def consume(self, topic):
        """Returns all records of a topic, in order within each partition."""
        ends = self.sql(f"SELECT partition, end_offset FROM galoo.topic_partitions WHERE topic = '{topic}'")
        consumer = Consumer({"bootstrap.servers": self.brokers, "group.id": "unused", "enable.auto.commit": False})
        consumer.assign([TopicPartition(topic, partition, 0) for partition, _ in ends])
        records = []

        def is_complete():
            records.extend(record for record in consumer.consume(10_000, 0.05) if not record.error())
            return len(records) >= sum(end for _, end in ends)

        wait_until(is_complete, f"the records of {topic}")
        consumer.close()
        return records

    def metric(self, node, pattern):
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", node.ports["http"])) as connection:
            connection.request("GET", "/metrics")
            text = connection.getresponse().read().decode()
        return sum(float(value) for value in re.findall(rf"^{re.escape(pattern)} (\S+)$", text, re.MULTILINE))


class Traffic(threading.Thread):
    """Produces numbered records for 50 players until it is stopped. Every 97th is not JSON."""

    def __init__(self, cluster):
        super().__init__(daemon=True)
        self.producer, self.stopping, self.errors = cluster.producer(), threading.Event(), []
        self.numbers, self.bad = collections.defaultdict(list), 0

    def run(self):
        n = 0
        while not self.stopping.is_set():
            for _ in range(10):
                n += 1
                player, is_bad = f"p{n % 50}", n % 97 == 0
                value = f"bad {n}" if is_bad else json.dumps({"type": "move", "n": n})
                self.producer.produce("in", value, player, on_delivery=lambda e, _: e and self.errors.append(e))
                self.bad += is_bad
                self.numbers[player] += [] if is_bad else [n]
            self.producer.poll(0)
            time.sleep(0.005)

    def finish(self):
        self.stopping.set()
        self.join()
        expect(self.producer.flush(100) == 0 and not self.errors, f"producing failed: {self.errors}")
