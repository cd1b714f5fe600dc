"""Leaderboards on real nodes, as a backend uses them. Usage: scenarios.py GALOO SCENARIO ..."""

import collections
import json
import random
import subprocess
import time
import uuid

from pyarrow import parquet

from galoo_nodes import expect, expect_equal, run_scenarios, running, wait_until
from galoo_nodes.backups import restore_copy, schedule, wait_for_archived_time
from galoo_nodes.faults import outage
from galoo_nodes.http_api import Api, mutations

END_EVENT = "galoo.leaderboard_period_ended"
SEASON_MS = 1000
COUNTRY = {"partition_family": "profile", "partition_qualifier": "country"}
SEASONS = {
    "family": "stats",
    "qualifier": "xp",
    "mode": "sum",
    "period": "season",
    "season_length_ms": SEASON_MS,
    "periods_retained": 100,
    "end_events": True,
    **COUNTRY,
}


class Game(Api):
    """A game's HTTP API on one node. It repeats a request while the cluster reports a retryable failure."""

    def __init__(self, node, name="g", key=None):
        super().__init__(node, name, key, retry_if=lambda response: response.json().get("error", {}).get("retryable"))

    def put(self, player, cells, status=200):
        return self.call("POST", f"players/{player}/mutate", {"mutations": mutations("put", cells)}, status)

    def entries(self, board, **parameters):
        """Pages through a period."""
        entries = []
        while True:
            page = self.call("GET", f"leaderboards/{board}/entries", params={"limit": 3, **parameters})
            entries += page["entries"]
            if page["next_cursor"] is None:
                return entries
            parameters["cursor"] = page["next_cursor"]

    def ended(self):
        """Returns the start of each period that has an end event, and checks that none is repeated or missing."""
        events = self.sql(f"SELECT properties::text FROM events WHERE event_type = '{END_EVENT}'")
        starts = sorted(json.loads(properties)["leaderboard_start_ms"] for (properties,) in events)
        expect_equal(starts, [starts[0] + SEASON_MS * index for index in range(len(starts))], "the ended periods")
        return starts

    def result(self, start_ms):
        return {entry["player_id"]: entry["score"] for entry in self.entries("xp", at_ms=start_ms)}

    def add_xp(self, players):
        """Gives each player a point in one transaction, and returns the start of the period in which it counts."""
        point = mutations("increment", {"stats:xp": 1})
        body = {"writes": [{"player_id": player, "mutations": point} for player in players]}
        committed = self.call("POST", "transactions", body, headers={"Idempotency-Key": str(uuid.uuid4())})
        return (int(committed["version"]) >> 16) // SEASON_MS * SEASON_MS


def brief(entries):
    return [(entry["partition"], entry["rank"], entry["player_id"], entry.get("metadata")) for entry in entries]


def json_lines(cluster, *words):
    command = [cluster.binary, *words, "--json", "--addr", cluster.nodes[0].grpc]
    return list(map(json.loads, subprocess.run(command, check=True, capture_output=True).stdout.splitlines()))


def check_partitions(cluster, game):
    laps = {"family": "race", "qualifier": "lap", "order": "asc", "metadata_family": "car", **COUNTRY}
    expect_equal([game.call("PUT", "leaderboards/laps", laps)["created"] for _ in range(2)], [True, False], "created")
    error = game.call("PUT", "leaderboards/laps", laps | {"order": "desc"}, 409)["error"]
    expect("its order is" in error["message"], f"another definition: {error}")
    for player, country, lap, car in [("ann", "de", 61, "red"), ("bob", "de", 59, {"id": 7}), ("cid", "fr", 70, "van")]:
        game.put(player, {"profile:country": country, "race:lap": lap, "car:lap": car})

    # A worse lap keeps the metadata, and a move keeps the lap.
    game.put("ann", {"race:lap": 65, "car:lap": "blue"})
    game.put("ann", {"profile:country": "fr"})
    expected = [("de", 1, "bob", {"id": 7}), ("fr", 1, "ann", "red"), ("fr", 2, "cid", "van")]
    expect_equal(brief(game.entries("laps")), expected, "all entries")
    expect_equal(brief(json_lines(cluster, "leaderboard", "entries", "g", "laps")), expected, "the command line")
    expect_equal(brief(game.call("GET", "leaderboards/laps/top?partition=fr")["entries"]), expected[1:], "a top")
    own = cluster.cli("leaderboard", "rank", "g", "laps", "cid")
    expect_equal((brief(own["entries"]), own["total"]), (expected[2:], 2), "a rank in the own partition")
    rows = game.sql("SELECT player_id, metadata FROM leaderboards WHERE partition_key = 'fr' ORDER BY rank")
    expect_equal(rows, [["ann", "red"], ["cid", "van"]], "SQL")
    expect("partition" in game.call("GET", "leaderboards/laps/top", status=400)["error"]["message"], "no partition")
    expect_equal(game.put("ann", {"car:lap": "x" * 2049}, 409)["error"]["code"], "cell_conflict", "large metadata")

    # A removed player stays out after a move, and returns with a new score.
    expect_equal(cluster.cli("leaderboard", "remove", "g", "laps", "ann"), {"removed": 1}, "a removal")
    game.put("ann", {"profile:country": "de"})
    expect_equal([entry["player_id"] for entry in game.entries("laps")], ["bob", "cid"], "after the removal")
    game.put("ann", {"race:lap": 80})
    expect_equal(brief(game.entries("laps", partition="de"))[1], ("de", 2, "ann", "blue"), "a later score")

    for _ in range(2):
        cluster.cli("leaderboard", "create", "g", "songs", "--family", "songs", "--if-not-exists")
    game.put("ann", {f"songs:{number:03}": number for number in range(150)})
    top = cluster.cli("leaderboard", "top", "g", "songs", "--partition", "149")
    expect_equal([entry["score"] for entry in top["entries"]], [149], "one of 150 songs")
    scores = [line["score"] for line in json_lines(cluster, "export", "--game", "g", "ann") if "score" in line]
    expect_equal((len(scores), scores[0]["partition"], scores[0]["metadata"]), (151, "de", "blue"), "the export")
    cluster.cli("forget", "--game", "g", "ann")
    expect_equal(game.sql("SELECT count(*) FROM leaderboards WHERE player_id = 'ann'"), [[0]], "after the erasure")

    cluster.cli("leaderboard", "create", "g", "months", "--cell", "race:lap", "--period", "monthly")
    start = time.gmtime(game.call("GET", "leaderboards/months/top")["period_start_ms"] // 1000)
    expect_equal(start[2:6], (1, 0, 0, 0), "the start of the month")
    game.call("DELETE", "leaderboards/songs")
    listed = [(board["name"], board["period"]) for board in game.call("GET", "leaderboards")["leaderboards"]]
    expect_equal(listed, [("laps", None), ("months", "monthly")], "the list")


def check_end_events(cluster, game):
    game.sql("CREATE GAME METRICS")
    game.sql("CREATE SINK archive TO FILES 'archive' WITH (start = 'earliest', flush_interval = '1 second')")
    game.call("PUT", "leaderboards/xp", SEASONS)
    start_ms = game.add_xp(["bob", "eve"])
    wait_until(lambda: start_ms in game.ended(), "the end event")
    expect_equal(game.call("GET", f"leaderboards/xp/entries?at_ms={start_ms}")["finalized"], True, "finalized")
    expect_equal(game.result(start_ms), {"bob": 1, "eve": 1}, "the final result")
    removed = game.call("POST", "leaderboards/xp/remove", {"player_id": "eve", "at_ms": start_ms})
    expect_equal((removed, game.result(start_ms)), ({"removed": 1}, {"bob": 1}), "a removal from a finished period")

    tailed = json_lines(cluster, "tail", "--game", "g", "--from-start", "--until-now")
    starts = [event["properties"]["leaderboard_start_ms"] for event in tailed]
    expect_equal(starts.count(start_ms), 1, "the subscription")

    def is_delivered():
        files = cluster.scratch.glob("**/archive/*/*.parquet")
        return any(row["event_type"] == END_EVENT for file in files for row in parquet.read_table(file).to_pylist())

    wait_until(is_delivered, "the sink")
    expect_equal(game.sql("SELECT * FROM player_lifetimes"), [], "the players with activity")
    expect_equal(game.sql("SELECT count(*) FROM players WHERE player_id LIKE 'anonymous%'"), [[0]], "the players")


def backend(binary):
    with running(binary, 1) as cluster:
        cluster.cli("game", "create", "g", "--shards", "3")
        game = Game(cluster.nodes[0])
        check_partitions(cluster, game)
        check_end_events(cluster, game)


def faults(binary):
    """A result that is read right after its event equals the acknowledged writes of its period."""
    rng = random.Random(77)
    players = [f"p{number}" for number in range(12)]
    written = collections.defaultdict(collections.Counter)
    rewarded = {}

    def play(game, periods):
        """Writes and collects results until that many further periods have ended."""
        goal = len(rewarded) + periods

        def step():
            chosen = rng.sample(players, 4)
            written[game.add_xp(chosen)].update(chosen)
            rewarded.update({start: game.result(start) for start in game.ended() if start not in rewarded})
            return len(rewarded) >= goal

        wait_until(step, "the end events", poll_seconds=0)

    # With four nodes, each lacks a replica of some shard.
    with running(binary, 4) as cluster:
        cluster.cli("game", "create", "g", "--shards", "4", "--groups", "4")
        repository = schedule(cluster)
        game = Game(cluster.nodes[0])
        game.call("PUT", "leaderboards/xp", SEASONS)
        for number, player in enumerate(players):
            game.put(player, {"profile:country": number % 3})
        play(game, 2)
        for shard in cluster.shards("g"):
            cluster.split(shard)
            play(game, 1)
        for node in cluster.nodes[1:]:
            with outage(cluster, node):
                play(game, 2)

        cluster.kill(*cluster.nodes)
        stopped = time.monotonic()
        wait_until(lambda: time.monotonic() > stopped + 4 * SEASON_MS / 1000, "four periods to pass")
        cluster.restart(*cluster.nodes)
        game = Game(cluster.nodes[3])
        play(game, 7)
        expect_equal(rewarded, {start: dict(written[start]) for start in rewarded}, "the results")

        # The copy continues the events of the restored time, and repeats a later erasure.
        last_ms = game.add_xp(players[:2])
        written[last_ms].update(players[:2])
        restored_ms = time.time_ns() // 1_000_000 + 1
        wait_for_archived_time(cluster, repository, restored_ms)
        cluster.cli("forget", "--game", "g", players[0])
        restore_copy(cluster, repository, restored_ms)
        copy = Game(cluster.nodes[0], "copy")
        expect(copy.ended()[-1] + SEASON_MS <= restored_ms, "a restored game stores no events while it is paused")
        cluster.cli("backup", "resume-retention", "--game", "copy")
        wait_until(lambda: last_ms + SEASON_MS in copy.ended(), "the events of the copy")
        del written[last_ms][players[0]]
        expect_equal(copy.result(last_ms), dict(written[last_ms]), "the restored result")

        # The events would keep the replicas from reaching one index.
        cluster.cli("leaderboard", "drop", "copy", "xp")
        cluster.cli("leaderboard", "drop", "g", "xp")
        cluster.check_replicas("g")


def secure(binary):
    with running(binary, 1, is_secure=True) as cluster:
        cluster.cli("game", "create", "g")

        def connect(*options):
            return Game(cluster.nodes[0], key=cluster.cli("key", "create", *options)["key"])

        for scope, status in [("viewer", 403), ("backend", 200)]:
            game = connect("--game", "g", "--scope", scope)
            game.call("PUT", "leaderboards/xp", SEASONS, status)
            game.call("POST", "leaderboards/xp/remove", {"player_id": "cheater", "all_periods": True}, status)
            game.call("GET", "leaderboards")
            game.call("DELETE", "leaderboards/xp", status=status)
        forged = {"player_id": "anonymous-0", "event_type": END_EVENT}
        connect("--game", "g", "--scope", "ingest").call("POST", "events", forged, 403)

        operator = connect("--scope", "operator")
        query = "SELECT action, outcome, detail FROM galoo.audit_log WHERE action LIKE '%leaderboard%' ORDER BY 1, 2"
        actions = ["declare_leaderboard", "drop_leaderboard", "remove_leaderboard_entries"]
        expected = [[action, outcome] for action in actions for outcome in ["denied", "ok"]]
        wait_until(lambda: [row[:2] for row in operator.sql(query)] == expected, "the audit entries")
        detail = operator.sql(query)[-1][2]
        expect("all periods" in detail and "cheater" not in detail, f"the detail of a removal: {detail}")


if __name__ == "__main__":
    run_scenarios(backend, faults, secure)
