"""A forgotten player is in no file of any node. Usage: marker.py GALOO LIBFAKETIME

The player's id and her address are random markers. RocksDB, the Raft log and row files use LZ4, which stores the first
occurrence of such a text as it is. Only Parquet files need decoding.
"""

import json
import os
import secrets
import sys

import pyarrow.parquet

from galoo_nodes import expect, expect_equal, running, wait_until
from galoo_nodes.http_api import Api, mutations
from galoo_nodes.sql import Session

PLAYER, DEVICE, ADDRESS = (f"m{secrets.token_hex(16)}" for _ in range(3))
DAY = "time_bucket('1 day', event_time) AS day"
# A key shares its start with the previous one, and a block boundary can cut a text, so parts are searched.
PART_CHARS = 12

# The holders in each entry of a data directory.
DIRECTORY = {
    "log": ["log"],
    "data": ["state", "events", "indexes", "leaderboards", "rollup", "table", "column names", "answers"],
    "segments": ["events", "quarantine", "split copies"],
    "cold-cache": ["events"],
    "copies": ["exports"],
    # These are emptied when their query or restore ends.
    **dict.fromkeys(["borrowed", "spill", "restore"], ()),
    **dict.fromkeys(["LOCK", "node.json", "clock.json", "runs", "peers"], ()),
}


def decoded(path):
    content = path.read_bytes().rstrip(b"\0")
    if path.suffix == ".parquet":
        content += str(pyarrow.parquet.ParquetFile(path).read().to_pylist()).encode()
    return content


def files_with(cluster, *markers):
    """Returns the files that have a part of a marker, also in hexadecimal digits as RocksDB logs its keys."""
    parts = [marker[start : start + PART_CHARS].encode() for marker in markers for start in (1, 11, 21)]
    parts += [part.hex().upper().encode() for part in parts]
    found = []
    for node in cluster.nodes:
        for path in [node.directory / "log", *node.data.rglob("*")]:
            try:
                content = decoded(path) if path.is_file() else b""
                if any(part in content for part in parts):
                    found.append(str(path.relative_to(cluster.scratch)))
            except FileNotFoundError, pyarrow.ArrowInvalid:
                found.append(f"{path}, which has changed meanwhile")
    return found


def expect_gone(cluster, *markers):
    """Compaction only ends the waits between two rewrites. Files are deleted shortly after they are replaced."""
    found = [None]

    def is_gone():
        for game in ("g", "_system"):
            cluster.cli("compact", "--game", game)
        found[:] = files_with(cluster, *markers)
        return not found

    try:
        wait_until(is_gone, "the files to be clean", poll_seconds=1)
    finally:
        print("last found in:", found, file=sys.stderr)


def write(cluster, session, api):
    cluster.cli("family", "track", "--game", "g", "account", "--retention", "1h")
    cluster.cli("family", "set", "--game", "g", "account", "--versions", "3")
    cluster.cli("leaderboard", "create", "g", "laps", "--cell", "race:lap", "--metadata", "race:mail")
    for player, address in ((PLAYER, ADDRESS), ("bob", "bob@example.com")):
        for email in (f"old-{address}", address):
            cells = {"account:email": email, "race:lap": 5, "race:mail": address, f"invited:{address}": True}
            api.call("POST", f"players/{player}/mutate", {"mutations": mutations("put", cells)})
    for statement in (
        "CREATE UNIQUE INDEX emails ON players (email)",
        "CREATE INDEX ON events (nick)",
        "CREATE EVENT TYPE review (stars bigint MAX 5)",
        "CREATE GAME METRICS",
    ):
        session.run(statement)

    def send(player, address):
        properties = {"nick": address, f"invited:{address}": 1}
        event = {"player_id": player, "event_type": "login", "properties": properties}
        review = event | {"event_type": "review", "properties": properties | {"stars": 9}}
        api.call("POST", "events", [event, event | {"event_id": address}, review])

    # Some events are in segments, and the others in chunks.
    for sender in (DEVICE, PLAYER):
        send(sender, ADDRESS)
        send("bob", "bob@example.com")
        if sender == DEVICE:
            cluster.cli("alias", "--game", "g", DEVICE, PLAYER)
            cluster.cli("compact", "--game", "g")
    for statement in (
        f"CREATE ROLLUP nicks AS SELECT {DAY}, nick, count(*) AS n FROM events GROUP BY 1, 2",
        f"CREATE ROLLUP own AS SELECT {DAY}, player_id, first_value(nick ORDER BY event_time, seq) AS nick "
        "FROM events GROUP BY 1, 2",
        "CREATE TABLE contacts AS SELECT player_id, max(nick) AS nick FROM events GROUP BY 1",
        'UPDATE players SET "race:mail" = email WHERE true',
        "UPDATE events SET checked = true WHERE event_type = 'login'",
    ):
        session.run(statement)

    # A friend once had a cell that was named after her.
    writes = [{"player_id": player, "mutations": mutations("put", {"bag:gold": 1})} for player in (PLAYER, "bob")]
    api.call("POST", "transactions", {"writes": writes})
    cluster.cli("put", "--game", "g", "bob", f"friends:{PLAYER}", "1")
    cluster.cli("put", "--game", "g", "bob", f"friends:{PLAYER}", "--delete")
    cluster.cli("compact", "--game", "g")

    # Her events go to a new shard, whereas the cells of `nicks` stay in the old one.
    for shard in cluster.shards("g"):
        if cluster.attempt("shard", "split", f"s{shard['shard']}", "--player", PLAYER).returncode == 0:
            break
    expect_equal(len(cluster.shards("g")), 3, "the shards")


def shown(session):
    """Returns everything that SQL shows of the game."""
    tables = session.run("SELECT table_name FROM information_schema.tables WHERE table_schema = 'public'")
    queries = [f'SELECT * FROM "{table}"' for (table,) in tables]
    system = ["quarantine", "properties", "violations", "jobs", "job_rejections", "rollups"]
    queries += ["SELECT * FROM information_schema.columns", *(f"SELECT * FROM galoo.{table}" for table in system)]
    results = [session.run(query) for query in queries]
    expect(all(isinstance(rows, list) for rows in results), f"a query has failed: {results}")
    return str(results)


def main(binary, faketime):
    with running(binary, 3) as cluster:
        cluster.cli("game", "create", "g", "--shards", "2")
        session, api = Session(cluster.nodes[0]), Api(cluster.nodes[0])
        write(cluster, session, api)
        for marker in (PLAYER, DEVICE, ADDRESS):
            expect(len(files_with(cluster, marker)) >= 6, f"the search does not find {marker}")
        expect(ADDRESS in shown(session), "SQL does not show the address")

        receipt = cluster.cli("forget", "--game", "g", PLAYER)
        expect(not any(entry["incomplete"] for entry in receipt["places"]), json.dumps(receipt))
        pending = cluster.cli("forget", "--game", "g", PLAYER, "--pending")
        expect_equal({entry["holder"] for entry in pending} - {"column names"}, {"events", "log"}, "the holders")
        expect_gone(cluster, ADDRESS)
        wait_until(lambda: not cluster.cli("forget", "--game", "g", "--pending"), "the end of the erasure")
        expect(ADDRESS not in shown(session), "SQL shows the address")

        # Her ids are still in the notices to subscribers, and in the history of the friend's cell.
        for node in cluster.nodes:
            cluster.stop(node)
        os.environ.update(LD_PRELOAD=faketime, FAKETIME="+1d", FAKETIME_DONT_FAKE_MONOTONIC="1")
        os.environ.update(_RJEM_MALLOC_CONF="background_thread:false")
        cluster.restart(*cluster.nodes)
        cluster.cli("cluster", "confirm-clock")
        expect_gone(cluster, PLAYER, ADDRESS, DEVICE)
        text = shown(Session(cluster.nodes[1]))
        expect(PLAYER not in text and "bob@example.com" in text, f"SQL shows {text}")

        for node in cluster.nodes:
            unknown = {path.name for path in node.data.iterdir()} - set(DIRECTORY)
            expect_equal(unknown, set(), "the entries of the data directory whose holders are not stated")


if __name__ == "__main__":
    main(*sys.argv[1:])
