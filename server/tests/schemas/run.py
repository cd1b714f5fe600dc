"""Schemas, RENAME, CASCADE, comments and view definitions, as dbt uses them. Usage: run.py GALOO SCENARIO ...

`models`, `transactions` and `concurrent_renames` expect the same of Galoo as PostgreSQL does.
"""

import contextlib
from concurrent.futures import ThreadPoolExecutor

from galoo_nodes import expect, expect_equal, run_scenarios, running, wait_until
from galoo_nodes.backups import copy_game
from galoo_nodes.faults import outage
from galoo_nodes.sql import Session

RELATIONS = """SELECT tablename, 'table' FROM pg_tables WHERE schemaname ILIKE '{0}'
    UNION ALL SELECT viewname, 'view' FROM pg_views WHERE schemaname ILIKE '{0}' ORDER BY 1"""
DEPENDENCIES = """SELECT DISTINCT v.relname, n.nspname, t.relname FROM pg_class v
    JOIN pg_depend own ON own.refobjid = v.oid AND own.deptype = 'i' AND own.classid = 'pg_rewrite'::regclass
    JOIN pg_depend d ON d.objid = own.objid AND d.refobjid != own.refobjid AND d.refclassid = 'pg_class'::regclass
    JOIN pg_class t ON t.oid = d.refobjid JOIN pg_namespace n ON n.oid = t.relnamespace
    WHERE n.nspname IN ('public', 'marts') ORDER BY 1, 3, 2"""
COMMENTS = """SELECT c.relname, d.objsubid, d.description FROM pg_class c JOIN pg_description d ON d.objoid = c.oid
    JOIN pg_namespace n ON n.oid = c.relnamespace WHERE n.nspname = 'marts' ORDER BY 1, 2"""


def create_models(session):
    session.check(
        ('create schema if not exists "marts"', "CREATE SCHEMA"),
        ("CREATE TABLE marts.a AS SELECT 1 AS n", "SELECT 1"),
        ("CREATE TABLE a AS SELECT 10 AS n", "SELECT 1"),
        (
            """create view "g"."marts"."total" as (
                with a as (select * from "g"."marts"."a") select a.n + b.n as n from a, "g"."public"."a" as b)""",
            "CREATE VIEW",
        ),
        ("CREATE VIEW doubled AS SELECT 2 * marts.total.n AS n FROM marts.total", "CREATE VIEW"),
        ("COMMENT ON TABLE marts.a IS $doc$it's a$doc$", "COMMENT"),
        ('COMMENT ON COLUMN "g"."marts"."total".n IS \'the sum\'', "COMMENT"),
    )


def swap(session, schema, name, value):
    """Replaces a table as dbt does, up to the commit."""
    session.check(
        ("BEGIN", "BEGIN"),
        (f'create table "g"."{schema}"."{name}__dbt_tmp" as (select {value} as n)', "SELECT 1"),
        (f'alter table "g"."{schema}"."{name}" rename to "{name}__dbt_backup"', "ALTER TABLE"),
        (f'alter table "g"."{schema}"."{name}__dbt_tmp" rename to "{name}"', "ALTER TABLE"),
    )


def models(session, other):
    create_models(session)
    session.check(
        ("SELECT n FROM doubled", [(22,)]),
        (RELATIONS.format("marts"), [("a", "table"), ("total", "view")]),
        (DEPENDENCIES, [("doubled", "marts", "total"), ("total", "marts", "a"), ("total", "public", "a")]),
        (COMMENTS, [("a", 0, "it's a"), ("total", 1, "the sum")]),
        ("SELECT obj_description('marts.a'::regclass, 'pg_class')", [("it's a",)]),
        ("SELECT col_description('marts.total'::regclass, 1)", [("the sum",)]),
        ("SELECT pg_get_viewdef('doubled'::regclass) LIKE '%FROM marts.total;'", [(True,)]),
        ("SELECT view_definition LIKE '%total%' FROM information_schema.views WHERE table_name = 'doubled'", [(True,)]),
        ("CREATE SCHEMA marts", "42P06"),
        ("CREATE TABLE nowhere.t (n int)", "3F000"),
        ("CREATE VIEW nowhere.v AS SELECT 1 AS n", "3F000"),
        ("CREATE TEMP TABLE marts.t (n int)", "42P16"),
        ("ALTER TABLE marts.a RENAME TO total", "42P07"),
        ("ALTER VIEW marts.a RENAME TO b", "42809"),
        ("ALTER TABLE marts.missing RENAME TO b", "42P01"),
        ("ALTER TABLE IF EXISTS marts.missing RENAME TO b", "ALTER TABLE"),
        ("COMMENT ON COLUMN marts.total.missing IS 'x'", "42703"),
        ("DROP TABLE marts.a", "2BP01"),
        ("DROP VIEW marts.total", "2BP01"),
        ("DROP SCHEMA marts", "2BP01"),
    )

    # A table model. Views and comments follow the old table, and are dropped with it.
    swap(session, "marts", "a", 2)
    session.check(("SELECT a.n, doubled.n FROM marts.a, doubled", [(2, 22)]), ("COMMIT", "COMMIT"))
    other.check(
        ("SELECT a.n, doubled.n FROM marts.a, doubled", [(2, 22)]),
        (COMMENTS, [("a__dbt_backup", 0, "it's a"), ("total", 1, "the sum")]),
        ('drop table if exists "g"."marts"."a__dbt_backup" cascade', "DROP TABLE"),
        (RELATIONS.format("marts"), [("a", "table")]),
        (COMMENTS, []),
        ("SELECT n FROM doubled", "42P01"),
    )

    # Incremental models, with both strategies.
    session.check(
        ("BEGIN", "BEGIN"),
        ('create temporary table "a__dbt_tmp1" as (select n from "g"."marts"."a" union all select 3)', "SELECT 2"),
        ('delete from "g"."marts"."a" as D where (n) in (select distinct n from "a__dbt_tmp1" as S)', "DELETE 1"),
        ('insert into "g"."marts"."a" ("n") (select "n" from "a__dbt_tmp1")', "INSERT 0 2"),
        ('delete from "g"."marts"."a" using "a__dbt_tmp1" s where s.n + 1 = "g"."marts"."a".n', "DELETE 1"),
        ("COMMIT", "COMMIT"),
        ("ALTER TABLE a__dbt_tmp1 RENAME TO scratch", "ALTER TABLE"),
        ("SELECT marts.a.n, count(*) FROM marts.a, scratch GROUP BY 1", [(2, 2)]),
    )

    # A table model becomes a view model, and then a table model again.
    session.check(
        ("BEGIN", "BEGIN"),
        ("CREATE VIEW marts.a__dbt_tmp AS (SELECT 4 AS n)", "CREATE VIEW"),
        ("ALTER TABLE marts.a RENAME TO a__dbt_backup", "ALTER TABLE"),
        ("ALTER TABLE marts.a__dbt_tmp RENAME TO a", "ALTER TABLE"),
        ("COMMIT", "COMMIT"),
        ("DROP TABLE marts.a__dbt_backup CASCADE", "DROP TABLE"),
        ("CREATE VIEW above AS SELECT n FROM marts.a", "CREATE VIEW"),
    )
    swap(session, "marts", "a", 5)
    session.check(
        ("COMMIT", "COMMIT"),
        ("SELECT a.n, above.n FROM marts.a, above", [(5, 4)]),
        ('drop view if exists "g"."marts"."a__dbt_backup" cascade', "DROP VIEW"),
        ("SELECT n FROM above", "42P01"),
        ("CREATE VIEW marts.events AS SELECT n FROM marts.a", "CREATE VIEW"),
        ("CREATE VIEW above AS SELECT n FROM marts.events", "CREATE VIEW"),
        ("DROP SCHEMA IF EXISTS marts, nowhere CASCADE", "DROP SCHEMA"),
        ("SELECT n FROM above", "42P01"),
        ("SELECT count(*) FROM pg_namespace WHERE nspname = 'marts'", [(0,)]),
        ("DROP TABLE a", "DROP TABLE"),
    )


def transactions(session, other):
    create_models(session)
    session.check(
        ("BEGIN", "BEGIN"),
        ("CREATE SCHEMA draft", "CREATE SCHEMA"),
        ("CREATE TABLE draft.t AS SELECT 7 AS n", "SELECT 1"),
        ("CREATE VIEW draft.v AS SELECT n FROM draft.t", "CREATE VIEW"),
        ("SAVEPOINT before", "SAVEPOINT"),
        ("DROP VIEW draft.v, doubled", "DROP VIEW"),
        ("DROP SCHEMA marts CASCADE", "DROP SCHEMA"),
        ("ROLLBACK TO before", "ROLLBACK"),
        ("SELECT v.n, doubled.n FROM draft.v, doubled", [(7, 22)]),
        ("ALTER VIEW doubled RENAME TO twice", "ALTER VIEW"),
        ("SELECT n FROM twice", [(22,)]),
    )
    other.check(("SELECT n FROM draft.v", "42P01"))
    session.warnings.clear()
    session.check(
        ("ROLLBACK", "ROLLBACK"),
        ("SELECT n FROM doubled", [(22,)]),
        ("SELECT count(*) FROM pg_namespace WHERE nspname = 'draft'", [(0,)]),
    )
    expect_equal(session.warnings, [], "the warnings of the rollback")


def concurrent_renames(session, other):
    """Two transactions replace the two tables of one view, and both commit."""
    swap(session, "marts", "a", 2)
    swap(other, "public", "a", 20)
    session.check(("COMMIT", "COMMIT"))
    other.check(("COMMIT", "COMMIT"), ("SELECT n FROM doubled", [(22,)]))
    backups = [("total", "marts", "a__dbt_backup"), ("total", "public", "a__dbt_backup")]
    session.check((DEPENDENCIES, [("doubled", "marts", "total"), *backups]))


def readers_see_one_version(session, other):
    """A reader finds the table and the view during any number of swaps, in which the view follows its table."""

    def swap_repeatedly():
        for _ in range(10):
            session.check(
                ("BEGIN", "BEGIN"),
                ("ALTER TABLE marts.a RENAME TO spare", "ALTER TABLE"),
                ("ALTER TABLE marts.a__dbt_backup RENAME TO a", "ALTER TABLE"),
                ("ALTER TABLE marts.spare RENAME TO a__dbt_backup", "ALTER TABLE"),
                ("COMMIT", "COMMIT"),
            )

    with ThreadPoolExecutor() as threads:
        swaps = threads.submit(swap_repeatedly)
        while not swaps.done():
            rows = other.run("SELECT a.n, doubled.n FROM marts.a, doubled")
            expect(rows in ([(1, 22)], [(2, 22)]), f"a reader got {rows}")
        swaps.result()


def keys(session, other):
    session.check(
        ("CREATE SCHEMA shop", "CREATE SCHEMA"),
        ("CREATE TABLE shop.players (id int PRIMARY KEY, name text)", "CREATE TABLE"),
        ("CREATE UNIQUE INDEX ON shop.players (name)", "CREATE INDEX"),
    )
    other.check(
        (
            "SELECT indexdef FROM pg_indexes WHERE schemaname = 'shop' ORDER BY indexname",
            [
                ("CREATE UNIQUE INDEX players_name_idx ON shop.players USING btree (name)",),
                ("CREATE UNIQUE INDEX players_pkey ON shop.players USING btree (id)",),
            ],
        ),
        (
            "SELECT table_name, column_name FROM information_schema.key_column_usage WHERE table_schema = 'shop'",
            [("players", "id")],
        ),
        ("DROP SCHEMA shop CASCADE", "DROP SCHEMA"),
    )


def conflicts_and_reserved_names(session, other):
    # A snapshot keeps the names of its instant, but sees its own new view.
    other.check(("BEGIN ISOLATION LEVEL REPEATABLE READ", "BEGIN"), ("SELECT n FROM doubled", [(22,)]))
    session.check(("DROP TABLE a__dbt_backup CASCADE", "DROP TABLE"))
    other.check(
        ("SELECT n FROM doubled", [(22,)]),
        ("CREATE VIEW own AS SELECT 1 AS n", "CREATE VIEW"),
        ("SELECT n FROM own", [(1,)]),
        ("COMMIT", "COMMIT"),
    )

    # No lock makes the second transaction wait, so it fails at its commit.
    session.check(
        ("CREATE SCHEMA brief", "CREATE SCHEMA"), ("BEGIN", "BEGIN"), ("CREATE TABLE brief.t (n int)", "CREATE TABLE")
    )
    other.check(("DROP SCHEMA brief", "DROP SCHEMA"))
    session.check(("COMMIT", "40001"), ("BEGIN", "BEGIN"), ("ALTER TABLE a RENAME TO b", "ALTER TABLE"))
    other.check(("INSERT INTO a VALUES (30)", "INSERT 0 1"))
    session.check(
        ("COMMIT", "40001"),
        ("SELECT count(*) FROM a", [(2,)]),
        ("CREATE SCHEMA galoo", "42602"),
        ("DROP SCHEMA public CASCADE", "2BP01"),
        ("ALTER TABLE events RENAME TO old_events", "42809"),
        ("ALTER TABLE a RENAME TO players", "42P07"),
        ('CREATE TABLE "marts.x" (n int)', "42602"),
        ('CREATE TABLE "dotted.x" (n int)', "CREATE TABLE"),
        ("DROP TABLE dotted.x", "3F000"),
        ("CREATE SCHEMA dotted", "42P06"),
        ("ALTER TABLE a RENAME COLUMN n TO m", "0A000"),
    )


@contextlib.contextmanager
def game(binary, nodes):
    with running(binary, nodes) as cluster:
        cluster.cli("game", "create", "g", "--shards", "1")
        yield cluster


def statements(binary):
    with game(binary, 1) as cluster:
        session = Session(cluster.nodes[0])
        other = Session(cluster.nodes[0])
        for part in [models, transactions, concurrent_renames, readers_see_one_version, conflicts_and_reserved_names]:
            part(session, other)
        keys(session, other)


def faults(binary):
    with game(binary, 3) as cluster:
        session = Session(cluster.nodes[0])
        other = Session(cluster.nodes[1])
        for part in [models, transactions, concurrent_renames, readers_see_one_version]:
            part(session, other)

        with outage(cluster, cluster.nodes[2]):
            wait_until(lambda: session.run("CREATE SCHEMA IF NOT EXISTS empty") == "CREATE SCHEMA", "a new leader")
            session.check(("ALTER VIEW doubled RENAME TO twice", "ALTER VIEW"))

        # A copy under another name has the schemas and comments, and its views read its own tables.
        copy_game(cluster)
        for name in ["g", "copy"]:
            Session(cluster.nodes[2], name).check(
                ("SELECT n FROM twice", [(22,)]),
                (COMMENTS, [("a__dbt_backup", 0, "it's a"), ("total", 1, "the sum")]),
                ("CREATE SCHEMA empty", "42P06"),
                ("DROP SCHEMA marts CASCADE", "DROP SCHEMA"),
            )


if __name__ == "__main__":
    run_scenarios(statements, faults)
