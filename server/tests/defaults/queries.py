"""Under default settings, SQL gives the right result or fails. Usage: queries.py GALOO SCENARIO ..."""

import contextlib
import json
from datetime import timedelta

import psycopg

from galoo_nodes import Cluster, expect, expect_equal, run_scenarios, wait_until
from galoo_nodes.http_api import Api, mutations
from galoo_nodes.sdk import galoo
from galoo_nodes.sql import Session

# The SQLSTATE classes of a request that the client must change.
REFUSALS = ("0A", "22", "2B", "42", "54", "55", "72")
# 2026-03-01 00:00 UTC.
START_MS = 1_772_323_200_000
HOUR_MS = 3_600_000
# More than `SELECT *` lists.
MAILS = 11_000


@contextlib.contextmanager
def game(binary):
    """Yields a standalone node's cluster, and the HTTP API and a session of its new game."""
    with Cluster(binary, 1, is_standalone=True) as cluster:
        cluster.form()
        cluster.cli("game", "create", "g", "--shards", "2")
        yield cluster, Api(cluster.nodes[0]), Session(cluster.nodes[0])


def put(api, player, cells):
    api.call("POST", f"players/{player}/mutate", {"mutations": mutations("put", cells)})


def cell(api, player, name):
    """Returns the JSON text of a cell's value, in which 7 differs from 7.0."""
    family, qualifier = name.split(":")
    return json.dumps(api.call("GET", f"players/{player}")["state"].get(family, {}).get(qualifier))


def append(api, player, event_type, hour=0, **properties):
    event = {"player_id": player, "event_type": event_type, "event_time_ms": START_MS + hour * HOUR_MS}
    return api.call("POST", "events", event | {"properties": properties})


def copy_in(session, statement, data):
    with session.connection.cursor().copy(statement) as copy:
        copy.write(data)


def check_refusal(error, statement, *names):
    text = f"{error.diag.message_primary} {error.diag.message_detail} {error.diag.message_hint}"
    is_right = error.sqlstate[:2] in REFUSALS and all(name in text for name in names)
    expect(is_right, f"{statement}: expected a refusal with {names}, got {error.sqlstate} {text}")


def refused(session, statement, *names):
    """Requires that a statement fails with an error that mentions each name."""
    try:
        session.connection.execute(statement)
    except psycopg.Error as error:
        check_refusal(error, statement, *names)
    else:
        expect(False, f"{statement}: accepted")


def mixed_scores(binary):
    with game(binary) as (_, api, session):
        for player, score in {"ann": 5, "bob": 900, "cat": 12000, "dan": 40, "eve": "n/a"}.items():
            append(api, player, "match", score=score)
            put(api, player, {"stats:score": score})
        for table in ("events", "players"):
            players = f"SELECT player_id FROM {table}"
            ranks = f"SELECT player_id, rank() OVER (ORDER BY score DESC NULLS LAST) AS rank FROM {table}"
            session.check(
                (f"{players} ORDER BY score DESC NULLS LAST LIMIT 2", [("cat",), ("bob",)]),
                (f"{players} ORDER BY score LIMIT 4", [("ann",), ("dan",), ("bob",), ("cat",)]),
                (f"{players} WHERE score > '100' ORDER BY 1", [("bob",), ("cat",)]),
                (f"SELECT player_id FROM ({ranks}) AS ranked WHERE rank = 1", [("cat",)]),
                (f"{players} WHERE score = 'n/a'", [("eve",)]),
            )

        scores = "SELECT time_bucket('1 day', event_time) AS day, score, count(*) AS n FROM events GROUP BY 1, 2"
        session.check((f"CREATE ROLLUP scores AS {scores}", "CREATE ROLLUP"))
        session.check(("CREATE VIEW by_score AS SELECT score, sum(n) AS n FROM scores GROUP BY 1", "CREATE VIEW"))
        ascending = [("5",), ("40",), ("900",), ("12000",), ("n/a",)]
        for table in ("events", "players", "scores", "by_score"):
            best = f"SELECT DISTINCT ON (one) score FROM (SELECT 1 AS one, score FROM {table}) AS all_scores"
            session.check(
                (f"SELECT score FROM {table} ORDER BY score", ascending),
                (f"SELECT DISTINCT ON (score) score FROM {table} ORDER BY score", ascending),
                (f"{best} ORDER BY one, score DESC", [("12000",)]),
                (f"SELECT score FROM {table} WHERE score > 100 ORDER BY 1", [(900,), (12000,)]),
                (f"SELECT min(score), max(score) FROM {table}", [(5, 12000)]),
                (f"SELECT percentile_disc(0.75) WITHIN GROUP (ORDER BY score) FROM {table}", [(900,)]),
                (f"SELECT percentile_cont(0.5) WITHIN GROUP (ORDER BY score) FROM {table}", [(470.0,)]),
                (f"SELECT approx_percentile(score, 1) > 10000 FROM {table}", [(True,)]),
            )


def whole_float(binary):
    with game(binary) as (_, api, session):
        put(api, "ann", {"bag:gold": 15.0, "bag:friend": 1.0, "bag:gems": 3.0, "bag:speed": 3.0, "bag:luck": 0.5})
        put(api, "ann", {"bag:gold": 15, "bag:friend": 1})
        put(api, "bob", {"bag:gold": 20, "bag:friend": 2, "bag:gems": 5, "bag:speed": 5.0, "bag:luck": 1})
        large_id = 2**53 + 1
        session.check(
            (f"UPDATE players SET gold = gold / 2, friend = {large_id} WHERE player_id = 'ann'", "UPDATE 1"),
            ("SELECT gold, friend FROM players ORDER BY player_id", [(7, large_id), (20, 2)]),
            # One of these cells is still a whole float.
            ("SELECT gems / 2 FROM players ORDER BY player_id", [(1,), (2,)]),
            # A column of only floats, or with a fraction, is a double.
            ("SELECT speed / 2, luck / 2 FROM players ORDER BY player_id", [(1.5, 0.25), (2.5, 0.5)]),
        )
        expect_equal([cell(api, "ann", "bag:gold"), cell(api, "ann", "bag:friend")], ["7", str(large_id)], "the cells")


def job_fraction(binary):
    with game(binary) as (_, api, session):
        put(api, "ann", {f"stats:{name}": 3 for name in ("speed", "armor", "luck", "range", "gold")})
        for statement, values, player, name, fraction in (
            ("UPDATE players SET speed = 1.5 WHERE true", (), "ann", "speed", "1.5"),
            ("UPDATE players SET armor = armor * 1.5 WHERE true", (), "ann", "armor", "4.5"),
            ("UPDATE players SET luck = %s WHERE true", (0.25,), "ann", "luck", "0.25"),
            ("""INSERT INTO players (player_id, "range") VALUES ('bob', 2.5)""", (), "bob", "range", "2.5"),
        ):
            expected = cell(api, player, f"stats:{name}")
            try:
                session.connection.execute(statement, values or None)
                expected = fraction
            except psycopg.Error as error:
                check_refusal(error, statement, name)
            expect_equal(cell(api, player, f"stats:{name}"), expected, f"the cell after {statement}")

        session.check(("UPDATE players SET gold = round(gold * 1.4) WHERE player_id = 'ann'", "UPDATE 1"))
        expect_equal(cell(api, "ann", "stats:gold"), "4", "a value that the statement rounds")

        large_id = 2**53 + 1
        put(api, "ann", {"stats:friend": large_id})
        for value in ("friend * 1.0", "friend::float8", "friend + 0.0"):
            session.run(f"UPDATE players SET friend = {value} WHERE player_id = 'ann'")
            expect_equal(cell(api, "ann", "stats:friend"), str(large_id), f"the cell after {value}")


def early_commit(binary):
    """A retry of a failed request must not store its events twice."""
    with game(binary) as (_, _, session):
        insert = "INSERT INTO events (player_id, event_type) VALUES ('ann', 'login')"
        session.check(
            (f"{insert}; SELECT 1 / 0", "22012"),
            (f"{insert}; SELECT count(*) FROM events; SELECT 1 / 0", "40003"),
            ("SELECT 1 / 0", "22012"),
            ("SELECT count(*) FROM events", [(1,)]),
        )


def sql_idempotency_key(binary):
    with game(binary) as (_, api, session):
        put(api, "ann", {"bag:gold": 10})
        api.sql("CREATE TABLE gifts (gold bigint)")
        writes = (
            "INSERT INTO events (player_id, event_type) VALUES ('ann', 'gift')",
            "UPDATE players SET gold = gold + 100 WHERE player_id = 'ann'",
            "INSERT INTO gifts VALUES (100)",
        )
        for query in writes:
            response = api.send("POST", "sql", {"query": query}, {"Idempotency-Key": "gift-1"})
            is_refused = response.status_code == 400 and "Idempotency-Key" in response.text
            expect(is_refused, f"{query} with a key: {response.status_code} {response.text}")

        totals = "SELECT (SELECT count(*) FROM events), (SELECT gold FROM players), (SELECT count(*) FROM gifts)"
        session.check((totals, [(0, 10, 0)]))
        for query in writes:
            api.sql(query)
        session.check((totals, [(1, 110, 1)]))


def copy_spellings(binary):
    data = (
        "player_id,event_type,event_time,is_first,gold,price,patch,is_gift,coupon\n"
        'ann,purchase,2026-03-01T00:00:00Z,TRUE,"1,500",$4.99,2.10,t,007\n'
        'bob,purchase,2026-03-01T00:00:01Z,False,"12,000",$10.50,2.1,f,123\n'
    )
    converted = [
        {"is_first": True, "gold": 1500, "patch": "2.10", "is_gift": True, "coupon": "007"},
        {"is_first": False, "gold": 12000, "patch": "2.1", "is_gift": False, "coupon": "123"},
    ]
    declaration = ("CREATE EVENT TYPE purchase (patch text)", "CREATE EVENT TYPE")

    def stored(session):
        return [json.loads(text) for (text,) in session.run("SELECT properties::text FROM events ORDER BY event_time")]

    with game(binary) as (cluster, api, session):
        cluster.cli("game", "create", "imported", "--shards", "1")
        imported = Session(api.node, "imported")
        imported.check(declaration)
        file = cluster.scratch / "purchases.csv"
        file.write_text(data)
        cluster.cli("import", "--game", "imported", str(file))
        expected = stored(imported)
        # The importer alone decides whether a price with a currency sign is a number.
        expect_equal([{name: row[name] for name in converted[0]} for row in expected], converted, "the import")

        # The first COPY creates the properties, and the second finds their types.
        session.check(declaration)
        copy_in(session, "COPY events FROM STDIN (FORMAT csv, HEADER)", data)
        expect_equal(stored(session), expected, "COPY of new properties")
        columns, rows = data.replace("-03-01", "-03-02").split("\n", 1)
        copy_in(session, f"COPY events ({columns}) FROM STDIN (FORMAT csv)", rows)
        expect_equal(stored(session), expected * 2, "COPY of existing properties")


def declared_bounds(binary):
    with game(binary) as (cluster, api, session):
        declaration = "CREATE EVENT TYPE purchase (price bigint MIN 0 MAX 100, shop text IN ('web', 'app'))"
        session.check((declaration, "CREATE EVENT TYPE"))
        for player, properties in {"ann": {"price": 99999999}, "bob": {"price": -1}, "cat": {"shop": "x"}}.items():
            result = append(api, player, "purchase", **properties)["results"][0]
            expect_equal(result.get("notice", {}).get("action"), "quarantined", f"the action for {properties}")
        session.run("INSERT INTO events (player_id, event_type, price) VALUES ('dan', 'purchase', 101)")

        printed = cluster.attempt("append", "--game", "g", "dan", "purchase", "--properties", '{"price":101}').stdout
        expect("quarantined" in printed, f"galoo append prints {printed!r}")

        # The bound is inclusive, and the declaration of one type does not withhold the others.
        append(api, "eve", "purchase", price=100, shop="web")
        append(api, "eve", "login")
        session.check(("SELECT player_id, event_type FROM events ORDER BY 2", [("eve", "login"), ("eve", "purchase")]))
        quarantined = [("ann",), ("bob",), ("cat",), ("dan",), ("dan",)]
        query = "SELECT player_id FROM galoo.quarantine ORDER BY 1"
        wait_until(lambda: session.run(query) == quarantined, "the quarantine to list the events", 30)


def funnel_and_refunds(binary):
    with game(binary) as (_, api, session):
        # Only Ann's second login is within the window of her purchase.
        append(api, "ann", "login")
        append(api, "ann", "login", hour=48)
        append(api, "ann", "purchase", hour=49, item="gem", price=5)
        metrics = """CREATE GAME METRICS WITH (
            price = 'price', item = 'item', funnel = 'login, purchase', funnel_window = '1 day')"""
        session.check((metrics, "CREATE GAME METRICS"))

        def check_funnel(steps, expected):
            session.check(
                (f"ALTER GAME METRICS SET (funnel = '{', '.join(steps)}')", "ALTER GAME METRICS"),
                (f"SELECT players FROM analyze_funnel(steps => ARRAY{steps}, within => '1 day')", expected),
                ("SELECT players FROM funnel ORDER BY step", expected),
            )

        check_funnel(["login", "purchase"], [(1,), (1,)])
        # Events with equal times count in their order of arrival.
        append(api, "bob", "finish")
        append(api, "bob", "start")
        check_funnel(["start", "finish"], [(1,), (0,)])

        append(api, "cat", "login", hour=48)
        append(api, "cat", "purchase", hour=49, item="gem", price=-2)
        session.check(
            ("SELECT sum(payers), sum(purchases), sum(refunds), sum(revenue) FROM daily_revenue", [(1, 1, 1, 3)]),
            ("SELECT purchases, buyers FROM item_sales", [(1, 1)]),
            ("SELECT purchases, refunds, revenue FROM player_revenue WHERE player_id = 'cat'", [(0, 1, -2)]),
        )


def similar_names(binary):
    with game(binary) as (_, api, session):
        for player, build in {"ann": "1.10", "bob": "1.1", "cat": 2}.items():
            append(api, player, "purchase", build=build, itemPrice=5, country="se")
        session.check(
            ("SELECT count(*) FROM events GROUP BY build", [(1,)] * 3),
            ("SELECT count(DISTINCT build) FROM events", [(3,)]),
            ("SELECT player_id FROM events WHERE build = '1.10'", [("ann",)]),
            ("SELECT player_id FROM events WHERE build IN ('1.1', '2') ORDER BY 1", [("bob",), ("cat",)]),
        )

        refused(session, "UPDATE events SET itemPrice = 1 WHERE player_id = 'ann'", "itemPrice")
        refused(session, """UPDATE events SET "Country" = 'no' WHERE player_id = 'ann'""", "country")
        refused(session, "CREATE VIEW swedes AS SELECT count(*) FROM events WHERE contry = 'se'", "country")
        refused(session, "CREATE VIEW revenue AS SELECT sum(item_price) FROM events", "itemPrice")
        rollup = "SELECT time_bucket('1 day', event_time) AS day, countyr, count(*) AS events FROM events GROUP BY 1, 2"
        refused(session, f"CREATE ROLLUP countries AS {rollup}", "country")
        refused(session, "CREATE SINK swedes WHERE contry = 'se' TO FILES 'swedes'", "country")
        session.check(
            ("""UPDATE events SET "itemPrice" = 1, discount = 4 WHERE player_id = 'ann'""", "UPDATE 1"),
            ('SELECT sum("itemPrice"), sum(discount) FROM events', [(11, 4)]),
        )


def passed_time(session):
    """Returns a time that is after all earlier writes and before all later ones."""
    margin = timedelta(milliseconds=5)
    time = session.run("SELECT now()")[0][0] + margin
    wait_until(lambda: session.run("SELECT now()")[0][0] > time + margin, "the clock to advance")
    return time.isoformat()


def as_of_lookup_table(binary):
    with game(binary) as (_, api, session):
        append(api, "ann", "purchase", item="gem")
        joined = "SELECT sum(price) FROM events JOIN prices USING (item)"
        session.check(
            ("CREATE TABLE prices (item text, price bigint)", "CREATE TABLE"),
            ("INSERT INTO prices VALUES ('gem', 5)", "INSERT 0 1"),
            ("CREATE TABLE shops AS SELECT 'web' AS shop", "SELECT 1"),
            (f"CREATE VIEW revenue AS {joined}", "CREATE VIEW"),
        )
        for change, price in (
            ("UPDATE prices SET price = 7", 5),
            ("INSERT INTO prices VALUES ('gem', 1)", 7),
            ("DELETE FROM prices WHERE price = 7", 8),
            ("TRUNCATE prices", 1),
        ):
            as_of = f"AS OF '{passed_time(session)}'"
            session.check((f"{joined} {as_of}", [(price,)]))
            session.connection.execute(change)
            for query in (joined, "SELECT * FROM prices", "SELECT * FROM revenue"):
                refused(session, f"{query} {as_of}", "prices")
            session.check((f"SELECT shop FROM events, shops {as_of}", [("web",)]))


def check_job_names(api, session):
    put(api, "ann", {"bag:gold": 10, "bag:gems": 10})
    gift = "UPDATE players SET gold = gold + $1 WHERE player_id = 'ann'"
    with galoo.connect(api.node.url, "g") as client:
        for _ in range(2):
            client.start_job("gift", gift, [100]).wait()
        for statement, amount in ((gift.replace("gold", "gems"), 100), (gift.replace("ann", "bob"), 100), (gift, 200)):
            try:
                client.start_job("gift", statement, [amount])
            except galoo.GalooError as error:
                expect("gift" in error.message, f"the error of a used name: {error}")
            else:
                expect(False, f"{statement} with {amount} under a used name: accepted")
    refused(session, "CREATE JOB IF NOT EXISTS gift AS DELETE FROM players WHERE player_id = 'ann'", "gift")
    session.check(("SELECT gold, gems FROM players", [(110, 10)]))


def check_invalid_saves(api, session):
    saves = {"bob": {"v": 1}, "cat": {"v": 1, "name": "a\0"}, "dan": {"v": 1, "\0": 1}, "eve": {"v": 1}}
    for player, save in saves.items():
        put(api, player, {"game:save": save})
    migration = """UPDATE players SET save = save::jsonb || '{"v": 2}' WHERE save::jsonb ->> 'v' = '1'"""
    session.check(
        (f"CREATE JOB migration AS {migration}", "CREATE JOB"),
        ("WAIT FOR JOB migration", "22000"),
        ("SELECT state, changed, rejected FROM galoo.jobs WHERE name = 'migration'", [("completed", 2, 2)]),
        ("SELECT player_id FROM galoo.job_rejections WHERE job = 'migration' ORDER BY 1", [("cat",), ("dan",)]),
    )
    migrated = {player: json.loads(cell(api, player, "game:save")) for player in saves}
    expect_equal(migrated, saves | {"bob": {"v": 2}, "eve": {"v": 2}}, "the saves")


def job_names_and_saves(binary):
    with game(binary) as (_, api, session):
        check_job_names(api, session)
        check_invalid_saves(api, session)


def copy_wide_players(binary):
    with game(binary) as (_, api, session):
        session.check(("CREATE ENTITY KIND guilds PREFIX 'guild:'", "CREATE ENTITY KIND"))
        for row in ("ann", "guild:1"):
            put(api, row, {"stats:level": 7})
            for first in range(0, MAILS, 500):
                put(api, row, {f"mail:m{number}": "hello" for number in range(first, first + 500)})

        def copy_out(statement):
            with session.connection.cursor().copy(statement) as copy:
                return b"".join(copy)

        for source in ("players", "guilds", "(SELECT * FROM players)"):
            statement = f"COPY {source} TO STDOUT (FORMAT csv, HEADER)"
            try:
                expect_equal(copy_out(statement).count(b"hello"), MAILS, f"the mails of {statement}")
            except psycopg.Error as error:
                check_refusal(error, statement, "mail")

        expect_equal(copy_out("COPY players (player_id, level) TO STDOUT"), b"ann\t7\n", "named columns")
        expect_equal(copy_out("COPY state TO STDOUT").count(b"hello"), 2 * MAILS, "the mails in state")


def protected_rollups(binary):
    with game(binary) as (cluster, api, session):
        append(api, "ann", "purchase", price=5)
        rollup = "SELECT time_bucket('1 day', event_time) AS day, sum(price) AS revenue FROM events GROUP BY 1"
        session.check(
            (f"CREATE ROLLUP sales AS {rollup}", "CREATE ROLLUP"),
            ("CREATE GAME METRICS WITH (price = 'price')", "CREATE GAME METRICS"),
        )
        cluster.cli("game", "alter", "g", "--retention", "1d")
        cluster.cli("game", "alter", "g", "--protected", "true")

        def has_expired():
            cluster.cli("compact", "--game", "g")
            return session.run("SELECT player_id FROM events") == []

        wait_until(has_expired, "the event to expire")

        analyst = Api(api.node, key=cluster.cli("key", "create", "g", "--scope", "analyst")["key"])
        analyst.refused("DROP ROLLUP sales", "protected")
        for statement in ("DROP ROLLUP sales", "DROP ROLLUP IF EXISTS sales", "DROP GAME METRICS"):
            refused(session, statement, "protected")
        session.check(("SELECT revenue FROM sales", [(5,)]), ("SELECT revenue FROM daily_revenue", [(5,)]))

        cluster.cli("game", "alter", "g", "--protected", "false")
        analyst.sql("DROP ROLLUP sales")


if __name__ == "__main__":
    run_scenarios(
        mixed_scores,
        whole_float,
        job_fraction,
        early_commit,
        sql_idempotency_key,
        copy_spellings,
        declared_bounds,
        funnel_and_refunds,
        similar_names,
        as_of_lookup_table,
        job_names_and_saves,
        copy_wide_players,
        protected_rollups,
    )
