"""Checks cold storage on nodes that it starts.

Usage: run.py GALOO (reads | lifecycle | cluster | s3 WEED)
"""

import contextlib
import io
import json
import shutil
import sys
import tempfile
from pathlib import Path

import psycopg
import pyarrow.parquet
from cold_cluster import CACHE_BYTES, GAME, ROLLUP, ColdCluster, prepare
from stores import Bucket, Directory

from galoo_nodes import EXIT_UNAVAILABLE, expect, expect_equal, reserve_ports, wait_until
from galoo_nodes.metrics import metric


def check_backfill_and_metrics(cluster, before):
    [node] = cluster.nodes
    cluster.sql(f"CREATE ROLLUP later AS {ROLLUP.replace('count(*)', 'count(note)')}")
    expect_equal(cluster.sql("SELECT * FROM later ORDER BY 1"), before[2], "a rollup of cold events")
    cluster.sql("DROP ROLLUP later")
    stored = sum(len(cluster.store.read(name)) for name in cluster.marked())
    expect(stored > CACHE_BYTES, f"the segments have only {stored} bytes")
    wait_until(lambda: metric(node, "galoo_cold_bytes") == stored, "the metric of cold bytes")
    for name in ["segments", "cache_bytes", "cache_hits_total", "cache_misses_total"]:
        wait_until(lambda name=name: metric(node, f"galoo_cold_{name}") > 0, f"the metric {name}")


def check_outage(cluster, before):
    [node] = cluster.nodes
    cluster.kill(node)
    marked = cluster.marked(node)
    # Row files would serve the player's scan, and none is rebuilt from a cold segment.
    for path in (node.data / "segments").glob("*/*.rows"):
        path.unlink()
    with cluster.store.outage():
        cluster.restart(node)
        try:
            cluster.sql("SELECT max(note) FROM events")
            raise AssertionError("cold segments are readable without the store")
        except psycopg.Error as error:
            expect(error.sqlstate == "57P03" and "cold storage at" in str(error), f"{error.sqlstate}: {error}")
        scan = cluster.run("scan", "--game", GAME, "--player", "p7", "--addr", node.grpc)
        expect(scan.returncode == EXIT_UNAVAILABLE and "is unavailable" in scan.stderr, scan.stderr)
        cluster.cli("append", "--game", GAME, "newcomer", "login")
        recent = "SELECT player_id FROM events WHERE event_time > now() - interval '1 day'"
        expect_equal(cluster.sql(recent), [("newcomer",)], "recent events")
    # The kill can lose the rollup's progress. No upload starts until the rollup has read the cold segments again.
    # The new event may not be in a segment yet, so the absence of local segments does not show that.
    wait_until(lambda: cluster.marked() - marked, "the new event to be cold")
    cluster.wait_until_cold()
    failures = metric(node, "galoo_cold_upload_failures_total")
    with cluster.store.outage():
        cluster.cli("append", "--game", GAME, "newcomer", "logout")
        wait_until(lambda: metric(node, "galoo_cold_upload_failures_total") > failures, "a failed upload")
    cluster.wait_until_cold()
    expect_equal(cluster.scan("p7"), before[1], "a scan after the outage")
    expect_equal(metric(node, "galoo_damage_found_total"), 0, "corruption")


def check_stopped_node(cluster):
    [node] = cluster.nodes
    cluster.stop(node)
    check = cluster.run("debug", "check", str(node.data), "--json")
    expect(check.returncode == 0 and json.loads(check.stdout)["files"] > 0, check.stdout + check.stderr)
    for settings, message in [((None,), "no [cold] section"), ((0, cluster.scratch / "other"), "but cold.location is")]:
        cluster.configure(*settings)
        cluster.expect_failed_start(node, message, cluster.store.location)
    cluster.configure(0)
    cluster.restart(node)


def check_erasure(cluster, player):
    """The erasure is pending while the store is down, and ends only when no object has the player."""
    with cluster.store.outage():
        cluster.cli("forget", "--game", GAME, player)
        wait_until(lambda: "segment merge failed" in "".join(logs(cluster)), "the rewrite to fail")
        expect(cluster.is_pending(player), "the erasure ended without the store")
    wait_until(lambda: not cluster.is_pending(player), "the erasure")
    for name in cluster.objects():
        with contextlib.suppress(FileNotFoundError):
            players = pyarrow.parquet.read_table(io.BytesIO(cluster.store.read(name)), columns=["player_id"])
            expect(player not in players["player_id"].to_pylist(), f"{name} has the erased player")
    expect_equal(cluster.scan(player), [], "the erased player's events")
    cluster.wait_until_cold()


def logs(cluster):
    return [node.log() for node in cluster.nodes]


def check_retention_and_drop(cluster):
    old = cluster.objects()
    cluster.load(1, 1_000)
    cluster.wait_until_cold()
    expect(old < cluster.objects(), "a manual compaction has merged cold segments")
    expired = {name for name in old if len(cluster.store.read(name)) > 100_000}
    cluster.cli("game", "alter", GAME, "--retention", "30d")
    wait_until(lambda: not expired & cluster.objects(), "expired objects to be deleted")
    # Five of the new events are the erased player's, and are dated before the erasure.
    expect_equal(cluster.sql("SELECT count(*) FROM events WHERE event_type = 'loot'"), [(995,)], "retained events")
    cluster.cli("game", "drop", GAME)
    wait_until(lambda: not cluster.objects(), "the objects of the dropped game to be deleted")


def check_leftover_and_copy(cluster):
    [node] = cluster.nodes
    before, originals = cluster.results(), cluster.objects()
    cluster.kill(node)
    (cluster.store.root / min(originals).replace(".parquet", "99.parquet")).write_bytes(b"left by a crash")
    data, aside = node.data, node.directory / "original"
    shutil.copytree(data.rename(aside), data)
    cluster.restart(node)
    wait_until(lambda: not cluster.marked() & originals, "the copy to have its own objects")
    expect_equal(cluster.results(), before, "results of the copy")
    cluster.cli("game", "drop", GAME)
    wait_until(lambda: len(cluster.objects()) == len(originals) + 1, "the copy to delete only its own objects")
    cluster.kill(node)
    shutil.rmtree(data)
    aside.rename(data)
    cluster.restart(node)
    wait_until(lambda: cluster.objects() == originals, "the leftover to be deleted")
    expect_equal(cluster.results(), before, "results of the original")


def check_backup(cluster):
    """A backup has its own copy of cold segments."""
    before, repository = cluster.results(), str(cluster.scratch / "backups")
    cluster.cli("backup", "create", "--to", repository)
    cluster.cli("game", "drop", GAME)
    wait_until(lambda: not cluster.objects(), "the objects of the dropped game to be deleted")
    cluster.cli("backup", "restore", "--from", repository, "--game", GAME)
    cluster.cli("backup", "resume-retention")
    cluster.wait_until_cold()
    expect_equal(cluster.results(), before, "results after the restore")


def check_recovery(cluster):
    [node] = cluster.nodes
    before, originals = cluster.results(), cluster.objects()
    old_id = min(originals).split("/")[0]
    cluster.stop(node)
    survivor = node.data.rename(node.directory / "survivor")
    done = cluster.run("recover", str(survivor), "--out", str(node.data), "--confirm", old_id)
    expect(done.returncode == 0, done.stdout + done.stderr)
    cluster.restart(node)
    wait_until(lambda: not cluster.marked() & originals, "the recovered node to have its own objects")
    expect(originals < cluster.objects(), "the recovered node has deleted objects of the old cluster")
    shutil.rmtree(cluster.store.root / old_id)
    expect_equal(cluster.results(), before, "results after the recovery")


def check_placement_and_repair(cluster, before):
    [shard] = cluster.shards(GAME)
    name = f"s{shard['shard']}"
    [spare] = [node for node in cluster.nodes if node.id not in shard["voters"]]
    first, second, third = (node for node in cluster.nodes if node is not spare)
    cluster.cli("shard", "move", name, "--from", f"n{first.id}", "--to", f"n{spare.id}")
    wait_until(lambda: cluster.marked(spare) and not cluster.marked(first), "the markers to move")
    cluster.wait_until_cold()
    expect_equal(cluster.results(spare), before, "results of the new replica")

    cluster.stop(second)
    lost = cluster.marked(second)
    for one in lost:
        (cluster.store.root / one).unlink()
    cluster.restart(second)
    cluster.run("checksum", "--local", "--game", GAME, "--addr", second.grpc)
    wait_until(lambda: metric(second, "galoo_shards_rebuilt_total") > 0, "the repair")
    expect_equal(cluster.results(second), before, "results after the repair")

    # The balancer replaces the replicas of a removed node.
    cluster.configure(0, balance=True)
    cluster.restart_all()
    cluster.kill(third)
    cluster.cli("node", "remove", f"n{third.id}", "--dead")
    wait_until(lambda: all(f"/n{third.id}-" not in one for one in cluster.store.names()), "its prefix to be deleted")
    cluster.nodes.remove(third)

    cluster.cli("shard", "split", name)
    expect_equal(cluster.results(), before, "results after the split")
    cluster.check_replicas(GAME)


def main():
    binary, mode, *arguments = sys.argv[1:]
    with contextlib.ExitStack() as stack:
        scratch = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        store = Bucket(stack, scratch, arguments[0], reserve_ports(stack, 8)) if mode == "s3" else Directory(scratch)
        cluster = stack.enter_context(ColdCluster(binary, 4 if mode == "cluster" else 1, store))
        cluster.form()
        before = prepare(cluster, "--shards", "1" if mode == "cluster" else "2")
        if mode in ("reads", "s3"):
            check_backfill_and_metrics(cluster, before)
            check_outage(cluster, before)
            check_stopped_node(cluster)
        if mode == "lifecycle":
            check_leftover_and_copy(cluster)
            check_backup(cluster)
            check_recovery(cluster)
        if mode == "cluster":
            check_placement_and_repair(cluster, before)
        if mode != "reads":
            check_erasure(cluster, "p7")
            check_retention_and_drop(cluster)


if __name__ == "__main__":
    main()
