"""Indexes on player state on real nodes. Usage: run.py GALOO SCENARIO ..."""

from galoo_nodes import expect, expect_equal, run_scenarios, running, wait_until
from galoo_nodes.backups import restore_copy, schedule, wait_for_archived_time
from galoo_nodes.faults import outage
from galoo_nodes.http_api import Api, is_unavailable, mutations
from galoo_nodes.sql import Session

PLAYERS = 30
NAMES = "CREATE UNIQUE INDEX IF NOT EXISTS names ON players (lower(name))"
LEVELS = {"columns": [{"family": "stats", "qualifier": "level"}]}
# Each filter, the index that serves it, and the numbers of its players.
FILTERS = [
    ("lower(name) = 'name7'", "names", [7]),
    ("name IN ('Name7', 'name8')", "names", [7]),
    ("level = 3", "levels", [3, 13, 23]),
    ("level > 7.5", "levels", [8, 9, 18, 19, 28, 29]),
    ("save->>'city' = 'c1' AND (save->>'rank')::int >= 20", "players_save_city_save_rank_idx", [22, 25, 28]),
    # A row without a rank has no entry.
    ("save->>'city' = 'c0' AND level < 1", "levels", [0]),
    ("save->>'city' = 'c0'", None, range(0, PLAYERS, 3)),
]


class Game(Api):
    """A game over HTTP. Every request of these scenarios is safe to repeat while a shard has no leader."""

    def __init__(self, node, name="g", key=None):
        super().__init__(node, name, key, retry_if=is_unavailable)

    def rename(self, player, name, status=200):
        return self.call(
            "POST", f"players/{player}/mutate", {"mutations": mutations("put", {"account:name": name})}, status
        )

    def find(self, index, **query):
        """Returns the ids on all pages of a query."""
        ids = []
        while True:
            page = self.call("POST", f"indexes/{index}/query", query)
            ids += [entry["player_id"] for entry in page["entries"]]
            if page["cursor"] is None:
                return ids
            query["cursor"] = page["cursor"]

    def check_filters(self, has_indexes, erased=()):
        for condition, index, numbers in FILTERS:
            query = f"SELECT player_id FROM players WHERE {condition}"
            expect_equal(sorted(self.sql(query)), sorted([f"p{n}"] for n in numbers if n not in erased), query)
            if has_indexes:
                plan = str(self.sql(f"EXPLAIN {query}"))
                expect(f", index {index}: " in plan if index else ", index " not in plan, f"{query}: {plan}")


def fill(cluster, game):
    cluster.cli("game", "create", "g", "--shards", "4", "--groups", "4")
    cluster.cli("entity-kind", "declare", "g", "guilds", "--prefix", "guild:")
    rows = {"guild:1": {"stats:level": 3, "offer:a": {"item": "axe", "price": 9}}}
    for n in range(PLAYERS):
        # Every second rank is a string, which a cast in SQL reads as a number.
        save = {"city": f"c{n % 3}"} | ({"rank": str(n) if n % 2 else n} if n else {})
        rows[f"p{n}"] = {"account:name": f"Name{n}", "stats:level": n % 10, "game:save": save}
    rows["p1"] |= {"offer:b": {"item": "axe", "price": 5}, "offer:c": {"item": "bow", "price": 1}}
    writes = [{"player_id": row, "mutations": mutations("put", cells)} for row, cells in rows.items()]
    game.call("POST", "transactions", {"writes": writes})


def declare(game):
    game.sql(NAMES)
    game.sql("CREATE INDEX IF NOT EXISTS ON players ((save->>'city'), (save->>'rank'))")
    wait_until(lambda: game.call("PUT", "indexes/levels", LEVELS)["ready"], "the index on levels")


def check_http(game):
    by_level = sorted((n % 10, f"p{n}") for n in range(PLAYERS))
    expect_equal(game.find("levels", gt=7, limit=4), [row for level, row in by_level if level > 7], "pages")
    expect_equal(game.find("levels", equals=[3.0], descending=True), ["p3", "p23", "p13", "guild:1"], "one level")
    expect_equal(game.find("names", prefix="NAME2", limit=5), ["p2", *(f"p2{n}" for n in range(10))], "a prefix")
    [entry] = game.call("POST", "indexes/names/query", {"equals": ["NAME7"], "families": ["stats"]})["entries"]
    cells = [cell for cell in game.call("GET", "players/p7")["cells"] if cell["family"] != "game"]
    expect_equal(entry, {"player_id": "p7", "qualifier": None, "cells": cells}, "an entry")

    error = game.rename("p8", "name7", 409)["error"]
    expect_equal((error["code"], error["unique_index"]), ("unique_violated", "names"), "a name that is taken")
    game.call("PUT", "indexes/levels", LEVELS | {"unique": True}, 409)
    game.call("POST", "indexes/missing/query", {}, 404)
    for query, cause in [
        ({"gt": 1, "gte": 1}, "gt and gte"),
        ({"gt": 1, "lt": "z"}, "different types"),
        ({"equals": [1, 2]}, "constrains 2 columns"),
        ({"equals": [None]}, "null"),
        ({"limit": 0}, "limit"),
        ({"cursor": "é"}, "cursor"),
    ]:
        message = game.call("POST", "indexes/levels/query", query, 400)["error"]["message"]
        expect(cause in message, f"{query}: {message}")


def check_cli(cluster, game, session):
    declared = cluster.cli("index", "declare", "g", "offers", "--column", "offer/item", "--column", "offer/price")
    columns = [{"family": "offer", "qualifier": None, "path": [member]} for member in ["item", "price"]]
    expect_equal((declared["columns"], declared["ready"]), (columns, True), "an index on each cell")
    expect_equal(cluster.cli("index", "list", "g"), game.call("GET", "indexes"), "the list")
    query = ["index", "query", "g", "offers", "--equals", "axe", "--gte", "5", "--limit", "1"]
    first = cluster.cli(*query)
    second = cluster.cli(*query, "--cursor", first["cursor"])
    found = [(entry["player_id"], entry["qualifier"]) for entry in first["entries"] + second["entries"]]
    expect_equal((found, second["cursor"]), ([("p1", "b"), ("guild:1", "a")], None), "two pages")
    expect_equal(cluster.cli("index", "drop", "g", "offers"), {"dropped": "offers"}, "a drop")

    # SQL can express the same definition.
    offers = "CREATE INDEX offers ON state ((value->>'item'), (value->>'price')) WHERE family = 'offer'"
    session.check((offers, "CREATE INDEX"))
    expect_equal(game.call("PUT", "indexes/offers", {"columns": columns}), declared, "the index from SQL")


def check_statements(session):
    listing = "SELECT name, target, keys, id_prefix FROM galoo.indexes WHERE name ~ '^(events|guilds)' ORDER BY 1"
    session.check(
        ("CREATE INDEX ON events (match_id)", "CREATE INDEX"),
        ('CREATE INDEX ON guilds ("info:motto")', "CREATE INDEX"),
        (
            listing,
            [
                ("events_match_id_idx", "events", "match_id", None),
                ("guilds_info_motto_idx", "state", "info:motto", "guild:"),
            ],
        ),
        ("CREATE INDEX ON events (match_id)", "42710"),
        ("CREATE INDEX levels ON players (level)", "42710"),
        ("CREATE INDEX IF NOT EXISTS levels ON players (name)", "CREATE INDEX"),
        ("CREATE INDEX by_match ON events (match_id)", "42602"),
        ("CREATE UNIQUE INDEX ON events (match_id)", "0A000"),
        ("CREATE INDEX ON players (missing)", "42703"),
        ("CREATE INDEX ON players (level) WHERE family = 'stats'", "0A000"),
        ("CREATE UNIQUE INDEX ON players (lower(name), level)", "0A000"),
        ("CREATE INDEX ON state (value)", "0A000"),
        ("BEGIN", "BEGIN"),
        ("DROP INDEX levels", "25001"),
        ("ROLLBACK", "ROLLBACK"),
        ("DROP INDEX events_match_id_idx", "DROP INDEX"),
        ("DROP INDEX guilds_info_motto_idx", "DROP INDEX"),
        ("DROP INDEX guilds_info_motto_idx", "42704"),
        ("DROP INDEX IF EXISTS guilds_info_motto_idx", "DROP INDEX"),
        (listing, []),
    )

    # A prepared statement must not retain the rows that the index found for an earlier execution.
    def with_level(level):
        query = "SELECT count(*) FROM players WHERE level = %s"
        return session.connection.execute(query, (level,), prepare=True).fetchone()[0]

    expect_equal([with_level(3), with_level(50)], [3, 0], "before a job")
    session.check(("UPDATE players SET level = 50 WHERE level = 3", "UPDATE 3"))
    expect_equal([with_level(3), with_level(50)], [0, 3], "after a job")


def interfaces(binary):
    with running(binary, 1) as cluster:
        game = Game(cluster.nodes[0])
        fill(cluster, game)
        session = Session(cluster.nodes[0])
        game.check_filters(has_indexes=False)

        # The index outlives the statement that its duplicates fail.
        game.rename("twin", "NAME0")
        state = "SELECT is_ready, duplicate FROM galoo.indexes"
        session.check((NAMES, "23505"), (NAMES, "23505"), (state, [(False, '"p0" and "twin"')]))
        error = game.call("POST", "indexes/names/query", {}, 400)["error"]
        expect_equal(error["code"], "failed_precondition", "a query during the build")
        game.rename("twin", "Twin")

        declare(game)
        game.check_filters(has_indexes=True)
        check_http(game)
        check_cli(cluster, game, session)
        check_statements(session)


def check_roles(cluster, operator):
    for scope, status in [("viewer", 403), ("backend", 200)]:
        game = Game(cluster.nodes[0], key=cluster.cli("key", "create", "--game", "g", "--scope", scope)["key"])
        expect_equal(game.find("names", equals=["name7"]), ["p7"], f"a lookup by a {scope}")
        game.call("PUT", "indexes/audited_http", LEVELS, status)
        game.call("DELETE", "indexes/audited_http", status=status)
        for statement in ["CREATE INDEX audited_sql ON players (level)", "DROP INDEX audited_sql"]:
            game.call("POST", "sql", {"query": statement}, status)

    query = "SELECT detail, action, outcome FROM galoo.audit_log WHERE detail LIKE 'audited%' ORDER BY 1, 2, 3"
    expected = [
        [f"audited_{protocol}", action, outcome]
        for protocol in ["http", "sql"]
        for action in ["create_index", "drop_index"]
        for outcome in ["denied", "ok"]
    ]
    wait_until(lambda: operator.sql(query) == expected, "the audit entries")


def faults(binary):
    """With four nodes, each lacks a replica of some shard."""
    with running(binary, 4, is_secure=True) as cluster:
        key = cluster.cli("key", "create", "--scope", "operator")["key"]
        game = Game(cluster.nodes[0], key=key)
        fill(cluster, game)
        game.check_filters(has_indexes=False)
        repository = schedule(cluster)

        # The indexes are built without one node, and a cursor outlives a split.
        with outage(cluster, cluster.nodes[3]):
            declare(game)
            game.check_filters(has_indexes=True)
        by_level = game.find("levels")
        cursor = game.call("POST", "indexes/levels/query", {"limit": 10})["cursor"]
        cluster.split(*cluster.shards("g")[:2])
        expect_equal(game.find("levels", cursor=cursor), by_level[10:], "the pages after a split")
        for node in cluster.nodes:
            Game(node, key=key).check_filters(has_indexes=True)
        check_http(game)
        check_roles(cluster, game)

        # An erasure frees a name, also in a copy from before it.
        restored_ms = wait_for_archived_time(cluster, repository)
        cluster.cli("forget", "--game", "g", "p13")
        restore_copy(cluster, repository, restored_ms)
        for name in ["g", "copy"]:
            game = Game(cluster.nodes[0], name, key)
            game.check_filters(has_indexes=True, erased=[13])
            expect_equal(game.find("names", equals=["name13"]), [], f"the erased name in {name}")
            game.rename("heir", "NAME13")
            game.rename("heir", "NAME14", 409)
            expect_equal(game.find("names", equals=["name13"]), ["heir"], f"the new holder in {name}")
        cluster.check_replicas("g")


if __name__ == "__main__":
    run_scenarios(interfaces, faults)
