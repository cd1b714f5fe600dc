"""The contents of the feature fixtures that need cluster version 2. The package `features` has the later ones.

The game `rpg` has most features, `redis` has the Redis keys, and `bank` has the interrupted transactions (see
pending_transactions.py). Each event of `rpg` has a unique property `n`, which shows what a pipe has delivered:

| n | Events |
|---|---|
| 0 to 199 | In cold segments |
| 200 to 299 | In the first backup |
| 300 to 399 | Only in the log archive, before the recorded point in time |
| 400 to 499 | After that point, while some pipes are paused |
| 500 to 599 | Written after the fixture is opened |
"""

import json
from collections.abc import Iterable
from typing import Any

from feature_site import HERE, REPOSITORY, WEBHOOK_SECRET
from feature_steps import START_MS, YEAR_2200_MS, ZONE, Step, galoo, increment, redis

PLAYERS = ["ann", "bob", "cid", "dee", "eve", "Zoë 玩家"]
PASSWORDS = {"analyst": "analyst-password", "guest": "guest-password"}
# The arguments of `galoo key create`, by name.
KEYS = {
    "operator": "--scope operator",
    "backend": "rpg --scope backend",
    "ingest": "rpg --scope ingest",
    "disabled": "rpg --scope backend",
    "revoked": "rpg --scope backend",
}

# After more than `clock_jump_max_ms` of downtime, cluster time continues from the stored time until the operator
# confirms the clock. With the lowest limit, idempotency keys, offsets and dead letters are therefore as fresh in every
# replay as they were in the recording.
CONFIG = f"""\
zone = "{ZONE}"

[cluster]
balance = false
clock_jump_max_ms = 600000

[storage]
disk_reserve_bytes = 0

[query]
copy_folder = "{HERE}/exports"

[cold]
location = "{HERE}/cold"
after_ms = 0
"""


def sql(query: str, expected: Any = None, expires: bool = False) -> Step:
    return Step(["sql", "rpg", query], expected, expires)


def as_analyst(game: str, query: str, expected: Any) -> Step:
    return Step(["psql", "analyst", PASSWORDS["analyst"], game, query], expected)


def event(number: int, event_type: str) -> dict[str, Any]:
    player, time_ms = PLAYERS[number % len(PLAYERS)], START_MS + number * 600_000
    properties = {"n": number, "item": ["sword", "gem", "potion"][number % 3], "price": number % 40 / 4}
    return {"player_id": player, "event_type": event_type, "event_time_ms": time_ms, "properties": properties}


def append(numbers: Iterable[int], event_type: str, duplicate: bool = False) -> Step:
    """Appends events with an idempotency key that derives from the first number."""
    events = [event(number, event_type) for number in numbers]
    request = ["http", "ingest", "rpg/events", events, f"append-{events[0]['properties']['n']}"]
    return Step(request, {"failed": 0, "duplicate": duplicate})


def pay(key: str, amounts: dict[str, int], expected: Any, source: bool = False) -> Step:
    """Changes the gold of several players in one transaction."""
    writes = [{"player_id": name, "mutations": [increment("wallet", "gold", gold)]} for name, gold in amounts.items()]
    request = ["http", "backend", "rpg/transactions", {"writes": writes, "source": source}, key]
    return Step(request, expected, volatile=() if expected.get("duplicate") else ("version",))


def score(player: str, **cells: float) -> Step:
    puts = [{"op": "put", "family": "stats", "qualifier": name, "value": value} for name, value in cells.items()]
    request = ["http", "backend", "rpg/transactions", {"writes": [{"player_id": player, "mutations": puts}]}]
    return Step(request, COMMITTED, volatile=("version",))


def produce(producer_id: int, partition: int, offset: int, numbers: Iterable[int]) -> Step:
    """Appends records for the source. The topic has one producer, so the sequence number equals the offset."""
    records = [[PLAYERS[n % len(PLAYERS)], json.dumps({"event_type": "quest", "n": n})] for n in numbers]
    return Step(["produce", "inbox", partition, producer_id, offset, records], {"error": 0, "offset": offset})


def purchases(*hundreds: int) -> list[int]:
    """Returns the numbers of the purchases of some stages. They are the events that the sinks deliver."""
    return [number for first in hundreds for number in range(first, first + 6)]


COMMITTED = {"duplicate": False}
TRADE = {"ann": -50, "bob": 10, "cid": 10, "dee": 10, "eve": 10, "Zoë 玩家": 10}
GOLD = "SELECT value::bigint FROM state WHERE qualifier = 'gold' ORDER BY player_id"
COUNTS = "SELECT count(*), count(distinct n) FROM events"
SOURCES = "SELECT name, state, lag, loaded, dead_letters FROM galoo.sources"
SINKS = "SELECT name, state, delivered, dead_letters FROM galoo.sinks ORDER BY name"
ALERTS = "SELECT name, state, incidents FROM galoo.alerts ORDER BY name"


def definitions(replicas: int) -> list[Step]:
    """Returns the steps that precede the users and keys."""
    return [
        *(galoo(f"game create {game} --shards 2 --replicas {replicas}") for game in ("rpg", "bank", "redis")),
        galoo("game alter rpg --history-retention 30d"),
        galoo("game limit rpg 50000"),
        galoo("invariant set rpg gold --cell wallet:gold --floor 0 --conserved"),
        galoo("invariant set rpg bag --cell bag --ceiling 99"),
        galoo("invariant set bank gold --cell wallet:gold --floor 0 --conserved"),
        galoo("leaderboard create rpg best --cell stats:score"),
        galoo("leaderboard create rpg rich --cell wallet:gold --mode latest"),
        galoo("leaderboard create rpg daily --cell stats:kills --mode sum --period daily"),
        galoo(
            "leaderboard create rpg laps --cell stats:lap --order asc "
            "--period season --season-start 2024-01-01 --season-length 36500d"
        ),
        galoo("topic create inbox --partitions 2 --retention never"),
        galoo("topic create sales --partitions 1 --retention never --batch-bytes-max 65536"),
    ]


def grants(key_ids: dict[str, str]) -> list[Step]:
    return [
        galoo("user grant analyst analyst --game rpg"),
        galoo("user grant analyst analyst --topics 'in*'"),
        galoo("user grant analyst export --destination reports"),
        galoo("user limit analyst 1000"),
        galoo(f"key grant {key_ids['ingest']} analyst --game redis"),
        galoo(f"key limit {key_ids['backend']} 20000"),
        galoo(f"key disable rpg {key_ids['disabled']}"),
        galoo(f"key revoke rpg {key_ids['revoked']}"),
    ]


COLD_WRITES = [
    append(range(200), "loot"),
    sql(
        "CREATE ROLLUP monthly AS SELECT time_bucket('1 month', event_time) AS month, upper(item) AS item, "
        "count(*) FILTER (WHERE price > 5) AS dear, sum(price * 2) AS doubled FROM events GROUP BY 1, 2",
        [],
    ),
    galoo("compact --game rpg"),
]


def backed_up_writes(origin: str, producer_id: int) -> list[Step]:
    """Returns the writes that the first backup contains. `origin` is that of the webhook receiver."""

    def webhook(path: str) -> str:
        return f"TO WEBHOOK '{origin}/{path}' WITH (secret = '{WEBHOOK_SECRET}')"

    statements = [
        "CREATE TABLE items (item text PRIMARY KEY, rarity text NOT NULL DEFAULT 'common', stock int, "
        "weight numeric(6, 2), added date, tags text[], extra jsonb)",
        "INSERT INTO items VALUES ('sword', 'rare', 0, 3.25, '2024-01-02', ARRAY['a', 'b'], '{\"edge\": 2}')",
        "INSERT INTO items (item, stock) VALUES ('gem', 5)",
        "CREATE VIEW rarities AS SELECT rarity, count(*) AS events FROM events JOIN items USING (item) GROUP BY 1",
        "CREATE SOURCE load FROM TOPIC inbox",
        "CREATE SINK to_topic WHERE event_type = 'purchase' TO TOPIC sales",
        f"CREATE SINK to_webhook WHERE event_type = 'purchase' {webhook('sales')}",
        f"CREATE SINK retried WHERE event_type = 'refund' {webhook('refunds')}",
        f"CREATE SINK to_files WHERE event_type = 'purchase' TO FILES '{HERE}/exports/sales' "
        "WITH (format = 'ndjson', flush_interval = '1 second')",
        f"CREATE ALERT sold_out WHEN (SELECT item FROM items WHERE stock = 0) EVERY '1 second' {webhook('sold_out')}",
        f"CREATE ALERT surplus WHEN (SELECT item FROM items WHERE stock > 9) EVERY '1 second' {webhook('surplus')}",
    ]
    # The sorted set needs several pages of its tree.
    ranking = [word for number in range(400) for word in (str(number * 37 % 400 / 4), f"member-{number}")]
    return [
        *(sql(statement, []) for statement in statements),
        append(purchases(200), "purchase"),
        pay("welcome", dict.fromkeys(PLAYERS, 200), COMMITTED, source=True),
        pay("trade-200", TRADE, COMMITTED),
        pay("too-much", {"ann": -1000, "bob": 1000}, {"status": 409, "invariant": "gold"}),
        *(score(name, score=index * 10.5, lap=90 - index, kills=index) for index, name in enumerate(PLAYERS)),
        score("ghost", score=1000),
        score("bob", score=1, lap=80, kills=7),
        produce(producer_id, 0, 0, range(210, 214)),
        Step(["produce", "inbox", 1, producer_id, 0, [["ann", "not JSON"]]], {"error": 0}),
        redis(
            ["SET", "motd", "double XP"],
            ["SET", "\xff\x00key", "\x00\xfe\r\n"],
            "INCRBY visits 41",
            "INCRBYFLOAT ratio 0.75",
            f"SET licence gold PXAT {YEAR_2200_MS}",
            "SET trial yes PX 1",
            "HSET {ann}:inventory sword 1 gold 30",
            "HSET {sessions} token-1 ann token-2 bob",
            ["RPUSH", "queue", *map(str, range(40))],
            "LPUSH queue first",
            "SADD {ann}:friends bob cid dee",
            f"PEXPIREAT {{ann}}:friends {YEAR_2200_MS}",
            ["ZADD", "ranking", *ranking],
            "ZREMRANGEBYRANK ranking 100 249",
            expected=["OK", "OK", 41, "0.75", "OK", "OK", 2, 2, 40, 41, 3, 1, 400, 150],
        ),
    ]


BACKED_UP_READS = [
    sql(SOURCES, [["load", "running", 0, 4, 1]]),
    sql(ALERTS, [["sold_out", "firing", 1], ["surplus", "ok", 0]]),
    Step(["webhook", "/sold_out"], {"notifications": [{"type": "alert.firing"}]}),
]

SCHEDULE = galoo(f"backup schedule --to {REPOSITORY} --every 365d --keep 36500d")


def archived_writes(producer_id: int) -> list[Step]:
    """Returns the writes between the backup and the recorded point in time."""
    return [
        append(purchases(300), "purchase"),
        pay("trade-300", TRADE, COMMITTED),
        score("cid", score=300),
        galoo("forget --game rpg ghost"),
        sql("INSERT INTO items (item, stock) VALUES ('potion', 3)", []),
        produce(producer_id, 0, 4, range(310, 314)),
        redis("INCR visits", "ZADD ranking 1000 champion", "LPOP queue", expected=[42, 1, "first"]),
    ]


ARCHIVED_READS = [
    sql(SOURCES, [["load", "running", 0, 8, 1]]),
    sql(
        SINKS,
        [["retried", "running", 0, 0], *([name, "running", 12, 0] for name in ("to_files", "to_topic", "to_webhook"))],
    ),
]


def unflushed_writes(producer_id: int, generation: int, member: str) -> list[Step]:
    """Returns the last writes. They leave a backlog for three paused pipes, and a webhook request that is retried."""
    return [
        sql("ALTER SOURCE load PAUSE", []),
        sql("ALTER SINK to_webhook PAUSE", []),
        sql("ALTER SINK to_files PAUSE", []),
        append(purchases(400), "purchase"),
        append([420], "refund"),
        pay("trade-400", TRADE, COMMITTED),
        score("dee", score=400),
        sql("UPDATE items SET stock = 4 WHERE item = 'gem'", []),
        produce(producer_id, 0, 8, range(410, 414)),
        Step(["commit", "billing", generation, member, "inbox", 0, 9], 0),
        redis("MULTI", "INCR visits", "HINCRBY {ann}:inventory gold 12", "SADD {ann}:friends eve", "EXEC"),
    ]


def data_reads(event_count: int, gold: list[int]) -> list[Step]:
    """Returns the reads of everything that a restore brings back unchanged. `gold` is in the order of player ids."""
    return [
        sql(COUNTS, [[event_count] * 2]),
        sql("SELECT player_id, event_type, count(*), sum(n), sum(price) FROM events GROUP BY 1, 2 ORDER BY 1, 2"),
        sql("SELECT event_time, player_id, item, price FROM events WHERE n < 200 AND n % 23 = 0 ORDER BY n"),
        sql("SELECT * FROM monthly ORDER BY 1, 2"),
        sql(GOLD, [[amount] for amount in gold]),
        sql("SELECT player_id, family, qualifier, value FROM state ORDER BY 1, 2, 3"),
        sql("SELECT * FROM items ORDER BY item"),
        sql("SELECT * FROM rarities ORDER BY 1"),
        sql(
            "SELECT leaderboard, period_start, rank, player_id, score, score_int FROM leaderboards "
            "WHERE leaderboard IN ('best', 'rich', 'laps') ORDER BY 1, 2, 3"
        ),
        sql("SELECT * FROM leaderboards WHERE leaderboard = 'daily' ORDER BY period_start, rank", expires=True),
        Step(["http", "backend", "rpg/leaderboards/best/players/cid?before=1&after=1"], volatile=("achieved_ms",)),
        Step(["http", "backend", "rpg/players/eve?family=stats"]),
        Step(["fetch", "inbox", 0]),
        Step(["fetch", "inbox", 1], [[0, "ann", "not JSON"]]),
        Step(["committed", "reports", "inbox", 0], [2, "note 2", 0], expires=True),
        Step(["committed", "billing", "inbox", 0], expires=True),
        redis("KEYS *", "MGET motd \xff\x00key visits ratio licence trial", "PEXPIRETIME licence"),
        redis("HGETALL {ann}:inventory", "HGETALL {sessions}", "LRANGE queue 0 -1"),
        redis("SMEMBERS {ann}:friends", "PEXPIRETIME {ann}:friends", "TYPE ranking", "ZCARD ranking"),
        redis("ZRANGE ranking 95 105 WITHSCORES", "ZREVRANGE ranking 0 2", "ZRANK ranking member-7"),
        as_analyst("rpg", COUNTS, [f"{event_count}|{event_count}"]),
        sql("SELECT * FROM galoo.grants ORDER BY 1, 2, 3"),
        galoo("invariant list rpg"),
        galoo("key list rpg", volatile=("updated_ms",)),
    ]


ARCHIVED_DATA = data_reads(220, [220, 100, 220, 220, 220, 220])

# They run on the backup alone, restored as the game `early`. It contains the player who was forgotten later.
BACKUP_READS = [
    Step(["sql", "early", COUNTS], [[210, 210]]),
    Step(["sql", "early", GOLD], [[210], [150], [210], [210], [210], [210]]),
    Step(["sql", "early", "SELECT count(*) FROM state WHERE player_id = 'ghost'"], [[0]]),
    Step(["sql", "early", "SELECT item, stock FROM items ORDER BY 1"], [["gem", 5], ["sword", 0]]),
]

# They run on the restored point in time, whose pipes are paused. The source and the sink continue from checkpoints.
RESTORED_WRITES = [
    pay("restored", TRADE, COMMITTED),
    pay("restored-mint", {"ann": 1}, {"status": 409, "invariant": "gold"}),
    append(purchases(500), "purchase"),
    sql("ALTER SOURCE load RESUME", []),
    sql("ALTER SINK to_topic RESUME", []),
]
RESTORED_READS = [
    Step(["topic_events", "sales"], purchases(200, 300, 500)),
    sql(SOURCES, [["load", "running", 0, 8, 1]]),
    sql(COUNTS, [[226, 226]]),
]


def journal_reads(until_ms: int) -> list[Step]:
    """Returns the reads of the entries that are retained for 14 days."""
    return [
        sql("SELECT * FROM galoo.dead_letters", expires=True),
        sql(
            f"SELECT * FROM galoo.alert_history WHERE extract(epoch FROM ts) * 1000 < {until_ms} ORDER BY ts",
            expires=True,
        ),
        sql(
            "SELECT principal, action, game, outcome FROM galoo.audit_log WHERE action = 'create_game' ORDER BY game",
            expires=True,
        ),
    ]


READS_BEFORE = [
    *data_reads(227, [230, 50, 230, 230, 230, 230]),
    galoo("game list"),
    galoo("user grants"),
    galoo("topic list"),
    galoo("leaderboard list rpg"),
    Step(["describe", "billing"], {"state": "Stable", "members": [{"client": "fixture"}]}),
    sql(SOURCES, [["load", "paused", 4, 8, 1]]),
    sql(
        "SELECT name, state, delivered FROM galoo.sinks WHERE name <> 'retried' ORDER BY name",
        [["to_files", "paused", 12], ["to_topic", "running", 18], ["to_webhook", "paused", 12]],
    ),
    sql(ALERTS, [["sold_out", "firing", 1], ["surplus", "ok", 0]]),
    Step(["topic_events", "sales"], purchases(200, 300, 400)),
    Step(["file_events", "sales"], purchases(200, 300)),
    # The request that failed before the crash is sent again with the same id.
    Step(["webhook", "/refunds"], {"events": [420]}),
]


def upgrade_writes(producer_id: int, generation: int, member: str) -> list[Step]:
    """Returns the writes, repeats and refusals that follow the opening of the fixture."""
    denied, duplicate = {"status": 403}, {"duplicate": True}
    overfill = {"mutations": [increment("bag", "gems", 100)]}
    return [
        # Idempotency keys return their first result, whether it is flushed or only in the log.
        pay("trade-200", TRADE, duplicate),
        pay("trade-400", TRADE, duplicate),
        pay("trade-400", TRADE | {"ann": -41, "bob": 1}, {"status": 422}),
        pay("too-much", {"ann": -1000, "bob": 1000}, {"status": 409, "duplicate": True}),
        append(purchases(200), "purchase", duplicate=True),
        append(purchases(400), "purchase", duplicate=True),
        produce(producer_id, 0, 8, range(410, 414)),
        # Invariants and constraints.
        pay("overdraft", {"ann": -51, "bob": 51}, {"status": 409, "invariant": "gold"}),
        pay("mint", {"ann": 1, "bob": 1}, {"status": 409, "invariant": "gold"}),
        Step(["http", "backend", "rpg/players/ann/mutate", overfill], {"status": 409, "invariant": "bag"}),
        sql("INSERT INTO items (item) VALUES ('gem')", {"sqlstate": "23505"}),
        # Passwords, keys and grants.
        Step(["psql", "analyst", "wrong", "rpg", "SELECT 1"], {"login": False}),
        Step(["psql", "guest", PASSWORDS["guest"], "rpg", COUNTS], {"login": False}),
        as_analyst("bank", COUNTS, {"login": False}),
        as_analyst("rpg", "INSERT INTO events (player_id, event_type) VALUES ('ann', 'x')", {"sqlstate": "42501"}),
        Step(["http", "disabled", "rpg/players/ann"], {"status": 401}),
        Step(["http", "revoked", "rpg/players/ann"], {"status": 401}),
        Step(["http", "ingest", "rpg/players/ann"], denied),
        Step(["http", "backend", "bank/players/ann"], denied),
        Step(["http", "ingest", "redis/players/motd?family=redis"], {"state": {"redis": {"value": "double XP"}}}),
        # New writes.
        pay("trade-500", TRADE, COMMITTED),
        append(purchases(500), "purchase"),
        score("ann", score=500, lap=70),
        score("cid", score=2),
        sql("UPDATE items SET stock = 10 WHERE item = 'sword'", []),
        produce(producer_id, 0, 12, range(510, 514)),
        Step(["commit", "billing", generation + 1, member, "inbox", 0, 15], 22),  # ILLEGAL_GENERATION
        Step(["commit", "billing", generation, member, "inbox", 0, 14], 0),
        redis(
            "INCR visits",
            ["APPEND", "motd", " today"],
            "HDEL {sessions} token-1",
            "RPUSH queue last",
            "SREM {ann}:friends bob",
            ["ZADD", "ranking", *(word for number in range(100) for word in (f"{number}.125", f"new-{number}"))],
            "LPUSH motd x",
            expected=[44, 15, 1, 41, 1, 100, {"error": "WRONGTYPE"}],
        ),
        sql("ALTER SOURCE load RESUME", []),
        sql("ALTER SINK to_webhook RESUME", []),
        sql("ALTER SINK to_files RESUME", []),
    ]


def reads_after(incident: str) -> list[Step]:
    """Returns the reads that follow `upgrade_writes`. `incident` is the id of the incident that was open."""
    sinks = [["retried", "running", 1, 0], *([f"to_{to}", "running", 24, 0] for to in ("files", "topic", "webhook"))]
    resolved = {"type": "alert.resolved", "data": {"incident": incident}}
    fired = {"type": "alert.firing", "data": {"rows": [{"item": "sword"}]}}
    return [
        sql(SOURCES, [["load", "running", 0, 16, 1]]),
        sql(SINKS, sinks),
        sql(ALERTS, [["sold_out", "ok", 1], ["surplus", "firing", 1]]),
        Step(["topic_events", "sales"], purchases(200, 300, 400, 500)),
        Step(["file_events", "sales"], purchases(200, 300, 400, 500)),
        Step(["webhook", "/sales"], {"events": purchases(400, 500)}, volatile=("ids",)),
        Step(["webhook", "/refunds"], {"events": [420]}),
        Step(["webhook", "/sold_out"], {"notifications": [resolved]}, volatile=("ids",)),
        Step(["webhook", "/surplus"], {"notifications": [fired]}, volatile=("ids", "fired_at", "incident")),
        *data_reads(241, [240, 0, 240, 240, 240, 240]),
    ]
