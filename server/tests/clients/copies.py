"""Copies a query to folders in each format, at once and in two goes, and compares what DuckDB reads there with the query's answer.

Arguments: the port of the Postgres front, the folder for copies, and a command that stores one more event on the last of the game's three days.
"""

import json
import subprocess
import sys
from pathlib import Path

import duckdb
import psycopg

port, copies, *append = sys.argv[1:]
COLUMNS = "player_id, event_time, price, note"
DAYS = ["date=2026-05-01", "date=2026-05-02", "date=2026-05-03"]


def copy(folder, form):
    return galoo.execute(f"COPY (SELECT {COLUMNS} FROM events) TO '{folder.name}' (FORMAT {form})").rowcount


def compare(folder, form, expected):
    """Each row is there once, in the folder of its day."""
    files = sorted(str(file.relative_to(folder)) for file in folder.rglob("*") if file.is_file())
    assert files == ["_copy.json"] + [f"{day}/part-0.{form}" for day in DAYS], files
    rows = f"read_{form}('{folder}/*/*', hive_partitioning = true)"
    # DuckDB's own conversion of a time with a zone needs pytz.
    table = duckdb.sql(f"SELECT {COLUMNS}, date FROM {rows} ORDER BY event_time").to_arrow_table()
    found = [tuple(row.values()) for row in table.to_pylist()]
    assert found == expected, f"{folder.name}: {len(found)} rows of {len(expected)}, {set(found) ^ set(expected)}"


with psycopg.connect(host="127.0.0.1", port=port, dbname="g", user="galoo", autocommit=True) as galoo:
    for form in ["parquet", "csv", "ndjson"]:
        expected = galoo.execute(f"SELECT {COLUMNS}, event_time::date AS day FROM events ORDER BY event_time").fetchall()
        whole, resumed = Path(copies, f"whole_{form}"), Path(copies, f"resumed_{form}")
        assert copy(whole, form) == len(expected)
        compare(whole, form, expected)

        # A folder in the place of the second day's file stops the copy there.
        first, second = (resumed / day / f"part-0.{form}" for day in DAYS[:2])
        second.mkdir(parents=True)
        try:
            copy(resumed, form)
            raise SystemExit(f"{resumed.name} was not stopped")
        except psycopg.errors.IoError:
            noted = json.loads((resumed / "_copy.json").read_text())
        assert list(noted["files"]) == [f"{DAYS[0]}/part-0.{form}"] and not noted["is_whole"], noted
        # What a crash may leave: a file that is not noted yet.
        second.rmdir()
        second.write_bytes(first.read_bytes())
        written = first.stat().st_mtime_ns
        # What is stored meanwhile is not of the copy's moment.
        subprocess.run(append, check=True, capture_output=True)
        assert copy(resumed, form) == len(expected)
        compare(resumed, form, expected)
        assert first.stat().st_mtime_ns == written, "a whole file was written again"
        print(f"{form}: {len(expected)} rows")

    # Days that are far apart, rows without a time, and queries whose scans a filter on the day does not reach.
    numbered = "SELECT player_id, event_time, row_number() OVER (ORDER BY event_time) AS n FROM events"
    shifted = "CASE WHEN seq % 3 > 0 THEN event_time - seq % 3 * interval '300 years' END"
    for number, (query, column) in enumerate([
        (numbered, "event_time"),
        (f"{numbered} ORDER BY n DESC LIMIT 7", "event_time"),
        (f"SELECT player_id, {shifted} AS at, seq AS n FROM events", "at"),
        ("SELECT event_time::date AS day, count(*) AS n FROM events GROUP BY 1", "day"),
        ("SELECT event_time, seq AS n FROM events WHERE event_time::date <> '2026-05-02'", "event_time"),
    ]):
        days = f"SELECT coalesce({column}::date::text, '__HIVE_DEFAULT_PARTITION__'), n FROM ({query}) AS q"
        expected = sorted(galoo.execute(days).fetchall())
        galoo.execute(f"COPY ({query}) TO 'query_{number}' (FORMAT ndjson, PARTITION_BY {column})")
        files = Path(copies, f"query_{number}").glob("date=*/*")
        found = [(file.parent.name[5:], json.loads(line)["n"]) for file in files for line in file.read_text().splitlines()]
        assert expected and sorted(found) == expected, query

    galoo.execute("""COPY (SELECT * FROM (VALUES (1, ''), (2, NULL), (3, 'a,"b"')) v (n, s)) TO 'texts' (FORMAT csv)""")
    assert Path(copies, "texts/part-0.csv").read_text() == 'n,s\n1,""\n2,\n3,"a,""b"""\n'
