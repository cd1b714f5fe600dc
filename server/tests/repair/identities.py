"""An erasure reaches every id and table of a player, and no other player. Usage: identities.py GALOO SCENARIO ..."""

from galoo_nodes import expect_equal, run_scenarios, running
from galoo_nodes.http_api import Api
from galoo_nodes.sql import Session

PLAYERS = "SELECT player_id, count(*) FROM events GROUP BY 1 ORDER BY 1"


def send(cluster, *players):
    events = [{"player_id": player, "event_type": "login", "properties": {"mail": player}} for player in players]
    Api(cluster.nodes[0]).call("POST", "events", events)


def many_aliases(binary):
    with running(binary, 1) as cluster:
        cluster.cli("game", "create", "g", "--shards", "2")
        session, api = Session(cluster.nodes[0]), Api(cluster.nodes[0])
        windows = [f"window-{number}" for number in range(103)]
        send(cluster, "bob", *windows)
        for window in windows:
            api.call("POST", f"players/{window}/alias", {"to": "ann"})
        session.check((PLAYERS, [("ann", 103), ("bob", 1)]))
        expect_equal(len(cluster.cli("forget", "--game", "g", "ann")["merged_ids"]), 103, "the erased ids")
        session.check((PLAYERS, [("bob", 1)]))


def restored_aliases(binary):
    """The backup has aliases that were wrong. Either id of such a pair is erased after its removal."""
    with running(binary, 1) as cluster:
        cluster.cli("game", "create", "g", "--shards", "4")
        pairs = {"guest": "ann", "phone": "ann", "visitor": "bob", "tablet": "cat"}
        send(cluster, "ann", "bob", "cat", "guest", "visitor", *pairs)
        for alias, player in pairs.items():
            cluster.cli("alias", "--game", "g", alias, player)
        cluster.cli("put", "--game", "g", "ann", "bag:gold", "5")
        repository = str(cluster.scratch / "repository")
        backup = str(cluster.cli("backup", "create", "--to", repository)["id"])
        for alias, erased in (("guest", "guest"), ("visitor", "bob")):
            cluster.cli("alias", "--game", "g", "--remove", alias)
            cluster.cli("forget", "--game", "g", erased)
        cluster.cli("forget", "--game", "g", "cat")

        cluster.cli("backup", "restore", "--from", repository, "--backup", backup, "--game", "g", "--as", "copy")
        for game in ("g", "copy"):
            Session(cluster.nodes[0], game).check(
                (PLAYERS, [("ann", 2), ("visitor", 2)]),
                ("SELECT mail FROM events WHERE player_id = 'ann' ORDER BY 1", [("ann",), ("phone",)]),
                ("SELECT player_id, gold FROM players", [("ann", 5)]),
            )
            cluster.cli("put", "--game", game, "visitor", "bag:gold", "1")
            expect_equal(cluster.cli("forget", "--game", game, "ann")["merged_ids"], ["phone"], f"her ids in {game}")


def tables(binary):
    with running(binary, 1) as cluster:
        cluster.cli("game", "create", "g", "--shards", "2")
        send(cluster, "ann", "bob")
        session = Session(cluster.nodes[0])
        query = "SELECT player_id, max(mail) AS mail FROM events GROUP BY 1"
        session.check(
            (f"CREATE TABLE contacts AS {query}", "SELECT 2"),
            ("SELECT * INTO everything FROM contacts", "SELECT 2"),
            ("CREATE TABLE notes (note text, player_id varchar(64))", "CREATE TABLE"),
            ("INSERT INTO notes VALUES ('a', 'ann'), ('b', 'bob'), ('c', NULL)", "INSERT 0 3"),
            ("CREATE UNIQUE INDEX ON contacts (mail)", "0A000"),
            (f"CREATE TABLE unerased WITH (player_column = '') AS {query}", "SELECT 2"),
            ("CREATE UNIQUE INDEX ON unerased (mail)", "CREATE INDEX"),
            ("CREATE TABLE numbered (player_id bigint)", "CREATE TABLE"),
            ("SET galoo.player_column = ''", "SET"),
            (f"CREATE TABLE unset AS {query}", "SELECT 2"),
        )
        receipt = cluster.cli("forget", "--game", "g", "ann")["places"]
        listed = {entry["place"]: entry["incomplete"] for entry in receipt if entry["place"].startswith("table")}
        erased = dict.fromkeys(["table contacts", "table everything", "table notes", "table numbered"], False)
        expect_equal(listed, erased | {"table unerased": True, "table unset": True}, "the tables in the receipt")
        session.check(
            ("SELECT * FROM contacts UNION ALL SELECT * FROM everything", [("bob", "bob")] * 2),
            ("SELECT note FROM notes ORDER BY 1", [("b",), ("c",)]),
        )


if __name__ == "__main__":
    run_scenarios(many_aliases, restored_aliases, tables)
