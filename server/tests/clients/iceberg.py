"""Publishes a game's events as an Iceberg table, and compares both row by row: as pyiceberg reads it, and as Spark does.

Arguments: the port of the Postgres front, the table's folder, how many events it lacks, and the jar with which Spark reads Iceberg; without that
Spark is not asked.
"""

import datetime
import json
import os
import sys

import psycopg
from pyiceberg.table import StaticTable

port, folder, lacking, *jar = sys.argv[1:]


def compare(what, rows):
    """Rows may come in any order, and each has one event's number in its player's shard."""
    key = lambda row: (row["player_id"], row["seq"])
    found = sorted(rows, key=key)
    if found != expected:
        wrong = next((pair for pair in zip(found, expected) if pair[0] != pair[1]), "one has more")
        raise SystemExit(f"{what} finds {len(found)} rows and {len(expected)} are there: {wrong}")
    print(f"{what}: {len(found)} rows, {len(names)} columns")


with psycopg.connect(host="127.0.0.1", port=port, dbname="lake", user="galoo", autocommit=True) as galoo:
    added = [galoo.execute("COPY events TO 'lake' (FORMAT iceberg)").rowcount for _ in range(2)]
    assert added == [int(lacking), 0], f"{added} events were added, not {lacking}"
    answer = galoo.execute("SELECT * FROM events ORDER BY player_id, seq")
    columns, rows = [column.name for column in answer.description], answer.fetchall()
table = StaticTable.from_metadata(folder)
# What readers call a column, by what it is here.
names = {source: table.schema().find_column_name(int(field)) for field, source in json.loads(table.properties["galoo.columns"]).items()}
# The table's times are in UTC, and have no zone.
plain = lambda value: value.astimezone(datetime.UTC).replace(tzinfo=None) if isinstance(value, datetime.datetime) else value
expected = [{names[column]: plain(value) for column, value in zip(columns, row)} for row in rows]
compare("pyiceberg", table.scan().to_arrow().to_pylist())
one_day = "event_time >= '2026-05-02T00:00:00' and event_time < '2026-05-03T00:00:00'"
day = [row for row in expected if row["event_time"].isoformat().startswith("2026-05-02")]
assert len(table.scan(one_day).to_arrow()) == len(day) > 0, "a day"
assert len(list(table.scan(one_day).plan_files())) < len(list(table.scan().plan_files())), "files of other days are read"

if jar:
    from pyspark.sql import SparkSession

    # Spark 4.1 does not start on Java 25.
    java_17 = os.environ.get("GALOO_CACHE", os.path.expanduser("~/.cache/galoo")) + "/toolchains/java-17"
    if os.path.isdir(java_17):
        os.environ["JAVA_HOME"] = java_17
    quiet = {"spark.ui.enabled": "false", "spark.sql.session.timeZone": "America/New_York", "spark.jars": jar[0]}
    session = SparkSession.builder.master("local[1]").config(map=quiet).getOrCreate()
    session.sparkContext.setLogLevel("ERROR")
    compare("Spark", [row.asDict() for row in session.read.format("iceberg").load(folder).collect()])
    session.stop()
