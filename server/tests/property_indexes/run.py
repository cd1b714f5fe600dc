"""Indexes on event properties on real nodes. Usage: run.py GALOO SCENARIO ..."""

import contextlib

from galoo_nodes import expect, expect_equal, run_scenarios, running, wait_until
from galoo_nodes.backups import restore_copy, schedule, wait_for_archived_time
from galoo_nodes.faults import outage
from galoo_nodes.http_api import Api
from galoo_nodes.metrics import scrape
from galoo_nodes.sql import sql

# Ten matches of 100 events each. A match's events have the shots from 100 times its number on.
FILL = """INSERT INTO events (player_id, event_type, match_id, shot)
    SELECT 'p' || n % 50, 'hit', 'm' || n / 100, n FROM generate_series({}, {}) AS n"""
SHOTS = list(range(300, 400))
OF_MATCH = "SELECT shot FROM events WHERE match_id = 'm3' ORDER BY shot"


@contextlib.contextmanager
def filled(binary, nodes, *options):
    """Runs a cluster in which half of match `m3` is in segments, and the other half in chunks."""
    with running(binary, nodes) as cluster:
        cluster.cli("game", "create", "g", "--shards", "3", "--groups", "3", *options)
        sql(cluster.nodes[0], FILL.format(0, 349))
        cluster.cli("compact", "--game", "g")
        sql(cluster.nodes[0], FILL.format(350, 999))
        yield cluster


def scan(node, game="g", **options):
    """Returns the shots of match `m3` in scan order, from pages of 30 events."""
    request = {"where": [{"property": "match_id", "op": "eq", "value": "m3"}], "limit": 30, **options}
    shots = []
    while True:
        page = Api(node, game).send("POST", "scan", request).json()
        expect("events" in page, f"a page: {page}")
        shots += [event["properties"]["shot"] for event in page["events"]]
        if page["cursor"] is None:
            return shots
        request["cursor"] = page["cursor"]


def check_match(node, expected, game="g"):
    forward = scan(node, game)
    expect_equal(sorted(forward), expected, "a scan of the match")
    expect_equal(scan(node, game, newest_first=True), forward[::-1], "a backward scan")
    expect_equal([shot for (shot,) in sql(node, OF_MATCH, game=game)], expected, "the match in SQL")


def is_ready(node, game="g"):
    return [index["ready"] for index in Api(node, game).call("GET", "properties/indexes")["indexes"]] == [True]


def index_files(node):
    return [path for pattern in ["*/*.keys", "*/*.copy"] for path in (node.data / "segments").glob(pattern)]


def lookups(binary):
    with filled(binary, 1) as cluster:
        [node] = cluster.nodes
        for changed in [True, False]:
            response = Api(node).send("PUT", "properties/match_id/index").json()
            expect_equal((response["changed"], response["index"]["property"]), (changed, "match_id"), "a declaration")
            check_match(node, SHOTS)
        index = cluster.cli("property", "index", "--game", "g", "match_id")["index"]
        expect(index["ready"] and index["segments_indexed"] == 3 and index["bytes"] > 0, f"the state: {index}")
        listed = {
            entry["name"]: entry["index"] for entry in cluster.cli("property", "list", "--game", "g")["properties"]
        }
        expect_equal((listed["match_id"]["ready"], listed["shot"]), (True, None), "the listing of properties")
        check_match(node, SHOTS)

        for condition, values, count in [
            ("match_id = 'm3'", (), 100),
            ("match_id IN ('m1', 'm3', 'none')", (), 200),
            ("match_id = %s", ("m3",), 100),
            ("match_id IN (%s, %s)", ("m3", "m9"), 200),
        ]:
            query = f"SELECT shot FROM events WHERE {condition}"
            expect_equal(len(sql(node, query, *values)), count, query)
            plan = str(sql(node, f"EXPLAIN ANALYZE {query}", *values))
            expect("index on match_id" in plan and "index_lookups=" in plan and "pages=" not in plan, plan)

        # New and merged segments have their index when they are committed, and a restart retains the files.
        cluster.cli("compact", "--game", "g")
        expect(is_ready(node), "the index is ready after a compaction")
        expect_equal(cluster.stop(node), 0, "the exit code")
        cluster.restart(node)
        expect(is_ready(node), "the index is ready after a restart")
        check_match(node, SHOTS)

        for number in range(7):
            expect_equal(Api(node).send("PUT", f"properties/other{number}/index").status_code, 200, "a further index")
        for name, cause in [("ninth", "the limit is 8"), ("x" * 257, "256")]:
            response = Api(node).send("PUT", f"properties/{name}/index")
            expect(response.status_code == 400 and cause in response.text, response.text)
        for number in range(7):
            cluster.cli("property", "index", "--game", "g", f"other{number}", "--drop")
        for changed in [True, False]:
            response = Api(node).send("DELETE", "properties/match_id/index").json()
            expect_equal(response, {"changed": changed, "index": None}, "a drop")
        expect_equal(cluster.cli("property", "indexes", "--game", "g"), {"indexes": []}, "the indexes after a drop")
        wait_until(lambda: not index_files(node), "the removal of the index files")
        check_match(node, SHOTS)


def remote(binary):
    with filled(binary, 3, "--replicas", "1") as cluster:
        expect(len({shard["voters"][0] for shard in cluster.shards("g")}) > 1, "no node has all shards")
        node = cluster.nodes[0]
        order = scan(node)
        index = cluster.cli("property", "index", "--game", "g", "match_id")["index"]
        expect_equal((index["segments"], index["segments_indexed"]), (3, 3), "the segments of all nodes")
        expect_equal(scan(node), order, "the order of a scan")
        check_match(node, SHOTS)
        expect('kind="FindEvents"' in str(scrape(node)), "the scan ran on the other nodes")


def faults(binary):
    with filled(binary, 4) as cluster:
        node = cluster.nodes[0]
        cluster.cli("property", "index", "--game", "g", "match_id")
        cluster.cli("compact", "--game", "g")
        repository = schedule(cluster)
        before = {path for member in cluster.nodes for path in index_files(member)}
        first = cluster.shards("g")[:1]
        with outage(cluster, cluster.nodes[3], split=first, before_kill=lambda: check_match(node, SHOTS), compare="g"):
            cluster.cli("alias", "--game", "g", "p1", "p2")
            cluster.cli("forget", "--game", "g", "p0")
            sql(node, "DELETE FROM events WHERE match_id IN ('m3', 'm4') AND shot >= 390")
            remaining = [shot for shot in SHOTS if shot % 50 != 0 and shot < 390]
            moved = "SELECT count(*) FROM events WHERE match_id = 'm3' AND player_id || '' = 'p1'"
            wait_until(lambda: sql(node, moved) == [(0,)], "the move of the alias's events")
            check_match(node, remaining)
            wait_until(lambda: is_ready(node), "the index without the dead node")

        # The deletion reaches every shard, so every segment is rewritten, and its index must go with it.
        wait_until(lambda: not any(path.exists() for path in before), "the removal of the old indexes", 240)
        wait_until(lambda: is_ready(node), "the indexes of the new segments")
        check_match(cluster.nodes[3], remaining)

        now_ms = wait_for_archived_time(cluster, repository)
        restore_copy(cluster, repository, now_ms)
        wait_until(lambda: is_ready(node, "copy"), "the index of the restored game")
        check_match(node, remaining, "copy")


if __name__ == "__main__":
    run_scenarios(lookups, remote, faults)
