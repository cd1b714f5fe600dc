"""UPDATE, INSERT and DELETE on player state, on real nodes. Usage: jobs.py GALOO SCENARIO ..."""

import contextlib
import time

from galoo_nodes import expect, expect_equal, run_scenarios, running, wait_until
from galoo_nodes.backups import restore_copy, schedule, wait_for_archived_time
from galoo_nodes.faults import repeating
from galoo_nodes.http_api import Api, mutations
from galoo_nodes.sql import Session

FILL = """INSERT INTO players (player_id, "bag:gold", "game:save")
    SELECT 'p' || n, 10, jsonb_build_object('v', 1, 'items', jsonb_build_array(n)) FROM generate_series(1, {}) AS n"""
COUNTS = "SELECT state, selected, changed, skipped, rejected, erased, remaining FROM galoo.jobs WHERE name = '{}'"
GOLD = "SELECT gold, count(*) FROM players GROUP BY 1 ORDER BY 1"


@contextlib.contextmanager
def filled(binary, nodes, players):
    with running(binary, nodes) as cluster:
        cluster.cli("game", "create", "g", "--shards", "4", "--groups", "4")
        session = Session(cluster.nodes[0])
        session.check((FILL.format(players), f"INSERT 0 {players}"))
        yield cluster, session


def mutate(node, player, op, cell, value):
    Api(node).call("POST", f"players/{player}/mutate", {"mutations": mutations(op, {cell: value})})


def changed(session, job):
    return session.run(COUNTS.format(job))[0][2]


def statements(binary):
    """Compensation, a migration and scores from a table, with their errors."""
    with filled(binary, 1, 20) as (cluster, session):
        node = cluster.nodes[0]
        crashed = "player_id IN (SELECT player_id FROM events WHERE event_type = 'crash')"
        session.check(
            ("INSERT INTO events (player_id, event_type) VALUES ('p1', 'crash'), ('p1', 'crash')", "INSERT 0 2"),
            ("INSERT INTO events (player_id, event_type) VALUES ('p2', 'crash'), ('guest', 'crash')", "INSERT 0 2"),
        )

        # An SDK submits over HTTP, loses the response, and submits again.
        refund = f"CREATE JOB IF NOT EXISTS refund AS UPDATE players SET gold = gold + $1 WHERE {crashed}"
        Api(node).call("POST", "sql", {"query": refund, "parameters": [100]})
        again = Api(node).call("POST", "sql", {"query": refund, "parameters": [100]})
        expect_equal(again["warnings"], ['job "refund" already exists, skipping'], "a repeated submission")
        expect_equal(cluster.cli("job", "wait", "--game", "g", "refund")["state"], "completed", "the CLI")
        session.check(
            (GOLD, [(10, 18), (110, 2)]),
            (COUNTS.format("refund"), [("completed", 2, 2, 0, 0, 0, 0)]),
            ("CREATE JOB refund AS DELETE FROM players WHERE true", "42710"),
            ("CANCEL JOB refund", "55000"),
            ("DROP JOB refund", "DROP JOB"),
            ("WAIT FOR JOB refund", "42704"),
        )

        # One save cannot be migrated. The others are, and they remain JSON.
        mutate(node, "p3", "put", "game:save", {"v": 1, "items": ["sword"]})
        total = "(SELECT sum(item::int) FROM jsonb_array_elements_text(save::jsonb -> 'items') AS items (item))"
        session.check(
            (
                f"UPDATE players SET save = jsonb_build_object('v', 2, 'total', {total}) "
                "WHERE save::jsonb ->> 'v' = '1'",
                "22000",
            ),
            ("SELECT player_id FROM galoo.job_rejections", [("p3",)]),
        )
        row = Api(node).call("GET", "players/p7")
        expect({"v": 2, "total": 7} in [cell["value"] for cell in row["cells"]], f"the migrated save: {row}")

        # A parameter takes its type from its use, so this merges two objects instead of joining two texts.
        merge = "UPDATE players SET save = save::jsonb || $2 WHERE player_id = $1"
        Api(node).call("POST", "sql", {"query": merge, "parameters": ["p7", {"v": 3}]})
        session.check(("SELECT save::jsonb ->> 'v' FROM players WHERE player_id = 'p7'", [("3",)]))

        upsert = """INSERT INTO players (player_id, "model:churn") SELECT id, risk FROM scores
            ON CONFLICT (player_id) DO UPDATE SET "model:churn" = excluded."model:churn" """
        session.check(
            ("CREATE TEMP TABLE scores (id text, risk float8)", "CREATE TABLE"),
            ("INSERT INTO scores VALUES ('p4', 0.25), ('new', 0.5)", "INSERT 0 2"),
            (upsert, "INSERT 0 2"),
            ("UPDATE players p SET churn = churn + s.risk FROM scores s WHERE s.id = p.player_id", "UPDATE 2"),
            ("SELECT player_id, churn FROM players WHERE churn > 0 ORDER BY 1", [("new", 1.0), ("p4", 0.5)]),
            ("INSERT INTO players (player_id, gold) VALUES ('p4', 1) ON CONFLICT DO NOTHING", "INSERT 0 0"),
            ("INSERT INTO players (player_id, gold) VALUES ('a', 1), ('a', 2)", "21000"),
            ("UPDATE state SET value = value::float8 * 2 WHERE family = 'model'", "UPDATE 2"),
            ("DELETE FROM state WHERE family = 'model' AND player_id = 'new'", "DELETE 1"),
            ("DELETE FROM players WHERE churn = 1", "DELETE 1"),
            ("SELECT count(*) FROM players", [(19,)]),
            ("DELETE FROM players", "25006"),
            ("BEGIN", "BEGIN"),
            ("DELETE FROM players WHERE true", "25001"),
            ("ROLLBACK", "ROLLBACK"),
        )

        session.check(
            ("CREATE ENTITY KIND guilds PREFIX 'guild:'", "CREATE ENTITY KIND"),
            ("""INSERT INTO guilds (player_id, "info:rank") VALUES ('guild:1', 1)""", "INSERT 0 1"),
            ("""INSERT INTO guilds (player_id, "info:rank") VALUES ('ann', 1)""", "22023"),
            ("""UPDATE guilds SET "info:rank" = "info:rank" + 1 WHERE true""", "UPDATE 1"),
            # Like `players`, the table has no events, so uncommitted ones do not hide it.
            ("BEGIN", "BEGIN"),
            ("INSERT INTO events (player_id, event_type) VALUES ('p1', 'joined')", "INSERT 0 1"),
            ('SELECT "info:rank" FROM guilds', [(2,)]),
            ("ROLLBACK", "ROLLBACK"),
        )


def invariants(binary):
    with filled(binary, 1, 20) as (cluster, session):
        mutate(cluster.nodes[0], "p1", "put", "bag:gold", 30)
        cluster.cli("invariant", "set", "g", "gold", "--cell", "bag:gold", "--floor", "0", "--conserved")
        tax = "UPDATE players SET gold = gold - 15 WHERE true"
        session.check(
            (f"CREATE JOB trial WITH (dry_run = true, sinks = 'gold') AS {tax}", "CREATE JOB"),
            ("WAIT FOR JOB trial", "22000"),
            (COUNTS.format("trial"), [("completed", 20, 1, 0, 19, 0, 0)]),
            (GOLD, [(10, 19), (30, 1)]),
            (f"CREATE JOB typo WITH (sinks = 'glod') AS {tax}", "42704"),
            # The one loss must not hide behind the gains of the other rows.
            (
                "CREATE JOB even WITH (sources = 'gold') AS UPDATE players SET gold = gold * 0 + 25 WHERE true",
                "CREATE JOB",
            ),
            ("WAIT FOR JOB even", "22000"),
            ("SELECT player_id FROM galoo.job_rejections WHERE job = 'even'", [("p1",)]),
            (GOLD, [(25, 19), (30, 1)]),
        )
        cluster.cli("forget", "--game", "g", "p1")
        session.check(("SELECT count(*) FROM galoo.job_rejections WHERE player_id = 'p1'", [(0,)]))


def live(binary):
    """The game writes and erases players between a job's selection and its writes."""
    with filled(binary, 1, 200) as (cluster, session):
        node = cluster.nodes[0]
        copy = "gold = q.gold * 2 FROM players q WHERE q.player_id = p.player_id"
        session.check(
            (
                f"CREATE JOB doubling WITH (rows_per_second = 64) AS UPDATE players p SET {copy} AND p.gold < 50",
                "CREATE JOB",
            ),
            ("PAUSE JOB doubling", "PAUSE JOB"),
        )
        progress = [None]

        def has_stopped():
            progress.append(changed(session, "doubling"))
            return progress[-1] == progress[-2]

        wait_until(has_stopped, "the pause", poll_seconds=0.5)
        (written,), (rich,), (erased,) = session.run("SELECT player_id FROM players WHERE gold = 10 LIMIT 3")
        mutate(node, written, "increment", "bag:gold", 1)
        mutate(node, rich, "increment", "bag:gold", 100)
        cluster.cli("forget", "--game", "g", erased)
        session.check(
            ("RESUME JOB doubling", "RESUME JOB"),
            ("WAIT FOR JOB doubling", "22000"),
            (COUNTS.format("doubling"), [("completed", 200, 197, 1, 1, 1, 0)]),
            (GOLD, [(11, 1), (20, 197), (110, 1)]),
        )

        session.check(("CREATE JOB wipe WITH (rows_per_second = 4) AS DELETE FROM players WHERE true", "CREATE JOB"))
        wait_until(lambda: changed(session, "wipe") > 0, "the first deletion")
        job = cluster.cli("job", "cancel", "--game", "g", "wipe")
        expect(job["state"] == "cancelled" and job["remaining"] > 0, f"the cancelled job: {job}")
        session.check(("WAIT FOR JOB wipe", "55000"), ("SELECT count(*) FROM players", [(job["remaining"],)]))


def faults(binary):
    players = 4000
    with filled(binary, 4, players) as (cluster, session):
        repository = schedule(cluster)

        # The node that takes the statement dies with its client, and so does the node that runs the job.
        home = min(cluster.shards("g"), key=lambda shard: shard["shard"])
        runner = next(node for node in cluster.nodes if node.id == home["leader"])
        survivor = next(node for node in cluster.nodes if node is not runner)
        double = "UPDATE players SET gold = gold * 2 WHERE true"
        Session(runner).check((f"CREATE JOB doubling WITH (rows_per_second = 100) AS {double}", "CREATE JOB"))
        session = Session(survivor)
        wait_until(lambda: changed(session, "doubling") > 0, "the first rows")
        restore_ms = time.time_ns() // 1_000_000
        cluster.kill(runner)
        cluster.restart(runner)
        cluster.split(*cluster.shards("g")[:2])
        cluster.cli("forget", "--game", "g", "p1")
        session.check(("WAIT FOR JOB doubling", "WAIT FOR JOB"), (GOLD, [(20, players - 1)]))
        session.check(("SELECT changed + erased FROM galoo.jobs WHERE name = 'doubling'", [(players,)]))

        # An addition gets through to a cell that the game writes all the time, and no increment is lost.
        with repeating(lambda _: mutate(survivor, "p2", "increment", "bag:gold", 1)) as increments:
            session.check(("UPDATE players SET gold = gold + 1000 WHERE true", f"UPDATE {players - 1}"))
        session.check(("SELECT sum(gold) FROM players", [(1020 * (players - 1) + increments()[0],)]))
        cluster.check_replicas("g")

        # A restored job waits for a decision, and then changes only the rows that it had not reached.
        wait_for_archived_time(cluster, repository, restore_ms)
        restore_copy(cluster, repository, restore_ms)
        Session(survivor, "copy").check(
            ("SELECT state FROM galoo.jobs WHERE name = 'doubling'", [("paused",)]),
            ("RESUME JOB doubling", "RESUME JOB"),
            ("WAIT FOR JOB doubling", "WAIT FOR JOB"),
            (GOLD, [(20, players - 1)]),
        )


if __name__ == "__main__":
    run_scenarios(statements, invariants, live, faults)
