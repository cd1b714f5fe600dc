"""State changes on real nodes. Usage: subscriptions.py GALOO SCENARIO ..."""

import json
import subprocess
from concurrent.futures import ThreadPoolExecutor

import httpx

from galoo_nodes import WAIT_SECONDS_MAX, expect, expect_equal, run_scenarios, running, wait_until
from galoo_nodes.backups import restore_copy, schedule, wait_for_archived_time
from galoo_nodes.faults import outage
from galoo_nodes.http_api import Api, mutations

PLAYERS = [f"p{number}" for number in range(16)]


def summary(changes):
    return [
        (change["player_id"], change["kind"], change.get("old_value"), change.get("new_value")) for change in changes
    ]


def messages(response):
    """Yields the id and the data of each server-sent event."""
    cursor = None
    for line in response.iter_lines():
        if line.startswith("id: "):
            cursor = line.removeprefix("id: ")
        elif line.startswith("data: "):
            yield cursor, json.loads(line.removeprefix("data: "))


def first_with(member, stream):
    return next((cursor, data[member]) for cursor, data in stream if data.get(member))


def protocols(binary):
    """SQL declarations, HTTP pages and streams, a filtered event stream, and a sink."""
    with running(binary, 1) as cluster:
        cluster.cli("game", "create", "g", "--shards", "4")
        api = Api(cluster.nodes[0])
        http = httpx.Client(base_url=f"{cluster.urls[0]}/v1/games/g", trust_env=False, timeout=WAIT_SECONDS_MAX)

        def put(player, value):
            api.call("POST", f"players/{player}/mutate", {"mutations": mutations("put", {"bag:gold": value})})

        def page(**parameters):
            return http.get("/changes", params=parameters).json()

        expect_equal(page()["error"]["code"], "failed_precondition", "a game without tracked families")
        put("ann", 1)
        api.sql("ALTER FAMILY bag TRACK CHANGES FOR '1 hour'")
        expect_equal(cluster.cli("family", "list", "--game", "g")[0]["changes_retention_ms"], 3_600_000, "retention")
        api.sql(
            "CREATE SINK copy FROM changes OF bag TO FILES 'copy' WITH (format = ndjson, flush_interval = '100 ms')"
        )

        first = page(player_id="ann", **{"from": "snapshot"})
        expect_equal(
            (summary(first["changes"]), first["caught_up"]), ([("ann", "snapshot", None, 1)], True), "snapshot"
        )
        with ThreadPoolExecutor() as pool:
            waiting = pool.submit(page, player_id="ann", cursor=first["cursor"], wait_ms=60_000)
            put("bob", 7)
            put("ann", {"$bytes": "AP8="})
            polled = waiting.result()
        expect_equal(summary(polled["changes"]), [("ann", "put", 1, {"$bytes": "AP8="})], "a long poll")
        expect_equal(page(player_id="ann", cursor=polled["cursor"])["changes"], [], "the next poll")
        expect_equal(page(cursor=polled["cursor"])["error"]["code"], "invalid_argument", "another filter's cursor")

        headers = {"Accept": "text/event-stream", "Last-Event-ID": polled["cursor"]}
        with http.stream("GET", "/changes", params={"player_id": "ann", "from": "start"}, headers=headers) as response:
            put("ann", 3)
            cursor, changes = first_with("changes", messages(response))
        expect_equal(summary(changes), [("ann", "put", {"$bytes": "AP8="}, 3)], "a stream")
        expect_equal(page(player_id="ann", cursor=cursor)["changes"], [], "the id of a message")

        with http.stream("GET", "/events/stream", params={"player_id": "ann", "type": "buy"}) as response:
            for player, kind in [("bob", "buy"), ("ann", "login"), ("ann", "buy")]:
                cluster.cli("append", "--game", "g", player, kind)
            _, events = first_with("events", messages(response))
        expect_equal([(event["player_id"], event["event_type"]) for event in events], [("ann", "buy")], "events")

        def delivered():
            files = sorted(cluster.scratch.glob("**/copy/*/[!.]*.ndjson"), key=lambda file: file.name)
            return [json.loads(line) for file in files for line in file.read_text().splitlines()]

        wait_until(lambda: len(delivered()) >= 3, "the sink")
        expect_equal({event["event_type"] for event in delivered()}, {"state.put"}, "the sink's event types")
        of_ann = [event["properties"] for event in delivered() if event["player_id"] == "ann"]
        expect_equal(of_ann, polled["changes"] + changes, "the sink's changes")


class Copy:
    """The gold of each player, built only from the output of `galoo watch` on one node."""

    def __init__(self, cluster, node, game="g"):
        self.command = [cluster.binary, "watch", "--game", game, "--json", "--addr", node.grpc]
        self.command += ["--certs-dir", str(cluster.scratch / "certs")]
        self.gold = {}
        self.cursor = None

    def start(self, *flags):
        position = ["--cursor", self.cursor] if self.cursor else ["--snapshot"]
        command = [*self.command, *position, *flags]
        return subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)

    def finish(self, process):
        output, errors = process.communicate(timeout=WAIT_SECONDS_MAX)
        for line in map(json.loads, output.splitlines()):
            if "cursor" in line:
                self.cursor = line["cursor"]
                continue
            old = self.gold.pop(line["player_id"], None)
            expect(line["kind"] == "erasure" or old == line.get("old_value"), f"{line} follows {old}")
            if "new_value" in line:
                self.gold[line["player_id"]] = line["new_value"]
        return process.returncode, errors

    def check(self, expected):
        wait_until(lambda: self.finish(self.start("--until-now"))[0] == 0, "the subscription to catch up")
        expect_equal(self.gold, expected, "the replayed state")


def faults(binary):
    """Four secure nodes with three replicas, so every shard is relayed by one of them."""
    with running(binary, 4, is_secure=True) as cluster:
        cluster.cli("game", "create", "g", "--shards", "4", "--groups", "4")
        cluster.cli("family", "track", "--game", "g", "bag")
        repository = schedule(cluster)

        def put_all(value):
            for player in PLAYERS:
                cluster.cli("put", "--game", "g", player, "bag:gold", str(value))
            return dict.fromkeys(PLAYERS, value)

        gold = put_all(1)
        copies = [Copy(cluster, node) for node in cluster.nodes]
        for copy in copies:
            copy.check(gold)

        # The first copy stays behind with its cursor, and the others follow the split.
        following = [(copy, copy.start("--limit", str(2 * len(PLAYERS)))) for copy in copies[1:]]
        put_all(2)
        before = {shard["shard"] for shard in cluster.shards("g")}
        parent = min(before)
        cluster.cli("shard", "split", f"s{parent}")
        (child,) = {shard["shard"] for shard in cluster.shards("g")} - before
        gold = put_all(3)
        for copy, process in following:
            code, errors = copy.finish(process)
            expect(code == 0 and copy.gold == gold, f"a subscription across a split: {copy.gold} {errors}")

        cluster.cli("shard", "merge", f"s{child}", "--into", f"s{parent}")
        with outage(cluster, cluster.nodes[3], compare="g"):
            gold = put_all(4)
            for copy in copies[:3]:
                copy.check(gold)

        # A restore to before an erasure repeats it.
        before_ms = wait_for_archived_time(cluster, repository)
        cluster.cli("forget", "--game", "g", "p0")
        del gold["p0"]
        for copy in copies:
            copy.check(gold)
        restore_copy(cluster, repository, before_ms)
        restored = Copy(cluster, cluster.nodes[0], "copy")
        restored.check(gold)
        stored = subprocess.run(
            [*restored.command, "--from-start", "--until-now", "--player", "p0"], capture_output=True
        )
        kinds = [line["kind"] for line in map(json.loads, stored.stdout.splitlines()) if "kind" in line]
        expect_equal(kinds, ["erasure"], "the erased player's changes in the restored game")
        restored.cursor = copies[0].cursor
        code, errors = restored.finish(restored.start("--until-now"))
        expect(code == 3 and "before a restore" in errors, f"the original's cursor: {errors}")


if __name__ == "__main__":
    run_scenarios(protocols, faults)
