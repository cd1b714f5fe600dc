"""The Dramatiq adapter of `../backlogs.py`, which describes the commands.

Usage: dramatiq_backlog.py COMMAND ADDRESS [JOBS BYTES]
"""

import logging
import secrets
import signal
import sys
from concurrent.futures import ThreadPoolExecutor

import dramatiq
from dramatiq.brokers.redis import RedisBroker

PRODUCERS = 16
# Longer than a node retries a command during a failover.
SOCKET_TIMEOUT_SECONDS = 60

command, address, *sizes = sys.argv[1:]
broker = RedisBroker(url=f"redis://{address}/0?socket_timeout={SOCKET_TIMEOUT_SECONDS}")
dramatiq.set_broker(broker)


@dramatiq.actor
def record(job: int, payload: str) -> None:
    with open("finished", "a") as finished:
        finished.write(f"{job} {len(payload)}\n")


def enqueue(jobs: int, job_bytes: int) -> None:
    def produce(first: int) -> None:
        for job in range(first, jobs, PRODUCERS):
            record.send(job, secrets.token_urlsafe(job_bytes)[:job_bytes])

    with ThreadPoolExecutor(PRODUCERS) as pool:
        list(pool.map(produce, range(PRODUCERS)))


def count() -> None:
    # Dramatiq's own count, which `join` uses, includes the jobs that workers have fetched but not the dead letters.
    print(broker.do_qsize(record.queue_name), broker.client.zcard(f"{broker.namespace}:{record.queue_name}.XQ"))


def work() -> None:
    logging.basicConfig(level=logging.WARNING)
    dramatiq.Worker(broker, worker_threads=16).start()
    signal.pause()


if __name__ == "__main__":
    {"enqueue": enqueue, "count": count, "work": work}[command](*map(int, sizes))
