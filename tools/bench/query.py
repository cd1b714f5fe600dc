"""SQL over 20,000,000 simulated events, and over real ones, beside DuckDB, ClickHouse and PostgreSQL; rollups beside ingest; fifty dashboards; a flood of scans.

All have the same rows, on one disk, and two threads: DuckDB as Parquet, chdb (ClickHouse as a library) as a MergeTree ordered by player and
time, PostgreSQL with an index on them. Each is asked in turn, through its own client from Python, and the answers are compared.
"""

import collections
import contextlib
import os
import shutil
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import duckdb
import psycopg

from harness import SETTLED, Figure, ask, node, scratch, wait_until
from storage import postgres

EVENTS = int(os.environ.get("GALOO_BENCH_QUERY_EVENTS", "20000000"))
# Three widths of buckets, distinct players and a quantile.
PER_MINUTE = """CREATE ROLLUP per_minute AS SELECT time_bucket('1 minute', event_time) AS minute, event_type, count(*) AS events,
    count(DISTINCT player_id) AS players, approx_quantile({}, 0.95) AS p95 FROM events GROUP BY 1, 2
    WITH (tiers = '1 minute, 1 hour, 1 day')"""
PLAYERS_PER_HOUR = "CREATE ROLLUP players_per_hour AS SELECT time_bucket('1 hour', event_time) AS hour, count(DISTINCT player_id) AS players FROM events GROUP BY 1"
HOURLY = "SELECT time_bucket({}, event_time) AS hour, event_type, count(*) AS n FROM {} GROUP BY 1, 2"
PLAYERS = "SELECT time_bucket({}, event_time) AS hour, count(DISTINCT player_id) AS n FROM {} GROUP BY 1"
ONE_PLAYER = "SELECT event_time, event_type, properties FROM events WHERE player_id = %s ORDER BY event_time LIMIT 1000"
CLIENTS, PANELS, REFRESH_SECONDS, WATCHED_SECONDS = 50, 10, 5, 30
FLOOD_CLIENTS, FLOOD_SECONDS = 8, 10


def connect(server):
    host, port = server.pg.rsplit(":", 1)
    return psycopg.connect(host=host, port=port, dbname="bench", user="galoo", autocommit=True)


def timed(run):
    """The answer, and the milliseconds that it took."""
    began = time.perf_counter()
    answer = run()
    return answer, (time.perf_counter() - began) * 1_000


def in_server(connection, watcher):
    """The milliseconds of a connection's last statement by the server's clock: from its plan until its last row is ready to be sent."""
    asked = "SELECT query_start, state_change FROM pg_stat_activity WHERE pid = %s AND state = 'idle'"
    began, ended = watcher.execute(asked, [connection.info.backend_pid]).fetchone()
    return (ended - began).total_seconds() * 1_000


def same(ours, theirs, what):
    """Times may have zones on one side only."""
    plain = lambda rows: [tuple(cell.replace(tzinfo=None) if hasattr(cell, "tzinfo") else cell for cell in row) for row in rows]
    if not ours or plain(ours) != plain(theirs):
        raise SystemExit(f"{what}: the answers differ, {ours[:2]} and {theirs[:2]}")


def simulated(tools, folder, count):
    """A file of so many events."""
    with open(f"{folder}/events.ndjson", "w") as lines:
        subprocess.run([tools.workload, "--events", str(count)], stdout=lines, check=True)
    return lines.name


def write_files(events, folder):
    """The events of a file of NDJSON as DuckDB's Parquet, and as CSV."""
    duck = duckdb.connect()
    duck.execute("set threads = 2")
    rows = f"select epoch_ms(ts_ms) as event_time, * exclude (ts_ms) from read_json('{events}', format = 'newline_delimited', sample_size = -1)"
    duck.execute(f"copy ({rows}) to '{folder}/events.parquet' (format parquet)")
    # For PostgreSQL, without what an event does not have.
    gone = '{"player_id": null, "ts_ms": null, "event_type": null}'
    rows = f"select json->>'player_id', epoch_ms((json->>'ts_ms')::bigint), json->>'event_type', json_merge_patch(json, '{gone}')"
    duck.execute(f"copy ({rows} from read_ndjson_objects('{events}')) to '{folder}/events.csv' (header false)")
    return duck


def load_chdb(folder):
    from chdb.session import Session

    house = Session(f"{folder}/chdb")
    house.query("CREATE DATABASE IF NOT EXISTS b")
    columns = "assumeNotNull(player_id) AS player_id, assumeNotNull(event_time) AS event_time, * EXCEPT (player_id, event_time)"
    house.query(f"CREATE TABLE b.events ENGINE = MergeTree ORDER BY (player_id, event_time) AS SELECT {columns} FROM file('{folder}/events.parquet')")
    return house


def scans(tools, folder, server, duck, repeats):
    """Aggregates over all events, raw and through rollups."""
    mine, watcher, house = connect(server), connect(server), load_chdb(folder)
    # The clock of a prepared statement starts anew behind its plan.
    mine.prepare_threshold = None
    raw, theirs, clicks = Figure("events by hour and type: raw, ms"), Figure("the same: DuckDB, Parquet"), Figure("the same: chdb, MergeTree")
    by_duck, by_house = Figure("raw / DuckDB", goal=("<=", 1.5)), Figure("raw / chdb", goal=("<=", 0.8))
    rolled, table = Figure("the same through a rollup, ms"), Figure("DuckDB's table of the same hours, ms")
    through, by_table = Figure("raw / through the rollup, in the server", goal=(">=", 100)), Figure("through the rollup / DuckDB's table", goal=("<=", 2))
    players, duck_players = Figure("distinct players by hour: raw, ms"), Figure("the same: DuckDB")
    by_duck_players, rolled_players = Figure("raw / DuckDB, distinct", goal=("<=", 2)), Figure("rollup / raw, distinct", goal=("<=", 0.05))
    floor = Figure("raw / SELECT 1, in the server")
    hours, parquet = HOURLY.format("'1 hour'", "events"), f"'{folder}/events.parquet'"
    distinct = PLAYERS.format("'1 hour'", "events")
    duck.execute(f"create table hours as {HOURLY.format('interval 1 hour', parquet)}")
    kept = "SELECT minute AS hour, event_type, events AS n FROM per_minute_1h"
    clicked = "SELECT toStartOfHour(event_time) AS hour, event_type, count() AS n FROM b.events GROUP BY 1, 2 ORDER BY 1, 2 SETTINGS max_threads = 2"
    for repeat in range(repeats):
        mine.execute("SET galoo.rewrite = off")
        ours, took = timed(lambda: mine.execute(f"{hours} ORDER BY 1, 2").fetchall())
        raw.values.append(took)
        slow = in_server(mine, watcher)
        answer, took = timed(lambda: duck.execute(f"{HOURLY.format('interval 1 hour', parquet)} ORDER BY 1, 2").fetchall())
        same(ours, answer, "by hour and type")
        theirs.values.append(took)
        answer, took = timed(lambda: house.query(clicked, "CSV").bytes())
        if sum(int(line.rsplit(b",", 1)[1]) for line in answer.splitlines()) != sum(row[2] for row in ours):
            raise SystemExit("chdb has counted other events")
        clicks.values.append(took)
        from_rollup, took = timed(lambda: mine.execute(f"{kept} ORDER BY 1, 2").fetchall())
        same(from_rollup, ours, "through the rollup")
        rolled.values.append(took)
        through.values.append(slow / in_server(mine, watcher))
        table.values.append(timed(lambda: duck.execute("select * from hours order by 1, 2").fetchall())[1])
        mine.execute("SELECT 1").fetchall()
        floor.values.append(slow / in_server(mine, watcher))
        ours, took = timed(lambda: mine.execute(f"{distinct} ORDER BY 1").fetchall())
        players.values.append(took)
        answer, took = timed(lambda: duck.execute(f"{PLAYERS.format('interval 1 hour', parquet)} ORDER BY 1").fetchall())
        same(ours, answer, "distinct players")
        duck_players.values.append(took)
        _, took = timed(lambda: mine.execute("SELECT hour, players FROM players_per_hour ORDER BY 1").fetchall())
        rolled_players.values.append(took / players.values[-1])
        print(f"query {repeat + 1}: {raw.values[-1]:.0f} ms raw, DuckDB {theirs.values[-1]:.0f}, chdb {clicks.values[-1]:.0f}", flush=True)
    house.close()
    ratio = lambda figure, one, other: figure.values.extend(a / b for a, b in zip(one.values, other.values))
    ratio(by_duck, raw, theirs), ratio(by_house, raw, clicks), ratio(by_table, rolled, table), ratio(by_duck_players, players, duck_players)
    return [raw, theirs, by_duck, clicks, by_house, rolled, through, floor, table, by_table, players, duck_players, by_duck_players, rolled_players]


def one_player(folder, server, duck, repeats):
    """A thousand events of one player, prepared, beside PostgreSQL with the same client."""
    own, theirs = Figure("1,000 events of a player, prepared, p50 in ms"), Figure("the same: PostgreSQL")
    many = f"select player_id from '{folder}/events.parquet' group by 1 having count(*) >= 1000 order by hash(player_id) limit 200"
    players = duck.execute(many).fetchall()
    with postgres(folder) as psql:
        run = lambda *commands: subprocess.run([*psql, *(part for command in commands for part in ("-c", command))], check=True)
        run("create table events (player_id text, event_time timestamp, event_type text, properties text)")
        run(f"\\copy events from '{folder}/events.csv' csv", "create index on events (player_id, event_time)", "vacuum analyze events")
        os.unlink(f"{folder}/events.csv")
        with connect(server) as mine, psycopg.connect(host=f"{folder}/pg", user="bench", dbname="postgres", autocommit=True) as other:
            for _ in range(repeats):
                for figure, connection in ((own, mine), (theirs, other)):
                    took = []
                    for player in players:
                        answer, ms = timed(lambda: connection.execute(ONE_PLAYER, player, prepare=True).fetchall())
                        assert len(answer) == 1_000, f"{player} has {len(answer)} events"
                        took.append(ms)
                    figure.values.append(sorted(took)[len(took) // 2])
    ratios = [mine / other for mine, other in zip(own.values, theirs.values)]
    return [own, theirs, Figure("a player's events / PostgreSQL's", ratios, ("<=", 1))]


def panels(latest):
    """What a dashboard asks, of the last day and the last week."""
    of = lambda hours: f"event_time >= TIMESTAMP '{latest}' - INTERVAL '{hours} hours'"
    return [
        f"SELECT time_bucket('1 hour', event_time), count(*) FROM events WHERE {of(24)} GROUP BY 1 ORDER BY 1",
        f"SELECT time_bucket('1 hour', event_time), event_type, count(*) FROM events WHERE {of(24)} GROUP BY 1, 2 ORDER BY 1, 2",
        f"SELECT event_type, count(*) FROM events WHERE {of(24)} GROUP BY 1 ORDER BY 2 DESC LIMIT 10",
        f"SELECT event_type, count(*) FROM events WHERE {of(168)} GROUP BY 1 ORDER BY 2 DESC",
        f"SELECT count(*) FROM events WHERE {of(168)}",
        f"SELECT time_bucket('1 day', event_time), count(*) FROM events WHERE {of(168)} GROUP BY 1 ORDER BY 1",
        "SELECT hour, players FROM players_per_hour ORDER BY 1 DESC LIMIT 24",
        "SELECT minute, sum(events) FROM per_minute_1d GROUP BY 1 ORDER BY 1",
        "SELECT event_type, max(p95) FROM per_minute_1d GROUP BY 1 ORDER BY 1",
        f"SELECT time_bucket('1 hour', event_time), count(*) FROM events WHERE event_type = 'login' AND {of(48)} GROUP BY 1 ORDER BY 1",
    ]


def refresh(server, asked, seconds):
    """Every client asks each panel once in a while, all spread evenly; returns the milliseconds of each answer."""
    took, began = collections.deque(), time.monotonic()

    def client(number):
        with connect(server) as connection:
            due = began + number * REFRESH_SECONDS / CLIENTS / PANELS
            place = 0
            while due < began + seconds:
                time.sleep(max(0, due - time.monotonic()))
                # Whoever comes late has waited too.
                connection.execute(asked[place % PANELS]).fetchall()
                took.append((time.monotonic() - due) * 1_000)
                due, place = due + REFRESH_SECONDS / PANELS, place + 1

    with ThreadPoolExecutor(CLIENTS) as threads:
        # One that fails ends the benchmark.
        list(threads.map(client, range(CLIENTS)))
    return sorted(took)


def asks_nothing(server, seconds):
    """The milliseconds of `SELECT 1`, ten times a second: what the machine and the client add to every answer."""
    took, began = [], time.monotonic()
    with connect(server) as connection:
        while time.monotonic() < began + seconds:
            time.sleep(0.1)
            took.append(timed(lambda: connection.execute("SELECT 1").fetchall())[1])
    return sorted(took)


def dashboards(tools, server, latest, repeats):
    """Fifty dashboards of ten panels, beside ingest at half of its peak."""
    quiet, busy = Figure("panel, quiet, p50 in ms"), Figure("panel beside ingest, p99 in ms")
    ratio, kept = Figure("p99 beside ingest / quiet p50"), Figure("ingest beside dashboards / alone", goal=(">=", 0.9))
    middle, writes = Figure("panel beside ingest, p50 in ms"), Figure("write beside dashboards, p99 in ms")
    floor = Figure("SELECT 1 meanwhile, p99 / quiet panel's p50")
    append = ["bench", "append", "--game", "bench", "--batch", "100"]
    peak = ask(tools, [server], *append, "--seconds", "10")["calls_per_second"]
    asked = panels(latest)
    for _ in range(repeats):
        wait_until(lambda: covered(server), 600, "what came rests")
        alone = refresh(server, asked, WATCHED_SECONDS / 3)
        quiet.values.append(alone[len(alone) // 2])
        load = [*append, "--rate", str(peak / 2), "--seconds", str(WATCHED_SECONDS)]
        with ThreadPoolExecutor(2) as threads:
            ingest, probe = threads.submit(ask, tools, [server], *load), threads.submit(asks_nothing, server, WATCHED_SECONDS)
            beside = refresh(server, asked, WATCHED_SECONDS)
        report, nothing = ingest.result(), probe.result()
        floor.values.append(nothing[len(nothing) * 99 // 100] / quiet.values[-1])
        middle.values.append(beside[len(beside) // 2])
        writes.values.append(report["p99_ms"])
        busy.values.append(beside[len(beside) * 99 // 100])
        ratio.values.append(busy.values[-1] / quiet.values[-1])
        kept.values.append(report["calls_per_second"] / (peak / 2))
    return [quiet, middle, busy, ratio, floor, writes, kept]


@contextlib.contextmanager
def flooded(server):
    """Clients scan all events without a pause, each for other buckets."""
    ended = threading.Event()

    def client(number, connection):
        connection.execute("SET galoo.rewrite = off")
        while not ended.is_set():
            with contextlib.suppress(psycopg.errors.QueryCanceled):
                connection.execute((HOURLY, PLAYERS)[number % 2].format(f"'{number + 1} hours'", "events")).fetchall()

    with contextlib.ExitStack() as stack, ThreadPoolExecutor(FLOOD_CLIENTS) as threads:
        connections = [stack.enter_context(connect(server)) for _ in range(FLOOD_CLIENTS)]
        clients = threads.map(client, range(FLOOD_CLIENTS), connections)
        try:
            yield
        finally:
            ended.set()
            for connection in connections:
                connection.cancel()
        list(clients)


def flood(tools, folder, server, repeats):
    """Single writes, four in flight, beside a flood of scans and without; and what a scan pays for that."""
    sync, quiet, busy = Figure("fdatasync, p50 in ms"), Figure("write, quiet, p99 in ms"), Figure("write beside a flood of scans, p99 in ms")
    slowed = Figure("one scan beside writes / alone")
    write = lambda seconds: ask(tools, [server], "bench", "append", "--game", "played", "--batch", "1", "--in-flight", "4", "--seconds", str(seconds))
    with connect(server) as connection, ThreadPoolExecutor(1) as threads:
        connection.execute("SET galoo.rewrite = off")
        scan = lambda: timed(lambda: connection.execute(HOURLY.format("'1 hour'", "events")).fetchall())[1]
        for _ in range(repeats):
            sync.values.append(tools.fdatasync_ms(folder))
            quiet.values.append(write(FLOOD_SECONDS)["p99_ms"])
            with flooded(server):
                busy.values.append(write(FLOOD_SECONDS)["p99_ms"])
            writing = threads.submit(write, FLOOD_SECONDS / 2)
            time.sleep(0.5)
            beside = scan()
            writing.result()
            slowed.values.append(beside / min(scan(), scan()))
    ratios = [busy / quiet for busy, quiet in zip(busy.values, quiet.values)]
    return [sync, quiet, busy, Figure("beside the flood / quiet", ratios, ("<=", 1.5)), slowed]


def covered(server):
    """Whether all events are in segments, and in the cells of all rollups."""
    with connect(server) as connection:
        (chunks,) = connection.execute("SELECT sum(chunks) FROM galoo.shards").fetchone()
        (behind,) = connection.execute("SELECT coalesce(sum(events_behind), 0) FROM galoo.rollups").fetchone()
    return chunks == 0 and behind == 0


def loads(tools, folder, repeats):
    """Events a second until all are stored as segments, without and with a rollup that counts them."""
    plain, rolled = Figure("import until all rests, events/s"), Figure("the same with a rollup of three tiers")
    count = EVENTS // 5
    events = simulated(tools, folder, count)
    with open(f"{folder}/config.toml", "w") as config:
        config.write(SETTLED)
    for repeat in range(repeats):
        for figure, rollup in ((plain, False), (rolled, True)):
            at = f"{folder}/{'rolled' if rollup else 'plain'}{repeat}"
            os.mkdir(at)
            with node(tools, at, "--config", f"{folder}/config.toml") as server:
                ask(tools, [server], "game", "create", "bench", "--shards", "8")
                if rollup:
                    ask(tools, [server], "property", "declare", "--game", "bench", "price_cents", "int")
                    with connect(server) as connection:
                        connection.execute(PER_MINUTE.format("price_cents"))
                began = time.monotonic()
                ask(tools, [server], "import", "--game", "bench", events)
                wait_until(lambda: covered(server), 600, "what was imported rests")
                figure.values.append(count / (time.monotonic() - began))
            shutil.rmtree(at)
    ratios = [slow / quick for slow, quick in zip(rolled.values, plain.values)]
    return [plain, rolled, Figure("with / without the rollup", ratios, (">=", 0.85))]


@contextlib.contextmanager
def loaded(tools, folder, events, number):
    """A node at rest and DuckDB, both with the events of a file. The rollup has quantiles of the property `number`."""
    with open(f"{folder}/config.toml", "w") as config:
        config.write(SETTLED)
    duck = write_files(events, folder)
    with node(tools, folder, "--config", config.name) as server:
        ask(tools, [server], "import", "--game", "bench", events)
        with connect(server) as connection:
            connection.execute(PER_MINUTE.format(number))
            connection.execute(PLAYERS_PER_HOUR)
        wait_until(lambda: covered(server), 1_200, "what was imported rests")
        yield server, duck


def real(tools, repeats):
    """The scans and the player's range over real events."""
    with scratch() as folder, loaded(tools, folder, tools.data, "x") as (server, duck):
        figures = scans(tools, folder, server, duck, repeats) + one_player(folder, server, duck, repeats)
    no_goal = ("raw / through the rollup, in the server", "rollup / raw, distinct")
    return [Figure(f"sc2: {figure.name}", figure.values, None if figure.name in no_goal else figure.goal) for figure in figures]


def run(tools, repeats=int(os.environ.get("GALOO_BENCH_QUERY_REPEATS", "5"))):
    yield from real(tools, repeats)
    with scratch() as folder:
        with loaded(tools, folder, simulated(tools, folder, EVENTS), "price_cents") as (server, duck):
            os.unlink(f"{folder}/events.ndjson")
            with connect(server) as connection:
                (latest,) = connection.execute("SELECT max(event_time) FROM events").fetchone()
            yield from scans(tools, folder, server, duck, repeats)
            yield from one_player(folder, server, duck, repeats)
            shutil.rmtree(f"{folder}/pg")
            yield from flood(tools, folder, server, repeats)
            yield from dashboards(tools, server, latest, repeats)
    with scratch() as folder:
        yield from loads(tools, folder, repeats)
