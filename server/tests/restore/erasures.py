"""Checks which erasures a restore repeats, and that the erasure journal survives deleted files.

Usage: erasures.py GALOO SCENARIO..., with the names of the scenario functions.
"""

from pathlib import Path

from steps import create_game, earn, expect_gold, forget, now_ms, restore, sql, wait_for_archive

from galoo_nodes import expect, expect_equal, run_scenarios, running, wait_until
from galoo_nodes.backups import schedule, verify


def back_up_players(cluster):
    """Backs up a game with three players. Returns the repository and the backup's id."""
    create_game(cluster, "rpg", ("--shards", "1"))
    for player in ["ann", "bob", "eve"]:
        earn(cluster, "rpg", player, 1)
    repository = str(cluster.scratch / "repository")
    return repository, cluster.cli("backup", "create", "--to", repository)["id"]


def copies(binary):
    """An erasure passes from a game to the restores of its copy, but not back."""
    with running(binary, 1) as cluster, running(binary, 1) as other:
        repository, _ = back_up_players(cluster)
        restore(cluster, repository, "--game", "rpg", "--as", "clone")
        cluster.cli("backup", "create", "--to", repository)

        forget(cluster, "clone", "bob")
        expect_gold(cluster, "clone", {"ann": 1, "eve": 1})
        restore(cluster, repository, "--game", "rpg", "--as", "second")
        expect_gold(cluster, "second", {"ann": 1, "bob": 1, "eve": 1})

        receipt = forget(cluster, "rpg", "eve")
        for copy in ["clone", "second"]:
            entries = [entry for entry in receipt["places"] if entry["place"] == f"game {copy}"]
            expect(f"galoo forget --game {copy}" in str(entries), f"the receipt lacks {copy}: {receipt}")
        expect_gold(cluster, "clone", {"ann": 1, "eve": 1})

        restore(other, repository)
        expect_gold(other, "rpg", {"ann": 1, "bob": 1})
        expect_gold(other, "clone", {"ann": 1})
        expect("--game clone" in str(forget(other, "rpg", "bob")), "the receipt after a restore omits the clone")


def staging(binary):
    """Only a declared successor's erasures reach the original's backups."""
    with running(binary, 1) as production, running(binary, 1) as copy, running(binary, 1) as successor:
        repository, backup = back_up_players(production)
        start = ["backup", "restore", "--from", repository]
        for flags in ([], ["--game", "rpg"], ["--game", "rpg", "--as", "test"]):
            copy.refused(3, "--successor", *start, *flags)
        copy.cli(*start, "--dry-run")
        restore(copy, repository, "--game", "rpg", purpose="--copy")
        forget(copy, "rpg", "ann")

        restore(successor, repository)
        forget(successor, "rpg", "bob")
        successor.refused(3, "galoo backup release", *start, "--game", "rpg", "--as", "test", "--copy")

        production.cli(*start, "--game", "rpg", "--as", "earlier", "--backup", str(backup))
        expect_gold(production, "earlier", {"ann": 1, "eve": 1})


def namesakes(binary):
    """A game under the name of a dropped one neither erases that one's players nor hides it from a restore."""
    with running(binary, 1) as cluster:
        create_game(cluster, "rpg", ("--shards", "1"))
        earn(cluster, "rpg", "ann", 1)
        repository = schedule(cluster)
        cluster.cli("game", "drop", "rpg")
        create_game(cluster, "rpg", ("--shards", "1"))
        forget(cluster, "rpg", "ann")
        cluster.cli("game", "drop", "rpg")
        wait_for_archive(cluster, repository)

        notes = restore(cluster, repository, "--game", "rpg", "--as", "empty")["notes"]
        [advice] = [note for note in notes if "an earlier game" in note]
        restore(cluster, repository, "--game", "rpg", *advice.split()[-2:])
        expect_gold(cluster, "rpg", {"ann": 1})


def dropped_pipes(binary):
    """The clean-up after the drop of a pipe is no erasure, so a restore to before the drop keeps the checkpoint."""

    def count(cluster, game):
        return sql(cluster, game, "SELECT count(*) FROM events")[0][0]

    def checkpoints(cluster):
        """Counts the checkpoints. The topic and the two pipes share a sequence of ids."""
        rows = [f"pipe/{pipe}" for pipe in range(5)]
        return sum(bool(cluster.cli("get", "--game", "_system", row, "_galoo.pipe:checkpoint")) for row in rows)

    def pass_events(cluster, total):
        while (sent := count(cluster, "origin")) < total:
            cluster.cli("append", "--game", "origin", "ann", "e")
            wait_until(lambda sent=sent: count(cluster, "copy") > sent, "the event's copy")

    with running(binary, 1) as cluster, running(binary, 1) as other:
        for game in ["origin", "copy"]:
            cluster.cli("game", "create", game, "--shards", "1")
        cluster.cli("topic", "create", "feed", "--partitions", "1")
        cluster.cli("sink", "create", "out", "--game", "origin", "--topic", "feed")
        cluster.cli("source", "create", "in", "--game", "copy", "--topic", "feed")
        repository = schedule(cluster)
        pass_events(cluster, 3)
        at = now_ms()
        expect_equal(checkpoints(cluster), 2, "the checkpoints")
        pipes = [("sink", "out", "origin"), ("source", "in", "copy")]
        for kind, name, game in pipes:
            cluster.cli(kind, "drop", name, "--game", game)
        wait_until(lambda: checkpoints(cluster) == 0, "the clean-up")
        wait_for_archive(cluster, repository)

        restore(other, repository, "--at", at)
        for kind, name, game in pipes:
            other.cli(kind, "resume", name, "--game", game)
        pass_events(other, 4)
        expect_equal(count(other, "copy"), 4, "the copied events")


def deleted_files(binary):
    """One deleted copy of a journal part loses nothing, and the loss of both stops a restore."""
    # The other cluster knows of the erasure only from the repository.
    with running(binary, 1) as cluster, running(binary, 1) as other:
        repository, backup = back_up_players(cluster)
        forget(cluster, "rpg", "eve")
        [part] = Path(repository, "erasures").iterdir()
        part.unlink()
        other.refused(1, f"erasures/{part.name} is missing", "backup", "verify", "--from", repository)
        restore(other, repository, "--game", "rpg", "--backup", backup)
        expect_gold(other, "rpg", {"ann": 1, "bob": 1})

        # The next backup writes the missing file again, and records the number of parts.
        cluster.cli("backup", "create", "--to", repository)
        verify(other, repository)
        files = list(Path(repository).glob(f"*/{part.name}"))
        expect_equal(len(files), 2, "the copies of the part")
        for file in files:
            file.unlink()
        flags = ["--game", "rpg", "--as", "copy", "--backup", str(backup)]
        # A backup after the loss must not hide it.
        for _ in range(2):
            other.refused(1, "erasure journal", "backup", "verify", "--from", repository)
            other.refused(
                1, "--accept-missed-erasures", "backup", "restore", "--from", repository, "--successor", *flags
            )
            cluster.cli("backup", "create", "--to", repository)
        # Neither must a later erasure, whose part takes the lost one's place in the count.
        forget(cluster, "rpg", "bob")
        other.refused(1, "erasure journal", "backup", "verify", "--from", repository)
        other.refused(1, "--accept-missed-erasures", "backup", "restore", "--from", repository, "--successor", *flags)
        restore(other, repository, *flags, "--accept-missed-erasures")
        expect_gold(other, "copy", {"ann": 1, "eve": 1})


if __name__ == "__main__":
    run_scenarios(copies, staging, namesakes, dropped_pipes, deleted_files)
