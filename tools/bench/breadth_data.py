"""The game of breadth.py: its data in each system, and the arguments of the calls.

The data has parts, so that a run loads only those that its cases need. Both systems load a part from the same file.
"""

import csv
import json
import random
import subprocess
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from itertools import accumulate
from pathlib import Path
from urllib.parse import urlsplit

from peer_servers import REDIS_BIN
from sdks import PAYLOADS
from store_servers import GAME, STRINGS_DRIVER, Galoo, Postgres, Redis, Server

PLAYERS_MIN = 200
GUILD_MEMBERS = 50
WIDE_ROWS, WIDE_QUALIFIERS = 8, 2_500
CHAT_LINES = 200
PLAYERS_PER_ACTIVE_PLAYER, EVENTS_PER_PLAYER, EVENTS_PER_MATCH = 100, 100, 20
REDIS_PLAYERS = 200
SAVE_BYTES, LINE_BYTES, LETTER_BYTES = 500, 100, 40
ZIPF_EXPONENT = 1.5
# The lengths of the argument columns. The short one is prime, so that its values meet other players in each pass.
LONG_COLUMN_MIN, SHORT_COLUMN = 50_000, 1_009
# With fewer draws, many players would never be called, and the rest would fit into the caches more easily.
DRAWS_PER_PLAYER = 3
TEXT = " ".join(PAYLOADS.split())

# The cells of every player. PostgreSQL has a column for each qualifier.
CELLS = (
    *("profile:name", "profile:guild", "profile:country", "stats:level", "stats:score", "stats:xp"),
    *("wallet:gold", "items:sword", "save:data", "settings:prefs"),
)
COLUMNS = ", ".join(["player_id", *(cell.partition(":")[2] for cell in CELLS)])
PLAYERS_SCHEMA = """
create table players (
    player_id text not null, name text, guild text, country text, level bigint, score bigint, xp bigint,
    gold bigint check (gold >= 0), sword bigint, data text, prefs jsonb, quests text[], badges text[], haste bigint,
    haste_expires timestamptz
) with (fillfactor = 80);
create table aliases (alias text primary key, player_id text not null);
create table events (player_id text not null, event_time timestamptz not null, event_type text not null,
    properties jsonb not null);
create index on events (player_id, event_time);
-- The updates are in key order, to avoid deadlocks.
create function trade(payer text, payee text, amount bigint) returns void language plpgsql as $$
begin
    if payer > payee then amount := -amount; end if;
    update players set gold = gold - amount where player_id = least(payer, payee);
    update players set gold = gold + amount where player_id = greatest(payer, payee);
end $$;
"""


def excerpt(rng: random.Random, length: int) -> str:
    """Returns text that starts and ends with a letter, so that no importer trims it or parses it as JSON."""
    offset = rng.randrange(len(TEXT) - length)
    return f"x{TEXT[offset : offset + length - 2]}x"


class Game:
    """The files of a game of one size. Each is written when it is first needed."""

    def __init__(self, directory: Path, players: int) -> None:
        self.directory, self.players = directory, players
        self.guilds = players // GUILD_MEMBERS
        self.active = players // PLAYERS_PER_ACTIVE_PLAYER
        self.matches = self.active * EVENTS_PER_PLAYER // EVENTS_PER_MATCH
        self.column_length = max(DRAWS_PER_PLAYER * players, LONG_COLUMN_MIN)

    def table(self, rows: Callable[[Game, random.Random], Iterable[Sequence[object]]]) -> str:
        """Returns the path of a CSV file with the rows, of which the first is the header."""
        path = self.directory / f"{rows.__name__}.csv"
        if not path.exists():
            with path.open("w", newline="") as file:
                csv.writer(file, lineterminator="\n").writerows(rows(self, random.Random(rows.__name__)))
        return str(path)

    def column(self, name: str) -> str:
        """Returns the path of a JSON array with the values of one of `ARGUMENTS`."""
        path = self.directory / f"{name}.json"
        if not path.exists():
            path.write_text(json.dumps(list(ARGUMENTS[name](self, random.Random(name)))))
        return str(path)

    def draw(self, rng: random.Random, prefix: str, count: int) -> list[str]:
        return [f"{prefix}{number}" for number in rng.choices(range(count), k=self.column_length)]

    def groups(self, rng: random.Random, size: int) -> list[list[str]]:
        return [[f"p{number}" for number in rng.sample(range(self.players), size)] for _ in range(SHORT_COLUMN)]

    def traders(self, exponent: float, role: int) -> Iterator[str]:
        """Yields the payers (0) or the payees (1) of trades between different players. Exponent 0 is uniform."""
        rng = random.Random(exponent)
        weights = list(accumulate(rank**-exponent for rank in range(1, self.players + 1)))
        payers, payees = (rng.choices(range(self.players), cum_weights=weights, k=self.column_length) for _ in range(2))
        return (f"p{pair[role]}" for pair in zip(payers, payees, strict=True) if pair[0] != pair[1])


# Call number i takes element i of each of its columns, modulo the column's length.
ARGUMENTS: dict[str, Callable[[Game, random.Random], Iterable[object]]] = {
    "player": lambda game, rng: game.draw(rng, "p", game.players),
    "active-player": lambda game, rng: game.draw(rng, "p", game.active),
    "redis-player": lambda game, rng: game.draw(rng, "p", REDIS_PLAYERS),
    "100-players": lambda game, rng: game.groups(rng, 100),
    "20-players": lambda game, rng: game.groups(rng, 20),
    "wide-row": lambda game, rng: (f"wide{number}" for number in range(WIDE_ROWS)),
    "narrow-row": lambda game, rng: (f"p{number}" for number in range(WIDE_ROWS)),
    "room": lambda game, rng: (f"room{number}" for number in range(WIDE_ROWS)),
    "name": lambda game, rng: game.draw(rng, "hero", game.players),
    "new-name": lambda game, rng: (f"new{number}" for number in range(game.column_length)),
    "guild": lambda game, rng: game.draw(rng, "guild", game.guilds),
    "match": lambda game, rng: game.draw(rng, "match", game.matches),
    "payer": lambda game, rng: game.traders(0, 0),
    "payee": lambda game, rng: game.traders(0, 1),
    "zipf-payer": lambda game, rng: game.traders(ZIPF_EXPONENT, 0),
    "zipf-payee": lambda game, rng: game.traders(ZIPF_EXPONENT, 1),
    "score": lambda game, rng: rng.choices(range(game.players), k=SHORT_COLUMN),
    "amount": lambda game, rng: (1 + number % 100 for number in range(SHORT_COLUMN)),
    "debit": lambda game, rng: (-1 - number % 100 for number in range(SHORT_COLUMN)),
    "patch": lambda game, rng: ({"volume": 1 + number % 100} for number in range(SHORT_COLUMN)),
    "word": lambda game, rng: (f"word{rng.randrange(10)}" for _ in range(SHORT_COLUMN)),
    "line": lambda game, rng: (excerpt(rng, LINE_BYTES) for _ in range(SHORT_COLUMN)),
    "save": lambda game, rng: (excerpt(rng, SAVE_BYTES) for _ in range(SHORT_COLUMN)),
}


def players(game: Game, rng: random.Random) -> Iterator[Sequence[object]]:
    yield ["player_id", *CELLS]
    # The scores are distinct, so that both systems have the same ranks.
    for number, score in enumerate(rng.sample(range(game.players), game.players)):
        profile = [f"hero{number}", f"guild{number % game.guilds}", rng.choice(["de", "jp", "br", "us"])]
        counters = [rng.randrange(100), score, rng.randrange(10**6), 10**9 + number, rng.randrange(10)]
        prefs = f'{{"volume":{rng.randrange(10)},"zone":"cave"}}'
        yield [f"p{number}", *profile, *counters, excerpt(rng, SAVE_BYTES), prefs]


def mail(game: Game, rng: random.Random) -> Iterator[Sequence[object]]:
    yield ["player_id", "qualifier", "value"]
    for row in range(WIDE_ROWS):
        yield from ([f"wide{row}", f"m{number:04}", excerpt(rng, LETTER_BYTES)] for number in range(WIDE_QUALIFIERS))


def wide_levels(game: Game, rng: random.Random) -> Iterator[Sequence[object]]:
    yield ["player_id", "stats:level"]
    yield from ([f"wide{row}", 1] for row in range(WIDE_ROWS))


def rooms(game: Game, rng: random.Random) -> Iterator[Sequence[object]]:
    yield ["player_id", "chat:lines"]
    for row in range(WIDE_ROWS):
        yield [f"room{row}", json.dumps([excerpt(rng, LINE_BYTES) for _ in range(CHAT_LINES)])]


def events(game: Game, rng: random.Random) -> Iterator[Sequence[object]]:
    yield ["player_id", "event_time", "event_type", "match_id", "damage"]
    start = datetime.now(UTC).replace(microsecond=0) - timedelta(days=3)
    for number in range(game.active * EVENTS_PER_PLAYER):
        time = (start + timedelta(seconds=number)).isoformat()
        yield [f"p{number % game.active}", time, "hit", f"match{number // EVENTS_PER_MATCH}", rng.randrange(1_000)]


def copy(table: str, path: str) -> str:
    return f"\\copy {table} from '{path}' csv header"


@dataclass(frozen=True)
class Part:
    """The commands of Galoo's command line, and the statements for psql, that load one part of the data."""

    galoo: Callable[[Game], Sequence[Sequence[str]]]
    postgres: Callable[[Game], Sequence[str]]


# In the order of loading. Indexes follow the rows, because building them is faster than maintaining them.
PARTS = {
    "players": Part(
        lambda game: [["import", "--state", game.table(players)]],
        lambda game: [
            PLAYERS_SCHEMA,
            copy(f"players ({COLUMNS})", game.table(players)),
            "alter table players add primary key (player_id)",
        ],
    ),
    "wide": Part(
        lambda game: [
            ["import", "--state", "--family", "mail", "--qualifier-field", "qualifier", game.table(mail)],
            ["import", "--state", game.table(wide_levels)],
        ],
        lambda game: [
            "create table mail (player_id text, qualifier text, value text, primary key (player_id, qualifier))",
            copy("mail", game.table(mail)),
            copy("players (player_id, level)", game.table(wide_levels)),
        ],
    ),
    "chat": Part(
        lambda game: [["import", "--state", game.table(rooms)]],
        lambda game: [
            "create table chat (player_id text, id bigserial, line text, primary key (player_id, id))",
            "create temporary table rooms (player_id text, lines jsonb)",
            copy("rooms", game.table(rooms)),
            "insert into chat (player_id, line) select player_id, jsonb_array_elements_text(lines) from rooms",
        ],
    ),
    "names": Part(
        lambda game: [["index", "declare", "names", "--column", "profile:name", "--unique"]],
        lambda game: ["create unique index on players (name)"],
    ),
    "guilds": Part(
        lambda game: [["index", "declare", "guilds", "--column", "profile:guild"]],
        lambda game: ["create index on players (guild)"],
    ),
    "scores": Part(
        lambda game: [["leaderboard", "create", "scores", "--cell", "stats:score", "--mode", "latest"]],
        lambda game: ["create index on players (score) include (player_id)"],
    ),
    "events": Part(
        lambda game: [["import", game.table(events)], ["property", "index", "match_id"]],
        lambda game: [
            "create temporary table hits (player_id text, at timestamptz, type text, match_id text, damage int)",
            copy("hits", game.table(events)),
            "insert into events select player_id, at, type, jsonb_build_object('match_id', match_id, 'damage', damage)"
            " from hits",
            "create index on events ((properties ->> 'match_id'))",
        ],
    ),
}
# The part with the keys that the Redis commands read.
REDIS_KEYS = "redis-keys"


def load_redis_keys(address: str) -> None:
    commands = []
    for number in range(REDIS_PLAYERS):
        fields = " ".join(f"word{field} {number + field}" for field in range(10))
        commands += [f"SET string:p{number} {'s' * LINE_BYTES}{number}", f"HSET hash:p{number} {fields}"]
        commands += [f"RPUSH list:p{number} {fields}", f"ZADD board {number} p{number}"]
    pipe = [f"{REDIS_BIN}/redis-cli", "-u", f"redis://{address}", "--pipe"]
    subprocess.run(pipe, input="\r\n".join([*commands, ""]), text=True, check=True, stdout=subprocess.DEVNULL)


def simplify_login(server: Postgres) -> None:
    """Spares each start of psql the password's 4,096 hash iterations, because Galoo's node checks no password."""
    iterations = "select set_config(name, '1', false) from pg_settings where name = 'scram_iterations'"
    server.sql(iterations, f"alter role bench password '{urlsplit(server.addresses[0]).password}'")


def load(server: Server, game: Game, part: str) -> None:
    """Loads a part, unless the system has no use for it."""
    match server:
        case Galoo() | Redis() if part == REDIS_KEYS:
            load_redis_keys(server.other_drivers[STRINGS_DRIVER][0])
        case Galoo():
            for words in PARTS[part].galoo(game):
                server.command(*words, "--game", GAME)
        case Postgres() if part != REDIS_KEYS:
            server.sql(*PARTS[part].postgres(game))
            if part == "players":
                simplify_login(server)
