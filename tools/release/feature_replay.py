#!/usr/bin/env python3
"""Opens a release's feature fixture with a galoo binary, and requires the results that the release returned.

Usage: tools/release/feature_replay.py GALOO server/tests/fixtures/RELEASE/{single,cluster}-features

The results file has lists of checks. A check is a request (see feature_client.py) and its result.
  resolved         the first read, which meets the locks of `pending_intents`
  before           further reads on the unpacked archive
  writes, after    repeated, refused and new writes, and the reads that follow them
  restored         reads on a new node that has restored the time `restore_at_ms` and the backup `backup_id`
  restored_writes, restored_after    writes on that node, and the reads that follow them
A check with `expires` holds only until the clock is confirmed, which moves cluster time from the recording to today.
A check with `waits` is a read among writes, which is repeated until background work has produced its result.

Nodes raise an old cluster version before they serve, so no check runs below the previous release's version.
`correct` lists the recorded results that this changes.
"""

import argparse
import contextlib
import json
import shutil
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from data_fixture import unpack
from feature_client import Client
from feature_site import REPOSITORY, SecureDeployment, Site, open_site
from nodes import RecordingError, require, wait_until

# The recorder uses lower ports, so every node gets a new address.
FIRST_PORT = 11_000
DAY_MS = 86_400_000

Check = dict[str, Any]


def correct(release: str, expected: dict[str, Any]) -> None:
    """Replaces the results that a release recorded under rules which no serving cluster has any more."""
    # A game without an event id window of its own had the default of one day.
    for checks in expected.values():
        for check in checks if isinstance(checks, list) else []:
            match check:
                case {"request": ["galoo", "game", "list"], "result": [games]}:
                    for game in games:
                        if game.get("event_id_window_ms") == DAY_MS:
                            game["event_id_window_ms"] = 31 * DAY_MS
                # The id of an alias is refused now. This is the changelog's upgrade step.
                case {"request": ["galoo", "forget", "--game", "saga", "device-2"]}:
                    check["request"][-1] = "gus"
    # The writes to a restored cluster define the game metrics again, whose minutes then have a zone.
    for check in expected["restored_after"]:
        if "FROM metric_minutes" in str(check["request"]):
            check["result"] = [[minute.removesuffix("Z") + "Z", *counts] for minute, *counts in check["result"]]
    if release != "9544a2f":
        return
    # For a violated bound, `found` was the refused value at cluster version 2. It is now the stored value, if the cell
    # exists. The stored outcome of an idempotency key, which has `duplicate`, keeps the old meaning.
    for check in expected["writes"]:
        match check["result"]:
            case {"invariant": "gold", "found": -1, "duplicate": False}:
                check["result"]["found"] = 50
            case {"invariant": "bag", "found": 100, "duplicate": False}:
                del check["result"]["found"]


def verify(
    deployment: SecureDeployment, keys: dict[str, str], checks: list[Check], first_node: int = 0, poll: bool = True
) -> None:
    """Runs checks on the nodes in turn. Writes must not be polled, because a second attempt could hide a failure."""
    for index, check in enumerate(checks, first_node):
        client = Client(deployment, keys, index % len(deployment.nodes))
        client.check(check["request"], check["result"], poll or "waits" in check)


def verify_replicas(deployment: SecureDeployment) -> None:
    """Requires that all nodes have the same checksums. They also differ while a replica is lagging."""
    nodes = range(len(deployment.nodes))
    for game in deployment.galoo("status")[0]["games"] if len(nodes) > 1 else []:

        def agree(game: str = game) -> bool:
            checksums = [deployment.galoo("checksum", "--game", game, node=node) for node in nodes]
            return all(found == checksums[0] for found in checksums)

        wait_until(f"the replicas of {game} agree", agree)


def versions_behind(deployment: SecureDeployment) -> int:
    """Returns by how much the active cluster version is below the newest one of the binary."""
    (status,) = deployment.galoo("status")
    return int(status["cluster_version_max"] - status["cluster_version"])


def restore_copy(deployment: SecureDeployment, expected: dict[str, Any]) -> None:
    """Restores the game `rpg` of the release's backup, without the log archive, as `early`."""
    backup = ["--from", REPOSITORY, "--backup", str(expected["backup_id"])]
    deployment.galoo("backup", "restore", *backup, "--successor", "--game", "rpg", "--as", "early")


def upgrade(site: Site, directory: Path, expected: dict[str, Any]) -> None:
    """Opens the nodes, writes, raises the cluster version, crashes them, lets the years since pass, and restores."""
    keys = expected["keys"]
    with SecureDeployment(site, directory, expected["nodes"]) as deployment:
        print("opening", flush=True)
        deployment.launch()
        # Polling could hide a transaction that is visible in part.
        verify(deployment, keys, expected["resolved"], poll=False)
        require(versions_behind(deployment) <= 1, "the nodes serve below the previous release's cluster version")
        verify(deployment, keys, expected["before"])
        print("writing", flush=True)
        verify(deployment, keys, expected["writes"], poll=False)
        verify(deployment, keys, expected["after"])

        print("upgrading, backing up and restarting", flush=True)
        deployment.galoo("cluster", "upgrade")
        wait_until("the cluster version is the newest", lambda: versions_behind(deployment) == 0)
        (backup,) = deployment.galoo("backup", "create", "--to", REPOSITORY)
        require(backup["id"] > expected["backup_id"], f"the new backup precedes the released one: {backup}")
        deployment.galoo("backup", "verify", "--from", REPOSITORY)
        deployment.kill()
        deployment.launch()
        verify(deployment, keys, expected["after"], first_node=1)

        print("confirming the clock and compacting", flush=True)
        deployment.galoo("cluster", "confirm-clock")
        for game in expected.get("compacted_games", ["rpg"]):
            deployment.galoo("compact", "--game", game)
        verify(deployment, keys, [check for check in expected["after"] if "expires" not in check], first_node=2)
        verify_replicas(deployment)

        print("restoring into the upgraded cluster", flush=True)
        restore_copy(deployment, expected)
        verify(deployment, keys, [check for check in expected["restored"] if check["request"][:2] == ["sql", "early"]])

        deployment.stop()
        for node in deployment.nodes:
            deployment.debug(node, "check")


@contextlib.contextmanager
def restored_node(site: Site, directory: Path, expected: dict[str, Any]) -> Iterator[SecureDeployment]:
    """Replaces an unpacked archive with a new node that has verified and restored its repository.

    The node has the whole cluster at `restore_at_ms`, and the game `rpg` of the backup alone as `early`.
    """
    for path in directory.iterdir():
        if path.is_dir() and path.name != "backups":
            shutil.rmtree(path)
    (directory / "galoo.toml").write_text("[storage]\ndisk_reserve_bytes = 0\n")
    site.inbox.messages.clear()
    with SecureDeployment(site, directory, 1) as node:
        node.launch()
        node.galoo("backup", "verify", "--from", REPOSITORY)
        node.galoo("backup", "restore", "--from", REPOSITORY, "--successor", "--at", str(expected["restore_at_ms"]))
        restore_copy(node, expected)
        yield node


def replay(binary: Path, stem: Path) -> None:
    """Checks the fixture in STEM.tar.gz and STEM.expected.json."""
    archive = stem.with_suffix(".tar.gz")
    expected = json.loads(stem.with_suffix(".expected.json").read_text(encoding="utf-8"))
    correct(stem.absolute().parent.name, expected)
    with tempfile.TemporaryDirectory(prefix="galoo-features-") as name:
        scratch = Path(name)
        with open_site(binary, expected["nodes"], scratch, FIRST_PORT) as site:
            upgrade(site, unpack(archive, scratch / "upgrade"), expected)
            print("restoring", flush=True)
            with restored_node(site, unpack(archive, scratch / "restore"), expected) as node:
                verify(node, expected["keys"], expected["restored"])
                verify(node, expected["keys"], expected["restored_writes"], poll=False)
                verify(node, expected["keys"], expected["restored_after"])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path, help="the galoo binary to test")
    parser.add_argument("fixture", type=Path, help="the path of the archive without .tar.gz")
    arguments = parser.parse_args()
    try:
        replay(arguments.binary.resolve(), arguments.fixture)
    except RecordingError as error:
        sys.exit(f"incompatible with {arguments.fixture} (see docs/operating/upgrades.md):\n{error}")


if __name__ == "__main__":
    main()
