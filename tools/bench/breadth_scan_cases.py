"""The scans of breadth.py. A name is scan/DATA/CASE, where DATA is a key of `LOADERS` in breadth_scan_data.py.

SQL has placeholders in braces, whose values come from the data set. Most differ in each round, so that no cache of
results can answer.
"""

import contextlib
import random
import re
import shutil
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from itertools import cycle, islice
from pathlib import Path
from typing import Any

import duckdb
import funnels
import processes
import psycopg
from breadth_cases import FLAT_LIMIT
from breadth_model import CLICKHOUSE, DUCKDB, GALOO, POSTGRES
from breadth_scan_data import ROLLUPS, Constants, System
from breadth_stage import SETTLE_SECONDS_MAX
from funnels import DAY_MS, START_MS
from growth import DAILY_PLAYERS, sql_time
from load_generator import CHECKOUT
from scan_queries import QUERIES
from scans import Rows
from store_servers import Postgres

sys.path.insert(0, str(CHECKOUT / "sdk/python/src"))
import galoo

# The highest ratio of the geometric mean of the published queries to that of each peer.
PUBLISHED_LIMIT = 1
LIVE_PLAYERS, LIVE_WRITES_PER_SECOND = 100, 200
SHORT_REPEATS = 5

# Does the work of a case on one system, with the part to measure in a `timed` block, and returns the rows to compare.
Form = Callable[[System, Constants], Rows]


@dataclass(frozen=True)
class Scan:
    """A case, with its form for each kind of system. A round takes the median of `repeats` runs."""

    data: str
    case: str
    limit: float | None
    forms: Mapping[str, Form]
    repeats: int = 1
    has_warm_up: bool = True
    is_headline: bool = True

    @property
    def name(self) -> str:
        return f"scan/{self.data}/{self.case}"

    @property
    def needs_file(self) -> bool:
        return self.data.startswith("real")

    @property
    def needs_generator(self) -> bool:
        return self.data.startswith("reference")


def slug(title: str) -> str:
    return re.sub(r"\W+", "-", title.replace("'", ""))


def sql(template: str) -> Form:
    def form(system: System, constants: Constants) -> Rows:
        text = template.format_map(constants)
        with system.timed():
            return system.query(text)

    return form


def beside_engines(form: Form) -> dict[str, Form]:
    return dict.fromkeys((GALOO, DUCKDB, CLICKHOUSE), form)


def beside_postgres(form: Form) -> dict[str, Form]:
    return dict.fromkeys((GALOO, POSTGRES), form)


def sdk(system: System) -> galoo.Game:
    return galoo.connect(system.node.nodes[0].url, system.game)


# Player state

PLAYERS = {
    "count": "SELECT count(*) FROM players WHERE level > 10 + {turn}",
    "aggregate": "SELECT country, count(*), avg(level), sum(gold) FROM players WHERE xp > {turn} GROUP BY 1",
    "top-10": "SELECT player_id, name, score FROM players WHERE level > {turn} ORDER BY score DESC, player_id LIMIT 10",
    "join": """SELECT p.country, count(*), avg(p.level) FROM events e JOIN players p ON p.player_id = e.player_id
        WHERE p.level > {turn} GROUP BY 1""",
}

# A player's id, level and score.
Change = tuple[str, int, int]


@contextlib.contextmanager
def writer(system: System) -> Iterator[Callable[[Sequence[Change]], object]]:
    """Yields a function that commits changes on a connection of its own."""
    if system.kind == POSTGRES:
        update = "update players set level = $2, score = $3 where player_id = $1"
        with psycopg.connect(system.url, autocommit=True) as connection:
            yield lambda changes: psycopg.RawCursor(connection).executemany(update, changes)
        return

    def commit(changes: Sequence[Change]) -> object:
        tx = game.transaction()
        for player, level, score in changes:
            tx.player(player).put("stats", "level", level).put("stats", "score", score)
        return tx.commit()

    with sdk(system) as game:
        yield commit


def beside_writes(template: str) -> Form:
    """Changes cells that the query reads, and writes the same values again during it, so the results stay equal."""

    def form(system: System, constants: Constants) -> Rows:
        rng, players = random.Random(template.format_map(constants)), constants["players"]
        numbers = rng.sample(range(players), LIVE_PLAYERS)
        changes = [(f"p{number}", rng.randrange(100), rng.randrange(2 * players)) for number in numbers]
        has_ended = threading.Event()

        def rewrite() -> None:
            for change in cycle(changes):
                write([change])
                if has_ended.wait(1 / LIVE_WRITES_PER_SECOND):
                    return

        with writer(system) as write, ThreadPoolExecutor(1) as pool:
            write(changes)
            rewriting = pool.submit(rewrite)
            try:
                return sql(template)(system, constants)
            finally:
                has_ended.set()
                rewriting.result()

    return form


def after_restart(template: str) -> Form:
    """Empties the server's own caches. The files stay in the page cache."""

    def form(system: System, constants: Constants) -> Rows:
        assert system.server
        system.disconnect()
        system.server.stop()
        system.server.start()
        # This waits for the leaders of all shards, and reads no player state.
        system.query("SELECT count(*) FROM events")
        processes.await_quiet(system.server.pids, SETTLE_SECONDS_MAX)
        return sql(template)(system, constants)

    return form


def full_backup(system: System) -> Any:
    """The default rate limit would hide the speed of the copy."""
    words = ("--to", str(system.directory / f"backups-{system.node.name}"), "--bytes-per-second", str(1 << 40))
    return system.node.command("backup", "create", "--full", *words)


def backup(system: System, constants: Constants) -> Rows:
    with system.timed():
        summary = full_backup(system)
    return [(len(summary["omitted_games"]),)]


def restore(system: System, constants: Constants) -> Rows:
    source = full_backup(system)["location"]
    processes.await_quiet(system.node.pids, SETTLE_SECONDS_MAX)
    with system.timed():
        system.command("backup", "restore", "--from", source, "--as", "restored")
    restored = System(GALOO, system.directory, system.server, "restored")
    try:
        query = "SELECT count(*), sum(gold), (SELECT count(*) FROM events) AS events FROM players"
        if (rows := restored.query(query)) != system.query(query):
            raise ValueError(f"the restored game has {rows}")
        return rows
    finally:
        restored.disconnect()
        system.node.command("game", "drop", "restored", "--now")


def player_scans() -> Iterator[Scan]:
    for name, template in PLAYERS.items():
        yield Scan("players", f"{name}/first", 10, beside_postgres(after_restart(template)), has_warm_up=False)
    for name, template in PLAYERS.items():
        yield Scan("players", f"{name}/live", 0.5, beside_postgres(beside_writes(template)), SHORT_REPEATS)
    # These have no peer, so they compare with `--baseline`.
    for form in (backup, restore):
        yield Scan("players", form.__name__, None, {GALOO: form}, has_warm_up=False, is_headline=False)


# Queries of events. Each returns few rows, so that the clients' time does not count. No result depends on the order of
# events with equal times. ClickHouse has 0 or an empty string where the others have null.

AGGREGATES = {
    "by-player": """SELECT player_id, count(*), coalesce(sum({amount}), 0), count(DISTINCT event_type)
        FROM events WHERE {period} GROUP BY 1 ORDER BY 2 DESC, 1 LIMIT 100""",
    "by-player-and-type": """SELECT event_type, count(*), max(n) FROM (
        SELECT player_id, event_type, count(*) AS n FROM events WHERE {period} GROUP BY 1, 2) p GROUP BY 1""",
    "by-player-and-day": """SELECT days, count(*), sum(total) FROM (
        SELECT player_id, count(*) AS days, sum(n) AS total FROM (
            SELECT player_id, event_time::date AS day, count(*) AS n FROM events WHERE {period} GROUP BY 1, 2) d
        GROUP BY 1) p GROUP BY 1""",
    "by-columns": """SELECT event_type, count(*), max(n), sum(total) FROM (
        SELECT event_type, {labels}, count(*) AS n, coalesce(sum({amount}), 0) AS total
        FROM events WHERE {period} GROUP BY event_type, {labels}) g GROUP BY 1""",
}
BY_PLAYER = "PARTITION BY player_id ORDER BY event_time"
SESSION_STARTS = f"""SELECT player_id, event_time,
    CASE WHEN lag(event_time) OVER ({BY_PLAYER}) >= event_time - INTERVAL '30 minutes' THEN 0 ELSE 1 END AS is_start
    FROM events WHERE {{always}}"""
# The limit and the SQL of each case. A query that has not been timed before belongs here.
EVENT_QUERIES: dict[str, tuple[float, str]] = {
    "sessions/count": (0.8, f"SELECT event_time::date, sum(is_start) FROM ({SESSION_STARTS}) s GROUP BY 1"),
    "sessions/lengths": (
        0.8,
        f"""SELECT count(*), avg(n), max(n) FROM (SELECT player_id, visit, count(*) AS n FROM (
            SELECT player_id, sum(is_start) OVER ({BY_PLAYER}) AS visit FROM ({SESSION_STARTS}) s
        ) v GROUP BY 1, 2) l""",
    ),
    "running-sum": (
        1.3,
        f"""SELECT count(*), max(running), avg(running) FROM (
            SELECT sum(coalesce({{amount}}, 0)) OVER ({BY_PLAYER}) AS running FROM events WHERE {{always}}) r""",
    ),
    "last-three": (
        2,
        f"""SELECT event_time::date, count(*) FROM (SELECT event_time, row_number() OVER ({BY_PLAYER} DESC) AS n
            FROM events WHERE {{always}}) r WHERE n <= 3 GROUP BY 1""",
    ),
    "active-days": (
        2,
        """SELECT days, count(*) FROM (SELECT player_id, count(DISTINCT event_time::date) AS days,
            max(event_time) AS latest FROM events WHERE {always} GROUP BY 1) p GROUP BY 1""",
    ),
    "first-days": (
        2,
        """SELECT joined, count(*), sum(kinds) FROM (SELECT player_id, min(event_time)::date AS joined,
            count(DISTINCT event_type) AS kinds FROM events WHERE {always} GROUP BY 1) p GROUP BY 1""",
    ),
    "hours-of-the-day": (
        2,
        "SELECT extract(hour FROM event_time), count(*), max({amount}) FROM events WHERE {always} GROUP BY 1",
    ),
    "best-ranks": (
        2,
        """SELECT event_type, count(*) FROM (SELECT event_type,
            rank() OVER (PARTITION BY player_id ORDER BY coalesce({amount}, 0) DESC) AS place
            FROM events WHERE {always}) r WHERE place = 1 GROUP BY 1""",
    ),
    "shares-by-type": (
        2,
        """SELECT event_type, max(n / total) FROM (SELECT event_type, count(*)::double AS n,
            sum(count(*)) OVER (PARTITION BY player_id)::double AS total
            FROM events WHERE {always} GROUP BY player_id, event_type) s GROUP BY 1""",
    ),
}
PEER_COHORTS = """WITH days AS (SELECT DISTINCT player_id, event_time::date AS day FROM events),
    firsts AS (SELECT player_id, min(day) AS cohort FROM days GROUP BY 1)
    SELECT cohort, day - cohort, count(*) FROM days JOIN firsts USING (player_id)
    WHERE day - cohort BETWEEN 1 AND 30 GROUP BY 1, 2"""
ANALYSES = {
    **funnels.QUESTIONS,
    "retention of all cohorts": {
        "Galoo": "SELECT cohort, period, players FROM analyze_retention(periods => 30) WHERE period > 0",
        "DuckDB": PEER_COHORTS,
        "ClickHouse": PEER_COHORTS,
    },
}
CREATED_ROLLUPS = {
    "by-type": """SELECT date_trunc('hour', event_time) AS hour, event_type, count(*) AS events, sum({amount}) AS total
        FROM events GROUP BY 1, 2""",
    "by-player": ROLLUPS["per_player"],
}


def analysis(template: str) -> Form:
    return lambda system, constants: funnels.with_players(sql(template)(system, constants))


def rollup_creation(template: str) -> Form:
    """A peer stores the query's result as a table."""

    def form(system: System, constants: Constants) -> Rows:
        kind = "ROLLUP" if system.kind == GALOO else "TABLE"
        engine = "ENGINE = MergeTree ORDER BY tuple()" if system.kind == CLICKHOUSE else ""
        try:
            with system.timed():
                system.query(f"CREATE {kind} created {engine} AS {template.format_map(constants)}")
                if system.kind == GALOO:
                    system.await_rollups()
            return system.query("SELECT events, count(*) FROM created GROUP BY 1")
        finally:
            system.query(f"DROP {kind} IF EXISTS created")
            if system.server:
                processes.await_quiet(system.server.pids, SETTLE_SECONDS_MAX)

    return form


PUBLISHED = [
    Scan("reference", f"published/{slug(name)}", None, beside_engines(sql(text))) for name, text in QUERIES.items()
]


def event_scans(data: str) -> Iterator[Scan]:
    for name, template in AGGREGATES.items():
        for period, condition in (("all", "{always}"), ("week", "{week}")):
            yield Scan(
                data, f"aggregate/{name}/{period}", 2, beside_engines(sql(template.replace("{period}", condition)))
            )
    for name, (limit, template) in EVENT_QUERIES.items():
        yield Scan(data, name, limit, beside_engines(sql(template)))
    for name, texts in ANALYSES.items():
        # The retention of one cohort needs the reference game's logins.
        if data == "reference" or texts is not funnels.RETENTION:
            yield Scan(data, slug(name), 1.3, {engine.lower(): analysis(text) for engine, text in texts.items()})
    for name, template in CREATED_ROLLUPS.items():
        yield Scan(data, f"create-rollup/{name}", 4, beside_engines(rollup_creation(template)), has_warm_up=False)


# Exports. The systems are compared by a digest of each event's player, type, time and one property.

FOUR_COLUMNS = "SELECT player_id, event_time, event_type, properties FROM events"


def digest(source: str, constants: Constants) -> Rows:
    """Summarises the events that DuckDB reads from a source, which has a column for the property or JSON."""
    amount = constants["amount"]
    with duckdb.connect() as duck:
        duck.execute("SET TimeZone = 'UTC'")
        columns = [name for name, *_ in duck.execute(f"DESCRIBE FROM {source}").fetchall()]
        value = f'"{amount}"' if amount in columns else f"properties ->> '{amount}'"
        time_ms = "event_time_ms" if "event_time_ms" in columns else "epoch_ms(event_time::timestamptz)"
        fields = f"player_id::varchar, event_type::varchar, {time_ms}, ({value})::double"
        return duck.execute(f"SELECT count(*), sum(hash({fields})) FROM {source} HAVING count(*) > 0").fetchall()


def csv_file(path: Path) -> str:
    return f"read_csv('{path}', header = true, all_varchar = true, delim = ',', quote = '\"', escape = '\"')"


def printed(system: System, *command: str) -> Path:
    """Times a command, and returns the file with its output."""
    path = system.directory / "output"
    with path.open("wb") as output, system.timed():
        subprocess.run(command, stdout=output, check=True)
    return path


def cli(*words: str) -> Form:
    def form(system: System, constants: Constants) -> Rows:
        target = ["--json", "--game", system.game, "--addr", system.node.addresses[0]]
        path = printed(system, system.node.tools.galoo, *words, *target)
        columns = {"player_id": "VARCHAR", "event_type": "VARCHAR", "event_time_ms": "BIGINT", "properties": "JSON"}
        return digest(f"read_ndjson('{path}', columns = {columns})", constants)

    return form


def copy_to_client(query: str) -> Form:
    def form(system: System, constants: Constants) -> Rows:
        statement = f"COPY ({query}) TO STDOUT (FORMAT csv, HEADER)"
        path = printed(system, f"{Postgres.installation()}/psql", "-Xq", f"-c{statement}", system.url)
        return digest(csv_file(path), constants)

    return form


def sdk_scan(system: System, constants: Constants) -> Rows:
    with sdk(system) as game, system.timed():
        events = list(game.scan())
    return [(e.player_id, e.event_time_ms, e.event_type, e.properties.get(constants["amount"], -1)) for e in events]


def driver_scan(system: System, constants: Constants) -> Rows:
    return [
        (player, round(time.timestamp() * 1_000), event_type, properties.get(constants["amount"], -1))
        for player, time, event_type, properties in sql(FOUR_COLUMNS)(system, constants)
    ]


@contextlib.contextmanager
def copied(system: System, query: str) -> Iterator[str]:
    """Times a `COPY` to a directory of the node, and yields the source with which DuckDB reads the files."""
    directory = system.node.nodes[0].data / "copies/export"
    try:
        with system.timed():
            system.query(f"COPY ({query}) TO 'export' (FORMAT parquet)")
        yield f"read_parquet('{directory}/*/*.parquet')"
    finally:
        shutil.rmtree(directory, ignore_errors=True)


def parquet_export(system: System, constants: Constants) -> Rows:
    with copied(system, "SELECT * FROM events") as source:
        return digest(source, constants)


def engine_export(is_parquet: bool) -> Form:
    def form(system: System, constants: Constants) -> Rows:
        path = system.directory / ("output.parquet" if is_parquet else "output.csv")
        path.unlink(missing_ok=True)
        statement = f"COPY ({FOUR_COLUMNS}) TO '{path}'"
        if system.kind == CLICKHOUSE:
            statement = (
                f"INSERT INTO FUNCTION file('{path}', {'Parquet' if is_parquet else 'CSVWithNames'}) {FOUR_COLUMNS}"
            )
        with system.timed():
            system.query(statement)
        return digest(f"'{path}'" if is_parquet else csv_file(path), constants)

    return form


def export_scans(data: str) -> Iterator[Scan]:
    psql = copy_to_client(FOUR_COLUMNS)
    yield Scan(data, "cli-scan", 1.7, {GALOO: cli("scan"), POSTGRES: psql})
    yield Scan(data, "cli-tail", 1.7, {GALOO: cli("tail", "--from-start", "--until-now"), POSTGRES: psql})
    yield Scan(data, "python-scan", 1.7, {GALOO: sdk_scan, POSTGRES: driver_scan})
    yield Scan(data, "copy", 1.7, beside_postgres(psql))
    copy_star = copy_to_client("SELECT * FROM events")
    yield Scan(data, "copy-star", 6, beside_engines(engine_export(is_parquet=False)) | {GALOO: copy_star})
    yield Scan(data, "parquet-star", 6, beside_engines(engine_export(is_parquet=True)) | {GALOO: parquet_export})


# Reads that must cost what they return. DuckDB only checks their results.

SPARSE = "SELECT player_id, event_time, amount FROM events WHERE event_type = 'sparse'"
PULL = "SELECT player_id, event_time, amount FROM events WHERE"
NEWEST_RARE = """SELECT event_time, amount FROM events WHERE player_id = 'hero' AND event_type = 'rare'
    ORDER BY event_time DESC LIMIT 20"""
FLAT_QUERIES = {
    "rollup-by-date": "SELECT event_time::date, count(*) FROM events GROUP BY 1",
    # This is how Grafana expands $__timeGroup.
    "rollup-by-time-group": "SELECT floor(extract(epoch from event_time)/3600)*3600, count(*) FROM events GROUP BY 1",
    "rollup-of-one-player": "SELECT day, events FROM per_player WHERE player_id = 'hero'",
    "leaderboard-limit": """SELECT rank, player_id, score_int FROM leaderboards WHERE leaderboard = 'scores'
        ORDER BY rank LIMIT 10""",
    "newest-of-rare-type/sql": NEWEST_RARE,
}


def first_pages(system: System, constants: Constants) -> Rows:
    """The order of a game's events is Galoo's own, so only the number of distinct ones is compared."""
    with sdk(system) as game, system.timed():
        events = list(islice(game.scan(), constants["paged"]))
    return [(len({(event.shard, event.seq) for event in events}),)]


def sparse_export(system: System, constants: Constants) -> Rows:
    with copied(system, SPARSE) as source, duckdb.connect() as duck:
        return duck.execute(f"SELECT player_id, epoch_ms(event_time), amount FROM {source}").fetchall()


def newest_rare(system: System, constants: Constants) -> Rows:
    with sdk(system) as game, system.timed():
        events = list(islice(game.scan("hero", event_types=["rare"], newest_first=True, page_size=20), 20))
    return [(event.event_time_ms, event.properties["amount"]) for event in events]


def flat_scans() -> Iterator[Scan]:
    forms = {
        "http-pages": (first_pages, "SELECT {paged}"),
        "copy-empty-days": (sparse_export, SPARSE.replace("event_time", "ts_ms")),
        "ingest-time": (sql(f"{PULL} ingest_time > '{{ingested}}'"), f"{PULL} event_type = 'recent'"),
        **{name: (sql(text), text) for name, text in FLAT_QUERIES.items()},
        "newest-of-rare-type/python": (newest_rare, NEWEST_RARE.replace("event_time", "ts_ms")),
    }
    for name, (form, expected) in forms.items():
        repeats = 1 if form is sparse_export else SHORT_REPEATS
        yield Scan("flat", name, FLAT_LIMIT, {GALOO: form, DUCKDB: sql(expected)}, repeats)


ALL_DAILY_PLAYERS = sql(DAILY_PLAYERS.format(sql_time(START_MS), sql_time(START_MS + 365 * DAY_MS)))

SCANS = [
    *player_scans(),
    *PUBLISHED,
    *event_scans("reference"),
    *event_scans("real"),
    *export_scans("reference-export"),
    *export_scans("real-export"),
    *flat_scans(),
    Scan("growth", "daily-players", 15, dict.fromkeys((GALOO, DUCKDB), ALL_DAILY_PLAYERS), is_headline=False),
]
