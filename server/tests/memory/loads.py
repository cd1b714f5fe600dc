"""Puts a node with a small memory budget under one load, and watches its memory and its players' requests.

Usage: loads.py GALOO (readers | slow_readers | idle_cursors | union | mixed | planning)
"""

import concurrent.futures
import contextlib
import http.client
import json
import random
import re
import sys
import threading
import time
from pathlib import Path

import psycopg

from galoo_nodes import Cluster, expect, expect_equal
from galoo_nodes.sql import connect

MIB = 1 << 20
BUDGET_BYTES = 512 * MIB
ANONYMOUS_BYTES_MAX = 768 * MIB
GAME = "rpg"
EVENTS = 100_000
BATCH_EVENTS = 5_000


def post(node, path, body):
    connection = http.client.HTTPConnection(node.address("http"), timeout=120)
    try:
        connection.request("POST", f"/v1/games/{path}", body, {"Content-Type": "application/json"})
        response = connection.getresponse()
        return response.status, response.read()
    finally:
        connection.close()


def batch(seed, count, text_bytes):
    rng = random.Random(seed)
    events = [
        {
            "player_id": f"p{rng.randrange(20_000)}",
            "event_type": "chat",
            "properties": {"level": rng.randrange(100), "text": rng.randbytes(text_bytes // 2).hex()},
        }
        for _ in range(count)
    ]
    return json.dumps(events)


def together(tasks):
    with concurrent.futures.ThreadPoolExecutor(len(tasks)) as pool:
        return [future.result() for future in [pool.submit(task) for task in tasks]]


def readers(node):
    def read():
        with connect(node, GAME) as connection:
            return connection.execute("SELECT * FROM events").rowcount

    expect_equal(together([read] * 32), [EVENTS] * 32, "the rows of each reader")


def slow_readers(node):
    """Each reader takes one row, stalls, and goes away."""

    def read():
        with connect(node, GAME) as connection:
            rows = connection.cursor().stream("SELECT * FROM events")
            first = next(rows)
            time.sleep(2)
            connection.close()
            return first is not None

    expect_equal(together([read] * 64), [True] * 64, "the first row of each reader")


def idle_cursors(node):
    """Cursors that fill the budget and are never read again delay another scan, but do not fail it."""
    with contextlib.ExitStack() as stack:
        for _ in range(4):
            connection = stack.enter_context(contextlib.closing(connect(node, GAME)))
            connection.execute("BEGIN; DECLARE idle CURSOR FOR SELECT * FROM events; FETCH 1 FROM idle")
        with connect(node, GAME) as connection:
            expect_equal(connection.execute("SELECT * FROM events").rowcount, EVENTS, "the rows")


def query_of(branches):
    return " UNION ALL ".join(["SELECT * FROM events"] * branches)


def union(node):
    with connect(node, GAME) as connection:
        rows = connection.cursor().stream(query_of(100))
        next(rows)
        time.sleep(5)
        expect_equal(sum(1 for _ in zip(range(EVENTS), rows, strict=False)), EVENTS, "the rows after the pause")
        connection.close()

    # Limiting the scans that run at once must neither lose rows nor leave an operator waiting for a partition.
    branches = [f"SELECT player_id, level FROM events WHERE level = {level}" for level in range(10)]
    grouped = [f"SELECT count(*) AS n FROM events WHERE level % 10 = {digit} GROUP BY player_id" for digit in range(10)]
    wide = " UNION ALL ".join(branches)
    with connect(node, GAME) as connection:
        [(expected,)] = connection.execute("SELECT count(*) FROM events WHERE level < 10")
        for query in [
            wide,
            f"{wide} LIMIT {EVENTS}",
            f"{wide} ORDER BY 1",
            f"SELECT 1 FROM ({wide}) AS t JOIN (SELECT DISTINCT level FROM events) AS levels USING (level)",
        ]:
            expect_equal(connection.execute(query).rowcount, expected, query[-80:])
        per_player = "SELECT player_id, count(*) FROM {} AS t GROUP BY 1"
        build, probe = per_player.format("events"), per_player.format(f"({query_of(5)} LIMIT 10000000)")
        [(players,)] = connection.execute("SELECT count(DISTINCT player_id) FROM events")
        joined = connection.execute(f"SELECT * FROM ({build}) AS a JOIN ({probe}) AS b USING (player_id)")
        expect_equal(joined.rowcount, players, "the joined players")
        counts = connection.execute(" UNION ALL ".join(grouped)).fetchall()
        expect_equal(sum(count for (count,) in counts), EVENTS, "the total of the grouped branches")


def mixed(node):
    """Large writes go to a second game, so that the results stay known. Aggregates may exceed their own limit."""
    body = batch(0, 1_000, 3_000)

    def write():
        for _ in range(3):
            while (status := post(node, "bulk/events", body)[0]) in (429, 503):
                time.sleep(0.2)
            expect_equal(status, 200, "the status of a large write")

    def scan():
        with connect(node, GAME) as connection:
            expect_equal(connection.execute("SELECT * FROM events").rowcount, EVENTS, "the rows of a scan")

    def aggregate():
        query = "SELECT count(*) FROM (SELECT properties::text, count(*) FROM events GROUP BY 1 ORDER BY 2, 1) AS t"
        with connect(node, GAME) as connection:
            try:
                expect_equal(connection.execute(query).fetchone(), (EVENTS,), "the groups")
            except psycopg.errors.OutOfMemory as error:
                print(f"an aggregate was refused: {error}")

    together([write] * 24 + [scan] * 12 + [aggregate] * 12)


def planning(node):
    joins = " ".join(f"JOIN events e{n} ON e{n}.player_id = e{n - 1}.player_id" for n in range(1, 200))
    with connect(node, GAME) as connection:
        connection.execute("SET statement_timeout = '1s'")
        began = time.monotonic()
        try:
            connection.execute(f"SELECT * FROM events e0 {joins}")
            raise AssertionError("200 joins finished")
        except psycopg.errors.QueryCanceled:
            # Planning takes minutes, so this bound holds on a loaded machine and still shows the interruption.
            expect(time.monotonic() - began < 15, f"the timeout took {time.monotonic() - began:.0f} s")


class Watch:
    """Samples a node's anonymous memory, and writes and reads a player's cell, until the block ends."""

    def __init__(self, node):
        self.node = node
        self.peak_bytes = 0
        self.ended = threading.Event()
        self.pool = concurrent.futures.ThreadPoolExecutor(2)

    def sample(self):
        status = Path(f"/proc/{self.node.process.pid}/status")
        while not self.ended.wait(0.01):
            self.peak_bytes = max(self.peak_bytes, int(re.search(r"RssAnon:\s*(\d+)", status.read_text())[1]) << 10)

    def play(self):
        gold = 0
        while gold == 0 or not self.ended.wait(0.05):
            gold += 1
            mutation = {"mutations": [{"op": "increment", "family": "wallet", "qualifier": "gold", "value": 1}]}
            status, text = post(self.node, f"{GAME}/players/ann/mutate", json.dumps(mutation))
            expect(status == 200, f"a player's write: {status} {text}")
            status, text = post(self.node, f"{GAME}/read", json.dumps({"player_ids": ["ann"], "family": "wallet"}))
            expect(status == 200 and f'"value":{gold}' in text.decode(), f"a player's read: {status} {text}")

    def __enter__(self):
        self.tasks = [self.pool.submit(self.sample), self.pool.submit(self.play)]
        return self

    def __exit__(self, *_):
        self.ended.set()
        for task in self.tasks:
            task.result()


def main():
    binary, name = sys.argv[1:]
    load = {load.__name__: load for load in [readers, slow_readers, idle_cursors, union, mixed, planning]}[name]
    with Cluster(binary, 1, config=f"memory_bytes = {BUDGET_BYTES}\n", is_standalone=True) as cluster:
        cluster.form()
        [node] = cluster.nodes
        cluster.cli("game", "create", GAME)
        cluster.cli("game", "create", "bulk")
        for seed in range(EVENTS // BATCH_EVENTS):
            status, text = post(node, f"{GAME}/events", batch(seed, BATCH_EVENTS, 160))
            expect(status == 200, f"loading: {status} {text}")
        with Watch(node) as watch:
            load(node)
        print(f"{name}: {watch.peak_bytes // MIB} MiB of anonymous memory")
        expect(watch.peak_bytes < ANONYMOUS_BYTES_MAX, f"the node used {watch.peak_bytes // MIB} MiB")


if __name__ == "__main__":
    main()
