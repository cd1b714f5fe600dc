"""The data sets of breadth.py's scans, and the systems that hold them."""

import contextlib
import itertools
import json
import math
import subprocess
import time
from collections import Counter
from collections.abc import Callable, Collection, Iterator, Mapping
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any

import duckdb
import funnels
import processes
import psycopg
import scan_queries
import scans
from breadth_data import Game, copy
from breadth_model import BASELINE, CLICKHOUSE, DUCKDB, GALOO, POSTGRES
from breadth_stage import Stage, sql_url
from chdb.session import Session
from funnels import DAY_MS
from growth import MEMORY_BYTES, sql_time
from harness import Tools
from load_generator import ENVELOPE
from reference_game import SESSION_EVENTS, pieces
from scan_queries import CUSTOM_TYPES, DAYS, END_MS
from scans import FLOAT, LABEL, MILLISECONDS, TEXT, ClickHouse, Columns, DuckDB, Engine, Rows
from sdks import server_cpu_seconds
from store_servers import GAME, Galoo, Postgres, Server

# One session per day.
EVENTS_MIN = DAYS * SESSION_EVENTS
# The share of a size's events that the exports read, and that the smaller game of the flat reads has.
SHARE = 0.05
# The larger game of the daily players has this multiple of a size's events.
GROWTH_FACTOR = 3
# The reference of a read that must not grow with the data: the same node's game with a tenth of it.
TENTH = "a tenth of the data"
SAMPLED_LINES = 100_000
IDLE_SECONDS = 1
CATCH_UP_POLL_SECONDS, CATCH_UP_SECONDS_MAX = 0.02, 1_200

# The values of the placeholders in a case's SQL.
Constants = Mapping[str, Any]


@dataclass(frozen=True, order=True)
class Size:
    players: int
    events: int


@dataclass
class System:
    """A game on a server, or an embedded engine. `kind` selects the form of a case, and `directory` is for outputs.

    A system whose data differs from that of the others has its own `constants`, and an `oracle` with the same data.
    """

    kind: str
    directory: Path
    server: Server | None = None
    game: str = GAME
    engine: Engine | None = None
    oracle: System | None = None
    constants: Constants = field(default_factory=dict)
    connection: psycopg.Connection[Any] | None = None
    # The cost of the latest `timed` block.
    elapsed_ms: float = math.nan
    cpu_us: float = math.nan

    @property
    def node(self) -> Galoo:
        assert isinstance(self.server, Galoo)
        return self.server

    @property
    def url(self) -> str:
        assert self.server
        return sql_url(self.server, self.game)

    def connect(self) -> psycopg.Connection[Any]:
        if not self.connection or self.connection.closed:
            # A prepared statement would skip the planning, which an analyst's query includes.
            self.connection = psycopg.connect(self.url, autocommit=True, prepare_threshold=None)
            if self.kind == POSTGRES:
                # The server's configuration suits point calls. This is PostgreSQL's default.
                self.connection.execute("SET max_parallel_workers_per_gather = 2")
        return self.connection

    def disconnect(self) -> None:
        if self.connection:
            self.connection.close()

    def query(self, sql: str) -> Rows:
        if self.engine:
            return self.engine(sql)
        cursor = self.connect().execute(sql.encode())
        return cursor.fetchall() if cursor.description else []

    def command(self, *words: str) -> Any:
        return self.node.command(*words, "--game", self.game)

    def await_rollups(self) -> None:
        end = time.monotonic() + CATCH_UP_SECONDS_MAX
        while self.query("SELECT max(events_behind) FROM galoo.rollups") != [(0,)]:
            if time.monotonic() > end:
                raise TimeoutError(f"the rollups have not caught up within {CATCH_UP_SECONDS_MAX} s")
            time.sleep(CATCH_UP_POLL_SECONDS)

    def cpu_seconds(self) -> float:
        if self.kind == POSTGRES:
            # Parallel workers and the backends that served psql have exited, so their time is unknown.
            return math.nan
        return sum(server_cpu_seconds(self.server).values()) if self.server else time.process_time()

    @contextlib.contextmanager
    def timed(self) -> Iterator[None]:
        if self.server:
            self.connect()
        cpu_before = self.cpu_seconds()
        began = time.perf_counter()
        yield
        self.elapsed_ms = 1e3 * (time.perf_counter() - began)
        self.cpu_us = 1e6 * (self.cpu_seconds() - cpu_before)


@dataclass
class DataSet:
    """The systems of one data set, which end with `stack`. Of the peers, only those in `peers` are loaded.

    A function of `LOADERS` fills in `systems`, the `title` for the table, and the `constants` of each round.
    """

    tools: Tools
    binaries: Mapping[str, str]
    peers: Collection[str]
    size: Size
    directory: Path
    stack: contextlib.ExitStack
    systems: dict[str, System] = field(default_factory=dict)
    title: str = "-"
    constants: Callable[[int], Constants] = lambda turn: {}

    def add(self, name: str, kind: str, **fields: Any) -> System:
        system = self.systems[name] = System(kind, self.directory, **fields)
        self.stack.callback(system.disconnect)
        return system

    def start_nodes(self, config: str = "") -> list[System]:
        for name, binary in self.binaries.items():
            server = Galoo(name, str(self.directory), binary, config=config, leaderboard_mode=None)
            self.add(name, GALOO, server=self.stack.enter_context(server))
        return [self.systems[name] for name in self.binaries]

    def start_tables(self, columns: Columns) -> list[DuckDB | ClickHouse]:
        tables: dict[str, DuckDB | ClickHouse] = {}
        if DUCKDB in self.peers:
            tables[DUCKDB] = duck = DuckDB(self.directory, columns)
            self.stack.enter_context(duck.connection)
        if CLICKHOUSE in self.peers:
            tables[CLICKHOUSE] = ClickHouse(self.stack.enter_context(Session(f"{self.directory}/chdb")), columns)
        for name, table in tables.items():
            self.add(name, name, engine=table.query)
        return list(tables.values())

    def await_idle(self) -> None:
        pids = {pid for system in self.systems.values() if system.server for pid in system.server.pids}
        processes.await_idle(list(pids), IDLE_SECONDS)


def load_players(data: DataSet) -> None:
    """Loads the players of the calls, and as many events."""
    players, parts = data.size.players, ("players", "events")
    stage = Stage(Game(data.directory, players), 1, data.binaries, False, str(data.directory), data.stack)
    for name in (*data.binaries, *data.peers):
        stage.prepare(name, parts)
        stage.require(name, parts)
        data.add(name, GALOO if name == BASELINE else name, server=data.stack.enter_context(stage.resumed(name)))
    data.title = f"{players:,} players"
    data.constants = lambda turn: {"turn": turn, "players": players}


@dataclass(frozen=True)
class Source:
    """Lines of events, the fields that the peers store, and the constants that describe them.

    `constants` receives a loaded Galoo, and returns a function of the round.
    """

    lines: Iterator[bytes]
    columns: Columns
    amount: str
    constants: Callable[[System], Callable[[int], Constants]]


def reference_game(data: DataSet) -> Source:
    def constants(galoo: System) -> Callable[[int], Constants]:
        players = galoo.query("SELECT DISTINCT player_id FROM events ORDER BY 1 LIMIT 100")
        fixed = {"labels": "platform, country, build", **funnels.STEPS}
        return lambda turn: {
            **fixed,
            **scan_queries.constants(turn, players[turn % len(players)][0]),
            **funnels.cohort(END_MS - (20 + turn % 30) * DAY_MS),
        }

    lines = scans.history(data.tools, round(data.size.events / EVENTS_MIN))
    data.stack.callback(lines.close)
    # The peers store by column, so the properties that no query names would only lengthen their load.
    return Source(lines, scans.reference_columns(CUSTOM_TYPES), "level", constants)


def real_events(data: DataSet) -> Source:
    """Reads the start of the file. The queries use its most frequent types, text property and numeric property."""
    reader = data.stack.enter_context(subprocess.Popen(["zstd", "-dcfq", data.tools.data], stdout=subprocess.PIPE))
    data.stack.callback(reader.kill)
    assert reader.stdout
    lines = itertools.islice(reader.stdout, data.size.events)
    sample = list(itertools.islice(lines, SAMPLED_LINES))
    events = [json.loads(line) for line in sample]

    def most_frequent(description: str, is_wanted: Callable[[str, object], bool]) -> str:
        names = Counter(name for event in events for name, value in event.items() if is_wanted(name, value))
        if not names:
            raise ValueError(f"the first lines of {data.tools.data} have no {description}")
        return str(names.most_common(1)[0][0])

    time_field = most_frequent("ts_ms or event_time_ms", lambda name, _: name in ("ts_ms", "event_time_ms"))
    label = most_frequent("text property", lambda name, value: name not in ENVELOPE and type(value) is str)
    amount = most_frequent("numeric property", lambda name, value: name not in ENVELOPE and type(value) in (int, float))

    def constants(galoo: System) -> Callable[[int], Constants]:
        types = galoo.query("SELECT event_type FROM events GROUP BY 1 ORDER BY count(*) DESC, 1 LIMIT 3")
        conditions = (f"event_type = '{name}'" for (name,) in reversed(types))
        steps = dict(zip(("first", "second", "third"), conditions, strict=True))
        weeks = galoo.query("SELECT date_trunc('week', event_time) FROM events GROUP BY 1 ORDER BY count(*) DESC, 1")
        first_ms, busiest_ms = (int(week.timestamp() * 1_000) for (week,) in (min(weeks), weeks[0]))

        def period(start_ms: int, days: int, turn: int) -> str:
            start, end = (sql_time(start_ms + offset * DAY_MS - turn * 60_000) for offset in (0, days))
            return f"event_time >= TIMESTAMP '{start}'" + (f" AND event_time < TIMESTAMP '{end}'" if days else "")

        # A breakdown must be the same for all events of a player, or the engines would choose different ones.
        fixed = {"labels": f'"{label}"', "breakdown": "substr(player_id, 1, 1)", **steps}
        return lambda turn: {**fixed, "always": period(first_ms, 0, turn), "week": period(busiest_ms, 7, turn)}

    columns = {time_field: MILLISECONDS, "player_id": TEXT, "event_type": LABEL, label: LABEL, amount: FLOAT}
    return Source(itertools.chain(sample, lines), columns, amount, constants)


def load_pieces(data: DataSet, lines: Iterator[bytes], load_peers: Callable[[Path], object]) -> None:
    nodes = data.start_nodes()
    for piece in pieces(lines, data.directory):
        for node in nodes:
            node.command("import", str(piece))
        load_peers(piece)
    for node in nodes:
        node.command("compact")
    data.title = f"{nodes[0].query('SELECT count(*) FROM events')[0][0]:,} events"


def load_events(open_source: Callable[[DataSet], Source], data: DataSet) -> None:
    source = open_source(data)
    tables = data.start_tables(source.columns)
    load_pieces(data, source.lines, lambda piece: [table.load(piece) for table in tables])
    for table in tables:
        table.compact()
    constants = source.constants(data.systems[GALOO])
    data.constants = lambda turn: {**constants(turn), "amount": f'"{source.amount}"'}


def load_exports(open_source: Callable[[DataSet], Source], data: DataSet) -> None:
    """Loads the first events of a source. The peers have the properties in one column of JSON."""
    source = open_source(data)
    time_field = next(iter(source.columns))
    tables = data.start_tables({time_field: MILLISECONDS, "player_id": TEXT, "event_type": LABEL, "properties": TEXT})
    postgres = None
    if POSTGRES in data.peers:
        postgres = data.stack.enter_context(Postgres(POSTGRES, str(data.directory)))
        postgres.sql("create table events (player_id text, event_time timestamptz, event_type text, properties jsonb)")
        data.add(POSTGRES, POSTGRES, server=postgres)

    def load_peers(piece: Path) -> None:
        narrow, table_csv = data.directory / "narrow.ndjson", data.directory / "narrow.csv"
        envelope = json.dumps(dict.fromkeys(ENVELOPE))
        with duckdb.connect() as duck:
            duck.execute(f"""CREATE TABLE narrow AS SELECT (json ->> '{time_field}')::bigint AS {time_field},
                    json ->> 'player_id' AS player_id, json ->> 'event_type' AS event_type,
                    json_merge_patch(json, '{envelope}')::varchar AS properties FROM read_ndjson_objects('{piece}');
                COPY narrow TO '{narrow}' (FORMAT json);
                COPY (SELECT player_id, epoch_ms({time_field}) || 'Z', event_type, properties FROM narrow)
                    TO '{table_csv}'""")
        for table in tables:
            table.load(narrow)
        if postgres:
            postgres.sql(copy("events", str(table_csv)))

    load_pieces(data, itertools.islice(source.lines, round(data.size.events * SHARE)), load_peers)
    for table in tables:
        table.compact()
    if postgres:
        postgres.settle()
    data.constants = lambda turn: {"amount": source.amount}


def start_games(data: DataSet, config: str = "") -> dict[int, list[System]]:
    """Returns the games with one and with ten times the data."""
    nodes = data.start_nodes(config)
    nodes[0].node.command("game", "create", "tenth", "--replicas", "1")
    return {1: [data.add(TENTH, GALOO, server=nodes[0].server, game="tenth")], 10: nodes}


WEEK_MS = 7 * DAY_MS
# A week of frequent events, of which the player `hero` has a tenth. The other parts do not grow: that player's rare
# events, the events of two distant days, and those of the hour after the week.
SKIPPED_EVENTS = f"""CREATE TABLE events AS SELECT *, epoch_ms(ts_ms) AS event_time FROM (
    SELECT CASE WHEN n % 10 = 0 THEN 'hero' ELSE 'p' || hash(n) % ($events // 20) END AS player_id,
        {END_MS - WEEK_MS} + n * {WEEK_MS} // $events AS ts_ms, 'move' AS event_type, n % 100 AS amount
        FROM range($events) t (n)
    UNION ALL SELECT 'hero', {END_MS - WEEK_MS} + n * {WEEK_MS // 21}, 'rare', n FROM range(21) t (n)
    UNION ALL SELECT 'p' || n, {END_MS - 1} - n % 2 * $days * {DAY_MS}, 'sparse', n FROM range(20) t (n)
    UNION ALL SELECT 'p' || n, {END_MS} + n * 36000, 'recent', n FROM range(100) t (n))"""
SCORES = """CREATE TABLE leaderboards AS
    SELECT 'scores' AS leaderboard, n + 1 AS rank, 'p' || n AS player_id, 1000000000 - n AS score_int
    FROM range($players) t (n)"""
ROLLUPS = {
    "per_hour": "SELECT date_trunc('hour', event_time) AS hour, count(*) AS events FROM events GROUP BY 1",
    "per_player": """SELECT date_trunc('day', event_time) AS day, player_id, count(*) AS events
        FROM events GROUP BY 1, 2""",
}
PAGED_EVENTS_MAX = 5_000


def load_skipped(data: DataSet) -> None:
    events = round(data.size.events * SHARE)
    earlier, recent, scores = (str(data.directory / name) for name in ("old.ndjson", "new.ndjson", "scores.csv"))
    for factor, games in start_games(data).items():
        duck = data.stack.enter_context(duckdb.connect())
        duck.execute("SET TimeZone = 'UTC'")
        duck.execute(SKIPPED_EVENTS, {"events": factor * events, "days": factor * 30})
        duck.execute(SCORES, {"players": factor * events // 5})
        for path, comparison in ((earlier, "!="), (recent, "=")):
            lines = f"SELECT * EXCLUDE (event_time) FROM events WHERE event_type {comparison} 'recent' ORDER BY ts_ms"
            duck.execute(f"COPY ({lines}) TO '{path}' (FORMAT json)")
        duck.execute(f"""COPY (SELECT player_id, score_int AS "stats:score" FROM leaderboards) TO '{scores}'""")
        for name, query in ROLLUPS.items():
            duck.execute(f"CREATE VIEW {name} AS {query}")

        for game in games:
            game.command("import", earlier)
            ((ingested,),) = game.query("SELECT max(ingest_time) FROM events")
            game.command("import", recent)
            game.command("import", "--state", scores)
            game.command("leaderboard", "create", "scores", "--cell", "stats:score", "--mode", "latest")
            game.command("compact")
            for name, query in ROLLUPS.items():
                game.query(f"CREATE ROLLUP {name} AS {query}")
            game.await_rollups()
            game.constants = {"ingested": ingested}
            game.oracle = System(DUCKDB, data.directory, engine=partial(fetch, duck))
    data.title = f"{10 * events:,} events"
    data.constants = lambda turn: {"paged": min(PAGED_EVENTS_MAX, events)}


def fetch(duck: duckdb.DuckDBPyConnection, sql: str) -> Rows:
    return duck.execute(sql).fetchall()


def load_growth(data: DataSet) -> None:
    """Loads the events of funnels.py, whose players grow with the events, into nodes with 1 GiB of memory."""
    players = GROWTH_FACTOR * data.size.events // funnels.EVENTS_PER_PLAYER // 10
    for factor, games in start_games(data, f"memory_bytes = {MEMORY_BYTES}\n").items():
        directory = data.directory / f"events-{factor}"
        directory.mkdir()
        engine = funnels.load_duckdb(directory, factor * players, funnels.EVENTS_PER_PLAYER)
        engine(f"CREATE OR REPLACE VIEW events AS SELECT *, epoch_ms(ts_ms) AS event_time FROM '{directory}/*.parquet'")
        for game in games:
            game.command("import", str(directory / "events.ndjson"))
            game.command("compact")
            game.oracle = System(DUCKDB, directory, engine=engine)
        (directory / "events.ndjson").unlink()
    data.title = f"{10 * players * funnels.EVENTS_PER_PLAYER:,} events"


LOADERS: dict[str, Callable[[DataSet], None]] = {
    "players": load_players,
    "reference": partial(load_events, reference_game),
    "real": partial(load_events, real_events),
    "reference-export": partial(load_exports, reference_game),
    "real-export": partial(load_exports, real_events),
    "flat": load_skipped,
    "growth": load_growth,
}
