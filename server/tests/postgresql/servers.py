"""Starts a Galoo node in a temporary directory. It does not outlive this process."""

import contextlib
import pathlib
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass

from galoo_nodes import WAIT_SECONDS_MAX, Cluster


@dataclass
class Node:
    """A running Galoo node."""

    binary: str
    grpc: str
    pg: str
    scratch: pathlib.Path

    def command(self, *words: str) -> subprocess.CompletedProcess:
        """Runs a CLI command against the node."""
        command = [self.binary, *words, "--addr", self.grpc]
        return subprocess.run(command, capture_output=True, text=True, timeout=WAIT_SECONDS_MAX)

    def url(self, game: str) -> str:
        return f"postgresql://galoo@{self.pg}/{game}"


@contextlib.contextmanager
def galoo(binary: str) -> Iterator[Node]:
    """Runs an empty node on free ports."""
    with Cluster(binary, 1, config="", is_standalone=True) as cluster:
        cluster.form()
        [node] = cluster.nodes
        yield Node(binary, node.grpc, node.address("pg"), cluster.scratch)
