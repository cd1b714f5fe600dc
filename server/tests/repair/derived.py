"""Derived data under pairs of operations. Usage: derived.py GALOO SCENARIO ..."""

import contextlib
import json
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from galoo_nodes import expect, expect_equal, run_scenarios, running, wait_until
from galoo_nodes.sql import Session

OWNERS = "SELECT player_id, count(*), sum(price + 0) FROM events GROUP BY 1 ORDER BY 1"
TOTALS = "SELECT sum(n), sum(revenue) FROM {}"


def rollup(name, columns="", rest="GROUP BY 1"):
    select = f"time_bucket('1 day', event_time) AS day, count(*) AS n, sum(price) AS revenue{columns}"
    return f"CREATE ROLLUP {name} AS SELECT {select} FROM events {rest}", "CREATE ROLLUP"


def insert(player, count, time="date_trunc('day', now())", event_type="purchase"):
    """Returns the statement that stores purchases of the price 1. `player` and `time` are expressions of `n`."""
    select = f"SELECT {player}, {time}, '{event_type}', 1 FROM generate_series(1, {count}) AS n"
    return f"INSERT INTO events (player_id, event_time, event_type, price) {select}", f"INSERT 0 {count}"


@contextlib.contextmanager
def game(binary, shards=4):
    with running(binary, 1) as cluster:
        cluster.cli("game", "create", "g", "--shards", str(shards), "--groups", str(shards))
        yield cluster, Session(cluster.nodes[0])


def materialize(cluster, session):
    cluster.cli("compact", "--game", "g")
    behind = "SELECT count(*) FROM galoo.rollups WHERE events_behind > 0"
    wait_until(lambda: session.run(behind) == [(0,)], "the materialization")


def update_during_removal(binary):
    with game(binary) as (cluster, session), ThreadPoolExecutor() as pool:
        session.check(insert("'other'", 1), rollup("daily"))
        for number, delay in enumerate([0, 0.01, 0.02, 0.04, 0.08, 0.16]):
            device, player = f"device{number}", f"player{number}"
            session.check(insert(f"'{device}'", 2000))
            cluster.cli("alias", "--game", "g", device, player)
            removal = pool.submit(cluster.cli, "alias", "--game", "g", "--remove", device)
            time.sleep(delay)
            result = session.run(f"UPDATE events SET price = 2 WHERE player_id = '{player}'")
            removal.result()

            expect(result in ("UPDATE 2000", "UPDATE 0", "40001"), f"the update gave {result}")
            revenue = 4000 if result == "UPDATE 2000" else 2000
            session.check((OWNERS, [(device, 2000, revenue), ("other", 1, 1)]))
            session.check((TOTALS.format("daily"), [(2001, revenue + 1)]))
            session.check((f"DELETE FROM events WHERE player_id = '{device}'", "DELETE 2000"))


def update_keeps_link_and_place(binary):
    with game(binary) as (cluster, session):
        # Each id logs in and plays in one millisecond. `ann` has no alias, and `tablet` is never removed.
        ids = "(ARRAY['ann', 'phone', 'tablet', 'watch'])[n]"
        session.check(insert(ids, 4, event_type="login"), insert(ids, 4), rollup("daily"))
        session.check(("CREATE GAME METRICS", "CREATE GAME METRICS"))
        for device, player in [("phone", "bob"), ("tablet", "cid"), ("watch", "dee")]:
            cluster.cli("alias", "--game", "g", device, player)
        materialize(cluster, session)

        sessions = [
            ("SELECT count(*), min(events) FROM sessions", [(4, 2)]),
            ("SELECT sum(sessions) FROM daily_sessions", [(4,)]),
        ]
        for _ in range(2):
            session.check(("UPDATE events SET price = price + 1 WHERE event_type = 'login'", "UPDATE 4"), *sessions)
        session.check((OWNERS, [(player, 2, 4) for player in ("ann", "bob", "cid", "dee")]))

        for device in ("phone", "watch"):
            expect_equal(cluster.cli("alias", "--game", "g", "--remove", device)["events"], 2, "the returned events")
        session.check((OWNERS, [(player, 2, 4) for player in ("ann", "cid", "phone", "watch")]), *sessions)
        cluster.cli("forget", "--game", "g", "phone")
        session.check((OWNERS, [(player, 2, 4) for player in ("ann", "cid", "watch")]))
        session.check((TOTALS.format("daily"), [(6, 12)]))


def conflicts(binary):
    with game(binary) as (cluster, session):
        other = Session(cluster.nodes[0])
        session.check(insert("'ann'", 5), insert("'phone'", 5), insert("'watch'", 5), rollup("daily"))
        cluster.cli("alias", "--game", "g", "phone", "bob")
        delete = "DELETE FROM events WHERE player_id = '{}'"
        update = "UPDATE events SET price = price + 1 WHERE player_id = '{}'"

        # Nothing changes if any of the events has been replaced.
        for player in ("ann", "bob"):
            for statement, tag in [(delete, "DELETE 5"), (update, "UPDATE 5")]:
                session.check(("BEGIN", "BEGIN"), (statement.format(player), tag))
                other.check((update.format(player), "UPDATE 5"))
                session.check(("COMMIT", "40001"))
        session.check(("BEGIN", "BEGIN"), ("DELETE FROM events WHERE true", "DELETE 15"))
        cluster.cli("alias", "--game", "g", "--remove", "phone")
        session.check(("COMMIT", "40001"), (OWNERS, [("ann", 5, 15), ("phone", 5, 15), ("watch", 5, 5)]))

        # An event that has moved is changed where it is, and a deleted one stays deleted.
        session.check(("BEGIN", "BEGIN"), (update.format("watch"), "UPDATE 5"))
        cluster.cli("alias", "--game", "g", "watch", "cid")
        session.check(("COMMIT", "COMMIT"), ("BEGIN", "BEGIN"), (update.format("ann"), "UPDATE 5"))
        other.check((delete.format("ann"), "DELETE 5"))
        session.check(("COMMIT", "COMMIT"), (OWNERS, [("cid", 5, 10), ("phone", 5, 15)]))
        session.check((TOTALS.format("daily"), [(10, 25)]))


def split_under_retention(binary):
    with game(binary, shards=1) as (cluster, session):
        # The buckets are so wide that the cutoff divides one, which no rebuild can then recompute.
        [(origin,)] = session.run("SELECT (now() - interval '200 days')::date::text")
        bucket = f"time_bucket('300 days', event_time, TIMESTAMPTZ '{origin}')"
        select = f"SELECT {bucket} AS day, count(*) AS n, sum(price) AS revenue"
        session.check(
            insert("'old'", 1, "now() - interval '20 days'"),
            insert("'p' || n % 20", 200, "now() - interval '1 day'"),
            (f"CREATE ROLLUP sums AS {select} FROM events GROUP BY 1", "CREATE ROLLUP"),
            (f"CREATE ROLLUP peaks AS {select}, max(price) AS peak FROM events GROUP BY 1", "CREATE ROLLUP"),
        )
        materialize(cluster, session)
        cluster.cli("game", "alter", "g", "--retention", "10d")
        wait_until(lambda: session.run("SELECT count(price + 0) FROM events") == [(200,)], "retention")

        def check(count, revenue):
            for _ in range(2):
                session.check(*((TOTALS.format(table), [(count, revenue)]) for table in ("sums", "peaks")))
                materialize(cluster, session)

        cluster.split(*cluster.shards("g"))
        session.check(("UPDATE events SET region = 'EU' WHERE true", "UPDATE 200"))
        check(201, 201)
        cluster.split(*cluster.shards("g"))
        session.check(("UPDATE events SET price = 2 WHERE true", "UPDATE 200"))
        check(201, 401)
        cluster.split(*cluster.shards("g")[:2])
        session.check(("DELETE FROM events WHERE player_id LIKE 'p1%'", "DELETE 110"))
        for number in range(2, 7):
            cluster.cli("forget", "--game", "g", f"p{number}")
        check(41, 81)


def filtered_players(binary):
    with game(binary) as (cluster, session):
        testers = [f"tester{number}" for number in range(8)]
        listed = ", ".join(f"'{tester}'" for tester in testers)
        session.check(
            insert("'tester' || n % 8", 40),
            insert("'device' || n % 8", 40),
            rollup("testers", rest=f"WHERE player_id IN ({listed}) GROUP BY 1"),
            rollup("kept", rest=f"WHERE player_id IN ({listed}) GROUP BY 1 WITH (erasure = 'keep')"),
            rollup("others", rest=f"WHERE player_id NOT IN ({listed}) GROUP BY 1"),
        )
        materialize(cluster, session)
        for number, tester in enumerate(testers):
            cluster.cli("alias", "--game", "g", f"device{number}", tester)
        for table in ("testers", "kept"):
            wait_until(lambda table=table: session.run(TOTALS.format(table)) == [(80, 80)], "the moved events")
        for number in range(len(testers)):
            cluster.cli("alias", "--game", "g", "--remove", f"device{number}")
        for _ in range(2):
            session.check(*((TOTALS.format(table), [(40, 40)]) for table in ("testers", "kept", "others")))
            materialize(cluster, session)


def erasure_and_crash(binary):
    with game(binary) as (cluster, session):
        node = cluster.nodes[0]
        session.check(
            insert("'whale'", 600, "now() - n * interval '1 hour'"),
            insert("'p' || n", 201, "now() - n * interval '1 hour'"),
            rollup("sums"),
            rollup("actives", ", count(DISTINCT player_id) AS players"),
            rollup("limited", ", event_type", "GROUP BY day, event_type WITH (max_groups = 3)"),
        )
        materialize(cluster, session)
        checks = [(TOTALS.format(table), [(201, 201)]) for table in ("sums", "actives", "limited")]
        checks.append(("SELECT sum(players) FROM actives", [(201,)]))
        cluster.cli("forget", "--game", "g", "whale")
        session.check(*checks)
        cluster.kill(node)
        cluster.restart(node)
        Session(node).check(*checks)


def reads_after_a_split(binary):
    """The results are right at once, before the rebuild that a split needs after an erasure or an alias."""
    served = "SELECT time_bucket('1 day', event_time), count(DISTINCT player_id) FROM events GROUP BY 1"
    for change in (("forget", "--game", "g", "{}"), ("alias", "--game", "g", "{}", "p0")):
        with game(binary, shards=2) as (cluster, session):
            session.check(insert("'p' || n % 20", 10_000), rollup("actives", ", count(DISTINCT player_id) AS players"))
            for player in ("p1", "p3", "p5"):
                cluster.cli(*(word.format(player) for word in change))
            wait_until(lambda: session.run("SELECT players FROM actives") == [(17,)], "the change")
            for shard in cluster.shards("g"):
                cluster.split(shard)
                session.check(("SELECT players FROM actives", [(17,)]))
                expect_equal([players for _, players in session.run(served)], [17], "the players")


def undo_after_expiry(binary):
    with game(binary, shards=1) as (cluster, session):
        file = cluster.scratch / "purchases.ndjson"
        times = [int((time.time() - days * 86_400) * 1000) for days in (20, 20, 1)]
        lines = [{"player_id": "ann", "event": "purchase", "ts_ms": at_ms, "price": 1} for at_ms in times]
        file.write_text("".join(json.dumps(line) + "\n" for line in lines))
        cluster.cli("import", "--game", "g", str(file))
        session.check(rollup("daily"))
        materialize(cluster, session)
        cluster.cli("game", "alter", "g", "--retention", "10d")
        wait_until(lambda: session.run("SELECT count(price + 0) FROM events") == [(1,)], "retention")

        undo = ("import", "--game", "g", "--undo", str(file))
        cluster.refused(3, "counts events of the import that have expired", *undo)
        cluster.cli("import", "--game", "g", str(file))
        session.check((TOTALS.format("daily"), [(3, 3)]))
        for name in ("daily", "standing_by_type", "standing_by_player"):
            session.check((f"DROP ROLLUP {name}", "DROP ROLLUP"))
        session.check(rollup("daily"))
        cluster.cli(*undo)
        session.check(("SELECT count(*) FROM events", [(0,)]), ("SELECT count(*) FROM daily", [(0,)]))


def healing(binary):
    build = Path(__file__).parents[3] / "tools/release/build"
    old = subprocess.run([build, "fbc1263"], stdout=subprocess.PIPE, text=True, check=True).stdout.strip()
    with game(old) as (cluster, session):
        node = cluster.nodes[0]
        file = cluster.scratch / "purchases.ndjson"
        lines = [{"player_id": f"buyer{n}", "event": "purchase", "ts": "2025-03-01", "price": 1} for n in range(20)]
        file.write_text("".join(json.dumps(line) + "\n" for line in lines))
        session.check(insert("'p' || n", 5), rollup("kept"))
        cluster.cli("forget", "--game", "g", "p1")
        metrics = "CREATE GAME METRICS WITH (price = 'price', time_zone = 'UTC')"
        session.check(rollup("daily"), (metrics, "CREATE GAME METRICS"))
        cluster.cli("import", "--game", "g", str(file))
        materialize(cluster, session)
        cluster.cli("import", "--game", "g", "--undo", str(file))
        revenues = ["SELECT sum(revenue) FROM daily", "SELECT sum(revenue) FROM daily_revenue"]
        materialize(cluster, session)
        # That release keeps the events that it had materialized before the undo.
        expect(all(session.run(query)[0][0] > 4 for query in revenues), "the undo has left no damage")

        cluster.stop(node)
        cluster.binary = node.binary = binary
        cluster.restart(node)
        cluster.cli("cluster", "upgrade")
        session = Session(node)
        wait_until(lambda: all(session.run(query) == [(4,)] for query in revenues), "the rollups to heal")

        # This rollup and a standing one count a forgotten player, whom a rebuild would drop.
        session.check(("DROP ROLLUP standing_by_type", "DROP ROLLUP"))
        wait_until(lambda: 'rollup "kept"' in cluster.attempt("status", "--check").stdout, "the report")
        session.check(("SELECT sum(revenue) FROM kept WHERE day > '2026-01-01'", [(5,)]))
        session.check(("DROP ROLLUP kept", "DROP ROLLUP"))
        wait_until(lambda: cluster.attempt("status", "--check").returncode == 0, "the end of the report")


if __name__ == "__main__":
    run_scenarios(
        update_during_removal,
        update_keeps_link_and_place,
        conflicts,
        split_under_retention,
        filtered_players,
        erasure_and_crash,
        reads_after_a_split,
        undo_after_expiry,
        healing,
    )
