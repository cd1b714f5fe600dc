"""Entities and the columns of `players` on real nodes. Usage: run.py GALOO SCENARIO ..."""

from galoo_nodes import expect, expect_equal, run_scenarios, running, wait_until
from galoo_nodes.backups import restore_copy, schedule, wait_for_archived_time
from galoo_nodes.faults import outage
from galoo_nodes.http_api import Api, mutations
from galoo_nodes.sql import Session

PURCHASES = """INSERT INTO events (player_id, event_type, item, price) VALUES
    ('ann', 'purchase', 'gem', 5), ('bob', 'purchase', 'gem', 5), ('guild:1', 'purchase', 'gem', 100),
    ('match:1', 'purchase', 'gem', 1000)"""
METRICS = "CREATE GAME METRICS WITH (price = 'price', item = 'item', funnel = 'purchase')"
# More than `SELECT *` lists.
MAILS = 10_500
COLUMNS = "SELECT column_name FROM information_schema.columns WHERE table_name = '{}' ORDER BY ordinal_position"


def put(node, row, cells):
    Api(node).call("POST", f"players/{row}/mutate", {"mutations": mutations("put", cells)})


def fill(cluster):
    """Creates a game whose guild and match exist, and have been counted, before their kinds are declared."""
    node = cluster.nodes[0]
    cluster.cli("game", "create", "g", "--shards", "4", "--groups", "4")
    writes = [
        {"player_id": "guild:1", "mutations": mutations("put", {"info:level": 3, "info:motto": "hi"})},
        {"player_id": "ann", "mutations": mutations("put", {"stats:level": 7})},
    ]
    Api(node).call("POST", "transactions", {"writes": writes})
    put(node, "bob", {"stats:level": 9})
    put(node, "match:1", {"stats:level": "desert"})
    session = Session(node)
    session.check((PURCHASES, "INSERT 0 4"), (METRICS, "CREATE GAME METRICS"))
    cluster.cli("compact", "--game", "g")
    session.check(("SELECT count(*) FROM players", [(4,)]), ("SELECT players FROM daily_players", [(4,)]))
    return session


def check_separated(session):
    session.check(
        ("SELECT * FROM players ORDER BY 1", [("ann", 7), ("bob", 9)]),
        ("SELECT * FROM guilds", [("guild:1", 3, "hi")]),
        ("SELECT level FROM match WHERE player_id = 'match:1'", [("desert",)]),
        (COLUMNS.format("guilds"), [("player_id",), ("level",), ("motto",)]),
        ("SELECT name, prefix FROM galoo.entity_kinds", [("guilds", "guild:"), ("match", "match:")]),
        ("SELECT count(DISTINCT player_id) FROM events", [(4,)]),
        ("SELECT players FROM daily_players", [(2,)]),
        ("SELECT players FROM funnel", [(2,)]),
        ("SELECT count(*) FROM sessions", [(2,)]),
        ("SELECT payers, revenue FROM daily_revenue", [(2, 10)]),
        ("SELECT purchases, buyers FROM item_sales", [(2, 2)]),
        ("SELECT revenue FROM item_revenue", [(10,)]),
    )


def kinds(binary):
    with running(binary, 1) as cluster:
        node = cluster.nodes[0]
        session = fill(cluster)
        guilds = {"name": "guilds", "prefix": "guild:"}
        expect_equal(Api(node).send("POST", "entity-kinds", guilds).json(), guilds | {"created": True}, "a declaration")
        repeated = cluster.cli("entity-kind", "declare", "g", "guilds", "--prefix", "guild:")
        expect_equal(repeated, guilds | {"created": False}, "a repeated declaration")
        session.check(("CREATE ENTITY KIND match", "CREATE ENTITY KIND"))
        check_separated(session)
        expect_equal(
            Api(node).send("GET", "entity-kinds").json()["kinds"], cluster.cli("entity-kind", "list", "g"), "kinds"
        )

        # The stored rollups follow both declarations.
        def stored_revenue():
            plan = " ".join(text for row in session.run("EXPLAIN SELECT revenue FROM item_revenue") for text in row)
            return ", 0 unmaterialized events" in plan

        wait_until(stored_revenue, "the rebuild of the rollup")
        check_separated(session)
        cluster.cli("rollup", "verify", "--game", "g", "item_amounts")

        error = Api(node).send("POST", "players/device/alias", {"to": "guild:1"}).json()["error"]
        expect(error["code"] == "alias_refused" and "entity" in error["message"], f"an alias of a guild: {error}")
        session.check(
            ("CREATE ENTITY KIND match", "42710"),
            ("CREATE ENTITY KIND IF NOT EXISTS match", "CREATE ENTITY KIND"),
            ("CREATE ENTITY KIND IF NOT EXISTS clans PREFIX 'guild:'", "42710"),
            ("CREATE ENTITY KIND sessions", "42710"),
            ("CREATE ENTITY KIND clans PREFIX 'clan'", "22023"),
            ("CREATE TABLE guilds (n int)", "42P07"),
            ("CREATE VIEW top_guilds AS SELECT player_id FROM guilds WHERE level > 1", "CREATE VIEW"),
            ("DROP ENTITY KIND guilds", "2BP01"),
            ("DROP ENTITY KIND missing", "42704"),
        )

        cluster.cli("forget", "--game", "g", "guild:1")
        session.check(("SELECT count(*) FROM top_guilds", [(0,)]))
        expect_equal(Api(node).send("DELETE", "entity-kinds/match").json(), {"dropped": True}, "a drop")
        session.check(
            ("SELECT count(*) FROM players", [(3,)]),
            ("SELECT players FROM daily_players", [(3,)]),
            ("SELECT * FROM match", "42P01"),
        )


def send_mails(node):
    for first in range(0, MAILS, 500):
        put(node, f"p{first}", {f"mail:m{number}": number for number in range(first, first + 500)})


def check_mails(session):
    session.check(
        ("SELECT level FROM players WHERE player_id = 'ann'", [(7,)]),
        ("SELECT player_id, m1234 FROM players WHERE m1234 IS NOT NULL", [("p1000", 1234)]),
        ("SELECT count(*) FROM state WHERE family = 'mail'", [(MAILS,)]),
        ("SELECT * FROM players WHERE player_id = 'ann'", [("ann", 7)]),
    )
    expect(any('"mail"' in warning for warning in session.warnings), f"the warnings: {session.warnings}")


def columns(binary):
    with running(binary, 1) as cluster:
        node = cluster.nodes[0]
        cluster.cli("game", "create", "g", "--shards", "4")
        put(node, "ann", {"stats:level": 7})
        send_mails(node)
        session = Session(node)
        check_mails(session)
        session.check((COLUMNS.format("players"), [("player_id",), ("level",)]))

        def prepared():
            query = "SELECT level, m7 FROM players WHERE player_id IN (%s, %s) ORDER BY player_id"
            return session.connection.execute(query, ("ann", "p0"), prepare=True).fetchall()

        expect_equal(prepared(), [(7, None), (None, 7)], "a prepared statement")
        put(node, "ann", {"guild:level": 2, "guild:m7": 1})
        for _ in range(2):
            expect_equal(prepared(), [(7, None), (None, 7)], "a prepared statement after a write to another family")
        both = """SELECT "stats:level", "guild:level", "guild:m7" FROM players WHERE player_id = 'ann'"""
        session.check((both, [(7, 2, 1)]))


def faults(binary):
    """With four nodes, each lacks a replica of some shard."""
    with running(binary, 4) as cluster:
        fill(cluster)
        cluster.cli("entity-kind", "declare", "g", "guilds", "--prefix", "guild:")
        with outage(cluster, cluster.nodes[3], split=cluster.shards("g")[:2], compare="g"):
            cluster.cli("entity-kind", "declare", "g", "match")
        for node in cluster.nodes:
            # The listing waits until the node knows both kinds.
            cluster.cli("entity-kind", "list", "g", node=node)
            check_separated(Session(node))

        repository = schedule(cluster)
        now_ms = wait_for_archived_time(cluster, repository)
        restore_copy(cluster, repository, now_ms)
        check_separated(Session(cluster.nodes[0], "copy"))

        send_mails(cluster.nodes[0])
        for node in cluster.nodes:
            check_mails(Session(node))


if __name__ == "__main__":
    run_scenarios(kinds, columns, faults)
