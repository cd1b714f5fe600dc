"""The game metrics stay right while their options and events change. Usage: changes.py GALOO SCENARIO ..."""

from galoo_nodes import expect, expect_equal, run_scenarios, running, wait_until
from galoo_nodes.sql import Session

# Each of four players buys for 10 on each of the last ten days.
FILL = """INSERT INTO events (player_id, event_time, event_type, price, country)
    SELECT player, date_trunc('day', now() AT TIME ZONE 'UTC') - day * interval '1 day' + interval '23:59:59',
        'purchase', 10, 'DE'
    FROM unnest(ARRAY['ann', 'bob', 'qa-1', 'qa-2']) AS player, generate_series(1, 10) AS day"""
REVENUE = "SELECT array_agg(revenue::int ORDER BY day) FROM daily_revenue WHERE purchases > 0"


def wait_for_summaries(session):
    plan = "EXPLAIN SELECT * FROM daily_revenue"
    wait_until(lambda: "metric totals of" in str(session.run(plan)), "the native plan")


def history(binary):
    with running(binary, 1) as cluster:
        cluster.cli("game", "create", "g", "--shards", "2")
        session = Session(cluster.nodes[0])
        session.check(
            (FILL, "INSERT 0 40"),
            ("ALTER GAME METRICS SET (price = 'price')", "42P16"),
            ("CREATE GAME METRICS WITH (price = 'price', exclude = 'player_id = ''qa-1''')", "CREATE GAME METRICS"),
            (
                """CREATE ROLLUP months AS SELECT time_bucket('30 days', event_time) AS month, sum(price) AS revenue
                FROM events GROUP BY 1""",
                "CREATE ROLLUP",
            ),
        )
        cluster.cli("game", "alter", "g", "--retention", "5d")
        old = "SELECT count(*) FROM events WHERE event_time < now() - interval '6 days'"
        wait_until(lambda: session.run(old) == [(0,)], "retention")
        cluster.cli("compact", "--game", "g")

        # The buckets have lost events, and still count each purchase once.
        for note in ("a", "b"):
            expect(session.run("UPDATE events SET note = %s WHERE true", note).startswith("UPDATE "), "the update")
            session.check(("SELECT sum(revenue) FROM months", [(400,)]), (REVENUE, [([30] * 10,)]))
        wait_for_summaries(session)

        session.warnings.clear()
        alter = "ALTER GAME METRICS SET (exclude = 'player_id LIKE ''qa-%''', country = 'country')"
        session.check((alter, "ALTER GAME METRICS"))
        expect("keeps the previous options" in str(session.warnings), f"the warnings {session.warnings}")
        [(revenue,)] = session.run(REVENUE)
        expect_equal((len(revenue), revenue[:5], revenue[-3:]), (10, [30] * 5, [20] * 3), "the revenue by day")
        wait_for_summaries(session)
        by_country = "SELECT country, sum(revenue)::int FROM daily_segments GROUP BY 1 ORDER BY 1"
        session.check(
            (REVENUE, [(revenue,)]),
            (by_country, [("DE", 20 * revenue.count(20)), (None, 30 * revenue.count(30))]),
            ("SELECT price, country FROM game_metrics", [("price", "country")]),
            (alter, "ALTER GAME METRICS"),
            ("ALTER GAME METRICS SET (time_zone = 'Asia/Tokyo')", "55000"),
            ("ALTER GAME METRICS RESET (country)", "55000"),
            ("ALTER GAME METRICS RESET (colour)", "42601"),
        )

        cluster.cli("forget", "--game", "g", "bob")
        session.check((REVENUE, [([amount - 10 for amount in revenue],)]))
        session.warnings.clear()
        session.check(("DROP GAME METRICS", "DROP GAME METRICS"))
        expect("expired events" in str(session.warnings), f"the warnings {session.warnings}")


if __name__ == "__main__":
    run_scenarios(history)
