"""Temporary Apache Kafka and Redis servers, from the files that `.ci/setup bench` installs."""

import contextlib
import os
import socket
import subprocess
from collections.abc import Iterator, Sequence
from pathlib import Path

from harness import free_ports, wait_until

CACHE = Path(os.environ.get("GALOO_CACHE", Path.home() / ".cache/galoo"))
REDIS_BIN = CACHE / "redis/bin"
JAVA = ["java", "-Xmx1g", "-cp", f"{CACHE}/kafka/libs/*"]

KAFKA_PROPERTIES = """
process.roles=broker,controller
node.id={node}
listeners=PLAINTEXT://127.0.0.1:{port},CONTROLLER://127.0.0.1:{controller}
advertised.listeners=PLAINTEXT://127.0.0.1:{port}
controller.listener.names=CONTROLLER
controller.quorum.voters={voters}
log.dirs={directory}
min.insync.replicas=2
"""


def is_listening(port: int) -> bool:
    with contextlib.suppress(ConnectionError), socket.create_connection(("127.0.0.1", port)):
        return True
    return False


@contextlib.contextmanager
def running(command: Sequence[str], log: str) -> Iterator[None]:
    with open(log, "w") as output, subprocess.Popen(command, stdout=output, stderr=output) as process:
        try:
            yield
        finally:
            process.kill()


@contextlib.contextmanager
def kafka_cluster(folder: str) -> Iterator[str]:
    """Runs three brokers, and yields their addresses."""
    ports = free_ports(6)
    brokers, controllers = ports[:3], ports[3:]
    voters = ",".join(f"{node}@127.0.0.1:{port}" for node, port in enumerate(controllers))
    with contextlib.ExitStack() as stack:
        for node, (port, controller) in enumerate(zip(brokers, controllers, strict=True)):
            base = f"{folder}/kafka{node}"
            text = KAFKA_PROPERTIES.format(node=node, port=port, controller=controller, voters=voters, directory=base)
            Path(f"{base}.properties").write_text(text)
            storage = ["kafka.tools.StorageTool", "format", "-t", "Z2Fsb28tcmVmZXJlbmNlMQ", "-c", f"{base}.properties"]
            subprocess.run([*JAVA, *storage], check=True, capture_output=True)
            stack.enter_context(running([*JAVA, "kafka.Kafka", f"{base}.properties"], f"{base}.log"))
        wait_until(lambda: all(is_listening(port) for port in brokers), 180, "Kafka's start")
        yield ",".join(f"127.0.0.1:{port}" for port in brokers)


@contextlib.contextmanager
def redis_server(folder: str) -> Iterator[int]:
    """Runs a Redis that syncs before it responds, and yields its port."""
    (port,) = free_ports(1)
    durable = ["--appendonly", "yes", "--appendfsync", "always", "--save", ""]
    command = [f"{REDIS_BIN}/redis-server", "--bind", "127.0.0.1", "--port", str(port), "--dir", folder, *durable]
    with running(command, f"{folder}/redis.log"):
        wait_until(lambda: is_listening(port), 30, "Redis's start")
        yield port
