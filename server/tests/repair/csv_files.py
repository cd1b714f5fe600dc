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
    ["0043", "2025-06-03 21:40:09", "match", "-15", "", "false", "116", "Åsa\nありがとう"],
    ["kim", "2025-06-28 00:00:01", "quit", "", "12.5", "", "", ""],
]
PROPERTIES = [
    {"score": 2400, "ratio": 0.75, "ranked": True, "badge": "008", "chat": 'a "close" one, again'},
    {"score": -15, "ranked": False, "badge": "116", "chat": "Åsa\nありがとう"},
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
    "booleans in upper case": variant(text().replace("true", "TRUE").replace("false", "FALSE")),
    "formatted numbers": variant(text().replace("2400", '"2,400"').replace("-15", "\N{MINUS SIGN}15")),
    "a word for a missing number": variant(text().replace("-15,,", "-15,n/a,")),
    "times with an offset": variant(with_times("%Y-%m-%dT%H:%M:%S%z", hours_east=9)),
    "month first": variant(with_times("%m/%d/%Y %I:%M:%S %p")),
    "day first": variant(with_times("%d.%m.%Y %H:%M:%S"), copy_error='out of range: "17.06.2025'),
    "another time column": variant(text().replace("event_time", "timestamp"), copy_error="not set event_time"),
    "UTF-16": variant(text(), encoding="utf-16", copy_error='encoding "UTF8"'),
    "upper case": variant(text([[name.upper() for name in TABLE[0]], *TABLE[1:]]), copy_error="player_id"),
    "spaces before times": variant(
        text().replace(",event_time", ", event_time").replace(",2025", ", 2025"), copy_error="instead of event_time"
    ),
    "local dates under another name": variant(
        with_times("%d.%m.%Y %H:%M:%S").replace("event_time", "Date"), copy_error="not set event_time"
    ),
    "other names in another order": variant(
        text([["Event", "Time", "User", *TABLE[0][3:]], *([*row[2::-1], *row[3:]] for row in TABLE[1:])]),
        copy_error="not in the order",
    ),
    "title row": variant("Matches in June\n" + text(), copy_error="player_id"),
    "semicolons without the option": variant(text(delimiter=";"), copy_error="DELIMITER"),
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
    expected = [[row[0], f"{row[1]}+00", row[2], stored] for row, stored in zip(TABLE[1:], PROPERTIES, strict=True)]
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

        # A header that does not contradict the default columns is ignored.
        cluster.cli("game", "create", "ignored", "--shards", "1")
        for header in ("name,when,what,data", "Matches; June"):
            content = f"{header}\nkim,2025-06-28,quit,{{}}\n".encode()
            expect_equal(copy_error_of(Session(cluster.nodes[0], "ignored"), content, ""), None, header)


def event_types(binary):
    with running(binary, 1) as cluster:
        cluster.cli("game", "create", "g", "--shards", "2")
        session = Session(cluster.nodes[0])
        insert = "INSERT INTO events (player_id, event_type, properties) VALUES ('ida', '{}', '{}')"
        session.check(
            (insert.format("old", '{"tip": 3, "rank": 3, "note": true}'), "INSERT 0 1"),
            ("CREATE EVENT TYPE duel (rank bigint)", "CREATE EVENT TYPE"),
            (
                """CREATE EVENT TYPE gift (voucher text NOT NULL, count bigint, is_free boolean, tip double precision,
                    fee double precision, rank double precision, note double precision)
                WITH (on_violation = reject)""",
                "CREATE EVENT TYPE",
            ),
            # The types disagree about `rank`, and `note` has no numbers.
            ("SELECT tip / 2, fee, rank / 2, note FROM events", [(1.5, None, 1, True)]),
        )

        path = cluster.scratch / "gifts.csv"
        rows = ["jo,2025-06-01 09:00,gift,5550,4,1,7", "jo,2025-06-01 09:01,other,77,007,0,"]
        path.write_text("\n".join(["player_id,time,event_type,voucher,count,is_free,fee", *rows]))
        for stored in (2, 0):
            expect_equal(cluster.cli("import", "--game", "g", str(path))["events_stored"], stored, "the import")
        gift = {"voucher": "5550", "count": 4, "is_free": True, "fee": 7}
        other = {"voucher": 77, "count": "007", "is_free": 0}
        expect_equal({row[2]: row[3] for row in events(session)[1:]}, {"gift": gift, "other": other}, "the events")
        session.check(("SELECT fee / 2 FROM events WHERE event_type = 'gift'", [(3.5,)]))

        # A number in a mixed column stays a number.
        copied = copy_error_of(session, b"player_id,event_time,event_type,voucher\nlu,2025-06-02,other,9\n", "")
        expect_equal((copied, events(session)[-1][3]), (None, {"voucher": 9}), "the copied event")


if __name__ == "__main__":
    run_scenarios(variants, event_types)
