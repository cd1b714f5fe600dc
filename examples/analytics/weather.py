"""Imports a shop's orders from PostgreSQL incrementally, and joins them with synthetic weather data.

Planted in the data: a city places 50% more orders on a rainy day. The import survives a lost checkpoint, and an order
that commits after orders with higher ids, which a job that remembers only the highest id or time would lose.
"""

import json
import random
from datetime import UTC, datetime

import psycopg
from checks import check, confirm, finish
from postgresql import temporary_postgresql
from sandbox import GAME, Node, date_of, temporary_game, time_ms

import galoo

ORDERS = """CREATE TABLE orders (
    id bigserial PRIMARY KEY, player_id text, ordered_at timestamptz, city text, cents int, export_batch int
)"""
INSERT = "INSERT INTO orders (player_id, ordered_at, city, cents) VALUES (%s, %s, %s, %s)"

rng = random.Random(8)
rain_mm = {(city, day): rng.choice([0, 0, 4, 12]) for day in range(14) for city in ("Bergen", "Lisbon", "Zürich")}
orders = []
cents_by_rain: dict[bool, list[int]] = {False: [], True: []}
for (city, day), rain in rain_mm.items():
    for _ in range((30 if rain else 20) + rng.randint(-3, 3)):
        at, cents = datetime.fromtimestamp(time_ms(day, rng.randrange(86_400)) / 1000, UTC), rng.choice([99, 499, 999])
        orders.append((f"p{rng.randrange(200):03}", at, city, cents))
        cents_by_rain[rain > 0].append(cents)


def import_orders(shop: psycopg.Connection, node: Node, game: galoo.Game) -> tuple[int, int]:
    """Imports the next batch, and returns the numbers of stored and skipped orders. Run one such job at a time."""
    [(batch,)] = game.sql("SELECT batch + 1 FROM import_progress")
    # A batch is assigned once, so a repeated job reads the same rows. Index `export_batch` in a large table.
    shop.execute(
        """UPDATE orders SET export_batch = %(batch)s
           WHERE id IN (SELECT id FROM orders WHERE export_batch IS NULL LIMIT 100000)
             AND NOT EXISTS (SELECT FROM orders WHERE export_batch = %(batch)s)""",
        {"batch": batch},
    )
    rows = shop.execute(
        """SELECT json_build_object('player_id', player_id, 'event_time', ordered_at, 'event_type', 'purchase',
                                    'order_id', id, 'city', city, 'cents', cents)::text
           FROM orders WHERE export_batch = %s ORDER BY id""",
        [batch],
    )
    if not (lines := "".join(f"{line}\n" for (line,) in rows)):
        return 0, 0
    # Galoo stores each line of a named source once.
    result = json.loads(node.galoo("import", "--game", GAME, "--source", f"orders-{batch}", "-", stdin=lines))
    game.sql("UPDATE import_progress SET batch = $1", [batch])
    return result["events_stored"], result["duplicates"]


with temporary_game() as (node, game), temporary_postgresql() as dsn, psycopg.connect(dsn, autocommit=True) as shop:
    shop.execute(ORDERS)
    game.sql("CREATE TABLE import_progress AS SELECT 0 AS batch")

    # The order with the lowest id commits only at the end of this block.
    with psycopg.connect(dsn) as slow_checkout:
        slow_checkout.execute(INSERT, orders[0])
        shop.cursor().executemany(INSERT, orders[1:501])
        check("The first import (stored, skipped)", [import_orders(shop, node, game)], [(500, 0)])
    shop.cursor().executemany(INSERT, orders[501:])

    game.sql("UPDATE import_progress SET batch = 0")
    check("The same import, as after a crash before its checkpoint", [import_orders(shop, node, game)], [(0, 500)])
    check("The next import, with the late order", [import_orders(shop, node, game)], [(len(orders) - 500, 0)])
    check("An import without new orders", [import_orders(shop, node, game)], [(0, 0)])

    # Galoo speaks the Postgres protocol, so the same driver loads the lookup table. Its days are UTC days.
    with psycopg.connect(f"postgresql://galoo@{node.addresses['pg']}/{GAME}") as analytics:
        analytics.execute("CREATE TABLE weather (city text, day date, rain_mm int, PRIMARY KEY (city, day))")
        with analytics.cursor().copy("COPY weather FROM STDIN") as copy:
            for (city, day), rain in rain_mm.items():
                copy.write_row((city, date_of(day), rain))

    sales = game.sql("""SELECT rainy, count(*), sum(orders), sum(cents) FROM (
                            SELECT w.rain_mm > 0 AS rainy, count(e.order_id) AS orders, sum(e.cents) AS cents
                            FROM weather w LEFT JOIN events e ON e.city = w.city AND e.event_time::date = w.day
                            GROUP BY w.city, w.day, w.rain_mm
                        ) AS city_days GROUP BY 1 ORDER BY 1""")
    check(
        "Does rain change sales? (rainy, city days, orders, cents)",
        sales,
        [
            (rainy, sum((rain > 0) == rainy for rain in rain_mm.values()), len(amounts), sum(amounts))
            for rainy, amounts in cents_by_rain.items()
        ],
    )
    dry, wet = (count / days for _, days, count, _ in sales)
    confirm(f"A rainy day has {wet / dry - 1:.0%} more orders, close to the planted 50%.", 1.4 < wet / dry < 1.6)

finish()
