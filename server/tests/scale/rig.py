"""The measurements and the background load that the scale scenarios share."""

import collections
import contextlib
import re
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import httpx

sys.path.insert(0, str(Path(__file__).resolve().parents[3] / "tools/harness/python"))
sys.path.insert(0, str(Path(__file__).resolve().parents[3] / "sdk/python/src"))

# One client serves all scrapes, because creating one costs more than a scrape.
HTTP = httpx.Client(timeout=30, trust_env=False)


def counters(nodes, name):
    """Returns the sums of a metric over the nodes, by the value of its only label, or by "" if it has none."""
    sums = collections.Counter()
    for node in nodes:
        text = HTTP.get(f"{node.url}/metrics").text
        for label, value in re.findall(rf'^{name}(?:{{\w+="([^"]*)"}})? (\S+)$', text, re.MULTILINE):
            sums[label] += float(value)
    return sums


def total(nodes, name):
    return counters(nodes, name).total()


@contextlib.contextmanager
def repeating(*steps):
    """Calls each step in a thread of its own, with the number of its earlier calls, until the block ends.

    Yields a function that returns the numbers of finished calls, and raises the error of a failed step.
    """
    counts, stopped = [0] * len(steps), threading.Event()

    def repeat(index):
        while not stopped.is_set():
            steps[index](counts[index])
            counts[index] += 1

    def progress():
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


def main(scenarios):
    """Runs the scenarios that the command line names after the binary."""
    by_name = {scenario.__name__: scenario for scenario in scenarios}
    for name in sys.argv[2:]:
        by_name[name](sys.argv[1])
        print(f"{name}: ok")
