"""The Kafka and Redis protocols beside Apache Kafka and Redis, and the delay from a produce to SQL.

Usage: protocols.py GALOO GALOO_BENCH [--quick] [--only kafka|redis|freshness]

kafka: kcat with 200-byte values, six partitions and acks=all, against three Galoo nodes and three Kafka brokers with
three replicas and min.insync.replicas=2. Galoo syncs on a quorum before it responds. Kafka does not sync.

redis: redis-benchmark with 50 clients, against one Galoo node and Redis with `appendfsync always`.

freshness: The time from a produce until a SQL query sees the event through a source.
"""

import contextlib
import csv
import json
import os
import random
import statistics
import subprocess
import time
from collections.abc import Iterator
from typing import Any

import psycopg
from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient
from confluent_kafka.cimpl import NewTopic
from harness import Figure, Node, Tools, ask, create_game, free_ports, node, psql, scratch
from peer_servers import REDIS_BIN, kafka_cluster, redis_server
from rounds import FULL, Plan, main, ratio, rotated

PARTITIONS = 6
RECORD_BYTES = 200
RECORDS_PER_SECOND_OF_PLAN = 250_000
REQUESTS_PER_SECOND_OF_PLAN = 20_000
REDIS_KEYS = 10_000
FRESHNESS_RECORDS_PER_PROBE = 100


@contextlib.contextmanager
def galoo_cluster(tools: Tools, folder: str) -> Iterator[tuple[list[Any], str]]:
    """Runs three nodes with Kafka listeners, and yields them and those addresses."""
    addresses = [f"127.0.0.1:{port}" for port in free_ports(6)]
    grpc, kafka = addresses[:3], addresses[3:]
    with contextlib.ExitStack() as stack:
        nodes: list[Any] = []
        for index in range(3):
            flags = ["--join", ",".join(grpc), "--kafka", kafka[index]]
            nodes.append(Node(tools, f"{folder}/n{index}", *flags, grpc=grpc[index]))
            stack.callback(nodes[-1].stop)
            nodes[-1].process.stdout.readline()
        subprocess.run([tools.galoo, "cluster", "init", "--addr", grpc[0]], check=True, stdout=subprocess.DEVNULL)
        yield [one.ready() for one in nodes], ",".join(kafka)


def produce_and_consume(brokers: str, topic: str, path: str, count: int) -> tuple[float, float]:
    """Returns the records per second of kcat as a producer and as a consumer, including its start-up."""
    admin = AdminClient({"bootstrap.servers": brokers})
    admin.create_topics([NewTopic(topic, PARTITIONS, 3)])[topic].result()
    # Kafka elects the leaders after it responds.
    time.sleep(2)
    kcat = ["kcat", "-b", brokers, "-t", topic]
    began = time.monotonic()
    subprocess.run([*kcat, "-P", "-K:", "-Xacks=all", "-Xenable.idempotence=true", "-l", path], check=True)
    produced = time.monotonic()
    # With its default limits, librdkafka sleeps for a second whenever its queue is full.
    queue = ["-Xqueued.min.messages=10000000", "-Xqueued.max.messages.kbytes=1000000", "-Xfetch.wait.max.ms=10"]
    read = subprocess.run([*kcat, "-C", "-e", "-q", "-f.", *queue], check=True, stdout=subprocess.PIPE).stdout
    consumed = time.monotonic()
    if len(read) != count:
        raise SystemExit(f"{brokers} acknowledged {count} records and returned {len(read)}")
    admin.delete_topics([topic])[topic].result()
    return count / (produced - began), count / (consumed - produced)


def kafka(tools: Tools, plan: Plan) -> list[Figure]:
    """Both clusters run throughout, so that the first round, which is not counted, warms up the JVMs."""
    count, sync = RECORDS_PER_SECOND_OF_PLAN * plan.seconds, Figure("fdatasync, p50, ms")
    produce = {name: Figure(f"{name}, records produced/s") for name in ("Kafka", "Galoo")}
    consume = {name: Figure(f"{name}, records consumed/s") for name in produce}
    with scratch() as folder, kafka_cluster(folder) as apache, galoo_cluster(tools, folder) as (_, galoo):
        with open(f"{folder}/records", "w") as file:
            file.writelines(f"p{index % 10_000}:{os.urandom(RECORD_BYTES // 2).hex()}\n" for index in range(count))
        for turn in range(-1, plan.rounds):
            for name, brokers in rotated([("Kafka", apache), ("Galoo", galoo)], turn):
                produced, consumed = produce_and_consume(brokers, f"round{turn}", file.name, count)
                if turn >= 0:
                    produce[name].values.append(produced)
                    consume[name].values.append(consumed)
            sync.values.append(tools.fdatasync_ms(folder))
    pairs = (("produce", produce), ("consume", consume))
    ratios = [ratio(f"Galoo / Kafka, {what}", rates["Galoo"], rates["Kafka"], (">=", 1)) for what, rates in pairs]
    return [sync, *produce.values(), *consume.values(), *ratios]


def redis_rates(port: int, requests: int) -> dict[str, float]:
    load = ["-t", "set,get", "-c", "50", "-d", "100", "-r", str(REDIS_KEYS), "-n", str(requests)]
    command = [f"{REDIS_BIN}/redis-benchmark", "-h", "127.0.0.1", "-p", str(port), "--csv", *load]
    # redis-benchmark exits with 1 at the first error reply.
    printed = subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout
    return {row["test"]: float(row["rps"]) for row in csv.DictReader(printed.splitlines())}


def redis(tools: Tools, plan: Plan) -> list[Figure]:
    sync, goals = Figure("fdatasync, p50, ms"), {"SET": 0.8, "GET": 0.7}
    rates = {(name, command): Figure(f"{name}, {command}/s") for command in goals for name in ("Redis", "Galoo")}
    for turn in range(plan.rounds):
        (port,) = free_ports(1)
        with scratch() as folder, redis_server(folder) as real, node(tools, folder, "--redis", f"127.0.0.1:{port}"):
            sync.values.append(tools.fdatasync_ms(folder))
            for name, server in rotated([("Redis", real), ("Galoo", port)], turn):
                redis_rates(server, 1_000)
                for command, rate in redis_rates(server, REQUESTS_PER_SECOND_OF_PLAN * plan.seconds).items():
                    rates[name, command].values.append(rate)
    ratios = [
        ratio(f"Galoo / Redis, {command}", rates["Galoo", command], rates["Redis", command], (">=", goal))
        for command, goal in goals.items()
    ]
    return [sync, *rates.values(), *ratios]


def freshness(tools: Tools, plan: Plan) -> list[Figure]:
    """Times small bursts, from the first produce call until a query sees the last record."""
    p50, p99 = Figure("Produce to SQL, p50, ms"), Figure("Produce to SQL, p99, ms", goal=("<=", 1_000))
    with scratch() as folder, galoo_cluster(tools, folder) as (nodes, brokers):
        create_game(tools, nodes, "bench", 8, 3)
        ask(tools, nodes, "topic", "create", "events", "--partitions", str(PARTITIONS))
        psql(nodes[0].pg, "bench", "CREATE SOURCE load FROM TOPIC events")
        # The queue holds one burst, so a record that stays in it fails the next probe, also in a short run.
        settings = {"enable.idempotence": True, "queue.buffering.max.messages": FRESHNESS_RECORDS_PER_PROBE}
        producer, sent = Producer({"bootstrap.servers": brokers, **settings}), 0
        with psycopg.connect(f"postgresql://galoo@{nodes[1].pg}/bench", autocommit=True) as connection:
            for turn in range(-1, plan.rounds):
                delays_ms = []
                for _ in range(50 * plan.seconds if turn >= 0 else 5):
                    time.sleep(random.uniform(0, 0.05))
                    began = time.monotonic()
                    for _ in range(FRESHNESS_RECORDS_PER_PROBE):
                        sent += 1
                        producer.produce("events", json.dumps({"type": "move", "step": sent}), f"p{sent % 1_000}")
                    while connection.execute("SELECT count(*) FROM events").fetchone() != (sent,):
                        if time.monotonic() > began + 60:
                            raise SystemExit(f"SQL does not count the {sent} records that were produced")
                    delays_ms.append((time.monotonic() - began) * 1_000)
                    # A record leaves the queue only when its delivery report is served.
                    producer.flush()
                if turn >= 0:
                    p50.values.append(statistics.median(delays_ms))
                    p99.values.append(statistics.quantiles(delays_ms, n=100, method="inclusive")[98])
        del producer
    return [p50, p99]


PARTS = {"kafka": kafka, "redis": redis, "freshness": freshness}


def run(tools: Tools, plan: Plan = FULL) -> Iterator[Figure]:
    for part in PARTS.values():
        yield from part(tools, plan)


if __name__ == "__main__":
    main(PARTS)
