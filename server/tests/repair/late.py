"""A forgotten player's earlier events stay gone, however they arrive. Usage: late.py GALOO SCENARIO ..."""

import json
import time

from galoo_nodes import expect, expect_equal, run_scenarios, running, wait_until
from galoo_nodes.http_api import Api
from galoo_nodes.sql import Session

PLAYERS = "SELECT player_id, count(*) FROM events GROUP BY 1 ORDER BY 1"
EARLIER_MS = 1_772_323_200_000


def event(player, time_ms=EARLIER_MS, **more):
    return {"player_id": player, "event_type": "login", "event_time_ms": time_ms} | more


def actions(api, events, headers=None):
    results = api.send("POST", "events", events, headers or {}).json()["results"]
    return [result.get("notice", {}).get("action") for result in results]


def writers(binary):
    with running(binary, 1) as cluster:
        cluster.cli("game", "create", "g", "--shards", "1")
        api, session = Api(cluster.nodes[0]), Session(cluster.nodes[0])
        file = cluster.scratch / "logins.ndjson"
        file.write_text("".join(json.dumps(event(player)) + "\n" for player in ("ann", "device", "bob")))
        cluster.cli("import", "--game", "g", str(file))
        cluster.cli("alias", "--game", "g", "device", "ann")
        session.check(("CREATE EVENT TYPE purchase (price bigint MAX 100)", "CREATE EVENT TYPE"))
        cluster.cli("forget", "--game", "g", "ann")

        batch = [event("ann"), event("bob"), event("device"), event("ann", event_id="1")]
        batch.append(event("ann", event_type="purchase", properties={"price": 999}))
        for _ in range(2):
            found = actions(api, batch, {"Idempotency-Key": "offline"})
            expect_equal(found, ["dropped", "warned", "dropped", "dropped", "dropped"], "an offline batch")
        session.check(
            ("INSERT INTO events (player_id, event_type, event_time) VALUES ('ann', 'x', '2026-03-01')", "INSERT 0 1"),
            ("SELECT count(*) FROM galoo.quarantine", [(0,)]),
        )
        expect(any("erased" in warning for warning in session.warnings), f"the warnings: {session.warnings}")
        renamed = file.with_name("again.ndjson")
        renamed.write_text("".join(json.dumps(event(player, EARLIER_MS + 1)) + "\n" for player in ("ann", "bob")))
        cluster.cli("import", "--game", "g", str(renamed))
        session.check((PLAYERS, [("bob", 3)]))

        cluster.cli("shard", "split", f"s{cluster.shards('g')[0]['shard']}", "--player", "ann")
        cluster.stop(cluster.nodes[0])
        cluster.restart(cluster.nodes[0])
        api = Api(cluster.nodes[0])
        returned = event("ann", time.time_ns() // 1_000_000)
        expect_equal(actions(api, [event("ann"), event("device"), returned]), ["dropped", "dropped", "warned"], "later")
        Session(cluster.nodes[0]).check((PLAYERS, [("ann", 1), ("bob", 3)]))


def sources(binary):
    """A paused source has the player's events, and the sink of changes reports the erasure itself."""
    with running(binary, 1) as cluster:
        for game in ("g", "origin"):
            cluster.cli("game", "create", game, "--shards", "2")
        cluster.cli("topic", "create", "feed", "--partitions", "1")
        cluster.cli("family", "track", "--game", "g", "bag")
        session = Session(cluster.nodes[0])
        session.check(
            ("CREATE SINK changes FROM changes TO TOPIC feed", "CREATE SINK"),
            ("CREATE SOURCE load FROM TOPIC feed", "CREATE SOURCE"),
            ("ALTER SOURCE load PAUSE", "ALTER SOURCE"),
        )
        Session(cluster.nodes[0], "origin").check(("CREATE SINK events TO TOPIC feed", "CREATE SINK"))
        Api(cluster.nodes[0], "origin").call("POST", "events", [event("ann"), event("bob")])
        cluster.cli("put", "--game", "g", "ann", "bag:gold", "5")
        cluster.cli("forget", "--game", "g", "ann")
        for player in ("bob", "cat", "dan", "eve"):
            cluster.cli("put", "--game", "g", player, "bag:gold", "5")

        session.check(("ALTER SOURCE load RESUME", "ALTER SOURCE"))
        others = [("bob", 2), ("cat", 1), ("dan", 1), ("eve", 1)]
        wait_until(lambda: [row for row in session.run(PLAYERS) if row[0] != "ann"] == others, "the source")
        session.check((PLAYERS, others))


def restored(binary):
    """The backup precedes the erasures, and has no data of one of the players."""
    with running(binary, 1) as cluster:
        cluster.cli("game", "create", "g", "--shards", "2")
        Api(cluster.nodes[0]).call("POST", "events", [event("ann"), event("bob")])
        repository = cluster.scratch / "repository"
        backup = cluster.cli("backup", "create", "--to", str(repository))["id"]
        before_ms = time.time_ns() // 1_000_000
        for player in ("ann", "cat"):
            cluster.cli("forget", "--game", "g", player)
        cluster.cli("game", "drop", "g")
        cluster.cli("backup", "restore", "--from", str(repository), "--backup", str(backup), "--game", "g")

        found = actions(Api(cluster.nodes[0]), [event(player, before_ms) for player in ("ann", "bob", "cat")])
        expect_equal(found, ["dropped", None, "dropped"], "the events from between the backup and the erasures")


if __name__ == "__main__":
    run_scenarios(writers, sources, restored)
