"""Large tables on real nodes. Usage: run.py GALOO SCENARIO ..."""

import contextlib
import time

import psycopg

from galoo_nodes import expect, expect_equal, run_scenarios, running, wait_until
from galoo_nodes.backups import restore_copy, schedule, wait_for_archived_time
from galoo_nodes.faults import outage
from galoo_nodes.metrics import counters
from galoo_nodes.postgresql import postgresql
from galoo_nodes.sql import Session

TYPED = """SELECT n::bigint AS id, CASE WHEN n % 50 > 0 THEN 'p' || n % 700 END AS player_id, (n % 7)::smallint AS tier,
    n % 3 = 0 AS is_payer, (n % 1000 / 4.0)::numeric(10, 2) AS spent, n::float8 / 8 AS score,
    date '2025-01-01' + (n % 30)::int AS day, timestamptz '2025-01-01 00:00+00' + n * interval '1 minute' AS seen,
    n * interval '1 second' AS played, CASE WHEN n % 5 > 0 THEN ARRAY['a', 'b' || n] END AS tags,
    jsonb_build_object('n', n) AS extra, ('x' || n % 10)::varchar(3) AS code
    FROM generate_series({}, {}) AS n"""

# PostgreSQL accepts the setting and ignores it. In Galoo, it makes tables of any size large.
STATEMENTS = [
    "SET galoo.player_column = 'player_id'",
    f"CREATE TABLE t AS ({TYPED.format(1, 2000)})",
    # An incremental model of dbt.
    f"CREATE TEMPORARY TABLE delta AS ({TYPED.format(1900, 2100)})",
    "BEGIN",
    "DELETE FROM t AS target WHERE (id) IN (SELECT DISTINCT id FROM delta AS source)",
    "INSERT INTO t (SELECT * FROM delta)",
    "COMMIT",
    "DELETE FROM t USING delta WHERE delta.tier = t.tier AND t.id < 100",
    "UPDATE t SET spent = spent + 1, player_id = 'moved' WHERE id % 10 = 0",
    "UPDATE t SET score = delta.tier FROM delta WHERE delta.tier = t.tier AND t.id < 300",
    "INSERT INTO t (id, player_id) VALUES (-1, 'solo'), (-2, NULL)",
    "INSERT INTO t (id) SELECT id + 10000 FROM t WHERE id < 200",
    "INSERT INTO t (id) SELECT 1 / (n - 50) FROM generate_series(1, 99) AS n",
    "INSERT INTO t (id) VALUES (-3) ON CONFLICT DO NOTHING",
    "INSERT INTO t (id) VALUES (-3) ON CONFLICT (id) DO NOTHING",
    "BEGIN ISOLATION LEVEL REPEATABLE READ",
    "INSERT INTO t (id) VALUES (-4)",
    "SAVEPOINT s",
    "TRUNCATE t",
    "ROLLBACK TO s",
    "DELETE FROM t WHERE id > 500",
    "ROLLBACK",
    # The first statement rewrites a part that is mostly deleted, and the second leaves no part.
    "DELETE FROM t WHERE id % 4 <> 0",
    "DELETE FROM t",
    "INSERT INTO t SELECT * FROM delta",
    "TRUNCATE t",
]
# An MD5 hash compresses to no less than 16 bytes.
WIDE = "SELECT n::bigint AS id, repeat(md5(n::text), {}) AS pad FROM generate_series(1, {}) AS n"
ROWS = "SELECT 'p' || n % {} AS player_id, n::bigint AS id, n % 100 AS tier FROM generate_series(1, {}) AS n"
TOTALS = "SELECT count(*), sum(id), count(*) FILTER (WHERE player_id = 'p1') FROM {}"


class Oracle(Session):
    """A session on PostgreSQL."""

    def __init__(self, address):
        self.connection = psycopg.connect(address, autocommit=True)


@contextlib.contextmanager
def game(binary, nodes):
    with running(binary, nodes) as cluster:
        cluster.cli("game", "create", "g", "--shards", "3", "--groups", "3")
        yield cluster, Session(cluster.nodes[0])


def is_large(session, table):
    return "large table" in str(session.run(f"EXPLAIN SELECT * FROM {table}"))


def copy(session, table, data):
    with session.connection.cursor().copy(f"COPY {table} FROM STDIN") as target:
        for piece in data:
            target.write(piece)


def oracle(binary):
    """Every statement has PostgreSQL's outcome, and leaves the rows that it leaves there."""
    with game(binary, 1) as (_, session), postgresql() as address:
        reference = Oracle(address)

        def compare(sql):
            expect_equal(session.run(sql), reference.run(sql), sql)

        for number, sql in enumerate(STATEMENTS):
            compare(sql)
            if number > 0:
                compare("SELECT * FROM t ORDER BY id")

        # More statements than a table has parts.
        for number in range(40):
            compare(f"INSERT INTO t (id, player_id) VALUES ({number}, 'p{number}')")
        for each in (session, reference):
            copy(each, "t (id, player_id, tags)", ["100\tann\t{x,NULL}\n101\t\\", "N\t{}\n"])
        compare("SELECT * FROM t ORDER BY id")
        compare("SELECT count(*) FROM t JOIN delta USING (player_id)")
        expect(is_large(session, "t") and is_large(session, "delta"), "the setting had no effect")


def growth(binary):
    """A table becomes large by itself, and its rows are not events."""
    with game(binary, 1) as (cluster, session):
        other = Session(cluster.nodes[0])
        session.check(
            (f"CREATE TABLE small AS {WIDE.format(1, 100)}", "SELECT 100"),
            # This one fits in memory, but not in the meta group.
            (f"CREATE TABLE medium AS {WIDE.format(1, 80000)}", "SELECT 80000"),
            ("BEGIN", "BEGIN"),
            (f"CREATE TABLE big AS {WIDE.format(64, 10000)}", "SELECT 10000"),
        )
        other.check(("SELECT count(*) FROM big", "42P01"))
        session.check(("COMMIT", "COMMIT"), ("CREATE VIEW v AS SELECT id FROM big", "CREATE VIEW"))
        expect_equal([is_large(other, table) for table in ("small", "medium", "big")], [False, True, True], "large")

        # A COPY that fails after it has stored rows in the shards adds none.
        lines = [f"{number}\t{'x' * 100_000}\n" for number in range(200)]
        with contextlib.suppress(psycopg.errors.InvalidTextRepresentation):
            copy(session, "small", [*lines, "bad\t\n"])
        other.check(("SELECT count(*) FROM small", [(100,)]))
        copy(session, "small", lines)
        other.check(
            ("SELECT count(*), sum(length(pad)) FROM small", [(300, 100 * 32 + 200 * 100_000)]),
            ("SELECT count(*), sum(id) FROM v", [(10000, 50_005_000)]),
            ("SELECT count(*) FROM big WHERE pad = repeat(md5(id::text), 64)", [(10000,)]),
            ("SELECT (SELECT count(*) FROM events), (SELECT count(*) FROM players)", [(0, 0)]),
            ("CREATE UNIQUE INDEX ON medium (id)", "CREATE INDEX"),
            ("INSERT INTO medium VALUES (1, '')", "23505"),
            ("INSERT INTO big VALUES (1, repeat('x', 4000000))", "54000"),
        )


def erasure(binary):
    with game(binary, 1) as (cluster, session):
        session.check(
            (f"CREATE TABLE t WITH (player_column = 'player_id') AS {ROWS.format(10, 100)}", "SELECT 100"),
            ("CREATE TABLE u (a int) WITH (player_column = 'b')", "42703"),
            ("CREATE TABLE u (a int) WITH (player_column = a)", "42804"),
            ("CREATE TABLE u (a text PRIMARY KEY) WITH (player_column = a)", "0A000"),
            ("CREATE TABLE u (a text) WITH (fillfactor = 50)", "0A000"),
            ("CREATE UNIQUE INDEX ON t (id)", "0A000"),
            ("BEGIN", "BEGIN"),
            ("INSERT INTO t SELECT * FROM t", "INSERT 0 100"),
        )
        expect("table t" in str(cluster.cli("forget", "--game", "g", "p1")), "the receipt omits the table")
        session.check(("COMMIT", "COMMIT"), (TOTALS.format("t"), [(180, 2 * (5050 - 460), 0)]))

        # The player is erased between the start of a statement and the arrival of its rows.
        with session.connection.cursor().copy("COPY t FROM STDIN") as target:
            target.write("p2\t0\t0\nnew\t0\t0\n")
            cluster.cli("forget", "--game", "g", "p2")
        session.check(("SELECT player_id FROM t WHERE player_id = 'p2' OR id = 0", [("new",)]))

        # A renamed table in a schema, which has the name of a table in public.
        session.check(
            ("CREATE SCHEMA s", "CREATE SCHEMA"),
            ("BEGIN", "BEGIN"),
            (f"CREATE TABLE s.fresh WITH (player_column = 'player_id') AS {ROWS.format(10, 100)}", "SELECT 100"),
            ("CREATE VIEW s.v AS SELECT player_id, id FROM s.fresh", "CREATE VIEW"),
            ("ALTER TABLE s.fresh RENAME TO t", "ALTER TABLE"),
            ("COMMIT", "COMMIT"),
        )
        expect("table s.t" in str(cluster.cli("forget", "--game", "g", "p1")), "the receipt omits the renamed table")
        session.check(
            ("DELETE FROM s.t USING public.t WHERE s.t.id = public.t.id", "42702"),
            ('DELETE FROM "g"."s"."t" WHERE "g"."s"."t".id = 100', "DELETE 1"),
            (TOTALS.format("s.v"), [(89, 5050 - 460 - 100, 0)]),
            ("DROP SCHEMA s CASCADE", "DROP SCHEMA"),
            ("SELECT count(*) FROM pg_tables WHERE schemaname = 's'", [(0,)]),
        )


def collected(nodes):
    return counters(nodes, "galoo_table_parts_collected_total").total()


def faults(binary):
    """Three of four nodes hold each shard, so the reads are partly remote."""
    with game(binary, 4) as (cluster, session):
        repository = schedule(cluster)
        rows = ROWS.format(1000, 100_000)
        totals = [(100_000, 5_000_050_000, 100)]
        session.check(
            (f"CREATE TABLE plain AS SELECT *, md5(id::text) AS pad FROM ({rows}) AS r", "SELECT 100000"),
            ("SET galoo.player_column = 'player_id'", "SET"),
            (f"CREATE TEMP TABLE leased AS {rows}", "SELECT 100000"),
            ("BEGIN", "BEGIN"),
            (f"CREATE TABLE t AS {rows}", "SELECT 100000"),
        )
        parent = cluster.shards("g")[1]["shard"]
        known = {shard["shard"] for shard in cluster.shards("g")}
        cluster.cli("shard", "split", f"s{parent}")
        session.check(("COMMIT", "COMMIT"))
        [child] = {shard["shard"] for shard in cluster.shards("g")} - known
        cluster.cli("shard", "merge", f"s{child}", "--into", f"s{parent}")

        # The node of an open transaction dies. Its rows never appear, and each of the four shards deletes their part.
        doomed = Session(cluster.nodes[3])
        doomed.check(("BEGIN", "BEGIN"), (f"INSERT INTO t {rows}", "INSERT 0 100000"))
        with outage(cluster, cluster.nodes[3], compare="g"):
            wait_until(lambda: session.run(TOTALS.format("t")) == totals, "a read without the dead node")
            wait_until(lambda: collected(cluster.live_nodes()) >= 4, "the deletion of the part", 300, 1)
        session.check((TOTALS.format("leased"), totals))
        for node in cluster.nodes:
            Session(node).check((TOTALS.format("t"), totals), (TOTALS.format("plain"), totals))

        # A restore to a time before an erasure repeats it, although the player has nothing but table rows.
        now_ms = wait_for_archived_time(cluster, repository)
        cluster.cli("forget", "--game", "g", "p1")
        restore_copy(cluster, repository, now_ms)
        erased = [(99_900, 5_000_050_000 - sum(range(1, 100_000, 1000)), 0)]
        for name in ("g", "copy"):
            Session(cluster.nodes[1], name).check((TOTALS.format("t"), erased), (TOTALS.format("plain"), totals))


def scale(binary):
    count = 50_000_000
    total = count * (count + 1) // 2
    with game(binary, 1) as (cluster, session):

        def timed(sql, expected):
            started = time.monotonic()
            session.check((sql, expected))
            print(f"{time.monotonic() - started:.1f} s: {sql}")

        session.check(("SET statement_timeout = 0", "SET"))
        timed(f"CREATE TABLE t WITH (player_column = 'player_id') AS {ROWS.format(count, count)}", f"SELECT {count}")
        timed(TOTALS.format("t"), [(count, total, 1)])
        timed(f"CREATE TEMP TABLE delta AS {ROWS.format(count, 1_000_000)}", "SELECT 1000000")
        timed("DELETE FROM t WHERE id IN (SELECT id FROM delta)", "DELETE 1000000")
        timed("INSERT INTO t SELECT * FROM delta", "INSERT 0 1000000")
        cluster.cli("forget", "--game", "g", "p1")

        session.check(("CREATE TABLE copied (n int)", "CREATE TABLE"))
        piece = "".join(f"{number}\n" for number in range(10_000))
        copy(session, "copied", [piece] * (count // 10_000))

        cluster.kill(cluster.nodes[0])
        cluster.restart(cluster.nodes[0])
        Session(cluster.nodes[0]).check(
            ("SET statement_timeout = 0", "SET"),
            (TOTALS.format("t"), [(count - 1, total - 1, 0)]),
            ("SELECT count(*), sum(n) FROM copied", [(count, sum(range(10_000)) * (count // 10_000))]),
        )


if __name__ == "__main__":
    run_scenarios(oracle, growth, erasure, faults, scale)
