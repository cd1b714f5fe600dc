"""Takes a secure cluster with every feature through a split, a kill, an erasure and a restore.

Usage: run.py GALOO [FEATURE...], with the names of classes in `features`. The default is all of them.

After each step, every feature writes a round and compares the cluster with its own expectations.
"""

import contextlib
import copy
import secrets
import shutil
import sys
import tempfile
import threading
import time
import traceback
from concurrent import futures
from pathlib import Path

# The features log in with the protocol clients of the access table.
sys.path.append(str(Path(__file__).resolve().parents[1] / "access"))

from deployment import FORGOTTEN, GAME, GAMES, Deployment
from features import Feature

from galoo_nodes import expect, expect_equal, reserve_ports, wait_until
from galoo_nodes.webhooks import Receiver

# The system game stores the topics, the consumer groups, the quarantine and the positions of the pipes.
ALL_GAMES = [*GAMES, "_system"]
ENCRYPTED_MAGIC = b"GLEN"


class Workload:
    """The features, and the number of their next round."""

    def __init__(self, names):
        by_name = {feature.__name__: feature for feature in Feature.ALL}
        self.features, self.round = [by_name[name]() for name in names or by_name], 0

    def each(self, method, *arguments, meanwhile=lambda: None):
        """Calls a method of all features concurrently, and `meanwhile` once the first has returned."""
        with futures.ThreadPoolExecutor(len(self.features)) as pool:
            calls = {pool.submit(getattr(feature, method), *arguments): feature for feature in self.features}
            futures.wait(calls, return_when=futures.FIRST_COMPLETED)
            meanwhile()
        failed = {type(feature).__name__: call.exception() for call, feature in calls.items() if call.exception()}
        for error in failed.values():
            traceback.print_exception(error)
        expect(not failed, f"`{method}` failed for {', '.join(failed)} with {self.round} complete rounds")

    def write(self, cluster, **options):
        self.each("write", cluster, self.round, **options)
        self.round += 1

    def write_and_check(self, cluster, **options):
        self.write(cluster, **options)
        self.each("check", cluster)


@contextlib.contextmanager
def step(name):
    print(name, end="", flush=True)
    began = time.monotonic()
    yield
    print(f": ok ({time.monotonic() - began:.1f} s)", flush=True)


def split(cluster, workload):
    """Splits a shard of each game, during as many rounds as that takes."""

    def split_first(game):
        shards = cluster.shards(game)
        cluster.split(shards[0])
        expect(len(cluster.shards(game)) > len(shards), f"{game} has no new shard")

    with futures.ThreadPoolExecutor() as pool:
        splits = [pool.submit(split_first, game) for game in ALL_GAMES]
        workload.write(cluster)
        while not all(one.done() for one in splits):
            workload.write(cluster)
    for one in splits:
        one.result()
    workload.each("check", cluster)


def kill(cluster, workload):
    """Kills the node that leads all shards, runs the pipes and serves the clients, in the middle of a round."""
    leader = cluster.nodes[0]
    for game in ALL_GAMES:
        cluster.lead_all(game, leader)
    workload.write_and_check(cluster, meanwhile=lambda: cluster.kill(leader))


def restart(cluster, workload):
    """The node that has missed a round leads again, so the checks read its replicas."""
    cluster.restart(cluster.nodes[0])
    for game in ALL_GAMES:
        cluster.lead_all(game, cluster.nodes[0])
    cluster.log_in(cluster.operator.secret)
    workload.write_and_check(cluster)


def back_up(cluster, workload, repository):
    """Takes an encrypted backup and starts the log archive. Returns the backup's id."""
    workload.each("before_backup", cluster)
    cluster.cli("backup", "schedule", "--to", repository, "--every", "1d", "--keep", "7d")
    wait_until(lambda: cluster.cli("backup", "status")["last_success_ms"], "the backup", poll_seconds=0.2)
    expect_equal(cluster.cli("backup", "verify", "--from", repository)["problems"], [], "the repository's problems")
    return cluster.cli("backup", "list", "--from", repository)["backups"][0]["id"]


def erase(cluster, workload):
    for game in GAMES:
        cluster.cli("forget", "--game", game, FORGOTTEN)
    expect_erased(cluster, workload)


def expect_erased(cluster, workload):
    cluster.players.remove(FORGOTTEN)
    workload.each("forget", FORGOTTEN)
    for game in GAMES:
        expect_equal(cluster.cli("export", "--game", game, FORGOTTEN), None, f"the player's export from {game}")


def wait_for_repository(cluster, repository):
    """Waits until the repository has all writes and erasures so far."""
    now_ms = time.time_ns() // 1_000_000

    def is_complete():
        # The archive of an idle cluster advances only once a minute.
        cluster.cli("game", "alter", GAME, "--history-retention", "1d")
        backup = cluster.cli("backup", "list", "--from", repository)["backups"][-1]
        [status] = cluster.cli("backup", "status")["repositories"]
        return (backup["restorable_until_ms"] or 0) > now_ms and not status["erasures_pending"]

    wait_until(is_complete, "the log archive and the erasure journal", poll_seconds=0.2)


def expect_encrypted(repository):
    """Only the marker has no encryption. A node that is killed during an upload can leave an empty file."""
    files = [path for path in Path(repository).rglob("[!.]*") if path.is_file() and path.stat().st_size]
    plain = [path.name for path in files if not path.read_bytes().startswith(ENCRYPTED_MAGIC)]
    expect_equal(plain, ["galoo-repository"], "the files that are not encrypted")


def main(binary, *names):
    with contextlib.ExitStack() as stack:
        scratch = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        repository, key_file = str(scratch / "repository"), scratch / "galoo.keys"
        # A cluster's file sink has an absolute path, so both clusters have their export directory in the same place.
        copies = scratch / "copies"
        copies.mkdir()
        key_file.touch(0o600)
        key_file.write_text(secrets.token_hex(32))
        receiver = stack.enter_context(Receiver(*reserve_ports(stack, 1)))
        threading.Thread(target=receiver.serve_forever, daemon=True).start()
        workload = Workload(names)

        with Deployment(binary, key_file, copies, receiver) as cluster:
            with step("start"):
                cluster.form()
                for game in GAMES:
                    cluster.cli("game", "create", game, "--shards", "2")
                key = cluster.cli("key", "create", "--scope", "operator")["key"]
                cluster.log_in(key)
                for feature in workload.features:
                    feature.define(cluster)
            with step("first round"):
                workload.write_and_check(cluster)
            with step("split"):
                split(cluster, workload)
            with step("kill"):
                kill(cluster, workload)
            with step("restart"):
                restart(cluster, workload)
            with step("backup"):
                backup = back_up(cluster, workload, repository)
                backed_up = copy.deepcopy(workload)
            with step("erasure"):
                erase(cluster, workload)
                workload.write_and_check(cluster)
            with step("replicas"):
                for game in GAMES:
                    cluster.check_replicas(game)
                wait_for_repository(cluster, repository)

        expect_encrypted(repository)

        # The original cluster is gone, with its cold store and its exports. Only the repository knows of the erasure.
        shutil.rmtree(copies)
        with Deployment(binary, key_file, copies, receiver) as cluster:
            with step("restore"):
                cluster.form()
                restore = ["backup", "restore", "--from", repository, "--successor"]
                cluster.cli(*restore, "--backup", str(backup), node=cluster.nodes[0])
                cluster.log_in(key)
                expect_erased(cluster, backed_up)
                backed_up.each("after_restore", cluster)
                backed_up.each("check", cluster)
            with step("round after the restore"):
                # The restore has also paused the compaction of topics.
                cluster.cli("backup", "resume-retention")
                backed_up.write_and_check(cluster)


if __name__ == "__main__":
    main(*sys.argv[1:])
