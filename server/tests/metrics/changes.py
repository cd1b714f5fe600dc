"""The game metrics stay right while their options and events change. Usage: changes.py GALOO SCENARIO ..."""

import datetime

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


def meanings(binary):
    with running(binary, 1) as cluster:
        cluster.cli("game", "create", "g", "--shards", "1")
        session = Session(cluster.nodes[0])
        events = """INSERT INTO events (player_id, event_time, event_type, client, price, currency) VALUES
            ('ann', '2025-03-01 16:00', 'shop', '1.10.0', NULL, NULL),
            ('ann', '2025-03-01 17:00', 'x', '1.9.0', NULL, NULL),
            ('ann', '2025-03-05 10:00', 'shop', NULL, NULL, NULL),
            ('ann', '2025-03-05 10:05', 'purchase', NULL, 100, 'JPY')"""
        create = """CREATE GAME METRICS WITH (time_zone = '+09:00', build = 'client', funnel = 'shop, purchase, refund',
            funnel_window = '1 hour', price = 'price', currency = 'USD', price_currency = 'currency', rates = 'fx')"""
        swap = """BEGIN; CREATE TABLE fx_new AS SELECT 'JPY' AS currency, 0.02 AS rate;
            ALTER TABLE fx RENAME TO fx_old; ALTER TABLE fx_new RENAME TO fx; COMMIT"""
        first_day = datetime.date(2025, 3, 2)
        entered = """SELECT players FROM analyze_funnel(steps => ARRAY['shop'],
            from_time => timestamptz '2025-03-01 15:00+00', to_time => timestamptz '2025-03-01 17:00+00')"""
        session.check(
            (events, "INSERT 0 4"),
            ("CREATE TABLE fx AS SELECT 'JPY' AS currency, 0.01 AS rate", "SELECT 1"),
            (create, "CREATE GAME METRICS"),
            ("SELECT day::date, build FROM daily_segments WHERE new_players > 0", [(first_day, "1.10.0")]),
            ("SELECT DISTINCT cohort FROM analyze_retention(time_zone => '+09:00', periods => 1)", [(first_day,)]),
            ("SELECT * FROM funnel", [(1, "shop", 1), (2, "purchase", 0), (3, "refund", 0)]),
            ("ALTER GAME METRICS SET (funnel_attempt = 'best')", "ALTER GAME METRICS"),
            ("SELECT * FROM funnel ORDER BY step", [(1, "shop", 1), (2, "purchase", 1), (3, "refund", 0)]),
            ("ALTER TABLE fx RENAME TO other", "2BP01"),
            (swap, "BEGIN"),
            ("DROP TABLE fx_old CASCADE", "DROP TABLE"),
            ("SELECT sum(revenue) FROM daily_revenue", [(2,)]),
            ("SET timezone = 'America/Los_Angeles'", "SET"),
            (entered, [(1,)]),
            ("RESET timezone", "RESET"),
            ("ALTER GAME METRICS SET (time_zone = 'UTC') RESET (build)", "ALTER GAME METRICS"),
            ("SELECT day::date, build FROM daily_segments WHERE new_players > 0", [(datetime.date(2025, 3, 1), None)]),
        )

        # Havana's clocks go back from 01:00 to 00:00.
        days = """SELECT count(DISTINCT time_bucket('1 day', at, 'America/Havana'))
            FROM (VALUES (timestamptz '2025-11-02 04:30+00'), (timestamptz '2025-11-02 15:00+00')) AS times (at)"""
        session.check((days, [(1,)]))


if __name__ == "__main__":
    run_scenarios(history, meanings)
