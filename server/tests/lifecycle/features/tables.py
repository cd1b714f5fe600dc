"""Tables, views, schedules and documents."""

import json

from deployment import GAME, TransientError, eventually, retry
from http_operations import request

from galoo_nodes import expect_equal

from .feature import Feature, execute, expect_rows


class LookupTables(Feature):
    def define(self, cluster):
        execute(cluster.game, "CREATE TABLE items (item text PRIMARY KEY, price bigint)")
        self.prices = {}

    def write(self, cluster, round):
        values = f"('sword', {round}), ('item{round}', 1)"
        execute(cluster.game, f"INSERT INTO items VALUES {values} ON CONFLICT (item) DO UPDATE SET price = {round}")
        self.prices |= {"sword": round, f"item{round}": 1}

    def check(self, cluster):
        expect_rows(cluster.game, "SELECT item, price FROM items", self.prices.items())


class LargeTables(Feature):
    """A table with a player column is large at any size. Each round adds two rows per player, and deletes one."""

    def define(self, cluster):
        execute(cluster.game, "CREATE TABLE visits (player_id text, n bigint) WITH (player_column = 'player_id')")

    def write(self, cluster, round):
        values = ", ".join(f"('{player}', {n})" for player in cluster.players for n in (round, -1))
        is_new = f"NOT EXISTS (SELECT 1 FROM visits WHERE n = {round})"
        insert = f"INSERT INTO visits SELECT * FROM (VALUES {values}) AS new WHERE {is_new}"
        execute(cluster.game, insert, "DELETE FROM visits WHERE n = -1")
        self.rows += [(player, round) for player in cluster.players]

    def check(self, cluster):
        expect_rows(cluster.game, "SELECT player_id, n FROM visits", self.rows)


class SchemasAndViews(Feature):
    """Each round replaces a view of a table in a schema, and its comment."""

    def define(self, cluster):
        execute(cluster.game, "CREATE SCHEMA marts", "CREATE TABLE marts.factors AS SELECT 7 AS factor")

    def write(self, cluster, round):
        view = f"CREATE OR REPLACE VIEW marts.scaled AS SELECT factor * {round} AS n FROM marts.factors"
        execute(cluster.game, view, f"COMMENT ON VIEW marts.scaled IS 'round {round}'")
        self.round = round

    def check(self, cluster):
        query = "SELECT n, obj_description('marts.scaled'::regclass) FROM marts.scaled"
        expect_rows(cluster.game, query, [(7 * self.round, f"round {self.round}")])


class Schedules(Feature):
    """A schedule copies the rows that the rounds insert."""

    def define(self, cluster):
        copy = "INSERT INTO shipped SELECT n FROM ordered ON CONFLICT DO NOTHING"
        tables = [f"CREATE TABLE {name} (n bigint PRIMARY KEY)" for name in ("ordered", "shipped")]
        execute(cluster.game, *tables, f"CREATE SCHEDULE ship EVERY '1 second' AS ({copy}) WITH (idempotent = true)")
        self.orders = []

    def write(self, cluster, round):
        execute(cluster.game, f"INSERT INTO ordered VALUES ({round}) ON CONFLICT DO NOTHING")
        self.orders.append((round,))

    def check(self, cluster):
        eventually(lambda: expect_rows(cluster.game, "SELECT n FROM shipped", self.orders))

    def after_restore(self, cluster):
        expect_rows(cluster.game, "SELECT name, state FROM galoo.schedules", [("ship", "paused")])
        execute(cluster.game, "ALTER SCHEDULE ship RESUME")


class Documents(Feature):
    """Each round replaces the version of the previous one."""

    def define(self, cluster):
        self.document = {}

    def call(self, cluster, method, body=None):
        with request(cluster, cluster.operator, method, f"/v1/games/{GAME}/documents/board", body) as response:
            result = json.load(response)
            if response.status in (429, 503, 504):
                raise TransientError(result)
            expect_equal(response.status, 200, f"the status of {result}")
            return result

    def write(self, cluster, round):
        self.document |= {"kind": "dashboard", "title": f"Round {round}", "body": {"round": round}}
        self.document["version"] = retry(lambda: self.call(cluster, "PUT", self.document))["version"]

    def check(self, cluster):
        found = retry(lambda: self.call(cluster, "GET"))
        expect_equal({name: found[name] for name in self.document}, self.document, "the document")
