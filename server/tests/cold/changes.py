"""Checks cold storage while its members, its location or its key change.

Usage: changes.py GALOO (outdated_copy | move | alias | encryption)
"""

import os
import shutil
import sys
import tempfile
from pathlib import Path

import psycopg
from cold_cluster import GAME, ROLLUP, ColdCluster, prepare
from stores import Directory

from galoo_nodes import expect, expect_equal, wait_until
from galoo_nodes.encryption import NEW_KEY, OLD_KEY, WRONG_KEY, flipped, reveals, use_keys
from galoo_nodes.metrics import metric


def outdated_copy(cluster):
    """A removed node starts from a copy of its directory, in which it is still the only member."""
    [founder] = cluster.nodes
    cluster.cli("game", "create", GAME, "--shards", "1")
    cluster.load(100, 2_000)
    cluster.sql(f"CREATE ROLLUP daily AS {ROLLUP}")
    before = cluster.results()
    cluster.stop(founder)
    outdated = shutil.copytree(founder.data, founder.directory / "outdated")

    cluster.configure(0, balance=True)
    cluster.restart(founder)
    members = [cluster.new_node() for _ in range(3)]
    for node in members:
        cluster.restart(node)
    cluster.nodes = [*members, founder]
    cluster.cli("node", "drain", f"n{founder.id}")
    cluster.kill(founder)
    cluster.cli("node", "remove", f"n{founder.id}")
    wait_until(
        lambda: all(f"/n{founder.id}-" not in name for name in cluster.store.names()), "its prefix to be deleted"
    )
    cluster.wait_until_cold()
    live = cluster.objects()
    expect(live, "no segment is cold")
    # A member that still dials the node would tell it that its directory is outdated, and it would never sweep.
    wait_until(
        lambda: all("dropped the connections to a removed node" in node.log() for node in members),
        "the members to stop dialling the removed node",
    )

    shutil.rmtree(founder.data)
    outdated.rename(founder.data)
    logged = len(founder.log())
    cluster.nodes = [founder]
    cluster.restart(founder)

    def has_swept():
        return "has never been a member" in founder.log()[logged:] or not live <= cluster.objects()

    wait_until(has_swept, "the sweep of the outdated node")
    cluster.stop(founder)
    expect_equal(live - cluster.objects(), set(), "the deleted objects")
    # A restart empties the caches.
    cluster.nodes = members
    cluster.restart_all()
    expect_equal(cluster.results(), before, "results of the live cluster")


def move(cluster):
    """The store moves to another location, which is unavailable at first."""
    [node] = cluster.nodes
    before = prepare(cluster, "--shards", "2")
    old, originals = cluster.store, cluster.objects()
    cluster.store = Directory(cluster.scratch)

    # A file in the place of the directory keeps the segments at the previous location.
    cluster.store.root.touch()
    cluster.configure(0, previous_location=old.location)
    cluster.restart_all()
    wait_until(lambda: metric(node, "galoo_cold_inherited_segments") == len(originals), "the metric")
    expect_equal(cluster.results(), before, "results from the previous location")
    cluster.stop(node)
    cluster.configure(0)
    cluster.expect_failed_start(node, "cold.previous_location", old.location)

    cluster.store.root.unlink()
    cluster.configure(0, previous_location=old.location)
    cluster.restart(node)

    def has_moved():
        expect_equal(cluster.results(), before, "results during the move")
        return not cluster.marked() & originals and metric(node, "galoo_cold_inherited_segments") == 0

    wait_until(has_moved, "the segments to move")
    cluster.wait_until_cold()
    expect(originals <= old.names(), "the move has deleted objects at the previous location")

    shutil.rmtree(old.root)
    expect_equal(cluster.results(), before, "results without the previous location")
    cluster.configure(0)
    cluster.restart_all()
    expect_equal(cluster.results(), before, "results after the move")
    expect_equal(metric(node, "galoo_damage_found_total"), 0, "corruption")


def alias(cluster):
    """The new location is the previous one under another path, so it seems to be full of leftovers."""
    [node] = cluster.nodes
    before = prepare(cluster, "--shards", "2")
    originals = cluster.objects()
    link = cluster.scratch / "link"
    link.symlink_to(cluster.store.root)
    cluster.configure(0, location=link, previous_location=cluster.store.location)
    cluster.restart_all()
    wait_until(lambda: not cluster.marked() & originals, "the segments to move")
    wait_until(lambda: not cluster.store.names() & originals, "the old objects to be deleted")
    expect_equal(cluster.results(), before, "results after the move")
    expect_equal(metric(node, "galoo_damage_found_total"), 0, "corruption")


def rotate(cluster, new_key, old_key, before):
    """Changes the key, waits until no object has the old one, and removes that key."""
    old = cluster.objects()
    use_keys(cluster, new_key, old_key)
    cluster.restart_all()

    def is_rewritten():
        expect_equal(cluster.results(), before, "results during the rotation")
        return not cluster.marked() & old

    wait_until(is_rewritten, "the objects to be rewritten")
    cluster.wait_until_cold()
    use_keys(cluster, new_key)
    cluster.restart_all()
    expect_equal(cluster.results(), before, "results without the old key")


def expect_rejected(cluster, name, content):
    """Replaces an object while the node is stopped, and requires that the offline check reports it."""
    path, [node] = cluster.store.root / name, cluster.nodes
    intact = path.read_bytes()
    path.write_bytes(content)
    check = cluster.run("debug", "check", str(node.data))
    expect(check.returncode == 1, f"the changed object passes: {check.stdout}{check.stderr}")
    path.write_bytes(intact)


def encryption(cluster):
    """The objects go from no encryption to one key and then to another."""
    [node] = cluster.nodes
    before = prepare(cluster, "--shards", "1")
    _, _, _, note, _ = before[0][0]

    def is_revealed():
        return any(reveals(cluster.store.read(name), note) for name in cluster.store.names())

    expect(is_revealed(), "the search does not find data that is not encrypted")
    plaintext = max(map(cluster.store.read, cluster.objects()), key=len)
    rotate(cluster, OLD_KEY, "plaintext", before)
    expect(not is_revealed(), "an encrypted object reveals an event")
    rotate(cluster, NEW_KEY, OLD_KEY, before)
    expect(not is_revealed(), "an encrypted object reveals an event")

    cluster.stop(node)
    for keys in [[], [WRONG_KEY], [OLD_KEY]]:
        use_keys(cluster, *keys)
        cluster.expect_failed_start(node, "add that key to the file in encryption_key_file")
    check = cluster.run("debug", "check", str(node.data))
    expect(check.returncode != 0 and "GALOO_ENCRYPTION_KEY_FILE" in check.stderr, check.stdout + check.stderr)
    os.environ["GALOO_ENCRYPTION_KEY_FILE"] = str(use_keys(cluster, NEW_KEY))
    check = cluster.run("debug", "check", str(node.data))
    expect_equal(check.returncode, 0, f"the offline check, {check.stdout}{check.stderr}")

    name = max(cluster.objects(), key=lambda name: len(cluster.store.read(name)))
    encrypted = cluster.store.read(name)
    for content in [flipped(encrypted), plaintext, plaintext.ljust(len(encrypted), b"\0")]:
        expect_rejected(cluster, name, content)
    (cluster.store.root / name).write_bytes(flipped(encrypted))
    cluster.restart(node)
    try:
        cluster.sql("SELECT max(note) FROM events")
        raise AssertionError("a changed object is readable")
    except psycopg.Error:
        wait_until(lambda: metric(node, "galoo_damage_found_total") > 0, "the report of the corruption")


def main():
    binary, name = sys.argv[1:]
    scenarios = {scenario.__name__: scenario for scenario in [outdated_copy, move, alias, encryption]}
    with tempfile.TemporaryDirectory() as scratch, ColdCluster(binary, 1, Directory(Path(scratch))) as cluster:
        cluster.form()
        scenarios[name](cluster)


if __name__ == "__main__":
    main()
