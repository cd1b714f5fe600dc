"""The cases of breadth.py.

`OPERATIONS` and `COMMANDS` have a row for each read and write, which becomes a case for each interface that offers it.
`HEADLINES` has the cases with limits of their own. In a call, `$1` stands for the first argument, and so on.
"""

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace

from breadth_data import CHAT_LINES, COLUMNS, REDIS_KEYS
from breadth_model import GALOO, POSTGRES, REDIS, Call, Case, Check, Quantity, Side

# The highest ratio of a point call's time to PostgreSQL's.
POINT_LIMIT = 4
# The highest ratio of a cost in a large row to that in a small one, if it must not grow with the row.
FLAT_LIMIT = 1.5
CLIENTS = 64
PIPELINE_DEPTH = 16
SDKS = ("python", "node", "go")


@dataclass(frozen=True)
class Operation:
    """A read or a write, in the form of each interface that offers it.

    `postgres` has the peer's statements, separated by semicolons. `readback` makes the operation a write, and reads
    the changed data with the same arguments. Without one, a write's own results are compared.
    """

    name: str
    arguments: str
    postgres: str
    sdk: Call | None = None
    sql: str | None = None
    cli: str | None = None
    needs: str = ""
    readback: Operation | None = None
    is_write: bool = False
    ignored: str = "qualifier"
    limit: float | None = POINT_LIMIT

    @property
    def interfaces(self) -> list[str]:
        offered = [(SDKS, self.sdk), (("sql", "sql-text"), self.sql), (("cli",), self.cli)]
        return [interface for interfaces, form in offered if form for interface in interfaces]

    def sides(self, interface: str) -> tuple[Side, Side]:
        """Returns the call on Galoo, and that of the same kind of client on PostgreSQL."""
        if self.sdk and interface in SDKS:
            caller, client, call, peer_client = interface, "sdk", self.sdk, "sql"
        elif self.cli and interface == "cli":
            caller, client, call, peer_client = "python", "cli", {"words": self.cli.split()}, "psql"
        else:
            assert self.sql and interface in ("sql", "sql-text"), f"{interface} does not offer {self.name}"
            caller, client, call, peer_client = "python", interface, statements(self.sql), interface
        arguments = self.arguments.split()
        peer = Side(POSTGRES, caller, peer_client, statements(self.postgres), arguments)
        return Side(GALOO, caller, client, call, arguments), peer

    def case(self, interface: str) -> Case:
        galoo, peer = self.sides(interface)
        check = Check(galoo, peer, self.ignored, is_text=interface == "cli")
        if self.readback:
            check = Check(*replace(self.readback, arguments=self.arguments).sides("python"), self.readback.ignored)
        # Wide rows add columns to `players`, which can slow down any statement.
        needs = ["players", *self.needs.split(), *(["wide"] if interface.startswith("sql") else [])]
        is_write = self.is_write or self.readback is not None
        return Case(f"{interface}/{self.name}", galoo, peer, needs, check, self.limit, is_write)


def statements(script: str) -> Call:
    """Numbers the parameters of each statement from 1, because PostgreSQL rejects unused ones."""

    def renumbered(text: str) -> Call:
        used = sorted(set(re.findall(r"\$\d", text)))
        return {"text": re.sub(r"\$\d", lambda found: f"${used.index(found[0]) + 1}", text), "parameters": used}

    return {"statements": [renumbered(text.strip()) for text in script.split(";")]}


def cell(name: str) -> dict[str, str]:
    return dict(zip(("family", "qualifier"), name.split(":"), strict=True))


def get(**selection: object) -> Call:
    return {"verb": "get", "player": "$1", **selection}


def step(op: str, name: str, value: object = None, **options: object) -> Call:
    return {"op": op, **cell(name), "value": value, **options}


def commit(*steps: Call) -> Call:
    return {"verb": "commit", "writes": [{"player": "$1", "steps": steps}]}


def select(columns: str) -> str:
    return f"select player_id, {columns} from players where player_id = $1"


def update(assignments: str) -> str:
    return f"update players set {assignments} where player_id = $1"


def stored(name: str) -> Operation:
    """Returns the read of one cell."""
    return Operation(name, "player", select(cell(name)["qualifier"]), get(**cell(name)))


def write(name: str, arguments: str, assignments: str, change: Call, cli: str | None, needs: str = "") -> Operation:
    """Returns a change of one cell. `cli` has the options of `galoo put`."""
    changed = f"{change['family']}:{change['qualifier']}"
    command = cli and f"put $1 {changed} {cli}"
    return Operation(
        name, f"player {arguments}", update(assignments), commit(change), None, command, needs, stored(changed)
    )


ROW = f"select {COLUMNS} from players where player_id = $1"
MANY = "select player_id, name, guild, country from players where player_id = any($1)"
BY_NAME = "select player_id, name, guild, country from players where name = $1"
BY_GUILD = "select player_id, name, guild, country from players where guild = $1"
MAIL = "select qualifier, value from mail where player_id = $1"
STATE_MAIL = "select qualifier, value from state where player_id = $1 and family = 'mail'"
CHAT = f"select line from chat where player_id = $1 order by id desc limit {CHAT_LINES}"
RANKS = "select rank, player_id, score_int from leaderboards where leaderboard = 'scores'"
RANKED = "select row_number() over (order by score desc), player_id, score from"
# PostgreSQL has no order-statistics index, so it counts the higher scores.
RANK = "select (select count(*) + 1 from players where score > p.score) as rank, player_id, score from players p"
AROUND = f"""with own as materialized ({RANK} where player_id = $1) select * from own
union all select rank - row_number() over (order by n.score), n.* from own, lateral
    (select player_id, score from players where score > own.score order by score limit 5) n
union all select rank + row_number() over (order by n.score desc), n.* from own, lateral
    (select player_id, score from players where score < own.score order by score desc limit 5) n"""
EVENTS = "select player_id, event_type, properties from events"
EVENT_COLUMNS = "select player_id, event_type, match_id, damage from events"
NEWEST = "where player_id = $1 order by event_time desc limit"
INSERT_EVENT = "insert into events select $1, now(), 'jump', jsonb_build_object('height', $2::bigint)"

MANY_PLAYERS = Operation(
    "100-players", "100-players", MANY, {"verb": "get_many", "player": "$1", "family": "profile"}, MANY
)
LAST_EVENT = Operation("last-event", "player", f"{EVENTS} {NEWEST} 1", {"verb": "scan", "player": "$1", "limit": 1})
LEVEL_UP = f"{select('level')}; {update('level = level + 1')}"
UPDATE = {"verb": "update", "player": "$1", **cell("stats:level")}
TRADE = {
    "verb": "commit",
    "writes": [
        {"player": "$1", "steps": [step("increment", "wallet:gold", "$4", floor=0)]},
        {"player": "$2", "steps": [step("increment", "wallet:gold", "$3")]},
    ],
}

# Within a run, the reads precede the writes, and both keep this order.
OPERATIONS = [
    replace(stored("save:data"), name="read", sql=select("data"), cli="get $1 save:data"),
    Operation("player", "player", ROW, get(), ROW, "get $1 --json"),
    Operation("select-star", "player", ROW, sql="select * from players where player_id = $1"),
    Operation("family", "player", select("level, score, xp"), get(family="stats"), cli="get $1 stats"),
    # PostgreSQL keeps no history, so it reads the current row.
    Operation("as-of", "player", ROW, get(as_of_ago_ms=100)),
    MANY_PLAYERS,
    Operation("wide-row", "wide-row", MAIL, get(family="mail"), STATE_MAIL, "get $1 mail --json", "wide", ignored="id"),
    Operation(
        "wide-last-20",
        "wide-row",
        f"{MAIL} order by qualifier desc limit 20",
        get(family="mail", reverse=True, limit=20),
        f"{STATE_MAIL} order by qualifier desc limit 20",
        "get $1 mail --reverse --limit 20 --json",
        "wide",
        ignored="id",
    ),
    Operation(
        "wide-prefix",
        "wide-row",
        f"{MAIL} and qualifier like 'm120%'",
        get(family="mail", prefix="m120"),
        f"{STATE_MAIL} and qualifier like 'm120%'",
        "get $1 mail --prefix m120 --json",
        "wide",
        ignored="id",
    ),
    Operation(
        "by-name",
        "name",
        BY_NAME,
        {"verb": "find", "index": "names", "value": "$1", "family": "profile"},
        BY_NAME,
        "index query names --equals $1 --family profile --json",
        "names",
    ),
    Operation(
        "guild",
        "guild",
        BY_GUILD,
        {"verb": "query", "index": "guilds", "value": "$1", "family": "profile"},
        BY_GUILD,
        "index query guilds --equals $1 --family profile --json",
        "guilds",
    ),
    Operation(
        "top-100",
        "",
        f"{RANKED} (select player_id, score from players where score is not null order by score desc limit 100) best",
        {"verb": "top", "limit": 100},
        f"{RANKS} and rank <= 100 order by rank",
        "leaderboard top scores --limit 100",
        "scores",
    ),
    Operation(
        "rank",
        "player",
        f"{RANK} where player_id = $1",
        {"verb": "rank", "player": "$1"},
        f"{RANKS} and player_id = $1",
        "leaderboard rank scores $1",
        "scores",
    ),
    Operation(
        "around",
        "player",
        AROUND,
        {"verb": "around", "player": "$1", "limit": 5},
        cli="leaderboard rank scores $1 --before 5 --after 5",
        needs="scores",
    ),
    Operation(
        "among-friends",
        "20-players",
        f"{RANKED} players where player_id = any($1)",
        {"verb": "among", "player": "$1"},
        needs="scores",
    ),
    Operation(
        "newest-events",
        "active-player",
        f"{EVENTS} {NEWEST} 20",
        {"verb": "scan", "player": "$1", "limit": 20},
        f"{EVENT_COLUMNS} {NEWEST} 20",
        "scan --player $1 --newest-first --limit 20",
        "events",
    ),
    Operation(
        "match-events",
        "match",
        f"{EVENTS} where properties ->> 'match_id' = $1",
        {"verb": "scan_where", "index": "match_id", "value": "$1"},
        f"{EVENT_COLUMNS} where match_id = $1",
        "scan --where match_id=$1",
        "events",
    ),
    write("write", "save", "data = $2", step("put", "save:data", "$2"), "$2"),
    write("increment", "amount", "gold = gold + $2", step("increment", "wallet:gold", "$2", floor=0), "--increment $2"),
    write("max", "score", "xp = greatest(xp, $2)", step("max", "stats:xp", "$2"), "--max $2"),
    write(
        "merge-patch",
        "patch amount",
        "prefs = prefs || jsonb_build_object('volume', $3::bigint)",
        step("merge_patch", "settings:prefs", "$2"),
        "--merge-patch $2",
    ),
    write(
        "list-append",
        "word",
        "quests = (quests || $2::text)[greatest(cardinality(quests) - 18, 1):]",
        step("append", "log:quests", "$2", max_elements=20),
        "--append $2 --keep 20",
    ),
    write(
        "set-add",
        "word",
        "badges = array_remove(badges, $2::text) || $2::text",
        step("set_add", "log:badges", "$2"),
        "--add $2",
    ),
    write(
        "write-with-ttl",
        "amount",
        "haste = $2, haste_expires = now() + interval '1 day'",
        step("put", "buffs:haste", "$2", ttl_ms=86_400_000),
        "$2 --ttl 1d",
    ),
    write("write-score", "score", "score = $2", step("put", "stats:score", "$2"), "$2", "scores"),
    write("write-indexed", "word", "guild = $2", step("put", "profile:guild", "$2"), "$2", "guilds"),
    write("write-unique", "new-name", "name = $2", step("put", "profile:name", "$2"), "$2", "names"),
    Operation(
        "conditional-write",
        "player amount",
        f"{update('xp = $2')} and name is not null",
        commit(step("require_exists", "profile:name"), step("put", "stats:xp", "$2")),
        cli="put $1 stats:xp $2 --if-exists",
        readback=stored("stats:xp"),
    ),
    Operation(
        "delete",
        "player",
        update("sword = null"),
        commit(step("delete", "items:sword")),
        cli="put $1 items:sword --delete",
        readback=stored("items:sword"),
    ),
    Operation("update", "player", LEVEL_UP, UPDATE, readback=stored("stats:level")),
    Operation("update-per-cell", "player", LEVEL_UP, UPDATE | {"per_cell": True}, readback=stored("stats:level")),
    # Each call also writes a cell that has expired before the row's next call.
    Operation(
        "update-after-expiry",
        "wide-row",
        LEVEL_UP,
        UPDATE | {"ttl_ms": 1},
        needs="wide",
        readback=stored("stats:level"),
    ),
    Operation(
        "long-list-append",
        "room line",
        "insert into chat (player_id, line) values ($1, $2)",
        commit(step("append", "chat:lines", "$2", max_elements=CHAT_LINES)),
        needs="chat",
        readback=Operation(
            "chat",
            "room",
            f"select $1::text union all ({CHAT})",
            get(**cell("chat:lines")),
        ),
    ),
    Operation(
        "trade",
        "payer payee amount debit",
        "select trade($1, $2, $3)",
        TRADE,
        cli="transact --increment $1 wallet:gold $4 --increment $2 wallet:gold $3",
        readback=stored("wallet:gold"),
    ),
    Operation(
        "write-100-players",
        "100-players amount",
        "update players set xp = xp + $2 where player_id = any($1)",
        commit(step("increment", "stats:xp", "$2")),
        readback=Operation(
            "xp",
            "100-players",
            "select player_id, xp from players where player_id = any($1)",
            {"verb": "get_many", "player": "$1", **cell("stats:xp")},
        ),
    ),
    # In Galoo this statement runs as a job, so it is no point call.
    Operation(
        "update-statement",
        "player amount",
        update("xp = xp + $2"),
        sql=update("xp = xp + $2"),
        readback=stored("stats:xp"),
        limit=None,
    ),
    Operation(
        "write-with-event",
        "player amount",
        f"with changed as ({update('xp = xp + $2')}) {INSERT_EVENT}",
        commit(step("increment", "stats:xp", "$2"), {"op": "event", "value": "$2"}),
        readback=LAST_EVENT,
    ),
    Operation(
        "append-event",
        "player amount",
        INSERT_EVENT,
        {"verb": "append", "player": "$1", "value": "$2"},
        cli='append $1 jump --properties {"height":$2}',
        readback=LAST_EVENT,
    ),
    Operation(
        "append-100-events",
        "100-players amount",
        INSERT_EVENT.replace("$1", "unnest($1::text[])"),
        {"verb": "append", "player": "$1", "value": "$2"},
        is_write=True,
    ),
    Operation(
        "alias",
        "player new-name",
        "insert into aliases values ($2, $1) on conflict (alias) do update set alias = $2 returning player_id",
        {"verb": "alias", "player": "$1", "value": "$2"},
        cli="alias $2 $1",
        is_write=True,
    ),
]
BY_OPERATION = {operation.name: operation for operation in OPERATIONS}


@dataclass(frozen=True)
class Command:
    """A Redis command. `like` names the operation that does the same work in PostgreSQL."""

    name: str
    arguments: str
    words: Sequence[str]
    like: str
    is_write: bool = False

    def case(self, depth: int = 1) -> Case:
        call = {"words": self.words, "depth": depth}
        galoo, redis = (Side(system, "go", "redis", call, self.arguments.split()) for system in (GALOO, REDIS))
        return Case(f"redis/{self.name}", galoo, redis, [REDIS_KEYS], Check(galoo, redis), None, self.is_write)

    def beside_postgres(self) -> Case:
        case, like = self.case(), BY_OPERATION[self.like].case("go")
        changed = replace(case, name=f"{case.name}/postgres", reference=like.reference, check=None)
        return replace(changed, needs=[*case.needs, *like.needs], limit=POINT_LIMIT)


SCRIPT = "local n = redis.call('INCR', KEYS[1]) if n == 1 then redis.call('EXPIRE', KEYS[1], 86400) end return n"
SET = Command("set", "player line", ["SET", "string:$1", "$2"], "write", is_write=True)
INCR = Command("incr", "player", ["INCR", "counter:$1"], "increment", is_write=True)
EVAL = Command("script", "player", ["EVAL", SCRIPT, "1", "quota:$1"], "increment", is_write=True)
COMMANDS = [
    Command("get", "redis-player", ["GET", "string:$1"], "read"),
    Command("hgetall", "redis-player", ["HGETALL", "hash:$1"], "player"),
    Command("lrange", "redis-player", ["LRANGE", "list:$1", "0", "-1"], "player"),
    Command("zrevrange", "", ["ZREVRANGE", "board", "0", "99", "WITHSCORES"], "top-100"),
    Command("zrevrank", "redis-player", ["ZREVRANK", "board", "$1"], "rank"),
    SET,
    INCR,
    EVAL,
    Command("hset", "player word amount", ["HSET", "hash:$1", "$2", "$3"], "write", is_write=True),
    Command("rpush", "player word", ["RPUSH", "list:$1", "$2"], "list-append", is_write=True),
    Command("sadd", "player word", ["SADD", "set:$1", "$2"], "set-add", is_write=True),
    Command("zadd", "redis-player score", ["ZADD", "board", "$2", "$1"], "write-score", is_write=True),
]


def timed(interface: str, operation: str, limit: float) -> Case:
    return replace(BY_OPERATION[operation].case(interface), limit=limit)


def rate(sdk: str, operation: str, limit: float, clients: int = CLIENTS, nodes: int = 1) -> Case:
    case = timed(sdk, operation, limit)
    name = f"{case.name}/{clients}-at-once{f'/{nodes}-nodes' if nodes > 1 else ''}"
    return replace(case, name=name, quantity=Quantity.RATE, clients=clients, nodes=nodes)


def pipelined(command: Command, limit: float) -> Case:
    case = replace(command.case(PIPELINE_DEPTH), quantity=Quantity.TIME_PER_CALL, clients=CLIENTS, limit=limit)
    return replace(case, name=f"{case.name}/pipelined")


def trades_at_half_load(limit: float) -> Case:
    return replace(rate("go", "trade", limit), name="go/trade/half-load", quantity=Quantity.TIME_AT_HALF_LOAD)


def hot_trades(limit: float) -> Case:
    uniform = rate("go", "trade", limit)
    hot = replace(uniform.galoo, arguments=["zipf-payer", "zipf-payee", "amount", "debit"])
    return replace(uniform, name="go/trade/zipf-over-uniform", galoo=hot, reference=uniform.galoo, check=None)


def flat_update() -> Case:
    wide = timed("go", "update-after-expiry", FLAT_LIMIT)
    narrow = replace(wide.galoo, arguments=["narrow-row"])
    return replace(wide, name=f"{wide.name}/wide-over-narrow", reference=narrow, check=None)


def flat_outcome() -> Case:
    """Compares the stored outcomes of appends to a long and a short list, which a repeated key returns."""
    case = timed("python", "long-list-append", FLAT_LIMIT)
    long, short = (
        replace(case.galoo, call={**commit(step("append", name, "$2", max_elements=length)), "is_repeated": True})
        for name, length in (("chat:lines", CHAT_LINES), ("chat:last", 1))
    )
    name = "python/list-append-outcome/long-over-short"
    return replace(case, name=name, galoo=long, reference=short, check=None, quantity=Quantity.RESULT_SIZE)


HEADLINES = [
    # This case comes first, because its warm-up fills the caches for the other reads.
    rate("go", "read", 1),
    timed("sql", "player", 3),
    timed("sql-text", "player", 3),
    timed("sql", "by-name", 3),
    timed("sql", "select-star", 5),
    timed("sql", "wide-last-20", 4),
    timed("sql", "guild", 4),
    timed("sql", "top-100", 4),
    timed("python", "100-players", 4),
    timed("python", "guild", 4),
    timed("python", "wide-row", 4),
    rate("go", "write", 1.1),
    rate("go", "trade", 0.9),
    rate("go", "read", 0.55, clients=1),
    rate("go", "write", 0.6, clients=1),
    rate("node", "read", 1.3),
    rate("node", "write", 1),
    trades_at_half_load(4),
    hot_trades(0.7),
    flat_update(),
    flat_outcome(),
    *(pipelined(command, 10) for command in (SET, INCR, EVAL)),
    rate("go", "read", 0.8, nodes=3),
    rate("go", "write", 1.1, nodes=3),
    rate("go", "trade", 0.7, nodes=3),
]


def all_cases() -> Iterator[Case]:
    yield from (replace(case, is_headline=True) for case in HEADLINES)
    others = [operation.case(interface) for operation in OPERATIONS for interface in operation.interfaces]
    others += [case for command in COMMANDS for case in (command.case(), command.beside_postgres())]
    headlines = {case.name for case in HEADLINES}
    yield from (case for case in others if case.name not in headlines)


CASES = list(all_cases())
