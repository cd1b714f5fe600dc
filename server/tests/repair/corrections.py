"""DELETE and UPDATE on events. Usage: corrections.py GALOO SCENARIO ..."""

import contextlib

from galoo_nodes import expect, expect_equal, run_scenarios, running, wait_until
from galoo_nodes.backups import restore_copy, schedule, wait_for_archived_time
from galoo_nodes.faults import outage
from galoo_nodes.http_api import Api
from galoo_nodes.sql import Session

ROLLUP = """CREATE ROLLUP daily AS SELECT time_bucket('1 day', event_time) AS day, event_type, count(*) AS n,
    sum(price) AS revenue FROM events GROUP BY 1, 2"""
FILL = """INSERT INTO events (player_id, event_time, event_type, price, build)
    SELECT 'p' || n % 20, date_trunc('day', now()) - n * interval '1 hour', 'purchase', 10, n % 4
    FROM generate_series(1, 200) AS n"""


class Purchases(Session):
    """A session on the game that `filled` creates."""

    def check_totals(self, count, revenue):
        """Compares the events, the rollup and the reads of single players with the expected totals."""
        self.check(
            ("SELECT count(*), sum(price + 0) FROM events", [(count, revenue)]),
            ("SELECT count(*), sum(price) FROM events", [(count, revenue)]),
            ("SELECT sum(n), sum(revenue) FROM daily", [(count, revenue)]),
        )
        of_players = [self.run("SELECT price FROM events WHERE player_id = %s", f"p{number}") for number in range(20)]
        expect_equal(sum(map(len, of_players)), count, "the events of single players")


@contextlib.contextmanager
def filled(binary, nodes):
    with running(binary, nodes) as cluster:
        cluster.cli("game", "create", "g", "--shards", "4", "--groups", "4")
        session = Purchases(cluster.nodes[0])
        session.check((FILL, "INSERT 0 200"), (ROLLUP, "CREATE ROLLUP"))
        cluster.cli("compact", "--game", "g")
        yield cluster, session


def wait_for_rebuild(cluster, game="g"):
    wait_until(
        lambda: [r["rollup"] for r in cluster.cli("rollup", "list", "--game", game)["rollups"]].count("daily") == 1,
        "rebuild",
    )
    cluster.cli("rollup", "verify", "--game", game, "daily")


def statements(binary):
    with filled(binary, 1) as (cluster, session):
        expect_equal(session.run("CREATE GAME METRICS WITH (price = 'price')"), "CREATE GAME METRICS", "the metrics")
        # A rebuild needs no free slot in the limit of rollups.
        filler = "CREATE ROLLUP r{} AS SELECT time_bucket('1 day', event_time), count(*) FROM events GROUP BY 1"
        for number in range(len(cluster.cli("rollup", "list", "--game", "g")["rollups"]), 64):
            session.check((filler.format(number), "CREATE ROLLUP"))
        session.check(
            (filler.format(64), "22023"),
            ("DELETE FROM events", "25006"),
            ("UPDATE events SET player_id = 'ann' WHERE true", "0A000"),
            ("UPDATE events SET event_type = NULL WHERE true", "23502"),
            ("DELETE FROM events WHERE 1 / build = 1", "22012"),
            ("BEGIN", "BEGIN"),
            ("DELETE FROM events WHERE build = 0", "DELETE 50"),
            ("SELECT count(*) FROM events", "0A000"),
            ("ROLLBACK", "ROLLBACK"),
            ("BEGIN; SAVEPOINT s; DELETE FROM events WHERE true; ROLLBACK TO s; COMMIT", "BEGIN"),
            ("BEGIN READ ONLY", "BEGIN"),
            ("DELETE FROM events WHERE true", "25006"),
            ("ROLLBACK", "ROLLBACK"),
        )
        session.check_totals(200, 2000)

        expect_equal(session.run("DELETE FROM events WHERE build = %s", 0), "DELETE 50", "a deletion")
        session.check_totals(150, 1500)
        session.check(
            ("SELECT sum(revenue) FROM daily_revenue", [(1500,)]),
            ("SELECT count(*) FROM player_lifetimes", [(15,)]),
            ("DELETE FROM events WHERE build = 0", "DELETE 0"),
            ("DELETE FROM events e USING (VALUES (1), (1)) AS bad (build) WHERE e.build = bad.build", "DELETE 50"),
        )
        update = "UPDATE events SET price = price * %s, build = NULL, note = %s WHERE build = 2"
        expect_equal(session.run(update, 3, "fixed"), "UPDATE 50", "an update")
        session.check_totals(100, 2000)
        session.check(
            ("SELECT DISTINCT properties::jsonb FROM events WHERE build IS NULL", [({"note": "fixed", "price": 30},)]),
            ("UPDATE events SET event_type = 'refund' WHERE build = 3", "UPDATE 50"),
            ("SELECT sum(revenue) FROM daily WHERE event_type = 'refund'", [(500,)]),
            ("SELECT count(DISTINCT event_time) FROM events", [(100,)]),
        )
        expect_equal(session.warnings, [], "the warnings")

        wait_for_rebuild(cluster)
        cluster.cli("compact", "--game", "g")
        wait_until(lambda: session.run("SELECT sum(events) FROM galoo.segments") == [(100,)], "the files' rewrite")
        explain = "EXPLAIN SELECT * FROM daily"
        wait_until(lambda: ", 0 unmaterialized" in str(session.run(explain)), "a stored version of the rollup")
        session.check_totals(100, 2000)


def receipt(binary):
    with filled(binary, 1) as (cluster, session):
        cluster.cli("topic", "create", "out")
        # Unlike the sums of `daily`, a maximum cannot be corrected without all events of its bucket.
        peaks = "CREATE ROLLUP peaks AS SELECT time_bucket('1 day', event_time), max(price) FROM events GROUP BY 1"
        session.check(("CREATE SINK forward TO TOPIC out", "CREATE SINK"), (peaks, "CREATE ROLLUP"))
        cluster.cli("game", "alter", "g", "--retention", "5d")
        old = "SELECT count(*) FROM events WHERE event_time < now() - interval '5 days'"
        wait_until(lambda: session.run(old) == [(0,)], "retention")

        recent = "DELETE FROM events WHERE event_time > now() - interval '2 days'"
        response = Api(cluster.nodes[0]).call("POST", "sql", {"query": recent})
        expect_equal([warning.split()[:2] for warning in response["warnings"]], [["sink", '"forward"']], "over HTTP")

        # An event in the bucket that retention has cut.
        edge = "INSERT INTO events (player_id, event_type, event_time) VALUES ('p0', 'x', now() - interval '119:59:59')"
        session.check((edge, "INSERT 0 1"))
        expect(session.run("DELETE FROM events WHERE true").startswith("DELETE "), "the deletion failed")
        expect_equal(
            [warning.split()[:2] for warning in session.warnings],
            [["rollup", '"peaks"'], ["sink", '"forward"']],
            "the receipt",
        )
        session.check(
            ("SELECT count(*) FROM daily WHERE day > now() - interval '4 days'", [(0,)]),
            ("SELECT count(*) > 0 FROM daily", [(True,)]),
        )


def faults(binary):
    with filled(binary, 4) as (cluster, session):
        repository = schedule(cluster)

        # Between the query and the commit, the shards split, and both halves reuse later sequence numbers.
        other = Purchases(cluster.nodes[1])
        session.check(("BEGIN", "BEGIN"), ("DELETE FROM events WHERE build = 0", "DELETE 50"))
        cluster.split(*cluster.shards("g")[:2])
        other.check((FILL, "INSERT 0 200"))
        session.check(("COMMIT", "COMMIT"))
        other.check_totals(350, 3500)

        # An update neither repeats another update nor brings back an erased player.
        update = ("UPDATE events SET price = 20 WHERE build = 1", "UPDATE 100")
        session.check(("BEGIN", "BEGIN"), update)
        other.check(("UPDATE events SET price = 30 WHERE player_id = 'p5'", "UPDATE 20"))
        session.check(("COMMIT", "40001"))
        other.check_totals(350, 3900)
        session.check(("BEGIN", "BEGIN"), update)
        cluster.cli("forget", "--game", "g", "p1")
        with outage(cluster, cluster.nodes[3], compare="g"):
            session.check(("COMMIT", "COMMIT"))
            expect_equal([warning.split()[:3] for warning in session.warnings], [["20", "of", "100"]], "the warnings")
            other.check_totals(330, 4100)
        Purchases(cluster.nodes[3]).check_totals(330, 4100)
        wait_for_rebuild(cluster)

        now_ms = wait_for_archived_time(cluster, repository)
        restore_copy(cluster, repository, now_ms)
        Purchases(cluster.nodes[0], "copy").check_totals(330, 4100)
        wait_for_rebuild(cluster, "copy")


if __name__ == "__main__":
    run_scenarios(statements, receipt, faults)
