"""Generates the events of the differential test and loads them into Galoo and PostgreSQL."""

import datetime
import json
import random

import psycopg
import servers

COUNT = 60
GAME = "g"

# UTC times: month, year and ISO year ends, a leap day, and clock changes in New York, Berlin and Lord Howe.
ANCHORS = [
    *("2024-01-31T00:00", "2024-02-29T00:00", "2024-03-01T00:00", "2024-12-30T00:00", "2025-01-01T00:00"),
    *("2025-03-09T07:00", "2025-11-02T06:00", "2025-03-30T01:00", "2025-10-26T01:00", "2025-04-05T15:00"),
    # The local times that New York and Berlin skip or repeat.
    *("2025-03-09T02:30", "2025-11-02T01:30", "2025-03-30T02:30", "2025-10-26T02:30"),
]
OFFSETS_MS = [0, 0, 1, -1, 500, 1_800_000, -1_800_000, 86_400_000, -86_400_000]
ITEMS = [
    "sword",
    "Sword",
    "axe",
    "",
    " two words ",
    "50%_off",
    "a,b,,c",
    "Zoë",
    "it's",
    'a "b"',
    "日本",
    "NULL",
    "x\\y",
]

TABLE = """
CREATE TABLE events AS SELECT
    e ->> 'player_id' AS player_id,
    e ->> 'event_type' AS event_type,
    timestamptz 'epoch' + ((e ->> 'event_time') || ' ms')::interval AS event_time,
    (e ->> 'n')::bigint AS n,
    (e ->> 'level')::bigint AS level,
    (e ->> 'score')::bigint AS score,
    (e ->> 'coins')::bigint AS coins,
    (e ->> 'price')::float8 AS price,
    (e ->> 'ratio')::float8 AS ratio,
    (e ->> 'won')::boolean AS won,
    e ->> 'country' AS country,
    e ->> 'item' AS item,
    e -> 'device' AS device,
    e -> 'tags' AS tags,
    e -> 'cart' AS cart,
    e - 'player_id' - 'event_type' - 'event_time' AS properties
FROM jsonb_array_elements(%s::jsonb) AS e
"""

# TimescaleDB's functions, for widths without months. The buckets of a timestamptz are in UTC.
TIME_BUCKETS = [
    "CREATE FUNCTION time_bucket(interval, timestamp) RETURNS timestamp RETURN date_bin($1, $2, '2000-01-03')",
    "CREATE FUNCTION time_bucket(interval, timestamptz) RETURNS timestamptz RETURN date_bin($1, $2, '2000-01-03Z')",
]


def generate(seed: int) -> list[dict]:
    """Returns events with the unique number `n`. Any other property can be missing, except in the first event."""
    rng = random.Random(seed)
    events = []
    for n in range(COUNT):
        anchor = datetime.datetime.fromisoformat(rng.choice(ANCHORS) + "Z")
        offset_ms = rng.choice(OFFSETS_MS) if rng.random() < 0.6 else rng.randint(-(10**8), 10**8)
        device = {"os": rng.choice(["ios", "pc", None]), "ver": rng.randint(9, 12), "screen": {"w": 720, "dpi": 1.5}}
        properties = {
            "level": rng.randint(-2, 6),
            "score": rng.randint(-1000, 1000),
            "coins": rng.choice([0, 40_000, 2**31 - 1, 2**31, -(2**31), 2**53 + 1, 2**63 - 1, -(2**63) + 1]),
            # Never whole, because JSON numbers such as 1.0 may be respelled.
            "price": rng.choice([0.99, 4.99, 19.99, 0.1, 2.675, -7.25, 1234.56]),
            # Exact in binary, so that sums do not depend on their order. Halves test rounding.
            "ratio": rng.randint(-4, 4) + rng.choice([0.5, 0.5, 0.25, 0.125]),
            "won": rng.random() < 0.5,
            "country": rng.choice(["DE", "JP", "US", "br"]),
            "item": rng.choice(ITEMS),
            "device": {key: value for key, value in device.items() if rng.random() < 0.8},
            "tags": rng.choices(["a", "b", "os", 1, 2, True, None], k=rng.randint(0, 4)),
            "cart": [{"id": rng.choice(ITEMS), "qty": rng.randint(1, 5)} for _ in range(rng.randint(0, 3))],
        }
        event = {
            "player_id": rng.choice(["ann", "Bob", "cy_1", "cy_10", "cy_2", "dee", "éva"]),
            "event_type": rng.choice(["login", "purchase", "level_end"]),
            "event_time": int(anchor.timestamp()) * 1000 + offset_ms,
            "n": n,
        }
        events.append(event | {key: value for key, value in properties.items() if n == 0 or rng.random() < 0.8})
    return events


def load_galoo(node: servers.Node, events: list[dict]) -> str:
    """Imports the events and returns the connection string of their game."""
    path = node.scratch / "events.ndjson"
    path.write_text("".join(json.dumps(event) + "\n" for event in events))
    done = node.command("import", "--game", GAME, str(path))
    if done.returncode:
        raise RuntimeError(f"the import failed: {done.stderr}")
    return node.url(GAME)


def load_postgresql(url: str, events: list[dict]) -> str:
    """Creates the table `events` with the column types that Galoo infers, and returns `url`."""
    with psycopg.connect(url) as connection:
        connection.execute(TABLE, [json.dumps(events)])
        for function in TIME_BUCKETS:
            connection.execute(function)
        connection.execute("ANALYZE events")
    return url
