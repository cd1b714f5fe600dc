"""Player state is exported and imported without loss, and its space returns. Usage: state.py GALOO SCENARIO ..."""

import base64
import json
import random
import signal
import tempfile
import time
from datetime import UTC, datetime
from pathlib import Path

import pyarrow
import pyarrow.parquet

from galoo_nodes import expect, expect_equal, run_scenarios, running, wait_until
from galoo_nodes.backups import copy_game
from galoo_nodes.http_api import Api
from galoo_nodes.sql import Session

TEXTS = ["", "7", "true", "null", "a\0b", "line\nbreak", 'é"\\', "\\x00", "{}", "🎲"]


def any_value(rng, texts):
    return rng.choice(
        [
            None,
            rng.random() < 0.5,
            rng.randint(-(2**63), 2**63 - 1),
            float(rng.randint(0, 9)),
            rng.uniform(-1, 1) * 10.0 ** rng.randint(-300, 300),
            {"$float": rng.choice(["NaN", "Infinity", "-Infinity"])},
            rng.choice(texts),
            {"$bytes": base64.b64encode(rng.randbytes(rng.randint(0, 9))).decode()},
            {"$json": rng.choice([None, 7, "a", {"$bytes": "AA=="}])},
            [1, {"a": rng.choice(texts)}],
        ]
    )


def fill(api, rng, players, texts=TEXTS):
    """Writes arbitrary cells, and returns them as the lines of an export."""
    expiry = int(time.time() * 1000) + 3_600_000
    cells = []
    for number in range(players):
        player, puts = f"p{number}-{rng.choice(texts)}", []
        for qualifier in range(rng.randint(1, 6)):
            cell = {"family": rng.choice(["bag", "brief"]), "qualifier": f"{qualifier}:{rng.choice(texts)}"}
            cell["value"] = any_value(rng, texts)
            expires = rng.choice([None, expiry + number])
            puts.append({"op": "put", **cell, **({"expires_at_ms": expires} if expires else {"ttl_ms": 0})})
            cells.append({"player_id": player, **cell, "expires_ms": expires})
        api.call("POST", "transactions", {"writes": [{"player_id": player, "mutations": puts}]})
    return cells


def export(cluster, game, *options):
    done = cluster.attempt("export", "--state", "--game", game, *options)
    expect_equal((done.returncode, done.stderr), (0, ""), f"the export of {game}")
    return done.stdout


def canonical(cells):
    return sorted(json.dumps(cell, sort_keys=True) for cell in cells)


def parsed(text):
    return canonical(json.loads(line) for line in text.split("\n") if line)


def load(cluster, game, text, *options, source="input"):
    words = ["import", "--state", "--game", game, "--source", source, *options, "-"]
    report = cluster.cli(*words, stdin=text)
    return report["stored"], report["duplicates"]


def round_trip(binary):
    seed = random.randrange(2**32)
    print("seed", seed)
    with running(binary, 1) as cluster:
        for game, shards in (("g", "2"), ("copy", "3")):
            cluster.cli("game", "create", game, "--shards", shards)
            cluster.cli("family", "set", "--game", game, "brief", "--ttl", "1h")
        cells = fill(Api(cluster.nodes[0]), random.Random(seed), 300)

        # One row needs several transactions, and one cell is longer than any line of events.
        wide = [{"qualifier": f"q{number}", "value": number} for number in range(2_500)]
        wide.append({"qualifier": "save", "value": {"$bytes": base64.b64encode(bytes(2**20)).decode()}})
        wide.append({"qualifier": "pretty", "json_text": '{\n  "a": 1\n}\n'})
        wide = [{"player_id": "wide", "family": "bag", **cell, "expires_ms": None} for cell in wide]
        expect_equal(load(cluster, "g", "\n".join(map(json.dumps, wide))), (len(wide), 0), "the wide row")
        cells += wide

        text = export(cluster, "g")
        expect_equal(parsed(text), canonical(cells), "the export")
        expect_equal(load(cluster, "copy", text), (len(cells), 0), "the import")
        expect_equal(export(cluster, "copy"), text, "the copy")
        brief = [cell for cell in cells if cell["family"] == "brief"]
        expect_equal(parsed(export(cluster, "copy", "--family", "brief")), canonical(brief), "one family")

        cluster.cli("family", "set", "--game", "copy", "bag", "--track", "1h")
        words = ["watch", "--game", "copy", "--player", "wide", "--snapshot", "--until-now", "--lossless", "--json"]
        changes = [json.loads(line) for line in cluster.attempt(*words).stdout.splitlines()]
        saves = [change["new_value"] for change in changes if change.get("qualifier") == "save"]
        expect_equal(saves, [cell["value"] for cell in wide if cell["qualifier"] == "save"], "the watched bytes")

        # A repeated import keeps the game's later writes, even after a split.
        cluster.cli("put", "--game", "copy", "wide", "bag:q7", "0")
        cluster.split(*cluster.shards("copy"))
        expect_equal(load(cluster, "copy", text), (0, len(cells)), "the repeated import")
        Session(cluster.nodes[0], "copy").check(("SELECT q7 FROM players WHERE player_id = 'wide'", [(0,)]))


def tables(binary):
    with running(binary, 1) as cluster, tempfile.TemporaryDirectory() as directory:
        cluster.cli("game", "create", "g", "--shards", "2")
        cluster.cli("invariant", "set", "g", "gold", "--cell", "bag:gold", "--floor", "0", "--conserved")
        session = Session(cluster.nodes[0])
        table, rejected = Path(directory, "players.csv"), Path(directory, "rejected.ndjson")
        rows = [f"{number},{-1 if number == 70 else number},0{number}" for number in range(300)]
        table.write_text("\n".join(["id,bag:gold,zip", *rows, ",1,"]))
        words = ["import", "--state", "--game", "g", "--rejected", str(rejected)]
        cluster.refused(3, "is empty", *words, "--source", "nothing", "-")
        cluster.refused(3, "specify --family", *words, str(table))
        cluster.refused(3, "rejected 2 lines", *words, "--family", "home", str(table))
        expect_equal([json.loads(line)["line"] for line in rejected.read_text().splitlines()], [72, 302], "rejected")

        pyarrow.parquet.write_table(pyarrow.table({"player_id": ["5"], "km": [2.0]}), Path(directory, "km.parquet"))
        cluster.cli(*words, "--family", "stats", str(Path(directory, "km.parquet")))
        session.check(
            ("SELECT count(*) FROM players", [(299,)]),
            ("SELECT gold, zip, km FROM players WHERE player_id = '5'", [(5, "05", 2.0)]),
        )


def leaderboards(binary):
    with running(binary, 1) as cluster:
        cluster.cli("game", "create", "g", "--shards", "1")
        season = ["--period", "season", "--season-start", "2020-01-01T00:00:00Z", "--season-length", "36000d"]
        periods = {"season": season, "ever": []}
        boards = [(f"{name}_{mode}", mode, periods[name]) for name in periods for mode in ("best", "latest", "sum")]
        for name, mode, period in boards:
            cluster.cli("leaderboard", "create", "g", name, "--cell", "stats:xp", "--mode", mode, *period)
        cluster.cli("leaderboard", "create", "g", "weekly", "--cell", "stats:xp", "--period", "weekly")
        session, api = Session(cluster.nodes[0]), Api(cluster.nodes[0])

        def score(board):
            entries = api.call("GET", f"leaderboards/{board}/top")["entries"]
            return entries[0]["score"] if entries else None

        def expect_scores(after, of_season, of_all_time):
            """Each list has the scores in the modes best, latest and sum."""
            expect_equal([score(name) for name, _, _ in boards], of_season + of_all_time, f"the scores after {after}")

        def run_job(name, option, assignment):
            job = f"CREATE JOB {name} WITH ({option} = true) AS UPDATE players SET {assignment} WHERE true"
            session.check((job, "CREATE JOB"), (f"WAIT FOR JOB {name}", "WAIT FOR JOB"))

        absent = [None, None, None]
        load(cluster, "g", "id,stats:xp\nann,1000\n")
        expect_scores("an import", absent, [1000, 1000, 1000])
        load(cluster, "g", "id,stats:xp\nann,900\n", "--on-conflict", "update", source="corrected")
        load(cluster, "g", "id,stats:xp\nann,5000\n", "--on-conflict", "keep", "--count-as-play", source="stale")
        expect_scores("other imports", absent, [1000, 900, 900])
        session.check(("UPDATE players SET xp = xp * 10 WHERE true", "UPDATE 1"))
        expect_scores("a job on an absent player", absent, [9000, 9000, 9000])
        expect_equal(score("weekly"), None, "this week's best score")

        cluster.cli("put", "--game", "g", "ann", "stats:xp", "5")
        session.check(("UPDATE players SET xp = 50 WHERE true", "UPDATE 1"))
        expect_scores("a job on a ranked player", [5, 50, 5], [9000, 50, 9050])
        run_job("bonus", "count_as_play", "xp = xp + 1")
        expect_scores("a job that counts as play", [51, 51, 6], [9000, 51, 9051])
        load(cluster, "g", "id,stats:xp\nann,60\n", "--count-as-play", "--on-conflict", "update", source="results")
        expect_scores("an import that counts as play", [60, 60, 66], [9000, 60, 9111])
        run_job("quiet", "skip_periodic_leaderboards", "xp = 61")
        expect_scores("a job that skips periods", [60, 60, 66], [9000, 61, 9112])
        session.check(("DELETE FROM players WHERE true", "DELETE 1"))
        expect_scores("a deletion", absent, absent)


def rollbacks(binary):
    with running(binary, 1) as cluster:
        cluster.cli("game", "create", "g", "--shards", "1")
        api = Api(cluster.nodes[0])

        def put(value):
            cluster.cli("put", "--game", "g", "ann", "stats:km", value)
            return str(int(time.time() * 1000))

        def expect_scores(to, expected):
            cluster.cli("player", "rollback", "g", "ann", "--to", to, "--reason", "a cheat")
            for mode, scores in expected.items():
                entries = api.call("GET", f"leaderboards/{mode}/top")["entries"]
                expect_equal([entry["score"] for entry in entries], scores, mode)

        last_season = put("900.5")
        season = ["--period", "season", "--season-start", str(int(last_season) + 1), "--season-length", "7d"]
        for mode in ("best", "latest", "sum"):
            cluster.cli("leaderboard", "create", "g", mode, "--cell", "stats:km", "--mode", mode, *season)
        put("40.5")
        honest = put("2.5")
        put("9999.5")
        expect_scores(honest, {"best": [40.5], "latest": [2.5], "sum": [43.0]})
        # The history of entries is no part of the past state.
        then = datetime.fromtimestamp((int(honest) + 1) / 1000, UTC).isoformat()
        Session(cluster.nodes[0]).check((f"SELECT count(*) FROM state AS OF '{then}'", [(1,)]))
        expect_scores(last_season, {"best": [], "latest": [], "sum": []})


def cells_in_sql(binary):
    seed = random.randrange(2**32)
    print("seed", seed)
    with running(binary, 1) as cluster:
        for game in ("g", "copy"):
            cluster.cli("game", "create", game, "--shards", "2")
            cluster.cli("family", "set", "--game", game, "brief", "--ttl", "1h")
        # PostgreSQL's text has no NUL.
        cells = fill(Api(cluster.nodes[0]), random.Random(seed), 100, [text for text in TEXTS if "\0" not in text])

        source, target = Session(cluster.nodes[0]), Session(cluster.nodes[0], "copy")
        columns = "player_id, family, qualifier, kind, value, expires_at"
        with source.connection.cursor().copy(f"COPY (SELECT {columns} FROM state_cells) TO STDOUT") as copy:
            text = b"".join(copy)
        target.check(("CREATE TEMP TABLE t (p text, f text, q text, k text, v text, e timestamptz)", "CREATE TABLE"))
        with target.connection.cursor().copy("COPY t FROM STDIN") as copy:
            copy.write(text)
        target.check((f"INSERT INTO state_cells ({columns}) SELECT * FROM t", f"INSERT 0 {len(cells)}"))
        expect_equal(parsed(export(cluster, "copy")), canonical(cells), "the copy")

        cluster.cli("leaderboard", "create", "g", "total", "--cell", "s:km", "--mode", "sum")
        cluster.cli("put", "--game", "g", "ann", "s:km", "7")
        read = "SELECT value, kind, extract(year FROM expires_at)::int FROM state_cells WHERE family = 's'"
        for assignments, expected in (
            ("expires_at = '2150-01-02'", [("7", "int", 2150)]),
            ("kind = 'float', expires_at = expires_at + interval '1 year'", [("7.0", "float", 2151)]),
            ("value = value::float + 1, expires_at = NULL", [("8.0", "float", None)]),
        ):
            source.check((f"UPDATE state_cells SET {assignments} WHERE family = 's'", "UPDATE 1"), (read, expected))
        entries = Api(cluster.nodes[0]).call("GET", "leaderboards/total/top")["entries"]
        expect_equal([entry["score"] for entry in entries], [8], "the sum")
        cluster.cli("leaderboard", "drop", "g", "total")

        source.check(
            ("UPDATE state_cells SET kind = 'integer' WHERE family = 's'", "22000"),
            ("UPDATE state_cells SET kind = 'bool' WHERE family = 's'", "22000"),
            ("UPDATE state_cells SET expires_at = 5 WHERE family = 's'", "42804"),
            ("UPDATE state SET kind = 'int' WHERE family = 's'", "42703"),
            ("SELECT expires_at FROM state_cells AS OF '-1 ms'", "0A000"),
            ("SELECT count(kind) > 0 FROM state_cells AS OF '-1 ms'", [(True,)]),
            ("UPDATE state_cells SET value = 'far', kind = 'string' WHERE family = 's' AND kind = 'float'", "UPDATE 1"),
            ("CREATE VIEW kinds AS SELECT kind FROM state_cells WHERE family = 's'", "CREATE VIEW"),
            ("SELECT * FROM kinds", [("string",)]),
            ("UPDATE state_cells SET expires_at = now() - interval '1 day' WHERE family = 's'", "UPDATE 1"),
            (read, []),
        )
        # A program of an earlier release may have a table of this name.
        target.check(
            ("CREATE TABLE state_cells (n int)", "CREATE TABLE"),
            ("INSERT INTO state_cells VALUES (1)", "INSERT 0 1"),
            ("SELECT * FROM state_cells", [(1,)]),
        )


def dry_runs(binary):
    with running(binary, 1) as cluster:
        cluster.cli("game", "create", "g", "--shards", "4")
        session = Session(cluster.nodes[0])
        load(cluster, "g", "id,account:name\nann,a\nbob,b\ncid,c\ndan,d\n")
        session.check(("CREATE UNIQUE INDEX names ON players (name)", "CREATE INDEX"))
        before = str(int(time.time() * 1000))

        def dry_run(job, assignment, players):
            statement = f"UPDATE players SET name = {assignment} WHERE player_id IN ({players})"
            session.check((f"CREATE JOB {job} WITH (dry_run = true) AS {statement}", "CREATE JOB"))
            session.run(f"WAIT FOR JOB {job}")
            return session.run(f"SELECT changed, rejected FROM galoo.jobs WHERE name = '{job}'")

        expect_equal(dry_run("taken", "'a'", "'bob'"), [(0, 1)], "a value that another player holds")
        expect_equal(dry_run("same", "'x'", "'bob', 'cid', 'dan'"), [(1, 2)], "one value for several players")
        expect_equal(dry_run("free", "name || '2'", "'bob', 'cid'"), [(2, 0)], "free values")

        def violations():
            return cluster.cli("player", "rollback", "g", "ann", "--to", before, "--dry-run")["violations"]

        cluster.cli("put", "--game", "g", "ann", "account:name", "renamed")
        expect_equal(violations(), [], "the violations while the old name is free")
        cluster.cli("put", "--game", "g", "bob", "account:name", "a")
        expect_equal(violations(), ['unique index "names" already has a restored value'], "the violations")


def space(binary):
    with running(binary, 1) as cluster:
        cluster.cli("game", "create", "g", "--shards", "1")
        cluster.cli("game", "alter", "g", "--history-retention", "1s", "--now")
        rng = random.Random(1)
        load(cluster, "g", "id,game:save\n" + "".join(f"p{n},x{rng.randbytes(2_000).hex()}\n" for n in range(2_000)))

        def compacted_bytes():
            cluster.cli("compact", "--game", "g")
            return sum(file.stat().st_size for file in list(cluster.nodes[0].data.rglob("*.sst")) if file.exists())

        before = compacted_bytes()
        expect(before > 4_000_000, f"the state takes {before} bytes")
        Session(cluster.nodes[0]).check(("DELETE FROM players WHERE true", "DELETE 2000"))
        wait_until(lambda: compacted_bytes() < before / 10, "the return of the space", poll_seconds=1)


def lagging_replica(binary):
    with running(binary, 3) as cluster:
        # The command asks the nodes in the order of their ids.
        lagging, _, leader = sorted(cluster.nodes, key=lambda node: node.id)
        event = {"event_type": "noise", "event_time": 1_777_629_600_000}
        events = ({**event, "player_id": f"p{n}", "noise": random.randbytes(1024).hex()} for n in range(2_000))
        path = cluster.scratch / "events.ndjson"
        path.write_text("".join(json.dumps(event) + "\n" for event in events))

        # The replica sometimes catches up before the request arrives.
        for game in ["a", "b", "c"]:
            cluster.cli("game", "create", game, "--shards", "4", node=leader)
            cluster.lead_all(game, leader)
            lagging.process.send_signal(signal.SIGSTOP)
            try:
                cluster.cli("import", "--game", game, str(path), node=leader)
            finally:
                lagging.process.send_signal(signal.SIGCONT)
            sizes = [node["segment_bytes"] for node in cluster.cli("compact", "--game", game, node=leader)]
            expect(min(sizes) > 0.99 * max(sizes), f"a replica has left out events: {sizes}")


def faults(binary):
    with running(binary, 4) as cluster:
        cluster.cli("game", "create", "g", "--shards", "4", "--groups", "4")
        cells = fill(Api(cluster.nodes[0]), random.Random(1), 100)
        cluster.split(*cluster.shards("g"))
        copy_game(cluster)
        cluster.kill(cluster.nodes[3])
        erased = next(cell["player_id"] for cell in cells if "\0" not in cell["player_id"])
        cluster.cli("forget", "--game", "copy", erased)
        expected = canonical(cell for cell in cells if cell["player_id"] != erased)
        wait_until(lambda: cluster.attempt("export", "--state", "--game", "copy").returncode == 0, "new leaders")
        text = export(cluster, "copy")
        expect_equal(parsed(text), expected, "the restored game")

        wait_until(lambda: cluster.attempt("export", "--state", "--game", "g").returncode == 0, "new leaders")
        Session(cluster.nodes[0]).check(("DELETE FROM players WHERE true", "DELETE 100"))
        load(cluster, "g", text)
        expect_equal(parsed(export(cluster, "g")), expected, "the import")


if __name__ == "__main__":
    run_scenarios(round_trip, tables, leaderboards, rollbacks, cells_in_sql, dry_runs, space, lagging_replica, faults)
