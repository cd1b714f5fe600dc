"""A large table with several loads and deleted rows, and a schema with a renamed table, a view and comments."""

from features.feature import Feature, Steps, saga

VISITORS = "(ARRAY['ann', 'bob', 'cid', 'gus'])[n % 4 + 1]"


def rows(first: int, last: int) -> str:
    columns = f"{VISITORS} AS player_id, n, n * 0.25::float8 AS spent, DATE '2024-01-01' + (n % 7)::int AS day"
    return f"SELECT {columns} FROM generate_series({first}, {last}) AS numbers(n)"


class Tables(Feature):
    row_kinds = ("table part", "table block")

    def backed_up_writes(self) -> Steps:
        for statement in [
            "CREATE SCHEMA marts",
            f"CREATE TABLE marts.staged WITH (player_column = 'player_id') AS {rows(1, 400)}",
            "CREATE VIEW marts.totals AS SELECT player_id, count(*) AS visits, sum(n) AS n, sum(spent) AS spent, "
            "max(day) AS last_day FROM marts.staged GROUP BY 1",
            "COMMENT ON TABLE marts.staged IS 'One row per visit'",
            "COMMENT ON COLUMN marts.staged.n IS 'The number of the visit'",
            "ALTER TABLE marts.staged RENAME TO visits",
            "DELETE FROM marts.visits WHERE n % 10 = 0",
            "CREATE TABLE marts.scratch (id int PRIMARY KEY)",
            "CREATE VIEW marts.scratch_ids AS SELECT id FROM marts.scratch",
        ]:
            yield saga(statement, [])

    def archived_writes(self) -> Steps:
        yield saga(f"INSERT INTO marts.visits {rows(401, 440)}", [])

    def unflushed_writes(self) -> Steps:
        yield saga("UPDATE marts.visits SET spent = 0 WHERE n < 20", [])

    def new_writes(self, is_restored: bool) -> Steps:
        yield saga(f"INSERT INTO marts.visits {rows(441, 460)}", [])
        yield saga("DELETE FROM marts.visits WHERE n % 9 = 0", [])
        yield saga("DROP TABLE marts.scratch", {"sqlstate": "2BP01"})
        yield saga("DROP TABLE marts.scratch CASCADE", [])
        yield saga("SELECT id FROM marts.scratch_ids", {"sqlstate": "42P01"})
        # Queries of the catalog are slow, so this one is not among the reads.
        visits = "'marts.visits'::regclass"
        comments = ["One row per visit", "The number of the visit"]
        yield saga(f"SELECT obj_description({visits}, 'pg_class'), col_description({visits}, 2)", [comments])

    def reads(self) -> Steps:
        yield saga("SELECT * FROM marts.totals ORDER BY 1")
