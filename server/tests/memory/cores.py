"""A node with the settings of 32 cores scans with that many partitions, and gives the results of one with two.

Usage: cores.py GALOO
"""

import json
import sys

from loads import post

from galoo_nodes import Cluster, expect, expect_equal
from galoo_nodes.sql import connect

GAME = "wide"
EVENTS, BATCH_EVENTS, TYPES = 12_000, 2_000, 300
START_MS, DAY_MS = 1_767_225_600_000, 86_400_000
QUERIES = [
    "SELECT event_type, count(*), sum(amount7), max(kind8) FROM events GROUP BY 1",
    "SELECT date_trunc('day', event_time), count(DISTINCT player_id) FROM events GROUP BY 1",
    "SELECT player_id, amount7 FROM events WHERE event_type = 't7' AND event_time >= '2026-01-03' ORDER BY seq",
    "SELECT * FROM analyze_funnel(steps => ARRAY['t1', 't2'])",
    "SELECT * FROM daily",
]


def event(number):
    own = number % TYPES
    return {
        "player_id": f"p{number // 10 % 500}",
        "event_type": f"t{own}",
        "event_time_ms": START_MS + number * DAY_MS // 2_000,
        "properties": {"country": f"c{number // 10 % 7}", f"amount{own}": number, f"kind{own}": f"k{number % 11}"},
    }


def rounded(row):
    """The last digits of a sum of floats depend on the order of its terms."""
    return [round(value, 9) if isinstance(value, float) else value for value in row]


def results(binary, cores):
    # Small chunks make every shard overdue for segments, so that builds, merges and rollups run in parallel.
    config = f"cores = {cores}\nmemory_bytes = {16 << 30}\n[storage]\n"
    config += "seal_bytes = 8192\nsegment_bytes_min = 1024\nsegment_bytes_max = 8192\n"
    with Cluster(binary, 1, config=config, is_standalone=True) as cluster:
        cluster.form()
        [node] = cluster.nodes
        cluster.cli("game", "create", GAME, "--shards", "32")
        with connect(node, GAME) as connection:
            connection.execute(
                "CREATE ROLLUP daily AS SELECT time_bucket('1 day', event_time) AS day, count(*) FROM events GROUP BY 1"
            )
            for first in range(0, EVENTS, BATCH_EVENTS):
                body = json.dumps([event(number) for number in range(first, first + BATCH_EVENTS)])
                status, text = post(node, f"{GAME}/events", body)
                expect(status == 200, f"loading: {status} {text}")
            cluster.cli("compact", "--game", GAME)
            plan = str(connection.execute(f"EXPLAIN {QUERIES[0]}").fetchall())
            expect(f"input_partitions={cores}" in plan, plan)
            return [sorted(map(rounded, connection.execute(query).fetchall()), key=repr) for query in QUERIES]


def main():
    many, few = (results(sys.argv[1], cores) for cores in (32, 2))
    for query, of_many, of_few in zip(QUERIES, many, few, strict=True):
        expect(of_many, f"{query} has no rows")
        expect_equal(of_many, of_few, query)
    expect_equal(sum(row[2] or 0 for row in many[0]), sum(range(7, EVENTS, TYPES)), "the sum of one property")


if __name__ == "__main__":
    main()
