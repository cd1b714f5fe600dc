"""Runs small cases on one node, each in a new game of its own."""

import json
import os
import sys
import traceback

from galoo_nodes import expect, expect_equal, running, wait_until
from galoo_nodes.sql import Session


class Game(Session):
    """A session on a new game, which also imports files into it."""

    def __init__(self, cluster, name):
        cluster.cli("game", "create", name, "--shards", "2")
        super().__init__(cluster.nodes[0], name)
        self.cluster = cluster
        self.name = name
        self.files = 0

    def load_text(self, text, *options):
        """Imports a new file without invalid lines, and returns the importer's report."""
        self.files += 1
        path = self.cluster.scratch / f"{self.name}-{self.files}"
        path.write_text(text)
        report = self.cluster.cli("import", "--game", self.name, "--rejected", f"{path}.rejected", str(path), *options)
        expect_equal(report["bad_lines"], 0, "the invalid lines")
        return report

    def load(self, records, *options):
        return self.load_text("".join(json.dumps(record) + "\n" for record in records), *options)

    def add(self, *events):
        """Inserts events. Each has a player, a UTC time, a type, and optionally properties as a dict or JSON text."""
        values = []
        for player, time, event_type, *rest in events:
            [properties] = rest or [{}]
            text = properties if isinstance(properties, str) else json.dumps(properties)
            values.append(f"('{player}', '{time}', '{event_type}', '{text}')")
        insert = f"INSERT INTO events (player_id, event_time, event_type, properties) VALUES {', '.join(values)}"
        expect(self.run(insert).startswith("INSERT "), f"{insert} failed")

    def declare(self, name, type_name):
        self.cluster.cli("property", "declare", "--game", self.name, name, type_name)

    def define(self, *statements):
        """Runs statements that must succeed."""
        for statement in statements:
            self.connection.execute(statement)

    def properties(self):
        """Returns the stored properties of the events, in the order of their times."""
        return [json.loads(text) for (text,) in self.run("SELECT properties FROM events ORDER BY event_time")]

    def check_players(self, **counts):
        """Waits until aliases have moved their events, so that each player has the given number."""
        by_player = "SELECT player_id, count(*) FROM events GROUP BY 1"
        wait_until(lambda: dict(self.run(by_player)) == counts, f"the events {counts}", seconds_max=30)

    def check_warned(self, statement, expected, words):
        """Checks a statement's result, and that one of its warnings contains `words`."""
        self.warnings.clear()
        self.check((statement, expected))
        expect(any(words in warning for warning in self.warnings), f"the warnings of {statement}: {self.warnings}")


def run_cases(*cases):
    """Runs the cases that the command line `SCRIPT GALOO [CASE...]` names, or else all, and reports each failure."""
    binary, *names = sys.argv[1:]
    by_name = {case.__name__: case for case in cases}
    failed = []
    with running(os.path.abspath(binary), 1) as cluster:
        for number, name in enumerate(names or by_name):
            try:
                by_name[name](Game(cluster, f"g{number}"))
                print(f"{name}: ok", flush=True)
            except Exception:
                failed.append(name)
                print(f"{name}: failed\n{traceback.format_exc()}", flush=True)
        expect(not failed, f"failed cases: {', '.join(failed)}")
