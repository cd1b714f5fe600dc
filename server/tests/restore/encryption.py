"""Checks encrypted backups, with their log archive and erasure journal.

Usage: encryption.py GALOO SCENARIO..., with the names of the scenario functions.
"""

import contextlib
import shutil
from pathlib import Path

from steps import create_game, earn, expect_gold, forget, games, restart, restore, wait_for_archive

from galoo_nodes import Cluster, expect, expect_equal, run_scenarios, running, wait_until
from galoo_nodes.backups import backups, schedule, verify
from galoo_nodes.encryption import NEW_KEY, OLD_KEY, WRONG_KEY, flipped, reveals, use_keys

GAME = "confidential_game"
# These players are in a segment and in the log archive. The journal and the manifests have only the game's name.
COMPACTED = "compacted-player"
ARCHIVED = "archived-player"
GOLD = {COMPACTED: 1, ARCHIVED: 2}


def fill(cluster):
    """Writes a repository that has every kind of file, and returns it."""
    create_game(cluster, GAME, ("--shards", "1"))
    for player in [COMPACTED, "eve"]:
        earn(cluster, GAME, player, 1)
    cluster.cli("compact", "--game", GAME)
    repository = schedule(cluster)
    earn(cluster, GAME, ARCHIVED, 2)
    forget(cluster, GAME, "eve")
    wait_for_archive(cluster, repository)
    return repository


def revealing_directories(repository):
    """Returns the repository's directories in which a file reveals the game or a player."""
    found = set()
    for path in Path(repository).glob("*/**/*"):
        with contextlib.suppress(FileNotFoundError, IsADirectoryError):
            if any(reveals(path.read_bytes(), text) for text in [GAME, *GOLD]):
                found.add(path.relative_to(repository).parts[0])
    return found


def restart_with(cluster, *keys):
    use_keys(cluster, *keys)
    restart(cluster)


def secrecy(binary):
    """Only the right key reads a repository, and every changed file is rejected."""
    with Cluster(binary, 1) as cluster, running(binary, 1) as other:
        use_keys(cluster, OLD_KEY)
        cluster.form()
        written = fill(cluster)
        cluster.kill(*cluster.nodes)
        expect(OLD_KEY not in cluster.nodes[0].log(), "the log has the key")
        expect_equal(revealing_directories(written), set(), "the directories that reveal data")

        repository = str(shutil.copytree(written, other.scratch / "repository", ignore=shutil.ignore_patterns("*#*")))
        start = ["backup", "restore", "--from", repository, "--successor"]
        check = ["backup", "verify", "--from", repository]
        for keys in [[WRONG_KEY], []]:
            restart_with(other, *keys)
            for words in [start, check, ["backup", "list", "--from", repository]]:
                other.refused(3, "add that key to the file in encryption_key_file", *words)

        restart_with(other, OLD_KEY)
        verify(other, repository)
        [manifest] = Path(repository).glob("backups/*")
        largest = max(Path(repository).glob("objects/*/*"), key=lambda path: path.stat().st_size)
        *_, previous_piece, piece = sorted(Path(repository).glob("archive/*/*"))
        journal = list(Path(repository).glob("erasure*/*"))
        changes = [
            {file: flipped(file.read_bytes()) for file in files} for files in [[manifest], [largest], [piece], journal]
        ]
        # An authentic file is also rejected under another name.
        for change in [*changes, {piece: previous_piece.read_bytes()}]:
            intact = {file: file.read_bytes() for file in change}
            for file, content in change.items():
                file.write_bytes(content)
            for words in [start, check]:
                other.refused(1, "fails authentication", *words)
            for file, content in intact.items():
                file.write_bytes(content)
        expect_equal(games(other), [], "the games after the failed restores")
        restore(other, repository)
        expect_gold(other, GAME, GOLD)


def rotate(cluster, repository, new_key, old_key, manual=None):
    """Changes the key, gets rid of the backup with the old key, and removes that key. Returns the new backup's id.

    A scheduled backup expires. If the old one is `manual`, which is its id, it must be deleted.
    """
    restart_with(cluster, new_key, old_key)
    wait_for_archive(cluster, repository)
    backup = cluster.cli("backup", "create", "--to", repository)
    expect_equal(backup["bytes_new"], backup["bytes"], "the new bytes of the first backup with a key")
    verify(cluster, repository)
    restore(
        cluster, repository, "--game", GAME, "--as", "x", "--backup", backups(cluster, repository)[0]["id"], "--dry-run"
    )

    # Without the old key, the listing reports the older backup and still shows the new one.
    restart_with(cluster, new_key)
    listing = cluster.cli("backup", "list", "--from", repository)
    expect_equal([one["id"] for one in listing["backups"]], [backup["id"]], "the readable backups")
    expect_equal(len(listing["problems"]), 1, "the number of problems")
    restart_with(cluster, new_key, old_key)

    old = [file for file in Path(repository).glob("objects/*/*") if int(file.parent.name) != backup["id"]]
    cluster.cli("backup", "schedule", "--to", repository, "--every", "1d", "--keep", "1s")
    if manual:
        cluster.cli("backup", "delete", "--from", repository, "--backup", str(manual))
    wait_until(lambda: not any(file.exists() for file in old), "retention")
    restart_with(cluster, new_key)
    wait_for_archive(cluster, repository)
    verify(cluster, repository)
    return backup["id"]


def rotation(binary):
    """A repository goes from no encryption to one key and then to another, and ends up needing only the last."""
    with running(binary, 1) as cluster:
        repository = fill(cluster)
        directories = {path.name for path in Path(repository).iterdir() if path.is_dir()}
        expect_equal(revealing_directories(repository), directories, "the directories that reveal data without a key")
        [part] = Path(repository).glob("erasures/*")
        plaintext = part.read_bytes()

        manual = rotate(cluster, repository, OLD_KEY, "plaintext")
        wait_until(lambda: not revealing_directories(repository), "the last plaintext file to be deleted")
        rotate(cluster, repository, NEW_KEY, OLD_KEY, manual)
        earn(cluster, GAME, "newcomer", 3)
        wait_for_archive(cluster, repository)

        with Cluster(binary, 1) as other:
            other.config.write_text(f"encryption_key_file = '{use_keys(other, NEW_KEY)}'\n")
            other.flags = []
            other.form()
            # Even the file that once had this name is rejected. Either copy would suffice for a restore.
            encrypted = {copy: copy.read_bytes() for copy in Path(repository).glob(f"*/{part.name}")}
            for copy in encrypted:
                copy.write_bytes(plaintext)
            for action in [["restore", "--successor"], ["verify"]]:
                other.refused(3, "it is not encrypted", "backup", *action, "--from", repository)
            for copy, content in encrypted.items():
                copy.write_bytes(content)
            restore(other, repository)
            expect_gold(other, GAME, {**GOLD, "newcomer": 3})


def drill(binary):
    """A cluster with its own key restores a repository and adds an erasure, which the owner must be able to read."""
    with running(binary, 1) as owner, Cluster(binary, 1) as other:
        restart_with(owner, OLD_KEY)
        repository = fill(owner)
        use_keys(other, NEW_KEY, OLD_KEY)
        other.form()
        restore(other, repository)
        forget(other, GAME, COMPACTED)
        verify(owner, repository)

        # A file without its header is corrupt, not unencrypted, so its copy is used.
        for part in Path(repository).glob("erasures/*"):
            part.write_bytes(b"")
        owner.refused(1, "not a file of a Galoo backup", "backup", "verify", "--from", repository)
        restore(owner, repository, "--game", GAME, "--as", "copy", "--dry-run")


if __name__ == "__main__":
    run_scenarios(secrecy, rotation, drill)
