"""SQL clients find a new game through a node that has not heard of it yet. Usage: new_game.py GALOO"""

import signal
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import adbc_driver_flightsql.dbapi as flight
import psycopg

from galoo_nodes import expect_equal, running

QUERY = "SELECT count(*) FROM events"


def over_postgres(node, game):
    with psycopg.connect(f"postgresql://galoo@{node.address('pg')}/{game}") as connection:
        return connection.execute(QUERY).fetchall()


def over_flight(node, game):
    options = {"adbc.flight.sql.rpc.call_header.database": game}
    connection = flight.connect(f"grpc://{node.grpc}", db_kwargs=options, autocommit=True)
    with connection, connection.cursor() as cursor:
        cursor.execute(QUERY)
        return cursor.fetchall()


with running(sys.argv[1], 3) as cluster, ThreadPoolExecutor() as pool:
    first, _, lagging = cluster.nodes
    lagging.process.send_signal(signal.SIGSTOP)
    try:
        cluster.cli("game", "create", "g", "--shards", "1", node=first)
        counts = [pool.submit(count, lagging, "g") for count in [over_postgres, over_flight]]
        # The requests queue in the node's sockets, so it handles them before it has caught up.
        time.sleep(0.2)
    finally:
        lagging.process.send_signal(signal.SIGCONT)
    for count in counts:
        expect_equal(count.result(), [(0,)], "the events of the new game")
