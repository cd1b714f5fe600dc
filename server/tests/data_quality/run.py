"""Event schemas, ingest rules, clocks and the quarantine. Usage: run.py GALOO SCENARIO ..."""

import json
import tempfile
import time
from pathlib import Path

import mmdb

from galoo_nodes import NO_BALANCER, expect, expect_equal, run_scenarios, running, wait_until
from galoo_nodes.backups import copy_game
from galoo_nodes.faults import outage
from galoo_nodes.http_api import Api
from galoo_nodes.metrics import scrape
from galoo_nodes.sql import Session

PURCHASE = "CREATE OR REPLACE EVENT TYPE purchase (price bigint NOT NULL MIN 0 MAX {})"
COUNTS = "SELECT (SELECT count(*) FROM events), (SELECT count(*) FROM galoo.quarantine)"
INSERT = "INSERT INTO events (player_id, event_type, properties) VALUES "
HOUR_MS = 3_600_000


def purchase(player, price, **fields):
    return {"player_id": player, "event_type": "purchase", "properties": {"price": price}, **fields}


def post(node, body, path="events", **headers):
    headers = {name.replace("_", "-"): str(value) for name, value in headers.items()}
    return Api(node).send("POST", path, body, headers)


def outcomes(response):
    """Returns the action of each event's notice, or else its status."""
    expect_equal(response.status_code, 200, response.text)
    return [result.get("notice", {}).get("action", result["status"]) for result in response.json()["results"]]


def declare(cluster, action):
    cluster.cli("game", "create", "g", "--shards", "4", "--groups", "4")
    session = Session(cluster.nodes[0])
    session.check((PURCHASE.format(100), "CREATE EVENT TYPE"))
    set_action(session, action)
    return session


def set_action(session, action):
    session.check((f"ALTER INGEST SET (on_violation = {action})", "ALTER INGEST"))


def routes(binary):
    with running(binary, 1) as cluster:
        node = cluster.nodes[0]
        session = declare(cluster, "warn")
        session.check(
            ("CREATE EVENT TYPE purchase", "42710"),
            ("CREATE INGEST RULE buy AS RENAME EVENT buy TO purchase", "CREATE INGEST RULE"),
            ("CREATE INGEST RULE cost AS RENAME PROPERTY cost OF purchase TO price", "CREATE INGEST RULE"),
            ("CREATE INGEST RULE email AS DROP PROPERTY email", "CREATE INGEST RULE"),
            ("CREATE INGEST RULE bots AS BLOCK PLAYERS ('bot')", "CREATE INGEST RULE"),
            ("CREATE INGEST RULE chain AS RENAME EVENT purchase TO sale", "22023"),
            ("SELECT count(*) FROM galoo.ingest_rules", [(4,)]),
            ("SELECT property, type, maximum FROM galoo.event_types", [("price", "bigint", "100")]),
        )
        old = {"player_id": "old", "event_type": "buy", "properties": {"cost": 5, "email": "a@b"}}
        batch = [old, {"player_id": "no type"}, purchase("ann", 101), purchase("bot", 1)]
        expect_equal(outcomes(post(node, batch)), ["ok", "error", "warned", "dropped"], "warnings")
        session.check(
            ("SELECT event_type, properties::jsonb FROM events WHERE player_id = 'old'", [("purchase", {"price": 5})])
        )

        set_action(session, "reject")
        expect_equal(outcomes(post(node, batch)), ["ok", "error", "error", "dropped"], "rejections")
        expect_equal(post(node, purchase("ann", 101)).status_code, 400, "a single event")
        gift = {"events": [{"event_type": "gift"}]}
        expect_equal(post(node, gift, "players/ann/mutate").status_code, 400, "an unknown type in a mutation")
        session.check(
            (INSERT + """('ann', 'purchase', '{"price":1}'), ('bob', 'purchase', '{}')""", "22023"),
            ("UPDATE events SET price = -1 WHERE player_id = 'old'", "22023"),
            (COUNTS, [(3, 0)]),
            (
                "SELECT action, events FROM galoo.violations WHERE rule = 'range' ORDER BY action",
                [("reject", 3), ("warn", 1)],
            ),
        )
        expect("galoo_ingest_violations_total{" in str(scrape(node)), "the metric is missing")

        # An import names the rejected event, and completes after a change of the policy.
        now_ms = time.time_ns() // 1_000_000
        lines = [{"player_id": f"p{n}", "ts": now_ms, "event_type": "purchase", "price": 99 + n} for n in range(4)]
        path = cluster.scratch / "purchases.ndjson"
        path.write_text("".join(json.dumps(line) + "\n" for line in lines))
        words = ["import", "--game", "g", str(path)]
        done = cluster.attempt(*words)
        expect(done.returncode != 0 and "expected at most 100" in done.stderr, done.stderr)
        set_action(session, "quarantine")
        for _ in range(2):
            cluster.cli(*words)
            session.check((COUNTS, [(5, 2)]))

        # An undo frees the ids of quarantined events too.
        path = cluster.scratch / "identified.ndjson"
        path.write_text(json.dumps({**lines[3], "player_id": "late", "id": "1"}) + "\n")
        words = ["import", "--game", "g", str(path), "--id-field", "id"]
        expect_equal(cluster.cli(*words)["withheld"], 1, "the withheld events")
        cluster.cli(*words, "--undo")
        cluster.cli(*words)
        session.check((COUNTS, [(5, 4)]))

        # A quarantined value does not change the type of its column.
        session.check((INSERT + """('ann', 'purchase', '{"price":"free"}')""", "INSERT 0 1"))
        expect("were quarantined" in session.warnings[-1], str(session.warnings))
        session.check(
            ("SELECT column_type FROM galoo.properties WHERE property = 'price'", [("bigint",)]),
            (PURCHASE.format(101), "CREATE EVENT TYPE"),
            ("REPLAY QUARANTINE", "REPLAY QUARANTINE 1"),
            ("REPLAY QUARANTINE", "REPLAY QUARANTINE 0"),
            ("PURGE QUARANTINE OF purchase", "PURGE QUARANTINE 4"),
        )
        cluster.cli(*words)
        session.check((COUNTS, [(6, 0)]), ("ALTER INGEST SET (earliest_time = '2020-01-01')", "ALTER INGEST"))

        # A device whose clock was reset to 1970 recorded an event an hour before sending it.
        early = [purchase("reset", 1, event_time_ms=HOUR_MS)]
        expect_equal(outcomes(post(node, early)), ["quarantined"], "a time before the bound")
        for sent_at_ms in [2 * HOUR_MS, 3 * HOUR_MS]:
            response = post(node, early, Galoo_Sent_At_Ms=sent_at_ms, Idempotency_Key="k")
            expect_equal(outcomes(response), ["ok"], "a corrected time")
        recent = "event_time BETWEEN now() - interval '62 minutes' AND now() - interval '59 minutes'"
        session.check((f"SELECT {recent} FROM events WHERE player_id = 'reset'", [(True,)]))


def source(binary):
    with running(binary, 1) as cluster:
        session = declare(cluster, "reject")
        session.check(("CREATE OR REPLACE EVENT TYPE purchase", "CREATE EVENT TYPE"))
        cluster.cli("game", "create", "origin")
        session.check(("CREATE TOPIC t", "CREATE TOPIC"), ("CREATE SOURCE s FROM TOPIC t", "CREATE SOURCE"))
        Session(cluster.nodes[0], "origin").check(
            (INSERT + """('ann', 'other', '{}'), ('bob', 'purchase', '{"price":1}')""", "INSERT 0 2"),
            ("CREATE SINK out TO TOPIC t WITH (start = earliest)", "CREATE SINK"),
        )
        wait_until(lambda: session.run("SELECT loaded, dead_letters FROM galoo.sources") == [(1, 1)], "the source")
        session.check(
            ("SELECT reason LIKE '%not declared' FROM galoo.dead_letters", [(True,)]),
            ("SELECT player_id FROM events", [("bob",)]),
        )


def location(binary):
    with tempfile.TemporaryDirectory() as directory:
        database = Path(directory) / "test.mmdb"
        mmdb.write(database, "203.0.113.0/24", {"country": {"iso_code": "NZ"}, "isp": 'Kiwi "Net"'})
        config = f'{NO_BALANCER}\n[geoip]\ndatabases = ["{database}"]\ntrusted_proxies = ["127.0.0.1"]\n'
        with running(binary, 1, config=config) as cluster:
            session = declare(cluster, "warn")
            session.check(("ALTER INGEST SET (geoip = on)", "ALTER INGEST"))
            keys = {
                scope: cluster.cli("key", "create", "--game", "g", "--scope", scope)["key"]
                for scope in ["ingest", "backend"]
            }
            for player, scope, addresses, added in [
                ("found", "ingest", "203.0.113.9", {"geo_country": "NZ", "geo_provider": 'Kiwi "Net"'}),
                ("earlier entry", "ingest", "203.0.113.9, 198.51.100.1", {}),
                ("backend", "backend", "203.0.113.9", {}),
            ]:
                headers = {"Authorization": f"Bearer {keys[scope]}", "X-Forwarded-For": addresses}
                expect_equal(outcomes(post(cluster.nodes[0], purchase(player, 1), **headers)), ["ok"], player)
                stored = session.run("SELECT properties::jsonb FROM events WHERE player_id = %s", player)
                expect_equal(stored, [({"price": 1, **added},)], player)


def faults(binary):
    with running(binary, 3) as cluster:
        session = declare(cluster, "quarantine")
        batch = [purchase(f"p{number % 20}", 100 + number // 20) for number in range(60)]
        expected = ["ok"] * 20 + ["quarantined"] * 40

        def send(node):
            def is_complete():
                response = post(node, batch, Idempotency_Key="k")
                return response.status_code == 200 and outcomes(response) == expected

            wait_until(is_complete, "the batch")

        send(cluster.nodes[0])
        cluster.split(*cluster.shards("g")[:2])
        session.check((PURCHASE.format(101), "CREATE EVENT TYPE"))
        with outage(cluster, cluster.nodes[2], compare="g"):
            send(cluster.nodes[1])
            session.check((COUNTS, [(20, 40)]))

            # Neither a retry nor a replay brings back an erased player.
            receipt = cluster.cli("forget", "--game", "g", "p0")
            expect("quarantine" in json.dumps(receipt), str(receipt))
            send(cluster.nodes[0])
            session.check((COUNTS, [(19, 38)]), ("REPLAY QUARANTINE", "REPLAY QUARANTINE 19"))
            send(cluster.nodes[1])
            session.check((COUNTS, [(38, 19)]), ("SELECT sum(events) FROM galoo.violations", [(40,)]))

        # A restored copy has the policy, and a quarantine of its own.
        copy_game(cluster)
        Session(cluster.nodes[0], "copy").check(
            (COUNTS, [(38, 0)]),
            (INSERT + """('ann', 'purchase', '{"price":102}')""", "INSERT 0 1"),
            (COUNTS, [(38, 1)]),
        )
        session.check((COUNTS, [(38, 19)]))


if __name__ == "__main__":
    run_scenarios(routes, source, location, faults)
