"""A job queue holds a backlog on three nodes, survives a leader kill, and drains without a loss.

Usage: backlogs.py GALOO LIBRARY [--jobs N] [--job-bytes B] [--id-bytes B] [--workers N]

One node leads every shard, and is killed after a quarter of the jobs. The clients use the other two nodes.
In `celery-delayed`, the workers first take all jobs into their hash `unacked`. `.ci/setup full` installs the libraries.

A row holds 100,000 cells and 16 MiB. The default backlog exceeds those bytes in the hashes of Celery and Dramatiq, and
`--jobs 200000 --job-bytes 100` exceeds the cells. BullMQ and asynq have one hash for each job, all under one tag. Those
become large collections, whose fields leave the row, so a small backlog needs more to exceed it: `--id-bytes 900`
pads each job's id, and adds the library's deduplication key, which is a string.

Each library has an adapter in `libraries`, which runs in a scratch directory and has three commands:

    enqueue ADDRESS JOBS BYTES [ID_BYTES]  Adds the jobs 0 to JOBS - 1. Fails unless the server acknowledges each.
    count ADDRESS                          Prints the numbers of waiting jobs and of jobs in all other states.
    work ADDRESS                           Appends each job's number and payload size to the file `finished`.
"""

import argparse
import contextlib
import os
import pathlib
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator

from libraries import run

from galoo_nodes import KILL_WITH_PARENT, WAIT_SECONDS_MAX, Cluster, expect, expect_equal, wait_until

GAME = "redis"
# The slowest enqueue that does not time out.
ENQUEUED_JOBS_PER_SECOND_MIN = 10

ADAPTERS = {
    "asynq": run.go("asynq"),
    "bullmq": run.node("bullmq-backlog.js"),
    "celery": run.python("celery_backlog.py", "immediate"),
    "celery-delayed": run.python("celery_backlog.py", "delayed"),
    "dramatiq": run.python("dramatiq_backlog.py"),
}
# The libraries whose keys contain a job's id. Only their adapters take ID_BYTES.
KEYED_BY_ID = ("asynq", "bullmq")


class Queue:
    """Runs the commands of a library's adapter."""

    def __init__(self, library: str, scratch: pathlib.Path) -> None:
        scratch.mkdir()
        self.scratch = scratch
        self.adapter = [*KILL_WITH_PARENT, *ADAPTERS[library](scratch)]
        self.finished = scratch / "finished"
        self.finished.touch()
        self.finished_bytes = 0
        self.runs = 0
        self.ids: set[int] = set()
        self.payload_sizes: set[int] = set()

    @contextlib.contextmanager
    def start(self, *words: object, stdout: int | None = None) -> Iterator[subprocess.Popen]:
        """Runs a command in its own process group, so that its children end with the block."""
        command = [*self.adapter, *map(str, words)]
        with subprocess.Popen(
            command, cwd=self.scratch, stdin=subprocess.DEVNULL, stdout=stdout, text=True, process_group=0
        ) as process:
            try:
                yield process
            finally:
                with contextlib.suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGKILL)

    def call(self, *words: object, seconds_max: float = WAIT_SECONDS_MAX) -> str:
        with self.start(*words, stdout=subprocess.PIPE) as process:
            output, _ = process.communicate(timeout=seconds_max)
        expect_equal(process.returncode, 0, f"the exit status of {words[0]}")
        return output

    def count(self, address: str) -> tuple[int, int]:
        waiting, others = self.call("count", address).split()
        return int(waiting), int(others)

    def read_finished(self) -> int:
        """Reads the workers' new records, and returns the number of distinct jobs that have run."""
        with open(self.finished, "rb") as file:
            file.seek(self.finished_bytes)
            # The last element is empty, or a record that a worker is still writing.
            for line in file.read().split(b"\n")[:-1]:
                job, payload_bytes = map(int, line.split())
                self.ids.add(job)
                self.payload_sizes.add(payload_bytes)
                self.runs += 1
                self.finished_bytes += len(line) + 1
        return len(self.ids)


@contextlib.contextmanager
def timed(action: str, jobs: int) -> Iterator[None]:
    started = time.monotonic()
    yield
    seconds = time.monotonic() - started
    print(f"{action} {jobs:,} jobs in {seconds:.1f} s, {jobs / seconds:,.0f} per second", flush=True)


def check_backlog(cluster: Cluster, library: str, jobs: int, job_bytes: int, id_bytes: int, worker_count: int) -> None:
    queue = Queue(library, cluster.scratch / "clients")
    leader, *survivors = cluster.nodes
    addresses = [node.address("redis") for node in survivors]
    cluster.cli("game", "create", GAME)
    # A queue's keys can be in several shards.
    cluster.lead_all(GAME, leader)

    with timed("enqueued", jobs):
        seconds_max = WAIT_SECONDS_MAX + jobs / ENQUEUED_JOBS_PER_SECOND_MIN
        sizes = [jobs, job_bytes, id_bytes] if library in KEYED_BY_ID else [jobs, job_bytes]
        queue.call("enqueue", addresses[0], *sizes, seconds_max=seconds_max)
    expect_equal(queue.count(addresses[1]), (jobs, 0), "the waiting and the other jobs")

    with contextlib.ExitStack() as stack:
        workers = [stack.enter_context(queue.start("work", addresses[i % 2])) for i in range(worker_count)]

        def wait_for(goal: int, measure: Callable[[], int], subject: str, poll_seconds: float = 0.01) -> None:
            """Waits for any length of time, provided that the workers run and the measure keeps growing."""

            def exceeds(value: int) -> bool:
                cluster.check_running()
                expect_equal([worker.poll() for worker in workers], [None] * worker_count, "the workers' exit statuses")
                time.sleep(poll_seconds)
                return measure() > value

            while (value := measure()) < goal:
                wait_until(lambda v=value: exceeds(v), f"more than {value:,} of {jobs:,} {subject}", poll_seconds=0)

        if library == "celery-delayed":
            with timed("reserved", jobs):
                wait_for(jobs, lambda: queue.count(addresses[0])[1], "jobs in `unacked`", poll_seconds=2)
            (queue.scratch / "released").touch()

        # The rates exclude the start of the workers and the countdown.
        wait_for(1, queue.read_finished, "finished jobs")
        with timed("drained", jobs):
            wait_for(jobs // 4, queue.read_finished, "finished jobs")
            # An election under load may have moved a leader.
            cluster.lead_all(GAME, leader)
            cluster.kill(leader)
            finished_at_kill = queue.read_finished()
            print(f"killed the leader after {finished_at_kill:,} jobs", flush=True)
            expect(finished_at_kill < jobs, "the queue drained before the kill; use more jobs")
            wait_for(jobs, queue.read_finished, "finished jobs")

            # A worker records a job before it acknowledges it, and Celery's acknowledgements can lag far behind.
            wait_for(jobs, lambda: jobs - sum(queue.count(addresses[0])), "jobs to leave the queue", poll_seconds=1)

    expect_equal(queue.count(addresses[1]), (0, 0), "the waiting and the other jobs at the end")
    queue.read_finished()
    expect_equal(queue.ids ^ set(range(jobs)), set(), "the lost or unknown jobs")
    expect_equal(queue.payload_sizes, {job_bytes}, "the payload sizes")
    print(f"{library} passed, with {queue.runs - jobs:,} repeated runs")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("galoo")
    parser.add_argument("library", choices=ADAPTERS)
    parser.add_argument("--jobs", type=int, default=1000)
    parser.add_argument("--job-bytes", type=int, default=20_000)
    parser.add_argument("--id-bytes", type=int, default=0, help="pads the job ids of BullMQ and asynq to this length")
    parser.add_argument("--workers", type=int, default=2, help="the number of worker processes")
    options = parser.parse_args()

    # The default action would skip the cleanup.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    with Cluster(options.galoo, 3, listeners=["redis"]) as cluster:
        cluster.form()
        check_backlog(cluster, options.library, options.jobs, options.job_bytes, options.id_bytes, options.workers)


if __name__ == "__main__":
    main()
