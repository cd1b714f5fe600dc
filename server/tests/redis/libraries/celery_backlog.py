"""The Celery adapter of `../backlogs.py`, which describes the commands.

Usage: celery_backlog.py immediate|delayed COMMAND ADDRESS [JOBS BYTES]

A worker holds delayed jobs in the hash `unacked`. So that the hash reaches its full size on a machine of any speed, the
worker's prefetch is then unlimited, and no job finishes before the file `released` exists.
"""

import os
import secrets
import sys
import time
from concurrent.futures import ThreadPoolExecutor

from celery import Celery

PRODUCERS = 16
COUNTDOWN_SECONDS = 20
# Longer than a node retries a command during a failover.
SOCKET_TIMEOUT_SECONDS = 60

mode, command, address, *sizes = sys.argv[1:]
is_delayed = mode == "delayed"

app = Celery("game", broker=f"redis://{address}/0")
app.conf.broker_pool_limit = PRODUCERS
app.conf.broker_transport_options = {"socket_timeout": SOCKET_TIMEOUT_SECONDS}
app.conf.task_acks_late = True
app.conf.worker_prefetch_multiplier = 0 if is_delayed else 16


@app.task(name="record")
def record(job: int, payload: str) -> None:
    while is_delayed and not os.path.exists("released"):
        time.sleep(0.05)
    with open("finished", "a") as finished:
        finished.write(f"{job} {len(payload)}\n")


def enqueue(jobs: int, job_bytes: int) -> None:
    def produce(first: int) -> None:
        for job in range(first, jobs, PRODUCERS):
            payload = secrets.token_urlsafe(job_bytes)[:job_bytes]
            # A retry would hide an error of the server.
            record.apply_async([job, payload], countdown=COUNTDOWN_SECONDS if is_delayed else None, retry=False)

    with ThreadPoolExecutor(PRODUCERS) as pool:
        list(pool.map(produce, range(PRODUCERS)))


def count() -> None:
    with app.connection_for_read() as connection:
        channel = connection.default_channel
        print(channel.queue_declare("celery").message_count, channel.client.hlen(channel.unacked_key))


def work() -> None:
    options = ["--concurrency", "2", "--hostname", f"{os.getpid()}@game", "--without-mingle", "--without-gossip"]
    app.worker_main(["--quiet", "worker", *options])


if __name__ == "__main__":
    {"enqueue": enqueue, "count": count, "work": work}[command](*map(int, sizes))
