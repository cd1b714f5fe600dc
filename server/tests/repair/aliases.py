"""Aliases on real nodes. Usage: aliases.py GALOO SCENARIO ..."""

import contextlib
import json
import subprocess
import time

from pyarrow import parquet

from galoo_nodes import expect, expect_equal, run_scenarios, running, wait_until
from galoo_nodes.backups import restore_copy, schedule, wait_for_archived_time
from galoo_nodes.faults import outage
from galoo_nodes.http_api import Api
from galoo_nodes.sql import Session

PLAYERS = 20
ROLLUP = """CREATE ROLLUP daily AS SELECT time_bucket('1 day', event_time) AS day, count(*) AS n,
    count(DISTINCT player_id) AS players, sum(price) AS revenue FROM events GROUP BY 1"""
# Each player installs on a device, logs in on the same day, and buys on the next one.
FILL = f"""INSERT INTO events (player_id, event_time, event_type, price)
    SELECT prefix || n, date_trunc('day', now()) - age * interval '1 hour', name, price
    FROM generate_series(0, {PLAYERS - 1}) AS n,
    (VALUES ('device', 71, 'install', 0), ('user', 70, 'login', 0), ('user', 47, 'purchase', 5))
    AS steps (prefix, age, name, price)"""
LATE = "INSERT INTO events (player_id, event_type, price) VALUES ('{}', 'purchase', 1)"


@contextlib.contextmanager
def filled(binary, nodes):
    with running(binary, nodes) as cluster:
        cluster.cli("game", "create", "g", "--shards", "4", "--groups", "4")
        session = Session(cluster.nodes[0])
        session.check(
            (FILL, f"INSERT 0 {3 * PLAYERS}"),
            (ROLLUP, "CREATE ROLLUP"),
            ("CREATE GAME METRICS WITH (price = 'price', funnel = 'install, login, purchase')", "CREATE GAME METRICS"),
        )
        cluster.cli("compact", "--game", "g")
        yield cluster, session


def post(node, player, action, body):
    return Api(node).send("POST", f"players/{player}/{action}", body)


def alias(node, number):
    response = post(node, f"device{number}", "alias", {"to": f"user{number}"})
    expect_equal(response.json(), {"player_id": f"user{number}", "created": True, "pending": False}, "an alias")


def check_merged(cluster, session, players, game="g"):
    session.check(
        ("SELECT count(*), count(DISTINCT player_id) FROM events", [(3 * players, players)]),
        ("SELECT sum(n), sum(revenue) FROM daily", [(3 * players, 5 * players)]),
        ("SELECT players, day_1 FROM retention", [(players, 100)]),
        ("SELECT players FROM funnel ORDER BY step", [(players,)] * 3),
    )
    wait_until(lambda: session.run("SELECT players FROM daily") == [(players,)] * 2, "the rollup's players")
    cluster.cli("rollup", "verify", "--game", game, "daily")


def tail(cluster):
    """Returns the player and the type of each event that a subscription from the start delivers."""
    command = [cluster.binary, "tail", "--game", "g", "--from-start", "--until-now", "--json"]
    lines = subprocess.run([*command, "--addr", cluster.nodes[0].grpc], check=True, capture_output=True)
    events = map(json.loads, lines.stdout.splitlines())
    return sorted((event["player_id"], event["event_type"]) for event in events)


def merging(binary):
    with filled(binary, 1) as (cluster, session):
        node = cluster.nodes[0]
        sent = tail(cluster)
        session.check(("SELECT players, day_1 FROM retention", [(2 * PLAYERS, 50)]))
        ((before,),) = session.run("SELECT now()::timestamp::text")
        time.sleep(0.01)
        for number in range(PLAYERS):
            alias(node, number)
            session.check(("SELECT players FROM retention", [(2 * PLAYERS - number - 1,)]))
        check_merged(cluster, session, PLAYERS)
        session.check(
            (f"SELECT count(*), count(DISTINCT player_id) FROM events AS OF '{before}'", [(3 * PLAYERS, 2 * PLAYERS)]),
            (f"SELECT event_type FROM events WHERE player_id = 'device0' AS OF '{before}'", [("install",)]),
        )
        expect_equal(tail(cluster), sent, "the subscription")
        expect_equal(len(sent), 3 * PLAYERS, "the subscription's length")

        # Repeated, chained, competing and cyclic aliases, and state on either side of the alias.
        repeated = cluster.cli("alias", "--game", "g", "device0", "user0")
        expect_equal(repeated, {"player_id": "user0", "created": False, "pending": False}, "a repeated alias")
        expect_equal(cluster.cli("alias", "--game", "g", "tablet", "device0")["player_id"], "user0", "a chain")
        put = {"mutations": [{"op": "put", "family": "f", "qualifier": "q", "value": 1}]}
        expect_equal(post(node, "device0", "mutate", put).status_code, 409, "a write to an alias")
        expect_equal(post(node, "guest", "mutate", put).status_code, 200, "a write to a guest")
        for source, target, cause in [
            ("device0", "user1", "already is an alias"),
            ("user0", "device0", "itself"),
            ("user0", "user1", "has aliases"),
            ("guest", "user0", "has state"),
            ("undefined", "user0", "missing id"),
            ("phone", "NULL", "missing id"),
        ]:
            error = post(node, source, "alias", {"to": target}).json()["error"]
            expect(error["code"] == "alias_refused" and cause in error["message"], f"{source} to {target}: {error}")

        # Later events follow, and a deletion removes both forms.
        session.check((LATE.format("tablet"), "INSERT 0 1"))
        of_player = "SELECT count(*) FROM events WHERE player_id = 'user0'"
        wait_until(lambda: session.run(of_player) == [(4,)], "the move of a late event")
        expect_equal(tail(cluster), sorted([*sent, ("tablet", "purchase")]), "the subscription after a late event")
        session.check(("DELETE FROM events WHERE price = 1", "DELETE 1"))
        expect_equal(tail(cluster), sent, "the subscription after a deletion")

        for device in ("device0", "tablet"):
            cluster.refused(3, '"user0"', "forget", "--game", "g", device)
        expect_equal(cluster.cli("forget", "--game", "g", "User0")["places"][0]["place"], "no data", "a mistyped id")
        session.check((of_player, [(3,)]))
        receipt = cluster.cli("forget", "--game", "g", "user0")
        expect_equal(receipt["merged_ids"], ["device0", "tablet"], "the erased ids")
        expect_equal(receipt["places"][0]["place"], "state", "the first location")
        session.check((of_player, [(0,)]), ("SELECT players FROM retention", [(PLAYERS - 1,)]))
        expect_equal(len(tail(cluster)), 3 * PLAYERS - 3, "the subscription after an erasure")
        expect_equal(cluster.cli("alias", "--game", "g", "device0", "user1")["created"], True, "an erased alias")


def delivery(binary):
    """A sink that starts after the moves receives each event once, under the id that it was sent with."""
    with filled(binary, 1) as (cluster, session):
        for number in range(PLAYERS):
            alias(cluster.nodes[0], number)
        session.check((LATE.format("device0"), "INSERT 0 1"))
        wait_until(lambda: session.run("SELECT count(DISTINCT player_id) FROM events") == [(PLAYERS,)], "the move")

        session.check(
            (
                "CREATE SINK archive TO FILES 'archive' WITH (start = 'earliest', flush_interval = '1 second')",
                "CREATE SINK",
            )
        )

        def delivered():
            files = cluster.scratch.glob("**/archive/*/*.parquet")
            return sorted(row["player_id"] for file in files for row in parquet.read_table(file).to_pylist())

        wait_until(lambda: len(delivered()) > 3 * PLAYERS, "the sink")
        expect_equal(delivered(), [player for player, _ in tail(cluster)], "the sink's events")


def history(binary):
    """An alias with more events than one transaction holds."""
    with filled(binary, 1) as (cluster, session):
        many = "INSERT INTO events (player_id, event_type) SELECT 'device0', 'tap' FROM generate_series(1, 25000)"
        session.check((many, "INSERT 0 25000"))
        cluster.cli("compact", "--game", "g")
        cluster.cli("alias", "--game", "g", "device0", "user0")
        by_player = "SELECT player_id, count(*) FROM events WHERE player_id IN ('device0', 'user0') GROUP BY 1"
        wait_until(lambda: session.run(by_player) == [("user0", 25003)], "the move")
        session.check(("SELECT sum(n) FROM daily", [(25000 + 3 * PLAYERS,)]))
        cluster.cli("rollup", "verify", "--game", "g", "player_facts")


def faults(binary):
    with filled(binary, 4) as (cluster, session):
        repository = schedule(cluster)
        for number in range(PLAYERS // 2):
            alias(cluster.nodes[number % 4], number)
        with outage(cluster, cluster.nodes[3], split=cluster.shards("g")[:2], compare="g"):
            for number in range(PLAYERS // 2, PLAYERS):
                cluster.cli("alias", "--game", "g", f"device{number}", f"user{number}")
            wait_until(lambda: session.run("SELECT count(DISTINCT player_id) FROM events") == [(PLAYERS,)], "the moves")
            check_merged(cluster, session, PLAYERS)
        check_merged(cluster, Session(cluster.nodes[3]), PLAYERS)

        # A restore to before an erasure repeats it for both ids.
        before_ms = wait_for_archived_time(cluster, repository)
        cluster.cli("forget", "--game", "g", "user0")
        restore_copy(cluster, repository, before_ms)
        copy = Session(cluster.nodes[0], "copy")
        copy.check(
            ("SELECT count(*), count(DISTINCT player_id) FROM events", [(3 * PLAYERS - 3, PLAYERS - 1)]),
            ("SELECT players, day_1 FROM retention", [(PLAYERS - 1, 100)]),
            (LATE.format("device0"), "INSERT 0 1"),
            (LATE.format("device1"), "INSERT 0 1"),
        )
        late = "SELECT player_id FROM events WHERE price = 1 ORDER BY 1"
        wait_until(lambda: copy.run(late) == [("device0",), ("user1",)], "the aliases of the restored game")


def removal(binary):
    """A removed alias gets its events back, and both ids can then be merged the other way round."""
    with filled(binary, 1) as (cluster, session):
        node = cluster.nodes[0]
        for number in range(PLAYERS):
            cluster.cli("alias", "--game", "g", f"user{number}", f"device{number}")
        check_merged(cluster, session, PLAYERS)
        put = {"mutations": [{"op": "put", "family": "f", "qualifier": "q", "value": 1}]}
        expect_equal(post(node, "user0", "mutate", put).status_code, 409, "a write to an alias")

        for number in range(PLAYERS):
            removed = cluster.cli("alias", "--game", "g", "--remove", f"user{number}")
            expect_equal(removed, {"removed": True, "player_id": f"device{number}", "events": 2}, "the removal")
        repeated = cluster.cli("alias", "--game", "g", "--remove", "user0")
        expect_equal(repeated, {"removed": False, "player_id": None, "events": 0}, "a repeated removal")
        session.check(
            ("SELECT count(*), count(DISTINCT player_id) FROM events", [(3 * PLAYERS, 2 * PLAYERS)]),
            (
                "SELECT event_type FROM events WHERE player_id = 'user3' ORDER BY event_time",
                [("login",), ("purchase",)],
            ),
            ("SELECT sum(n), sum(revenue) FROM daily", [(3 * PLAYERS, 5 * PLAYERS)]),
            ("SELECT players, day_1 FROM retention", [(2 * PLAYERS, 50)]),
        )
        expect_equal(len(tail(cluster)), 3 * PLAYERS, "the subscription's length")
        expect_equal(post(node, "user0", "mutate", put).status_code, 200, "a write to a former alias")

        for number in range(PLAYERS):
            alias(node, number)
        check_merged(cluster, session, PLAYERS)

        # An erasure no longer reaches the former player.
        cluster.cli("alias", "--game", "g", "--remove", "device1")
        cluster.cli("forget", "--game", "g", "device1")
        session.check(("SELECT player_id, count(*) FROM events WHERE player_id ~ '^\\D+1$' GROUP BY 1", [("user1", 2)]))


TIES = """INSERT INTO events (player_id, event_time, event_type, build)
    SELECT prefix || n, date_trunc('day', now()), name, 1 FROM generate_series(0, 19) AS n,
    (VALUES (1, 'device', 'open'), (2, 'device', 'consent'), (3, 'user', 'signup'), (4, 'user', 'offer'))
    AS steps (position, prefix, name) ORDER BY position"""
TIED_FUNNEL = "SELECT players FROM analyze_funnel(steps => ARRAY['open', 'consent', 'signup', 'offer']) ORDER BY step"


def tie(cluster, session):
    """Rewrites events that all have one time, in every order of updates and moves."""
    update = "UPDATE events SET build = build + 1 WHERE event_type = '{}'"
    session.check((TIES, "INSERT 0 80"), (update.format("open"), "UPDATE 20"))
    session.check((TIED_FUNNEL, [(20,), (20,), (0,), (0,)]))
    for number in range(PLAYERS):
        alias(cluster.nodes[0], number)
    session.check((TIED_FUNNEL, [(20,)] * 4))
    for event_type in ("signup", "consent", "open", "signup"):
        session.check((update.format(event_type), "UPDATE 20"), (TIED_FUNNEL, [(20,)] * 4))


def ties(binary):
    with filled(binary, 1) as (cluster, session):
        tie(cluster, session)
        cluster.cli("compact", "--game", "g")
        by_seq = "SELECT players FROM analyze_funnel(steps => ARRAY['open', 'offer'], filter => seq > 0) ORDER BY step"
        ((now,),) = session.run("SELECT now()::timestamp::text")
        session.check((TIED_FUNNEL, [(20,)] * 4), (by_seq, [(20,)] * 2), (f"{TIED_FUNNEL} AS OF '{now}'", [(20,)] * 4))


def rewrites_under_faults(binary):
    with filled(binary, 4) as (cluster, session):
        repository = schedule(cluster)
        tie(cluster, session)
        cluster.cli("alias", "--game", "g", "tablet", "user0")
        session.check((LATE.format("tablet"), "INSERT 0 1"))
        late = "SELECT player_id FROM events WHERE price = 1"
        wait_until(lambda: session.run(late) == [("user0",)], "the move")
        with outage(cluster, cluster.nodes[3], split=cluster.shards("g")[:2], compare="g"):
            cluster.cli("alias", "--game", "g", "--remove", "tablet")
            session.check((TIED_FUNNEL, [(20,)] * 4), (late, [("tablet",)]))
        restore_copy(cluster, repository, wait_for_archived_time(cluster, repository))
        for other in (Session(cluster.nodes[3]), Session(cluster.nodes[0], "copy")):
            other.check((TIED_FUNNEL, [(20,)] * 4), (late, [("tablet",)]))


def blocking(binary):
    with filled(binary, 1) as (cluster, session):
        node = cluster.nodes[0]
        alias(node, 0)
        session.check(("CREATE INGEST RULE bots AS BLOCK PLAYERS ('user0', 'user1')", "CREATE INGEST RULE"))

        def is_blocked(player):
            count = "SELECT count(*) FROM events"
            before = session.run(count)
            session.run(LATE.format(player))
            return session.run(count) == before

        wait_until(lambda: is_blocked("device0"), "the block of an earlier alias")
        expect(not is_blocked("device1"), "an id that is no alias yet is blocked")
        alias(node, 1)
        wait_until(lambda: is_blocked("device1"), "the block of a later alias")
        cluster.cli("alias", "--game", "g", "--remove", "device0")
        wait_until(lambda: not is_blocked("device0"), "the end of the block")


if __name__ == "__main__":
    run_scenarios(merging, delivery, history, faults, removal, ties, rewrites_under_faults, blocking)
