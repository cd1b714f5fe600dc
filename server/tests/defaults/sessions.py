"""A session honours a statement or refuses it. Usage: sessions.py GALOO SCENARIO ..."""

import contextlib

from galoo_nodes import Cluster, run_scenarios
from galoo_nodes.sql import Session

BEGIN = ("BEGIN", "BEGIN")
ROLLBACK = ("ROLLBACK", "ROLLBACK")
UNCHANGED = ("SELECT id, owner FROM items", [(1, None)])


@contextlib.contextmanager
def shop(binary):
    """Yields a session of a game with one event and one unsold item."""
    with Cluster(binary, 1, is_standalone=True) as cluster:
        cluster.form()
        cluster.cli("game", "create", "g", "--shards", "2")
        session = Session(cluster.nodes[0])
        session.check(
            ("INSERT INTO events (player_id, event_type) VALUES ('ann', 'login')", "INSERT 0 1"),
            ("CREATE TABLE items (id int, owner text)", "CREATE TABLE"),
            ("INSERT INTO items VALUES (1, NULL)", "INSERT 0 1"),
        )
        yield session


def rollbacks(binary):
    with shop(binary) as session:
        session.check(("BEGIN INSERT INTO items VALUES (2, 'kim'); COMMIT", "42601"), UNCHANGED)
        session.check(BEGIN, ("COMMIT AND CHAIN", "COMMIT"), ("DELETE FROM items", "DELETE 1"), ROLLBACK, UNCHANGED)

        days = "SELECT time_bucket('1 day', event_time) AS day, count(*) AS n FROM events GROUP BY 1"
        session.check(
            (f"CREATE ROLLUP days AS {days}", "CREATE ROLLUP"),
            ("CREATE GAME METRICS", "CREATE GAME METRICS"),
            ("CREATE TOPIC 'g.in'", "CREATE TOPIC"),
            ("CREATE TOPIC 'g.out'", "CREATE TOPIC"),
            ("CREATE SOURCE feed FROM TOPIC 'g.in' WITH (player = 'user')", "CREATE SOURCE"),
            ("CREATE SINK copy TO TOPIC 'g.out'", "CREATE SINK"),
        )
        for tag, name in [
            ("DROP ROLLUP", "days"),
            ("DROP GAME METRICS", ""),
            ("DROP SOURCE", "feed"),
            ("DROP SINK", "copy"),
            ("DROP TOPIC", "'g.in'"),
        ]:
            # The second statement would fail if the first had had an effect.
            session.check(BEGIN, (f"{tag} {name}", "25001"), ROLLBACK, (f"{tag} {name}", tag))


def guarantees(binary):
    with shop(binary) as session:
        for query in [
            "SELECT id FROM items FOR UPDATE",
            "SELECT id FROM items WHERE owner IS NULL FOR SHARE",
            "WITH free AS (SELECT id FROM items FOR UPDATE SKIP LOCKED) SELECT id FROM free",
        ]:
            session.check((query, [(1,)]), BEGIN, (query, "0A000"), ROLLBACK)
        prefix = "SELECT substring('abc' FROM 1 FOR share) FROM (SELECT 2 AS share) AS t"
        session.check(BEGIN, (prefix, [("ab",)]), ROLLBACK)

        serializable = ("BEGIN ISOLATION LEVEL SERIALIZABLE", "BEGIN")
        for write in [
            "UPDATE items SET owner = 'ann'",
            "INSERT INTO items VALUES (2, 'kim')",
            "INSERT INTO events (player_id, event_type) VALUES ('kim', 'login')",
            "DELETE FROM events WHERE player_id = 'ann'",
        ]:
            session.check(serializable, UNCHANGED, (write, "0A000"), ROLLBACK)

        session.check(
            ("SET ROLE analyst", "0A000"),
            ("SET LOCAL ROLE TO 'analyst'", "0A000"),
            ("SET SESSION AUTHORIZATION analyst", "0A000"),
            ("SELECT set_config('role', 'analyst', false)", "0A000"),
            ("SET ROLE galoo", "SET"),
            ("SET ROLE NONE", "SET"),
            ("SET SESSION AUTHORIZATION DEFAULT", "SET"),
            ("SET DateStyle = DMY", "22023"),
            ("SET bytea_output = escape", "22023"),
            ("SET transform_null_equals = on", "22023"),
            ("SET DateStyle = ISO", "SET"),
        )


def folded_names(binary):
    with shop(binary) as session:
        days = "SELECT time_bucket('1 day', event_time) AS day, count(*) AS Выручка FROM events GROUP BY 1"
        session.check(
            (f"CREATE ROLLUP days AS {days}", "CREATE ROLLUP"),
            ("ALTER ROLLUP days ADD count(player_id) AS ÉTÉ", "ALTER ROLLUP"),
            (f"CREATE VIEW plain AS {days}", "CREATE VIEW"),
            ("CREATE VIEW listed (Выручка, выручка) AS SELECT 1, 2", "CREATE VIEW"),
            ('SELECT Выручка, "ÉtÉ" FROM days', [(1, 1)]),
            ("SELECT Выручка FROM plain", [(1,)]),
            ("SELECT выручка, Выручка FROM listed", [(2, 1)]),
            ("SELECT Ö FROM (VALUES (1, 2)) AS t (ö, Ö)", [(2,)]),
        )


def nested_rows(binary):
    with shop(binary) as session:
        session.check(
            ("SELECT array_agg(ROW(id, 'a b', owner)) FROM items", [(['(1,"a b",)'],)]),
            ("SELECT array_agg(ROW(id, 2)) FROM items WHERE id = 2", [(None,)]),
            ("SELECT ROW(1, ROW(2, 3))", [('(1,"(2,3)")',)]),
        )


def search_path(binary):
    with shop(binary) as session:
        session.check(
            ("SET search_path = dev", "SET"),
            # Neither statement may reach `public`.
            ("CREATE TABLE made (id int)", "3F000"),
            ("DROP TABLE IF EXISTS items", "DROP TABLE"),
            ("CREATE SCHEMA dev", "CREATE SCHEMA"),
            ("DELETE FROM items", "42P01"),
            UNCHANGED,
            ("INSERT INTO events (player_id, event_type) VALUES ('kim', 'login')", "INSERT 0 1"),
            ("CREATE TABLE items AS SELECT id + 1 AS id, owner FROM items", "SELECT 1"),
            ("UPDATE items SET owner = (SELECT max(id)::text FROM items)", "UPDATE 1"),
            ("CREATE VIEW owned AS SELECT owner FROM items", "CREATE VIEW"),
            ("SELECT items.id, owner FROM items", [(2, "2")]),
            ("WITH items AS (SELECT 7 AS id) SELECT id FROM items", [(7,)]),
            ("SELECT current_schema()", [("dev",)]),
            ("SELECT count(*) FROM pg_class WHERE relname = 'items' AND pg_table_is_visible(oid)", [(1,)]),
            ("PREPARE first AS SELECT id FROM items", "PREPARE"),
            ("SET search_path = public, dev", "SET"),
            ("EXECUTE first", [(1,)]),
            ("SELECT owner FROM owned", [("2",)]),
            ("DROP VIEW owned", "DROP VIEW"),
            ("SET search_path = dev, public", "SET"),
            BEGIN,
            ("DROP TABLE items", "DROP TABLE"),
            UNCHANGED,
            ROLLBACK,
            ("CREATE TEMP TABLE items AS SELECT 3 AS id", "SELECT 1"),
            ("EXECUTE first", [(3,)]),
            ("DROP TABLE items", "DROP TABLE"),
            BEGIN,
            ("SAVEPOINT early", "SAVEPOINT"),
            ("SET search_path = public", "SET"),
            ("ROLLBACK TO early", "ROLLBACK"),
            ("SELECT id FROM items", [(2,)]),
            ROLLBACK,
            ("SET search_path = dev, pg_temp", "0A000"),
            ("CREATE TABLE dev.events (n int)", "CREATE TABLE"),
            ("CREATE ROLLUP r AS SELECT time_bucket('1 day', event_time), count(*) FROM events GROUP BY 1", "42702"),
            ("TRUNCATE items", "TRUNCATE TABLE"),
            ("RESET search_path", "RESET"),
            UNCHANGED,
            ("SELECT count(*) FROM dev.items", [(0,)]),
        )


def clauses(binary):
    """No clause of a write reaches another part of the query that the write stands for."""
    with shop(binary) as session:
        session.check(
            ("DELETE FROM items USING events LIMIT 0", "42601"),
            ("SELECT -2^2, ~1+1, @ -3+1, |/16+9, 2 * -3 + 1, -2::int * 3", [(4.0, -3, 2, 5.0, -5, -6)]),
            ("CREATE VIEW signs AS SELECT - -1 AS a, ~ -2 + 1 AS b, N'a''''b' AS c, '\n4 AS a --' AS d", "CREATE VIEW"),
            ("SELECT * FROM signs", [(1, 0, "a''b", "\n4 AS a --")]),
            ("CREATE VIEW powers AS SELECT -2^2 AS a, ~1+1 AS b", "CREATE VIEW"),
            ("SELECT * FROM powers", [(4.0, -3)]),
            ("CREATE TABLE defaults (id int, n int DEFAULT ~1+1)", "CREATE TABLE"),
            ("INSERT INTO defaults (id) VALUES (1)", "INSERT 0 1"),
            ("SELECT n FROM defaults", [(-3,)]),
            ('CREATE VIEW quotes AS SELECT 1 AS "a""""b"', "0A000"),
            *[(f"INSERT INTO items SELECT {number}", "0A000") for number in ["0b11", "0o17", "0x10"]],
            ('SELECT t.user FROM (SELECT 5 AS "user") t', [(5,)]),
            ("UPDATE items SET owner = 'kim' FROM events UNION SELECT 1, 'x'", "42601"),
            UNCHANGED,
            ("WITH a AS (SELECT 2 AS id) INSERT INTO items WITH b AS (SELECT id FROM a) SELECT * FROM b", "INSERT 0 1"),
            ("SELECT id FROM items ORDER BY id", [(1,), (2,)]),
            ('COPY (SELECT event_time AS "{}" FROM events) TO \'braces\' (PARTITION_BY "{}")', "COPY 1"),
        )


if __name__ == "__main__":
    run_scenarios(rollbacks, guarantees, folded_names, nested_rows, search_path, clauses)
