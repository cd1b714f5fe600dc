"""CSV files through `galoo import` and through COPY. Usage: csv_files.py GALOO SCENARIO ..."""

import csv
import datetime
import io
import json

import psycopg

from galoo_nodes import expect, expect_equal, run_scenarios, running
from galoo_nodes.sql import Session

TABLE = [
    ["player_id", "event_time", "event_type", "score", "ratio", "ranked", "badge", "chat"],
    ["0042", "2025-06-17 08:15:00", "match", "2400", "0.75", "true", "008", 'a "close" one, again'],
    ["0043", "2025-06-03 21:40:09", "match", "-15", "", "false", "016", "Åsa\nありがとう"],
    ["kim", "2025-06-28 00:00:01", "quit", "", "12.5", "", "", ""],
]
PROPERTIES = [
    {"score": 2400, "ratio": 0.75, "ranked": True, "badge": "008", "chat": 'a "close" one, again'},
    {"score": -15, "ranked": False, "badge": "016", "chat": "Åsa\nありがとう"},
    {"ratio": 12.5},
]


def text(rows=TABLE, **dialect):
    output = io.StringIO()
    csv.writer(output, **{"lineterminator": "\n", **dialect}).writerows(rows)
    return output.getvalue()


def with_times(pattern, hours_east=0):
    zone = datetime.timezone(datetime.timedelta(hours=hours_east))
    times = [datetime.datetime.fromisoformat(row[1] + "Z").astimezone(zone).strftime(pattern) for row in TABLE[1:]]
    return text([TABLE[0], *([row[0], time, *row[2:]] for row, time in zip(TABLE[1:], times, strict=True))])


def variant(content, *, options="", copy_error=None, encoding="utf-8"):
    """Describes a spelling of `TABLE`. COPY gets `options`, and may fail with a message that contains `copy_error`."""
    return content.encode(encoding), options, copy_error


VARIANTS = {
    "original": variant(text()),
    "byte order mark and CRLF": variant(text(lineterminator="\r\n"), encoding="utf-8-sig"),
    "no final line end": variant(text().rstrip("\n")),
    "reversed columns": variant(text([row[::-1] for row in TABLE])),
    "trailing delimiter": variant(text([[*row, ""] for row in TABLE])),
    "semicolons": variant(text(delimiter=";"), options=", DELIMITER ';'"),
    "tabs": variant(text(delimiter="\t"), options=", DELIMITER E'\\t'"),
    "exponent": variant(text().replace("0.75", "7.5E-01")),
    "times with an offset": variant(with_times("%Y-%m-%dT%H:%M:%S%z", hours_east=9)),
    "month first": variant(with_times("%m/%d/%Y %I:%M:%S %p")),
    "day first": variant(with_times("%d.%m.%Y %H:%M:%S"), copy_error='out of range: "17.06.2025'),
    "another time column": variant(text().replace("event_time", "timestamp"), copy_error="no event_time"),
    "UTF-16": variant(text(), encoding="utf-16", copy_error='encoding "UTF8"'),
    "blank last line": variant(text() + "\n", copy_error="line 5"),
}


def copy_error_of(session, content, options):
    try:
        with session.connection.cursor().copy(f"COPY events FROM STDIN (FORMAT csv, HEADER{options})") as copy:
            copy.write(content)
    except psycopg.Error as error:
        return str(error)
    return None


def events(session):
    rows = session.run("SELECT player_id, event_time::text, event_type, properties::text FROM events ORDER BY 1")
    return [[*row[:3], json.loads(row[3])] for row in rows]


def variants(binary):
    """Each variant gives the original's events, or else COPY stores nothing and names the cause."""
    expected = [[*row[:3], properties] for row, properties in zip(TABLE[1:], PROPERTIES, strict=True)]
    with running(binary, 1) as cluster:
        for number, (name, (content, options, copy_error)) in enumerate(VARIANTS.items()):
            # Each load has a new game, because COPY converts text to the type that a property already has.
            imported, copied = f"imported{number}", f"copied{number}"
            for game in (imported, copied):
                cluster.cli("game", "create", game, "--shards", "1")

            path = cluster.scratch / "matches.csv"
            path.write_bytes(content)
            cluster.cli("import", "--game", imported, "--rejected", str(cluster.scratch / "rejected"), str(path))
            expect_equal(events(Session(cluster.nodes[0], imported)), expected, f"{name}: the imported events")

            session = Session(cluster.nodes[0], copied)
            error = copy_error_of(session, content, options)
            expect(not error or (copy_error and copy_error in error), f"{name}: COPY failed with {error}")
            expect_equal(events(session), [] if error else expected, f"{name}: the copied events")


if __name__ == "__main__":
    run_scenarios(variants)
