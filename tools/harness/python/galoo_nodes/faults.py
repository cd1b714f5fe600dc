"""The fault scenario of the feature tests, and a workload to run during it."""

import contextlib
import threading
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from galoo_nodes import Cluster, Node


@contextlib.contextmanager
def outage(
    cluster: Cluster,
    victim: Node,
    *,
    split: Sequence[dict[str, Any]] = (),
    before_kill: Callable[[], object] = lambda: None,
    compare: str | None = None,
) -> Iterator[None]:
    """Splits the shards in `split`, calls `before_kill`, and kills `victim`. The block runs without that node.

    The node then restarts, and the replicas of the game `compare` must converge, which needs a pause in its writes.
    """
    cluster.split(*split)
    before_kill()
    cluster.kill(victim)
    yield
    cluster.restart(victim)
    if compare:
        cluster.check_replicas(compare)


@contextlib.contextmanager
def repeating(*steps: Callable[[int], object]) -> Iterator[Callable[[], list[int]]]:
    """Calls each step in a thread of its own, with the number of its earlier calls, until the block ends.

    Yields a function that returns the numbers of finished calls, and raises the error of a failed step.
    """
    counts = [0] * len(steps)
    stopped = threading.Event()

    def repeat(index: int) -> None:
        while not stopped.is_set():
            steps[index](counts[index])
            counts[index] += 1

    def progress() -> list[int]:
        for thread in threads:
            if thread.done():
                thread.result()
        return list(counts)

    with ThreadPoolExecutor(len(steps)) as pool:
        threads = [pool.submit(repeat, index) for index in range(len(steps))]
        try:
            yield progress
        finally:
            stopped.set()
    progress()
