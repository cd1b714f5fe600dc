"""Reads the Prometheus metrics of nodes that are not in secure mode."""

import collections
import contextlib
import http.client
import re
from collections.abc import Sequence

from galoo_nodes import Node, expect_equal


def scrape(node: Node) -> dict[str, float]:
    """Returns the value of each series, by its name with its labels."""
    with contextlib.closing(http.client.HTTPConnection(node.address("http"), timeout=30)) as connection:
        connection.request("GET", "/metrics")
        response = connection.getresponse()
        expect_equal(response.status, 200, "the status of a scrape")
        lines = response.read().decode().splitlines()
    samples = (line.rsplit(" ", 1) for line in lines if line and not line.startswith("#"))
    return {series: float(value) for series, value in samples}


def metric(node: Node, series: str) -> float:
    """Returns the value of one series, or 0 if the node has not reported it."""
    return scrape(node).get(series, 0)


def counters(nodes: Sequence[Node], name: str) -> collections.Counter[str]:
    """Returns the sums of a counter over the nodes, by the value of its only label, or by "" if it has none."""
    pattern = re.compile(rf'{name}(?:{{\w+="([^"]*)"}})?')
    sums: collections.Counter[str] = collections.Counter()
    for node in nodes:
        for series, value in scrape(node).items():
            if match := pattern.fullmatch(series):
                sums[match[1] or ""] += int(value)
    return sums
