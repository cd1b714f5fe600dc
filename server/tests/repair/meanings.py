"""The edges of the definitions of game metrics and analysis functions. Usage: meanings.py GALOO [CASE...]"""

from games import run_cases

FUNNEL = "SELECT players FROM funnel ORDER BY step"


def a_refund_makes_no_payer(game):
    game.add(
        ("noor", "2024-09-14 09:00", "purchase", {"paid": 30}),
        ("otto", "2024-09-14 10:00", "purchase", {"paid": -12}),
        ("pia", "2024-09-14 11:00", "purchase", {"paid": 4}),
        ("pia", "2024-09-14 12:00", "purchase", {"paid": -6}),
        ("quin", "2024-09-14 13:00", "raid"),
    )
    game.define("CREATE GAME METRICS WITH (price = 'paid')")
    game.check(("SELECT revenue, payers, conversion, refunds FROM daily_revenue", [(16, 2, 50, 2)]))


def a_wrong_clock_adds_no_future_day(game):
    game.add(("noor", "2024-09-14", "purchase", {"paid": 3}), ("otto", "2099-05-05", "purchase", {"paid": 8}))
    game.define("CREATE GAME METRICS WITH (price = 'paid')")
    game.check(
        ("SELECT day::date::text, revenue FROM daily_revenue WHERE day > '2024-09-13'", [("2024-09-14", 3)]),
        ("SELECT count(*) FROM daily_players WHERE day > now()", [(0,)]),
    )


def retention_counts_local_days(game):
    # Midnight in Denver is at 06:00 UTC. Only noor and otto cross it, and only pia crosses midnight in UTC.
    visits = {"noor": ("14 05:00", "14 07:00"), "otto": ("14 01:00", "14 23:00"), "pia": ("13 20:00", "14 04:00")}
    game.add(*((player, f"2024-09-{time}", "raid") for player, times in visits.items() for time in times))
    game.define("CREATE GAME METRICS WITH (time_zone = 'America/Denver')")
    game.check(("SELECT cohort::date::text, players, round(day_1) FROM retention", [("2024-09-13", 3, 67)]))


def an_offset_is_east_of_utc(game):
    game.add(("noor", "2024-09-14 19:00", "raid"), ("otto", "2024-09-14 03:00", "raid"))
    days = "SELECT day::date::text FROM daily_players ORDER BY 1"
    cohorts = "SELECT DISTINCT cohort::text FROM analyze_retention(time_zone => '+05:30', periods => 1) ORDER BY 1"
    east = [("2024-09-14",), ("2024-09-15",)]
    game.define("CREATE GAME METRICS WITH (time_zone = '+05:30')")
    game.check((days, east), (cohorts, east))
    game.define("ALTER GAME METRICS SET (time_zone = '-04:00')")
    game.check((days, [("2024-09-13",), ("2024-09-14",)]))


def the_sessions_zone_does_not_move_the_range_of_an_analysis(game):
    game.add(*((f"p{hour}", f"2024-09-14 {hour}:00", "raid") for hour in (10, 11, 12, 20)))
    entered = """SELECT players FROM analyze_funnel(steps => ARRAY['raid'],
        from_time => timestamptz '2024-09-14 12:00+02', to_time => timestamptz '2024-09-14 12:00+00')"""
    for zone in ("UTC", "Australia/Perth", "America/Lima"):
        game.check((f"SET TIME ZONE '{zone}'", "SET"), (entered, [(2,)]))


def a_day_with_two_midnights_is_one_bucket(game):
    # The clocks of the Azores go back from 01:00 to 00:00, at 01:00 UTC.
    game.add(*(("kim", f"2024-10-{time}", "hit") for time in ("26 23:50", "27 00:10", "27 01:10", "27 19:00")))
    days = "SELECT time_bucket('1 day', event_time, 'Atlantic/Azores') AS day, count(*) AS total FROM events GROUP BY 1"
    game.check((f"SELECT total FROM ({days}) AS days ORDER BY day", [(1,), (3,)]))
    game.define(f"CREATE ROLLUP hits AS {days}")
    game.check(("SELECT total FROM hits ORDER BY day", [(1,), (3,)]))


def add_attempts(game):
    """Only noor finishes within ten minutes of her first attempt. Otto does so in his second, and pia never."""
    minutes = {"noor": (0, 4, 9), "otto": (0, 30, 32, 35), "pia": (0, 8, 16)}
    for player, times in minutes.items():
        steps = ["queue"] * (len(times) - 2) + ["match", "win"]
        game.add(*((player, f"2024-09-14 12:{time:02}", step) for time, step in zip(times, steps, strict=True)))


def a_funnels_window_can_start_at_the_first_attempt(game):
    add_attempts(game)
    game.define(
        "CREATE GAME METRICS WITH (funnel = 'queue, match, win', funnel_window = '10 minutes')",
        "ALTER GAME METRICS SET (funnel_attempt = 'first')",
    )
    game.check((FUNNEL, [(3,), (2,), (1,)]))


def the_best_attempt_agrees_with_the_analysis_function(game):
    add_attempts(game)
    game.define("CREATE GAME METRICS WITH (funnel = 'queue, match, win, rematch', funnel_window = '10 minutes')")
    analysis = "SELECT players FROM analyze_funnel(steps => ARRAY['queue', 'match', 'win', 'rematch'], within => '10m')"
    game.check(*((query, [(3,), (3,), (2,), (0,)]) for query in (FUNNEL, analysis)))


def the_highest_build_of_a_day_carries_over(game):
    game.add(
        ("kim", "2024-05-06 07:00", "start", {"app": "3.2.11"}),
        ("kim", "2024-05-06 20:00", "start", {"app": "3.2.8"}),
        ("kim", "2024-05-08 09:00", "hit"),
    )
    builds = "SELECT day::date::text, build FROM daily_segments WHERE players > 0 ORDER BY 1"
    game.define("CREATE GAME METRICS WITH (time_zone = 'UTC', build = 'app')")
    game.check((builds, [("2024-05-06", "3.2.11"), ("2024-05-08", "3.2.11")]))
    game.define("ALTER GAME METRICS SET (time_zone = 'Europe/Oslo') RESET (build)")
    game.check((builds, [("2024-05-06", None), ("2024-05-08", None)]))


def a_transaction_can_replace_the_table_of_rates(game):
    game.add(
        ("noor", "2024-09-14", "purchase", {"paid": 80, "unit": "PLN"}),
        ("otto", "2024-09-14", "purchase", {"paid": 3, "unit": "EUR"}),
    )
    game.define(
        "CREATE TABLE quotes (currency text, rate double precision)",
        "INSERT INTO quotes VALUES ('PLN', 0.25)",
        "CREATE TABLE staged AS SELECT currency, rate / 2 AS rate FROM quotes",
        "CREATE GAME METRICS WITH (price = 'paid', price_currency = 'unit', currency = 'EUR', rates = 'quotes')",
    )
    revenue = "SELECT revenue FROM daily_revenue"
    game.check((revenue, [(23,)]), ("ALTER TABLE quotes RENAME TO retired", "2BP01"))
    game.define("BEGIN", "ALTER TABLE quotes RENAME TO retired", "ALTER TABLE staged RENAME TO quotes", "COMMIT")
    game.check((revenue, [(13,)]), ("DROP TABLE retired CASCADE", "DROP TABLE"), (revenue, [(13,)]))


if __name__ == "__main__":
    run_cases(
        a_refund_makes_no_payer,
        a_wrong_clock_adds_no_future_day,
        retention_counts_local_days,
        an_offset_is_east_of_utc,
        the_sessions_zone_does_not_move_the_range_of_an_analysis,
        a_day_with_two_midnights_is_one_bucket,
        a_funnels_window_can_start_at_the_first_attempt,
        the_best_attempt_agrees_with_the_analysis_function,
        the_highest_build_of_a_day_carries_over,
        a_transaction_can_replace_the_table_of_rates,
    )
