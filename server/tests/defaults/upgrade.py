"""A cluster of release 0.4.0 gets the new defaults, and keeps its results. Usage: upgrade.py GALOO SCENARIO ..."""

import contextlib
import os
import tarfile
from datetime import UTC, datetime
from pathlib import Path
from unittest import mock

import psycopg

from galoo_nodes import Cluster, expect, expect_equal, run_scenarios, wait_until
from galoo_nodes.http_api import Api, mutations

RELEASED_NODE = Path(__file__).parents[1] / "fixtures/fbc1263/single.tar.gz"
USER, PASSWORD = "analyst", "fixture-password"
# The manual of that release converts a time in this way.
IN_TOKYO = "event_time AT TIME ZONE 'UTC' AT TIME ZONE 'Asia/Tokyo'"
NOON = datetime(2026, 3, 1, 12)


@contextlib.contextmanager
def released_node(binary):
    """Runs this binary on a data directory of that release, and so at its cluster version, with a new game `old`."""
    with Cluster(binary, 1, is_standalone=True) as cluster:
        with tarfile.open(RELEASED_NODE) as archive:
            archive.extractall(cluster.scratch / "released", filter="data")
        node = cluster.nodes[0]
        node.data.parent.mkdir(exist_ok=True)
        (cluster.scratch / "released/node1").rename(node.data)
        cluster.form()
        with mock.patch.dict(os.environ, GALOO_USER=USER, GALOO_PASSWORD=PASSWORD, PGUSER=USER, PGPASSWORD=PASSWORD):
            cluster.cli("game", "create", "old", "--shards", "2")
            key = cluster.cli("key", "create", "old", "--scope", "backend")["key"]
            yield cluster, Api(node, "old", key)
            cluster.verify_derived()
        cluster.unverified_because = "the verification above has the credentials"


def stored_sql(binary):
    with released_node(binary) as (cluster, api):
        session = psycopg.connect(f"postgresql://{api.node.address('pg')}/old", autocommit=True)

        def rows(query, *values):
            return session.execute(query, values or None).fetchall()

        hour = f"extract(hour FROM {IN_TOKYO})::bigint"
        for statement in (
            f"INSERT INTO events (player_id, event_type, event_time) VALUES ('ann', 'login', '{NOON}')",
            f"CREATE VIEW tokyo AS SELECT event_time, {IN_TOKYO} AS local FROM events",
            f"CREATE ROLLUP hours AS SELECT time_bucket('1 day', event_time) AS day, {hour} AS hour, count(*) AS n "
            "FROM events GROUP BY 1, 2",
            "CREATE TABLE runs (at timestamptz, hour bigint)",
            f"CREATE SCHEDULE copy_hours EVERY '1 second' AS (INSERT INTO runs SELECT now(), {hour} FROM events)",
        ):
            session.execute(statement)

        cluster.cli("cluster", "upgrade", "--require-credentials")
        [(upgraded_at,)] = rows("SELECT now()")
        expect_equal(rows("SELECT event_time FROM events"), [(NOON.replace(tzinfo=UTC),)], "a new query")
        api.refused(f"SELECT {IN_TOKYO} FROM events", "remove AT TIME ZONE 'UTC'")
        expect_equal(rows("SELECT * FROM tokyo"), [(NOON, NOON.replace(hour=21))], "the view")
        session.execute(f"ALTER ROLLUP hours ADD max({hour}) AS latest")
        expect_equal(rows("SELECT day, hour, n, latest FROM hours"), [(NOON.replace(hour=0), 21, 1, 21)], "the rollup")
        later_runs = "SELECT DISTINCT hour FROM runs WHERE at > %s"
        wait_until(lambda: rows(later_runs, upgraded_at), "a run of the schedule after the upgrade", 30)
        expect_equal(rows(later_runs, upgraded_at), [(21,)], "the hour that the schedule computes")

        saved = api.call("POST", "sql", {"query": f"SELECT {IN_TOKYO} FROM events", "plain_times": True})
        expect_equal(saved["rows"], [["2026-03-01T21:00:00"]], "a query that the console has saved")
        saved = api.call("POST", "sql", {"query": "SELECT -2^2, ~1+1", "plain_times": True})
        expect_equal(saved["rows"], [[-4, -1]], "its prefix operators")


def stored_keys(binary):
    with released_node(binary) as (cluster, api):

        def pay(*amounts):
            writes = [{"player_id": row, "mutations": mutations("increment", {"w:gold": n})} for row, n in amounts]
            return api.send("POST", "transactions", {"writes": writes}, {"Idempotency-Key": "prize"}).json()

        amounts = [("zoe", 100), ("ann", -100)]
        expect_equal(pay(*amounts)["duplicate"], False, "the first attempt")
        cluster.cli("cluster", "upgrade", "--require-credentials")
        expect_equal(pay(*amounts)["duplicate"], True, "a retry after the upgrade")
        expect_equal(api.call("GET", "players/zoe")["state"], {"w": {"gold": 100}}, "the prize")


def keyless_clients(binary):
    with released_node(binary) as (cluster, api):
        api = Api(api.node, api.game)
        expect_equal(api.send("GET", "players/ann").status_code, 200, "a keyless read before the upgrade")

        refusal = cluster.refused(3, "--require-credentials", "cluster", "upgrade")
        expect("http" in refusal.lower() and "127.0.0.1" in refusal, f"the client is not named: {refusal}")
        expect_equal(api.send("GET", "players/ann").status_code, 200, "a keyless read after the refusal")
        cluster.cli("cluster", "upgrade", "--require-credentials")
        expect_equal(api.send("GET", "players/ann").status_code, 401, "a keyless read after the upgrade")


if __name__ == "__main__":
    run_scenarios(stored_sql, stored_keys, keyless_clients)
