"""The contents of the data fixtures: events, schema, the queries to record and the writes that follow an upgrade.

Every result must be independent of the date and of background work:
- Event times are in the past, and neither events nor rollup buckets have a retention period.
- No query uses AS OF, because state history is garbage-collected after minutes.
- The TTL is either 100 years or already over.
- No result depends on a stored event id, because ids expire after 31 days at most.
- Floats are multiples of 0.25, so their sums are exact in any order.
"""

import json
import random
import shlex

GAME = "g"
USER = "analyst"
PASSWORD = "fixture-password"
PLAYERS = [f"p{number:02}" for number in range(15)] + ["Zoë 玩家"]
# The first is erased before the last flush. The second erasure exists only in the Raft log, and its player is in
# the shard that is not split: rollups keep what a player contributed before a split moved the player.
FORGOTTEN = ["p13", "p10"]

START_MS = 1_704_067_200_000  # 2024-01-01T00:00:00Z
SPAN_MS = 3 * 86_400_000
EVENT_TYPES = ["login", "logout", "purchase", "level_start", "level_fail", "level_complete", "match"]

# Event files by name, with their event counts. Each spans the same days, so later files contain late events.
FILES = {"segments": 1200, "sealed": 500, "open": 60, "unflushed": 60, "upgrade": 120}

# Seal chunks by size only and build no segments by age, so that all three kinds of event storage stay in place.
# The nodes accept any downtime, so they become ready without `galoo cluster confirm-clock`.
CONFIG = """\
[cluster]
balance = false
clock_jump_max_ms = 1099511627776
merge_after_ms = 1099511627776

[storage]
seal_events = 50
seal_age_ms = 1099511627776
segment_age_ms = 1099511627776
disk_reserve_bytes = 0
"""

SCHEMA = [
    (
        "CREATE ROLLUP hourly AS SELECT time_bucket('1 hour', event_time) AS bucket, event_type, count(*) AS events, "
        "count(distinct player_id) AS players, sum(price) AS revenue, min(score) AS low, max(score) AS high, "
        "approx_quantile(score, 0.9) AS p90 FROM events GROUP BY 1, 2 "
        "WITH (tiers = '1 hour, 1 day', erasure = 'recompute')"
    ),
    (
        "CREATE ROLLUP progress AS SELECT time_bucket('1 day', event_time) AS day, player_id, "
        "first_value(level ORDER BY event_time, seq) AS first_level, "
        "last_value(level ORDER BY event_time, seq) AS last_level FROM events WHERE event_type = 'level_start' "
        "GROUP BY 1, 2"
    ),
    (
        "CREATE GAME METRICS WITH (purchase = 'purchase', price = 'price', item = 'item', level = 'level', "
        "score = 'score', funnel = 'login, level_start, purchase')"
    ),
    "CREATE VIEW spenders AS SELECT player_id, sum(price) AS spent FROM events WHERE price > 0 GROUP BY 1",
]
# Verification skips the buckets that precede a split while an erasure is pending, so this rollup follows the split.
ROLLUP_AFTER_SPLIT = (
    "CREATE ROLLUP spending AS SELECT time_bucket('1 day', event_time) AS day, item, count(*) AS sales, "
    "avg(price) AS mean, approx_quantile(price, 0.5) AS median FROM events WHERE event_type = 'purchase' "
    "GROUP BY 1, 2 WITH (erasure = 'subtract')"
)
UNFLUSHED_VIEW = "CREATE VIEW top_spenders AS SELECT * FROM spenders ORDER BY spent DESC, player_id LIMIT 3"

# Rollups that keep an erased player's contribution differ from the events by design, so they are not listed.
VERIFIED_ROLLUPS = ["hourly", "hourly_1d", "spending", "progress", "player_facts"]

QUERIES = [
    "SELECT count(*), count(distinct player_id), min(event_time), max(event_time) FROM events",
    (
        "SELECT player_id, count(*), min(event_time), max(event_time), count(level), sum(level), sum(price), "
        "sum(score), count(*) FILTER (WHERE won), count(distinct item), sum((loadout ->> 'armor')::int) "
        "FROM events GROUP BY 1 ORDER BY 1"
    ),
    "SELECT event_time, event_type, item, price, level, score, won FROM events WHERE player_id = 'p02' "
    "ORDER BY event_time LIMIT 20",
    "SELECT event_time, player_id, event_type FROM events ORDER BY event_time DESC, player_id LIMIT 10",
    "SELECT item, count(*), sum(price) FROM events WHERE price > 10 AND event_time >= '2024-01-02' "
    "GROUP BY 1 ORDER BY 1",
    # It uses the index on the property.
    "SELECT player_id, count(*), sum(price) FROM events WHERE item = 'gem' GROUP BY 1 ORDER BY 1",
    "SELECT * FROM state WHERE player_id = 'p01' ORDER BY family, qualifier",
    "SELECT * FROM state_versions WHERE player_id = 'p01' ORDER BY family, qualifier, version",
    "SELECT family, qualifier, count(*) FROM state_versions GROUP BY 1, 2 ORDER BY 1, 2",
    "SELECT player_id FROM players ORDER BY 1",
    "SELECT * FROM hourly WHERE bucket >= '2024-01-02 10:00:00' AND bucket < '2024-01-02 13:00:00' ORDER BY 1, 2",
    "SELECT count(*), sum(events), sum(players), sum(revenue), min(low), max(high) FROM hourly",
    "SELECT * FROM hourly_1d ORDER BY 1, 2",
    "SELECT * FROM spending ORDER BY 1, 2",
    "SELECT * FROM progress WHERE day = '2024-01-02' ORDER BY 1, 2",
    "SELECT * FROM daily_players ORDER BY 1",
    "SELECT * FROM retention ORDER BY 1",
    "SELECT * FROM daily_revenue ORDER BY 1",
    "SELECT * FROM item_revenue ORDER BY 1, 2",
    "SELECT * FROM levels ORDER BY 1",
    "SELECT * FROM leaderboard ORDER BY 1, 2",
    "SELECT * FROM funnel ORDER BY 1",
    "SELECT count(*), sum(events) FROM sessions",
    "SELECT * FROM top_spenders ORDER BY spent DESC, player_id",
    "SELECT shard, log_of, first_token, last_token FROM galoo.shards ORDER BY 1",
]


def commands(text: str) -> list[list[str]]:
    """Splits one command per line into arguments."""
    return [shlex.split(line) for line in text.strip().splitlines()]


READS = commands("""
    game list
    user list
    family list --game g
    get --game g p01 --versions 5
    get --game g p03 ranks:ladder --versions 5
    get --game g p03 inventory:gold
    scan --game g --player 'Zoë 玩家' --newest-first --limit 12
    scan --game g --player p04 --type match --where score>=500 --properties score,loadout
    sql --game g --user analyst -c 'SELECT event_type, count(*) AS events FROM events GROUP BY 1 ORDER BY 1'
""")

FLUSHED_STATE = commands("""
    put --game g p01 profile:name '"Ann"'
    put --game g p01 profile:premium true
    put --game g p01 profile:ratio 0.75
    put --game g p01 profile:settings '{"volume":7,"keys":["w","a"]}'
    put --game g p01 profile:trial true --ttl 1ms
    put --game g p01 profile:licence gold --ttl 36500d
    put --game g p01 profile:removed 1
    put --game g p01 profile:removed --delete
    put --game g p01 avatars:small 00ff10
    put --game g p01 quests:open --append dragon --keep 2
    put --game g p01 quests:open --append troll --keep 2
    put --game g p01 friends:all --add p02
    put --game g p01 ranks:ladder 40
    put --game g p01 ranks:ladder 30
    put --game g p01 ranks:ladder 20
    put --game g p03 ranks:ladder 9
    put --game g p03 inventory:gold 100
    put --game g p13 ranks:ladder 1
    put --game g p10 ranks:ladder 2
    put --game g 'Zoë 玩家' inventory:gold 5
""")

UNFLUSHED_WRITES = commands("""
    put --game g p01 ranks:ladder 10
    put --game g p01 quests:open --append giant --keep 2
    put --game g p03 ranks:ladder 8
    put --game g p03 inventory:gold --increment -30 --floor 0
    append --game g p05 purchase --time 1704100000001 --event-id order-1 --properties '{"item":"gem","price":3.25}'
    append --game g p05 level_start --time 1704100000002 --properties '{"level":"tutorial"}'
""")

# They leave p01 alone, because its recorded results include cell versions, which are timestamps.
UPGRADE_WRITES = commands("""
    import --game g {dir}/segments.ndjson --id-field id
    import --game g {dir}/unflushed.ndjson --id-field id
    import --game g {dir}/upgrade.ndjson --id-field id
    import --game g {dir}/upgrade.ndjson --id-field id
    append --game g p06 login --time 1704100000003 --event-id after-upgrade
    append --game g p06 login --time 1704100000003 --event-id after-upgrade
    put --game g p03 inventory:gold --increment 7 --if-equals 70
    put --game g p03 ranks:ladder 7
    put --game g p03 ranks:ladder 6
    put --game g newcomer inventory:gold 1
""")


def events(name: str) -> str:
    """Returns one of FILES as NDJSON. No two events have the same time, so ordering by time is deterministic."""
    rng = random.Random(name)
    index = list(FILES).index(name)
    # An erased player does not return in the files that are imported after the erasure.
    erased = {"segments": [], "upgrade": FORGOTTEN}.get(name, FORGOTTEN[:1])
    players = [player for player in PLAYERS if player not in erased]
    lines = []
    for number, second in enumerate(rng.sample(range(SPAN_MS // 1000), FILES[name])):
        event_type = rng.choice(EVENT_TYPES)
        event: dict[str, object] = {
            "player_id": rng.choice(players),
            "ts_ms": START_MS + second * 1000 + 100 + index,
            "event_type": event_type,
            "id": f"{name}-{number}",
        }
        if event_type == "purchase":
            event |= {"item": rng.choice(["gem", "sword", "potion"]), "price": rng.randrange(1, 80, 2) / 4}
        elif event_type.startswith("level"):
            event |= {"level": rng.randint(1, 5)}
        elif event_type == "match":
            loadout = {"armor": rng.randint(0, 9), "perks": rng.sample(["fast", "tough", "lucky"], 2)}
            event |= {"score": rng.randint(1, 999), "won": rng.random() < 0.5, "loadout": loadout}
        lines.append(json.dumps(event, ensure_ascii=False) + "\n")
    return "".join(lines)
