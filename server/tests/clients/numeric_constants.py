"""Checks that long decimal constants keep their digits in casts, comparisons and assignments.

The argument is the port of the Postgres protocol. The game `clients` must exist.
"""

import sys

import psycopg

LONG = "12345678901234567890.12"
FRACTION = "0.1234567890123456789"
# A float holds this one, but not to the last digit.
CENTS = "99999999999999.99"

EXPRESSIONS = {
    f"{LONG}::numeric(30, 2)": LONG,
    f"CAST(-{LONG} AS numeric)": f"-{LONG}",
    f"(-({LONG}))::numeric": f"-{LONG}",
    f"{CENTS}::numeric(16, 2)": CENTS,
    f"{FRACTION}::numeric": FRACTION,
    "1.234567890123456789012e19::numeric": LONG,
    f"({LONG} + 1)::numeric": "12345678901234567891.12",
    f"1::numeric + {LONG}": "12345678901234567891.12",
    f"(CASE WHEN true THEN {LONG} ELSE 0 END)::numeric": LONG,
    f"ARRAY[{FRACTION}]::numeric[]": f"{{{FRACTION}}}",
    f"coalesce(NULL::numeric, {FRACTION})": FRACTION,
    "1234567890123456789.5::bigint": "1234567890123456790",
    FRACTION: FRACTION,
}

# Each statement leaves the row with this id holding LONG.
ASSIGNMENTS = {
    1: f"INSERT INTO amounts VALUES (1, {LONG})",
    2: f"INSERT INTO amounts VALUES (2, ({LONG}))",
    3: f"INSERT INTO amounts SELECT 3, {LONG}",
    4: f"INSERT INTO amounts SELECT * FROM (VALUES (4, {LONG})) AS given",
    5: "INSERT INTO amounts (id) VALUES (5)",
    6: f"INSERT INTO amounts VALUES (6, 0); UPDATE amounts SET amount = {LONG} WHERE id = 6",
    7: f"INSERT INTO amounts VALUES (7, 0); UPDATE amounts SET amount = amount + {LONG} WHERE id = 7",
}

failures = []
with psycopg.connect(host="127.0.0.1", port=sys.argv[1], dbname="clients", user="galoo", autocommit=True) as connection:

    def check(query, expected):
        found = connection.execute(query).fetchone()[0]
        if found != expected:
            failures.append(f"{query}: got {found!r}, expected {expected!r}")

    for expression, expected in EXPRESSIONS.items():
        check(f"SELECT ({expression})::text", expected)

    connection.execute(f"CREATE TEMPORARY TABLE amounts (id int, amount numeric(30, 2) DEFAULT {LONG})")
    for row, statement in ASSIGNMENTS.items():
        connection.execute(statement)
        check(f"SELECT amount::text FROM amounts WHERE id = {row}", LONG)
    check(f"SELECT count(*) FROM amounts WHERE amount = {LONG}", len(ASSIGNMENTS))
    check("SELECT count(*) FROM amounts WHERE amount = 12345678901234567890.13", 0)
    connection.execute(f"CREATE TEMPORARY TABLE copied AS SELECT {LONG} AS amount")
    check("SELECT amount::text FROM copied", LONG)

    # Without a cast, clients still receive a float.
    check("SELECT 3 * 0.50000000000000000001", 1.5)
    assert connection.execute(f"SELECT {FRACTION}").description[0].type_display == "float8"

assert not failures, "\n".join(failures)
