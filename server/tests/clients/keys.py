"""Checks that psql, SQLAlchemy and the statements of other tools see keys, indexes and column types.

The argument is the port of the Postgres protocol. The game `clients` must have events with a `price`. The statements
of ADBC, DuckDB and pgcli are reduced to the parts that need support; `tools.py` runs the tools themselves.
"""

import pathlib
import subprocess
import sys

import psycopg
import sqlalchemy

URL = f"postgresql://galoo@127.0.0.1:{sys.argv[1]}/clients"

DEFINITIONS = [
    """CREATE TABLE items (shop int, sku text, name text UNIQUE, price numeric(30, 2), ids bigint[], details jsonb,
        CONSTRAINT item_id PRIMARY KEY (sku, shop))""",
    "CREATE UNIQUE INDEX by_price ON items (price)",
    "CREATE INDEX ON events (price)",
    'CREATE UNIQUE INDEX by_name ON players (lower("profile:name"))',
    "CREATE INDEX by_rarity ON state ((value ->> 'rarity')) WHERE family = 'inventory'",
]

# The rows that each query returns.
QUERIES = {
    # JDBC's getPrimaryKeys.
    """SELECT attname, key_seq FROM (
        SELECT a.attname, a.attnum, (information_schema._pg_expandarray(i.indkey)).n AS key_seq,
            information_schema._pg_expandarray(i.indkey) AS keys
        FROM pg_catalog.pg_attribute a JOIN pg_catalog.pg_index i ON a.attrelid = i.indrelid
        WHERE i.indisprimary AND i.indrelid = 'items'::regclass) result
    WHERE attnum = (result.keys).x ORDER BY key_seq""": [("sku", 1), ("shop", 2)],
    """SELECT indrelid::regclass::text, indkey, i.indkey[0] FROM pg_index i
    WHERE indexrelid = 'item_id'::regclass""": [("items", "2 1", 2)],
    """SELECT constraint_type, column_name FROM information_schema.table_constraints
    JOIN information_schema.key_column_usage k USING (constraint_name)
    WHERE k.table_name = 'items' ORDER BY 1, ordinal_position""": [
        ("PRIMARY KEY", "sku"),
        ("PRIMARY KEY", "shop"),
        ("UNIQUE", "name"),
    ],
    "SELECT indexdef FROM pg_indexes WHERE tablename = 'events'": [
        ("CREATE INDEX events_price_idx ON public.events USING btree (price)",)
    ],
    "SELECT count(*) FROM pg_tables WHERE tablename = 'item_id'": [(0,)],
    # ADBC loads the types that have a binary format.
    """SELECT typname FROM pg_catalog.pg_type
    WHERE (typreceive != 0 OR typsend != 0) AND typname IN ('aclitem', 'int8')""": [("int8",)],
    # DuckDB scans ranges of ctid if a table has pages.
    "SELECT max(relpages) FROM pg_class": [(0,)],
    # pgcli lists the signatures of functions.
    """SELECT COALESCE(proallargtypes::regtype[], proargtypes::regtype[])::text[], prorettype::regtype::text
    FROM pg_proc WHERE proname IN ('json_each', 'left') ORDER BY proname""": [
        (["json", "text", "json"], "record"),
        (["text", "integer"], "text"),
    ],
}


def check_psql():
    described = {
        "items": [
            '"item_id" PRIMARY KEY, btree (sku, shop)',
            '"items_name_key" UNIQUE CONSTRAINT, btree (name)',
            '"by_price" UNIQUE, btree (price)',
            "numeric(30,2)",
            "bigint[]",
            "jsonb",
        ],
        "players": ['"players_pkey" PRIMARY KEY, btree (player_id)', '"by_name" UNIQUE, btree (lower("profile:name"))'],
        "state": ["\"by_rarity\" btree ((value ->> 'rarity')) WHERE family = 'inventory'"],
        "item_id": ['primary key, btree, for table "public.items"'],
    }
    for relation, lines in described.items():
        done = subprocess.run(["psql", "-X", URL, "-c", rf"\d {relation}"], capture_output=True, text=True)
        assert all(line in done.stdout for line in lines), done.stdout + done.stderr


def check_sqlalchemy():
    inspector = sqlalchemy.inspect(sqlalchemy.create_engine(URL.replace("postgresql", "postgresql+psycopg")))
    key = inspector.get_pk_constraint("items")
    assert (key["name"], key["constrained_columns"]) == ("item_id", ["sku", "shop"]), key
    unique = [(key["name"], key["column_names"]) for key in inspector.get_unique_constraints("items")]
    assert unique == [("items_name_key", ["name"])], unique
    indexes = [(index["name"], index["column_names"], index["unique"]) for index in inspector.get_indexes("items")]
    assert indexes == [("by_price", ["price"], True), ("items_name_key", ["name"], True)], indexes
    [by_rarity] = inspector.get_indexes("state")
    assert by_rarity["expressions"] == ["(value ->> 'rarity')"] and not by_rarity["unique"], by_rarity
    assert by_rarity["dialect_options"]["postgresql_where"] == "family = 'inventory'", by_rarity


def check_grafana(connection):
    statements = (pathlib.Path(__file__).parent / "grafana.sql").read_text().split(";\n")

    def first_column(comment):
        [query] = [statement for statement in statements if f"-- {comment}\n" in statement]
        return [row[0] for row in connection.execute(query)]

    columns = first_column("columns of a table")
    assert "price" in columns and columns == first_column("columns of a table named with its schema"), columns
    # The user's name is also that of a schema, whose tables still need their qualifier.
    tables = first_column("list of tables")
    assert {"events", "galoo.jobs"} <= set(tables), tables


with psycopg.connect(URL, autocommit=True) as connection:
    for definition in DEFINITIONS:
        connection.execute(definition)
    for query, expected in QUERIES.items():
        rows = connection.execute(query).fetchall()
        assert rows == expected, f"{query}: {rows}"

    # ADBC and pgcli pass a list without a type.
    kinds = "SELECT relname FROM pg_class WHERE relkind = ANY(%s) AND relname LIKE 'item%%' ORDER BY 1"
    assert connection.execute(kinds, [["r", "v"]]).fetchall() == [("items",)]
    check_psql()
    check_sqlalchemy()
    check_grafana(connection)

    connection.execute("DROP INDEX by_name")
    assert connection.execute("SELECT count(*) FROM pg_class WHERE relname = 'by_name'").fetchone() == (0,)
