"""Checks that one game's trouble, and retention, leave the promised times restorable.

Usage: restorable.py GALOO SCENARIO..., with the names of the scenario functions.
"""

import json

from steps import create_game, earn, expect_gold, games, now_ms, restore, wait_for_archive

from galoo_nodes import EXIT_UNAVAILABLE, expect, expect_equal, run_scenarios, running, wait_until
from galoo_nodes.backups import backups, schedule, verify
from galoo_nodes.metrics import scrape

ONE_SHARD = ("--shards", "1")
# The time that retention has to apply a new schedule, before the base backup really expires.
BASE_MARGIN_MS = 4000


def create_lone(cluster):
    """Creates the games `rpg` and `lone`. The last node has the only replica of `lone`."""
    victim = cluster.nodes[-1]
    create_game(cluster, "rpg", ONE_SHARD)
    create_game(cluster, "lone", (*ONE_SHARD, "--replicas", "1"))
    [shard] = cluster.shards("lone")
    if shard["voters"] != [victim.id]:
        cluster.cli("shard", "move", f"s{shard['shard']}", "--from", f"n{shard['voters'][0]}", "--to", f"n{victim.id}")
    earn(cluster, "rpg", "ann", 1)
    earn(cluster, "lone", "bob", 1)


def start_outage(cluster):
    """Archives `rpg` and `lone`, and kills the node of `lone`. Returns the repository."""
    create_lone(cluster)
    repository = schedule(cluster)
    earn(cluster, "lone", "bob", 10)
    wait_for_archive(cluster, repository)
    cluster.kill(cluster.nodes[-1])
    return repository


def back_up_without_lone(cluster, repository):
    attempts = []

    def has_ended():
        attempts.append(cluster.attempt("backup", "create", "--to", repository, "--json"))
        return attempts[-1].returncode != EXIT_UNAVAILABLE

    wait_until(has_ended, "the backup")
    done = attempts[-1]
    expect(done.returncode == 1 and "is incomplete" in done.stderr, f"an incomplete backup: {done}")
    backup = json.loads(done.stdout)
    expect_equal(backup["omitted_games"], ["lone"], "the omitted games")
    [listed] = [one for one in backups(cluster, repository) if one["id"] == backup["id"]]
    expect("rpg" in listed["games"] and "lone" not in listed["games"], f"the listed backup: {listed}")
    expect_equal(listed["omitted_games"], ["lone"], "the listed omissions")
    return backup


def archive_error(cluster):
    return cluster.cli("backup", "status")["schedule"]["archive_error"] or ""


def wait_for_omitted_gauge(cluster, count):
    name = "galoo_backup_omitted_games"
    wait_until(lambda: scrape(cluster.nodes[0]).get(name) == count, f"{name} to be {count}")


def unavailable_game(binary):
    """Backups and the archive go on without a game whose only replica is down, and cover it again afterwards."""
    with running(binary, 3) as cluster:
        repository = start_outage(cluster)
        earn(cluster, "rpg", "ann", 10)
        before_backup = now_ms()
        earn(cluster, "rpg", "ann", 100)
        restore(cluster, repository, "--game", "rpg", "--as", "early", "--at", before_backup, "--dry-run")
        wait_until(lambda: "not being archived: lone" in archive_error(cluster), "the status to name the game")

        partial = back_up_without_lone(cluster, repository)
        wait_for_omitted_gauge(cluster, 1)
        earn(cluster, "rpg", "ann", 1000)
        wait_for_archive(cluster, repository)
        verify(cluster, repository)

        # The restores run on another cluster, because a restored game would start a backup in this one.
        with running(binary, 1) as other:
            status = restore(other, repository)
            expect(any('"lone" was unavailable' in note for note in status["notes"]), f"the notes: {status['notes']}")
            expect_gold(other, "rpg", {"ann": 1111})
            expect_gold(other, "lone", {"bob": 11})
            restore(other, repository, "--game", "rpg", "--as", "early", "--at", before_backup)
            expect_gold(other, "early", {"ann": 11})
            restore(other, repository, "--game", "lone", "--as", "alone")
            expect_gold(other, "alone", {"bob": 11})
            start = ["backup", "restore", "--from", repository, "--successor", "--game", "lone", "--as", "x"]
            other.refused(3, "was unavailable", *start, "--backup", str(partial["id"]))
            other.refused(3, "was unavailable", *start, "--at", str(before_backup))

            # The archive catches up, so the older backup reaches the present even before the next backup.
            cluster.restart(cluster.nodes[-1])
            earn(cluster, "lone", "bob", 100)
            returned = now_ms()
            earn(cluster, "lone", "bob", 1000)
            wait_until(lambda: not archive_error(cluster), "the archive to catch up")
            wait_for_archive(cluster, repository)
            restore(other, repository, "--game", "lone", "--as", "returned", "--at", returned)
            expect_gold(other, "returned", {"bob": 111})
            complete = cluster.cli("backup", "create", "--to", repository)
            expect_equal(complete["omitted_games"], [], "the omitted games after the outage")
            wait_for_omitted_gauge(cluster, 0)
            restore(other, repository, "--game", "lone", "--as", "complete", "--backup", complete["id"])
            expect_gold(other, "complete", {"bob": 1111})
        verify(cluster, repository)


def manual_backups(binary):
    """Without an archive, a game that a backup omits comes from an earlier backup, and the restore says so."""
    with running(binary, 3) as cluster:
        create_lone(cluster)
        repository = str(cluster.scratch / "repository")
        cluster.cli("backup", "create", "--to", repository)
        earn(cluster, "lone", "bob", 10)
        earn(cluster, "rpg", "ann", 10)
        cluster.kill(cluster.nodes[-1])
        partial = back_up_without_lone(cluster, repository)
        for flags in [[], ["--backup", partial["id"]]]:
            with running(binary, 1) as other:
                notes = restore(other, repository, *flags)["notes"]
                expect(any('"lone" was unavailable' in note for note in notes), f"the notes: {notes}")
                expect_gold(other, "rpg", {"ann": 11})
                expect_gold(other, "lone", {"bob": 1})


def election(binary):
    """A restore waits for a game that is only electing a leader, instead of treating it as unavailable."""
    with running(binary, 3) as cluster:
        create_game(cluster, "rpg", ONE_SHARD)
        repository = schedule(cluster)
        coordinator = cluster.cli("backup", "status")["coordinator"]
        victim = next(node for node in cluster.nodes[1:] if node.id != coordinator)
        cluster.lead_all("rpg", victim)
        earn(cluster, "rpg", "ann", 1)
        at = now_ms()
        cluster.kill(victim)
        restore(cluster, repository, "--game", "rpg", "--as", "copy", "--at", at)
        expect_gold(cluster, "copy", {"ann": 1})


def returned_game(binary):
    """A game that returns gets a backup without waiting for the schedule."""
    with running(binary, 3) as cluster:
        repository = start_outage(cluster)
        partial = back_up_without_lone(cluster, repository)
        cluster.restart(cluster.nodes[-1])
        earn(cluster, "lone", "bob", 100)
        wait_for_archive(cluster, repository)
        with running(binary, 1) as other:
            restore(other, repository)
            expect_gold(other, "lone", {"bob": 111})
        wait_until(lambda: backups(cluster, repository)[-1]["id"] > partial["id"], "the next backup", poll_seconds=1)
        expect_equal(backups(cluster, repository)[-1]["games"], ["lone", "rpg"], "the games of the next backup")


def lost_game(binary):
    """Retention keeps the last backup of a game whose node never returns, and the game is restored after its drop."""
    with running(binary, 3) as cluster:
        repository = start_outage(cluster)
        [complete] = backups(cluster, repository)
        # Only scheduled backups expire.
        cluster.cli("backup", "schedule", "--to", repository, "--every", "1s", "--keep", "7d")
        wait_until(lambda: len(backups(cluster, repository)) > 1, "a scheduled backup")
        cluster.cli("backup", "schedule", "--to", repository, "--every", "1d", "--keep", "7d")
        wait_until(lambda: not cluster.cli("backup", "status")["running"], "the last scheduled backup")
        expiring = backups(cluster, repository)[-1]
        expect_equal(expiring["omitted_games"], ["lone"], "the games that the schedule omits")
        newest = back_up_without_lone(cluster, repository)
        cluster.cli("backup", "schedule", "--to", repository, "--every", "1d", "--keep", "1s")
        wait_until(lambda: all(one["id"] != expiring["id"] for one in backups(cluster, repository)), "retention")
        expect_equal([one["id"] for one in backups(cluster, repository)], [complete["id"], newest["id"]], "the backups")
        cluster.cli("backup", "schedule", "--to", repository, "--every", "1d", "--keep", "7d")

        with running(binary, 1) as other:
            restore(other, repository, "--backup", newest["id"])
            expect_gold(other, "rpg", {"ann": 1})
            expect_gold(other, "lone", {"bob": 11})

        cluster.cli("game", "drop", "lone")
        expect_equal(games(cluster), ["rpg"], "the games after the drop")
        restore(cluster, repository, "--game", "lone", "--as", "early_copy", "--replicas", 1)
        expect_gold(cluster, "early_copy", {"bob": 11})
        # This backup does not list the dropped game at all, so the restore searches the older ones.
        cluster.cli("backup", "create", "--to", repository)
        restore(cluster, repository, "--game", "lone")
        expect_gold(cluster, "lone", {"bob": 11})

        earn(cluster, "lone", "bob", 100)
        wait_until(lambda: "lone" in backups(cluster, repository)[-1]["games"], "a backup of the restored game")
        restore(cluster, repository, "--game", "lone", "--as", "late_copy")
        expect_gold(cluster, "late_copy", {"bob": 111})
        verify(cluster, repository)


def restored_game(binary):
    """The restore of one game interrupts the archive of no other game."""
    with running(binary, 1) as cluster:
        for game in ["rpg", "chess"]:
            create_game(cluster, game, ONE_SHARD)
            earn(cluster, game, "ann", 1)
        repository = schedule(cluster)
        restore(cluster, repository, "--game", "chess", "--as", "copy")

        # The archive lacks the start of the restored game, which therefore gets a backup.
        times = []

        def write_until_backup():
            earn(cluster, "rpg", "ann", 1)
            times.append(now_ms())
            return len(backups(cluster, repository)) > 1

        wait_until(write_until_backup, "a backup of the restored game")
        earn(cluster, "copy", "ann", 10)
        wait_for_archive(cluster, repository)
        first, second = backups(cluster, repository)
        expect(first["restorable_until_ms"] > second["time_ms"], f"the archive has a gap: {first}, {second}")
        verify(cluster, repository)

        uncovered = [at for at in times if at < second["time_ms"]]
        with running(binary, 1) as other:
            for at in {uncovered[0], uncovered[-1]}:
                restore(other, repository, "--game", "rpg", "--as", f"at_{at}", "--at", at)
                expect_gold(other, f"at_{at}", {"ann": 2 + times.index(at)})
            restore(other, repository, "--game", "copy")
            expect_gold(other, "copy", {"ann": 11})


def retention(binary):
    """The newest backup from before the retention window stays, because the start of the window needs it."""
    with running(binary, 1) as cluster:
        create_game(cluster, "rpg", ONE_SHARD)
        repository = schedule(cluster)
        [expiring] = backups(cluster, repository)
        base = cluster.cli("backup", "create", "--to", repository)
        earn(cluster, "rpg", "ann", 1)
        wait_until(lambda: now_ms() > base["time_ms"] + BASE_MARGIN_MS, "the base backup to age")
        at = now_ms()
        earn(cluster, "rpg", "ann", 10)
        newest = cluster.cli("backup", "create", "--to", repository)
        wait_for_archive(cluster, repository)

        # The window starts just after the base backup.
        keep_ms = now_ms() - base["time_ms"] - 1
        cluster.cli("backup", "schedule", "--to", repository, "--every", "1d", "--keep", f"{keep_ms}ms")
        wait_until(lambda: backups(cluster, repository)[0]["id"] != expiring["id"], "retention")
        cluster.cli("backup", "schedule", "--off")
        expect_equal([one["id"] for one in backups(cluster, repository)], [base["id"], newest["id"]], "the backups")
        restore(cluster, repository, "--game", "rpg", "--as", "copy", "--at", at)
        expect_gold(cluster, "copy", {"ann": 1})


if __name__ == "__main__":
    run_scenarios(unavailable_game, manual_backups, election, returned_game, lost_game, restored_game, retention)
