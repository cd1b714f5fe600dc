"""A cluster with a cold store, and the game that the cold storage tests move there."""

import contextlib
import json
import os
import random
import subprocess
import time
from pathlib import Path

from galoo_nodes import Cluster, expect, expect_equal, wait_until
from galoo_nodes.sql import sql

GAME = "rpg"
CACHE_BYTES = 2 << 20
DAY_MS = 86_400_000
NEVER_MS = 1 << 40
ROLLUP = "SELECT time_bucket('1 day', event_time) AS day, count(*) AS n, sum(gold) AS gold FROM events GROUP BY 1"


class ColdCluster(Cluster):
    """A cluster with a cold store."""

    def __init__(self, binary, count, store):
        super().__init__(binary, count)
        self.store = store
        self.configure(NEVER_MS)

    def configure(self, after_ms, location=None, balance=False, previous_location=None):
        text = f"[cluster]\nbalance = {json.dumps(balance)}\n[storage]\nseal_age_ms = 200\nsegment_age_ms = 200\n"
        if after_ms is not None:
            text += f"[cold]\nlocation = '{location or self.store.location}'\nafter_ms = {after_ms}\n"
            text += f"cache_bytes = {CACHE_BYTES}\ntimeout_ms = 3000\n"
        if previous_location:
            text += f"previous_location = '{previous_location}'\n"
        self.config.write_text(text)

    def stop(self, node):
        """Stops a node cleanly, so that its segment records are durable."""
        expect_equal(super().stop(node), 0, "the exit code")

    def restart_all(self):
        for node in self.live_nodes():
            self.stop(node)
            self.restart(node)

    def run(self, *words):
        return subprocess.run([self.binary, *words], capture_output=True, text=True, timeout=120)

    def expect_failed_start(self, node, *messages):
        start = self.run(*self.command(node)[1:])
        expect(start.returncode != 0 and all(message in start.stderr for message in messages), start.stderr)

    def sql(self, statement, node=None):
        return sql(node or self.live_nodes()[0], statement, game=GAME)

    def load(self, days_ago, count):
        """Imports events that do not compress, and turns them into segments."""
        chance, start_ms = random.Random(days_ago), int(time.time() * 1000) - days_ago * DAY_MS
        path = self.scratch / f"events-{days_ago}.ndjson"
        with open(path, "w") as file:
            for n in range(count):
                event = {"player_id": f"p{n % 200}", "event_time": start_ms + n, "event_type": "loot", "gold": n}
                print(json.dumps({**event, "note": chance.randbytes(150).hex()}), file=file)
        self.cli("import", "--game", GAME, str(path))
        self.cli("compact", "--game", GAME)

    def scan(self, player, node=None):
        done = self.attempt("scan", "--game", GAME, "--player", player, "--json", node=node or self.live_nodes()[0])
        expect(done.returncode == 0, done.stderr)
        return [(event["event_time_ms"], event["properties"]) for event in map(json.loads, done.stdout.splitlines())]

    def results(self, node=None):
        totals = "SELECT player_id, count(*), sum(gold), min(note), max(note) FROM events GROUP BY 1 ORDER BY 1"
        return self.sql(totals, node), self.scan("p7", node), self.sql("SELECT * FROM daily ORDER BY 1", node)

    def files(self, pattern, node=None):
        """Returns matching files in the segment directories. Tolerates directories that disappear meanwhile."""
        dirs = [one.data / "segments" for one in ([node] if node else self.live_nodes())]
        paths = [Path(parent, name) for top in dirs for parent, _, names in os.walk(top) for name in names]
        return [path for path in paths if path.match(pattern)]

    def objects(self):
        return {name for name in self.store.names() if name.endswith(".parquet")}

    def marked(self, node=None):
        names = set()
        for marker in self.files("*.cold", node):
            with contextlib.suppress(FileNotFoundError):
                names.add(marker.read_text().split("\n")[2])
        return names

    def wait_until_cold(self):
        """Waits until every segment is cold and the store has exactly the objects that markers name."""
        wait_until(lambda: not self.files("*.parquet") and self.marked() == self.objects(), "all segments to be cold")

    def is_pending(self, player):
        answers = self.attempt("forget", "--game", GAME, player, "--pending", "--json", node=self.live_nodes()[0])
        expect(answers.returncode == 0, answers.stderr)
        return f'"{player}"' in answers.stdout


def prepare(cluster, *options):
    """Loads a game, moves it to cold storage, and returns its results from before the move."""
    cluster.cli("game", "create", GAME, *options)
    cluster.load(100, 20_000)
    cluster.sql(f"CREATE ROLLUP daily AS {ROLLUP}")
    before = cluster.results()
    expect(cluster.files("*.parquet") and not cluster.objects(), "young segments have moved")
    cluster.configure(0)
    cluster.restart_all()
    cluster.wait_until_cold()
    expect(cluster.objects(), "no segment has moved")
    for node in cluster.nodes:
        expect_equal(cluster.results(node), before, f"results on n{node.id}")
        cached = sum(path.stat().st_size for path in (node.data / "cold-cache").iterdir())
        expect(cached <= CACHE_BYTES, f"the cache has {cached} bytes")
    return before
