"""Runs the ADBC driver for PostgreSQL, DuckDB's postgres extension and pgcli's completion against a node.

The argument is the port of the Postgres protocol. The game `clients` must have 100 events of type `buy`. The packages
are in `.ci/requirements/pgtools.txt`.
"""

import decimal
import importlib.resources
import sys

import adbc_driver_postgresql.dbapi as adbc
import duckdb
import psycopg
from pgcli.completion_refresher import CompletionRefresher
from pgcli.pgcompleter import PGCompleter
from pgcli.pgexecute import PGExecute
from prompt_toolkit.document import Document

PORT = int(sys.argv[1])
URL = f"postgresql://galoo@127.0.0.1:{PORT}/clients"
PRICE = "12345678901234567890.12"


def check_adbc():
    with adbc.connect(URL) as connection, connection.cursor() as cursor:
        cursor.execute("SELECT count(*) FROM events WHERE event_type = $1", ("buy",))
        assert cursor.fetchall() == [(100,)]
        cursor.execute("SELECT * FROM items")
        items = cursor.fetch_arrow_table()
        assert items.select(["price", "ids"]).to_pylist() == [{"price": PRICE, "ids": [7, 8]}], items
        assert connection.adbc_get_table_schema("items").field("ids").type == items.schema.field("ids").type

        [catalog] = (
            connection.adbc_get_objects(catalog_filter="clients", db_schema_filter="public").read_all().to_pylist()
        )
        tables = {table["table_name"]: table for table in catalog["catalog_db_schemas"][0]["db_schema_tables"]}
        assert "price" in [column["column_name"] for column in tables["events"]["table_columns"]], tables
        keys = {key["constraint_type"]: key["constraint_column_names"] for key in tables["items"]["table_constraints"]}
        assert keys == {"PRIMARY KEY": ["sku"], "UNIQUE": ["name"]}, keys


def check_duckdb():
    package = importlib.resources.files("duckdb_extension_postgres_scanner")
    [extension] = package.glob("**/*.duckdb_extension")
    connection = duckdb.connect()
    connection.execute(f"LOAD '{extension}'")
    connection.execute(f"ATTACH '{URL}' AS game (TYPE postgres, READ_ONLY)")
    assert connection.execute("SELECT count(*) FROM game.events WHERE event_type = 'buy'").fetchall() == [(100,)]
    row = connection.execute("SELECT price, ids, details, lifetime::text FROM game.items").fetchone()
    assert row == (decimal.Decimal(PRICE), [7, 8], '{"rare": true}', "1 day"), row
    scanned = connection.execute("SELECT * FROM postgres_query('game', 'SELECT sku FROM items')").fetchall()
    assert scanned == [("sword",)], scanned


def check_pgcli():
    executor = PGExecute("clients", "galoo", "", "127.0.0.1", PORT, None)
    completer = PGCompleter(smart_completion=True)
    # pgcli runs these in a thread, where an error only leaves the completions empty.
    for refresh in CompletionRefresher.refreshers.values():
        refresh(completer, executor)
    for text, expected in [
        ("SELECT * FROM eve", "events"),
        ("SELECT * FROM galoo.sha", "shards"),
        ("SELECT * FROM items WHERE pri", "price"),
        # pgcli's own parser takes a bare `events` for a keyword.
        ("SELECT * FROM public.events WHERE pri", "price"),
    ]:
        offered = [completion.text for completion in completer.get_completions(Document(text), None)]
        assert expected in offered, (text, offered)


with psycopg.connect(URL, autocommit=True) as setup:
    setup.execute("""CREATE TABLE items (sku text PRIMARY KEY, name text UNIQUE, price numeric(30, 2), ids bigint[],
        details jsonb, lifetime interval)""")
    setup.execute(f"""INSERT INTO items VALUES ('sword', 'Sword', {PRICE}, '{{7,8}}', '{{"rare": true}}', '1 day')""")
check_adbc()
check_duckdb()
check_pgcli()
