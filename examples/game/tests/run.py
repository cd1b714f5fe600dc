"""Plays the example game against an oracle. Usage: run.py GALOO quick|faults

`quick` uses every feature on one node, then erases and merges accounts, and restores the game from a backup. `faults`
plays on three, while nodes and workers are killed and shards split.
"""

import contextlib
import subprocess
import sys
import threading
from concurrent.futures import Future
from pathlib import Path

EXAMPLE = Path(__file__).resolve().parents[1]
SDK = EXAMPLE.parents[1] / "sdk/python/src"
sys.path[:0] = [str(EXAMPLE), str(SDK), str(EXAMPLE.parents[1] / "tools/harness/python")]

from backend import QUEST_MATCHES, SHOP_PRICES, STARTING_GOLD, WEEKLY_PRIZES  # noqa: E402
from departures import CASES, Realm  # noqa: E402
from game_client import follow  # noqa: E402
from oracle import REGULAR, SHORT_MAIL_MS, Oracle  # noqa: E402

import galoo  # noqa: E402
from galoo_nodes import WAIT_SECONDS_MAX, expect, expect_equal, running, spawn, wait_until  # noqa: E402

GAME = "realm"
# So slow that a job is still running when the next node is killed.
JOB_ROWS_PER_SECOND = 20


def in_background(function):
    """Runs the function in a thread that cannot keep a failed test from exiting."""
    future = Future()

    def run():
        try:
            future.set_result(function())
        except BaseException as error:
            future.set_exception(error)

    threading.Thread(target=run, daemon=True).start()
    return future


class Workers:
    """The processes of workers.py."""

    def __init__(self, urls):
        self.command = [sys.executable, str(EXAMPLE / "workers.py"), ",".join(urls), GAME]
        self.processes = []

    def start(self):
        for name in ("mail", "prizes"):
            command = [*self.command, name]
            self.processes.append(spawn(command, subprocess.DEVNULL, sys.stderr, sys.stderr, PYTHONPATH=str(SDK)))

    def check(self):
        for process in self.processes:
            expect(process.poll() is None, f"the worker {process.args[-1]} has exited")

    def kill(self):
        while self.processes:
            process = self.processes.pop()
            process.kill()
            process.wait()


class Client:
    """The game client of the regular player, which has only a player token."""

    def __init__(self, game):
        self.game = game
        self.cells = None
        self.following = in_background(self.keep_copy)

    def keep_copy(self):
        for cells in follow(self.game, REGULAR):
            self.cells = cells

    def check_scope(self):
        settings = self.game.transaction()
        settings.player(REGULAR).put("settings", "volume", 3)
        settings.commit()
        cheat = self.game.transaction()
        cheat.player(REGULAR).put("stats", "best", 10**6)
        try:
            cheat.commit()
        except galoo.PermissionDenied:
            return
        raise AssertionError("a game client wrote its own score")

    def check_copy(self, expected):
        def is_pushed():
            if self.following.done():
                self.following.result()
            return self.cells == expected

        # After a timeout, the comparison shows the difference.
        with contextlib.suppress(AssertionError):
            wait_until(is_pushed, "the client's copy", seconds_max=30)
        expect_equal(self.cells, expected, "the client's copy")


@contextlib.contextmanager
def started_game(cluster, **sizes):
    """Creates the game and its accounts, and runs its workers and a client. `sizes` are those of the oracle."""
    cluster.cli("game", "create", GAME, "--shards", "3", "--groups", "3")
    cluster.cli("invariant", "set", GAME, "gold", "--cell", "wallet:gold", "--floor", "0", "--conserved")
    cluster.cli("invariant", "set", GAME, "items", "--cell", "items", "--floor", "0", "--conserved")
    with contextlib.ExitStack() as stack:
        oracle = Oracle(stack.enter_context(galoo.connect(cluster.urls, GAME)), **sizes)
        oracle.start()

        workers = Workers(cluster.urls)
        stack.callback(workers.kill)
        workers.start()
        token = oracle.backend.issue_token(REGULAR)
        client = Client(stack.enter_context(galoo.connect(cluster.urls, GAME, api_key=token)))
        client.check_scope()
        yield oracle, workers, client


def check_result(oracle, workers, client, compensations):
    """Compares the game with the oracle. `compensations` has the gold that a job pays for each match."""
    # The jobs have been submitted already, and submitting them again must not repeat their changes.
    for match_id, gold in compensations.items():
        job = oracle.backend.compensate(match_id, gold).wait(timeout=WAIT_SECONDS_MAX)
        expect_equal(job.changed, oracle.match_size, "the compensated players")
    job = oracle.backend.migrate_saves().wait(timeout=WAIT_SECONDS_MAX)
    expect_equal(job.changed, len(oracle.players), "the migrated saves")

    oracle.settle(compensations, workers.check)
    oracle.check()
    client.check_copy(oracle.pushed_cells())


def check_restore(realm: Realm, workers: Workers) -> None:
    """Restores a backup with a pending prize and parcel, under running workers and then under new ones."""
    cluster = realm.cluster
    repository = str(cluster.scratch / "repository")
    winner, follower, next_winner, recipient, erased, patient = realm.register(6)

    def wait_for_workers(player: str) -> None:
        def have_finished() -> bool:
            workers.check()
            return realm.gold(player) > STARTING_GOLD and not realm.game.get(f"parcel:{player}").cells

        wait_until(have_finished, f"the prize and the parcel of {player}", seconds_max=60)

    realm.mail_sword(patient, recipient)
    realm.mail_sword(winner, recipient, ttl_ms=1)
    realm.play([winner])
    cluster.cli("backup", "create", "--to", repository)
    workers.start()
    wait_for_workers(winner)

    cluster.cli("game", "drop", GAME, "--now")
    cluster.cli("backup", "restore", "--from", repository, "--game", GAME)
    cluster.cli("backup", "resume-retention", "--game", GAME)
    wait_for_workers(winner)

    # The workers follow the restored game's streams.
    realm.mail_sword(follower, recipient, ttl_ms=SHORT_MAIL_MS)
    realm.play([follower])
    wait_for_workers(follower)

    # New workers also find a parcel whose letter has disappeared without an expiry.
    workers.kill()
    realm.mail_sword(next_winner, erased)
    realm.erase(erased)
    realm.play([next_winner])
    workers.start()
    wait_for_workers(next_winner)

    for player in (winner, follower, next_winner):
        expect_equal(realm.gold(player), STARTING_GOLD - SHOP_PRICES["sword"] + WEEKLY_PRIZES[0], "a winner's gold")
        expect_equal(realm.backend.inventory(player), {"sword": 1}, "the returned mail")
    # The workers have left the unexpired letter's parcel alone.
    realm.backend.claim_mail(patient, recipient)


def quick(binary):
    with (
        running(binary, 1) as cluster,
        started_game(cluster, player_count=8, match_size=6, week_ms=1000) as (oracle, workers, client),
    ):
        # The round's own match completes the daily quest.
        for _ in range(QUEST_MATCHES - 1):
            oracle.play_match()
        oracle.play_round()
        oracle.backend.migrate_saves()
        oracle.backend.compensate("m0", 7)
        check_result(oracle, workers, client, {"m0": 7})

        workers.kill()
        realm = Realm(cluster, GAME, oracle.backend)
        for case in CASES:
            case(realm)
        check_restore(realm, workers)


def play_under_faults(cluster, oracle, workers):
    """Kills each node in turn, and splits a shard after each restart. Returns the gold paid per compensated match."""
    stopped = threading.Event()

    def play():
        while not stopped.is_set():
            oracle.play_round()

    def finish_round():
        """Waits for the end of the current round, and raises the error of a failed one."""
        goal = oracle.round + 1
        wait_until(lambda: oracle.round >= goal or playing.done(), "a round of the game")
        if playing.done():
            playing.result()
        workers.check()

    playing = in_background(play)
    finish_round()
    oracle.backend.migrate_saves(JOB_ROWS_PER_SECOND)
    compensations = {}
    for position, node in enumerate(cluster.nodes):
        match_id = f"m{position}"
        compensations[match_id] = 7 + position
        oracle.backend.compensate(match_id, compensations[match_id], JOB_ROWS_PER_SECOND)

        cluster.kill(node)
        workers.check()
        workers.kill()
        workers.start()
        # The second round runs entirely on two nodes.
        finish_round()
        finish_round()
        cluster.restart(node)
        # A backend declares at every start, while the game is running.
        oracle.backend.declare()

        shards = cluster.shards(GAME)
        cluster.cli("shard", "split", f"s{shards[position]['shard']}")
        wait_until(lambda before=shards: len(cluster.shards(GAME)) > len(before), "the split")
        finish_round()
        print(f"killed node {node.id} and split a shard; {oracle.round} rounds played", flush=True)
    stopped.set()
    playing.result()
    return compensations


def faults(binary):
    with (
        running(binary, 3) as cluster,
        started_game(cluster, player_count=120, match_size=100, week_ms=4000) as (oracle, workers, client),
    ):
        check_result(oracle, workers, client, play_under_faults(cluster, oracle, workers))

        # End events and their prizes would keep the replicas from reaching one index.
        workers.kill()
        oracle.game.drop_leaderboard("weekly")
        cluster.check_replicas(GAME)


SCENARIOS = {"quick": quick, "faults": faults}

if __name__ == "__main__":
    if len(sys.argv) != 3 or sys.argv[2] not in SCENARIOS:
        sys.exit(__doc__)
    SCENARIOS[sys.argv[2]](sys.argv[1])
    print("the game matches the oracle")
