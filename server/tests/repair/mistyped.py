"""Definitions that precede their events, and mistyped values. Usage: mistyped.py GALOO SCENARIO ..."""

import json
import socket

from galoo_nodes import NO_BALANCER, expect, expect_equal, run_scenarios, running, wait_until
from galoo_nodes.backups import copy_game
from galoo_nodes.http_api import Api
from galoo_nodes.sql import Session

ROLLUP = """CREATE ROLLUP daily AS SELECT time_bucket('1 day', event_time) AS day, sum(price) AS revenue
    FROM events GROUP BY 1"""
SECRET = "whsec_ZXhhbXBsZS1rZXktZG8tbm90LXVzZS1pdA=="
MISSING = 'no event has property "price" yet'


def buy(session, player, price):
    insert = "INSERT INTO events (player_id, event_time, event_type, properties) VALUES (%s, now(), 'purchase', %s)"
    expect_equal(session.run(insert, player, json.dumps({"price": price})), "INSERT 0 1", "a purchase")


def check(session, sql, expected, warning=None):
    """Checks a statement's result, and that its only warning contains `warning`."""
    session.warnings.clear()
    session.check((sql, expected))
    expect_equal(len(session.warnings), 1 if warning else 0, f"the warnings {session.warnings} of {sql}")
    expect(all(warning in text for text in session.warnings), f"{sql}: {session.warnings}")


def verify(cluster, game="g"):
    expect_equal(cluster.cli("rollup", "verify", "--game", game, "daily")["different"], 0, "differing buckets")


def lifecycle(binary):
    # The test needs the alert's state but not its notifications, so its port accepts no connections.
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        hook = f"http://127.0.0.1:{reserved.getsockname()[1]}/hook"
        with running(binary, 1, config=f'webhook_allow = ["{hook}"]\n{NO_BALANCER}') as cluster:
            cluster.cli("game", "create", "g", "--shards", "2")
            define_and_read(cluster, Session(cluster.nodes[0]), hook)


def define_and_read(cluster, session, hook):
    alert = f"""CREATE ALERT rich WHEN (SELECT sum(price) > 12 FROM events WHERE price > 0) EVERY '100 ms'
        TO WEBHOOK '{hook}' WITH (secret = '{SECRET}')"""
    check(session, ROLLUP, "CREATE ROLLUP", MISSING)
    check(session, "CREATE VIEW total AS SELECT sum(price) AS revenue FROM events", "CREATE VIEW", MISSING)
    check(session, "CREATE GAME METRICS WITH (price = 'price')", "CREATE GAME METRICS", MISSING)
    check(session, alert, "CREATE ALERT", MISSING)
    check(session, "SELECT revenue FROM daily", [], MISSING)
    check(session, "SELECT revenue FROM total", [(None,)], MISSING)
    check(session, "SELECT price FROM events", "42703")

    reads = [f"SELECT sum(revenue) FROM {table}" for table in ["daily", "total", "daily_revenue"]]
    buy(session, "ann", 5)
    for sql in reads:
        check(session, sql, [(5,)])
    buy(session, "bob", "free")
    buy(session, "cid", 7.5)
    for sql in reads:
        check(session, sql, [(12.5,)], '1 mistyped value of property "price"')
    check(session, "SELECT sum(price) FROM events", "42883")
    wait_until(lambda: session.run("SELECT state FROM galoo.alerts") == [("firing",)], "the alert")
    expect_equal(session.run("SELECT ts FROM galoo.alert_history WHERE state = 'failing'"), [], "failed evaluations")
    response = Api(cluster.nodes[0]).call("POST", "sql", {"query": reads[0]})
    expect_equal((response["rows"], len(response["warnings"])), ([[12.5]], 1), "over HTTP")

    # The stored version takes over once it has been rebuilt for the fraction.
    verify(cluster)
    status = "SELECT type_change FROM galoo.rollups WHERE table_name = 'daily'"
    wait_until(lambda: "read as null" in str(session.run(status)), "the rebuild")
    check(session, reads[0], [(12.5,)], "1 mistyped value")
    verify(cluster)

    session.check(("DELETE FROM events WHERE price = 'free'", "DELETE 1"))
    for sql in reads:
        check(session, sql, [(12.5,)])


def faults(binary):
    with running(binary, 4) as cluster:
        cluster.cli("game", "create", "g", "--shards", "4", "--groups", "4")
        session = Session(cluster.nodes[0])
        check(session, ROLLUP, "CREATE ROLLUP", MISSING)
        for number in range(20):
            buy(session, f"p{number}", "free" if number % 5 == 0 else 10)

        def is_counted(reader, count):
            reader.warnings.clear()
            reader.check(("SELECT sum(revenue) FROM daily", [(160,)]))
            return f" {count} mistyped values" in str(reader.warnings)

        wait_until(lambda: is_counted(session, 4), "the count")
        cluster.split(*cluster.shards("g")[:2])
        wait_until(lambda: is_counted(session, 4), "the count after a split")
        verify(cluster)
        cluster.cli("forget", "--game", "g", "p0")
        wait_until(lambda: is_counted(session, 3), "the count after an erasure")

        copy_game(cluster)
        copy = Session(cluster.nodes[1], "copy")
        wait_until(lambda: is_counted(copy, 3), "the count after a restore")

        cluster.kill(cluster.nodes[3])
        other = Session(cluster.nodes[2])
        wait_until(lambda: is_counted(other, 3), "the count without a node")


if __name__ == "__main__":
    run_scenarios(lifecycle, faults)
