"""Junk names change no other column, and names go with their values. Usage: names.py GALOO SCENARIO ..."""

from galoo_nodes import expect_equal, run_scenarios, running, wait_until
from galoo_nodes.http_api import Api, mutations
from galoo_nodes.sql import Session

DAY = "time_bucket('1 day', event_time) AS day"


def send(api, player, event_type="play", **properties):
    api.call("POST", "events", {"player_id": player, "event_type": event_type, "properties": properties})


def listed(session, table="events"):
    sql = f"SELECT column_name, data_type FROM information_schema.columns WHERE table_name = '{table}'"
    return dict(session.run(sql))


def junk(binary):
    with running(binary, 1) as cluster:
        cluster.cli("game", "create", "g", "--shards", "4")
        session, api = Session(cluster.nodes[0]), Api(cluster.nodes[0])
        send(api, "ann", level=7)
        for number in range(9):
            send(api, "troll", "junk", **{f"item_{number}_{index}": "x" for index in range(256)})
        expect_equal(listed(session)["level"], "bigint", "the type beside junk")

        # The troll's shard is full, and the game is too.
        send(api, "troll", level=12, price=5)
        send(api, "bob", price=1.5, speed=3)
        session.check(
            ("SELECT level FROM events WHERE level > 0 ORDER BY level", [(7,), (12,)]),
            ("SELECT sum(price), max(speed) FROM events", [(6.5, 3)]),
            ("SELECT * FROM (SELECT speed FROM events WHERE speed = 3) AS fast", [(3,)]),
            ("SELECT absent FROM events", "42703"),
            ("SELECT count(*) FROM events NATURAL JOIN (SELECT 3 AS speed) AS fast", "54011"),
            ("INSERT INTO events (player_id, event_type, speed) VALUES ('cy', 'play', '0')", "INSERT 0 1"),
            ("SELECT properties::text FROM events WHERE player_id = 'cy'", [('{"speed":0}',)]),
            ("CREATE VIEW fast AS SELECT player_id FROM events WHERE speed > 2", "CREATE VIEW"),
            ("SELECT * FROM fast", [("bob",)]),
            (f"CREATE ROLLUP speeds AS SELECT {DAY}, sum(speed) AS total FROM events GROUP BY 1", "CREATE ROLLUP"),
        )
        session.check(("CREATE GAME METRICS WITH (price = 'price', purchase = 'play')", "CREATE GAME METRICS"))
        session.check(("SELECT revenue FROM daily_revenue", [(6.5,)]))
        send(api, "troll", speed=0.5)
        session.check(("SELECT total FROM speeds", [(3.5,)]))
        expect_equal([warning for warning in session.warnings if "no event" in warning], [], "the warnings")

        session.check(("DELETE FROM events WHERE event_type = 'junk'", "DELETE 9"))
        real = {"level": "bigint", "price": "double precision", "speed": "double precision"}
        built_in = {"player_id", "event_time", "event_type", "seq", "ingest_time", "properties"}
        wait_until(lambda: set(listed(session)) == built_in | set(real), "the removal of the junk")
        expect_equal({name: listed(session)[name] for name in real}, real, "the types")
        session.check(("SELECT count(item_0_0) FROM events", [(0,)]), ("SELECT count(*) FROM galoo.properties", [(3,)]))


def cells(binary):
    """No erasure is needed, and the family is small."""
    with running(binary, 1) as cluster:
        cluster.cli("game", "create", "g", "--shards", "2")
        cluster.cli("game", "alter", "g", "--history-retention", "1s")
        session, api = Session(cluster.nodes[0]), Api(cluster.nodes[0])
        tasks = {f"tasks:task-{number}": "done" for number in range(200)}
        api.call("POST", "players/ann/mutate", {"mutations": mutations("put", tasks | {"bag:gold": 1})})
        api.call("POST", "players/ann/mutate", {"mutations": [{"op": "delete_family", "family": "tasks"}]})
        wait_until(lambda: set(listed(session, "players")) == {"player_id", "gold"}, "the removal of the names")


if __name__ == "__main__":
    run_scenarios(junk, cells)
