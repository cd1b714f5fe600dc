"""Runs Apache Kafka's broker and console tools from the jars that `.ci/setup full` installs.

    apache.py [PORT CONTROLLER_PORT]

starts a broker on loopback and prints its address. Run a check against it to see that the check itself is right.
"""

import contextlib
import ctypes
import os
import signal
import socket
import subprocess
import sys
import tempfile
import time
from pathlib import Path

CACHE = Path(os.environ.get("GALOO_CACHE", Path.home() / ".cache/galoo"))
# The optimising compiler and parallel collectors only slow down such short runs.
JAVA = ["java", "-Xmx512m", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp", f"{CACHE}/kafka/libs/*"]
PR_SET_PDEATHSIG = 1

PROPERTIES = """
process.roles=broker,controller
node.id=1
listeners=PLAINTEXT://127.0.0.1:{port},CONTROLLER://127.0.0.1:{controller}
advertised.listeners=PLAINTEXT://127.0.0.1:{port}
controller.listener.names=CONTROLLER
controller.quorum.voters=1@127.0.0.1:{controller}
log.dirs={directory}/data
offsets.topic.replication.factor=1
offsets.topic.num.partitions=1
transaction.state.log.replication.factor=1
transaction.state.log.min.isr=1
group.initial.rebalance.delay.ms=0
log.initial.task.delay.ms=0
log.retention.check.interval.ms=500
# The checks use fixed timestamps, by which Kafka would expire their records.
log.retention.ms=-1
"""


def free_ports(count):
    with contextlib.ExitStack() as stack:
        return [stack.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1] for _ in range(count)]


def end_with_parent():
    ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGKILL)


@contextlib.contextmanager
def broker(ports=None):
    """Yields the address of a new single-node cluster."""
    port, controller = ports or free_ports(2)
    with tempfile.TemporaryDirectory() as directory:
        properties, log = Path(directory, "server.properties"), Path(directory, "log")
        properties.write_text(PROPERTIES.format(port=port, controller=controller, directory=directory))
        storage = ["kafka.tools.StorageTool", "format", "-t", "Z2Fsb28tcmVmZXJlbmNlMQ", "-c", properties]
        subprocess.run([*JAVA, *storage], check=True, stdout=subprocess.DEVNULL)
        with log.open("w") as output:
            command = [*JAVA, "kafka.Kafka", properties]
            process = subprocess.Popen(command, stdout=output, stderr=output, preexec_fn=end_with_parent)
        try:
            deadline = time.monotonic() + 180
            while True:
                with contextlib.suppress(ConnectionError), socket.create_connection(("127.0.0.1", port)):
                    break
                assert process.poll() is None and time.monotonic() < deadline, log.read_text()
                time.sleep(0.1)
            yield f"127.0.0.1:{port}"
        finally:
            process.kill()
            process.wait()


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with contextlib.suppress(KeyboardInterrupt), broker([int(port) for port in sys.argv[1:]]) as address:
        print(address, flush=True)
        signal.pause()
