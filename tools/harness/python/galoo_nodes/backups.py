"""Takes backups of a cluster, and restores its game `g` under the name `copy`."""

import time
from pathlib import Path
from typing import Any

from galoo_nodes import Cluster, expect_equal, wait_until


def backups(cluster: Cluster, repository: str | Path) -> Any:
    """Returns the repository's backups, oldest first."""
    return cluster.cli("backup", "list", "--from", str(repository))["backups"]


def verify(cluster: Cluster, repository: str | Path) -> None:
    expect_equal(cluster.cli("backup", "verify", "--from", str(repository))["problems"], [], "the problems")


def schedule(cluster: Cluster) -> str:
    """Starts the log archive, and waits for the first backup. Returns the repository."""
    repository = str(cluster.scratch / "repository")
    cluster.cli("backup", "schedule", "--to", repository, "--every", "1d", "--keep", "7d")
    wait_until(lambda: backups(cluster, repository), "the first backup")
    return repository


def wait_for_archived_time(cluster: Cluster, repository: str, at_ms: int | None = None) -> int:
    """Waits until the log archive continues the first backup beyond a time, by default now. Returns that time."""
    goal_ms = at_ms or time.time_ns() // 1_000_000
    wait_until(lambda: backups(cluster, repository)[0]["restorable_until_ms"] > goal_ms, "the log archive")
    return goal_ms


def restore_copy(cluster: Cluster, repository: str, at_ms: int | None = None) -> None:
    """Restores `g` as `copy`, by default to the newest time."""
    at = ["--at", str(at_ms)] if at_ms else []
    cluster.cli("backup", "restore", "--from", repository, "--game", "g", "--as", "copy", *at)


def copy_game(cluster: Cluster) -> None:
    """Takes one backup, and restores `g` from it as `copy`."""
    repository = str(cluster.scratch / "repository")
    cluster.cli("backup", "create", "--to", repository)
    restore_copy(cluster, repository)
