"""Waits until an Iceberg table in a bucket has as many events as there are players named, and compares: one of each.

Arguments: the object store's URL, the table's, and the players in order.
"""

import sys
import time

from pyiceberg.table import StaticTable

endpoint, table, *expected = sys.argv[1:]
store = {"s3.endpoint": endpoint, "s3.region": "us-east-1", "s3.access-key-id": "key", "s3.secret-access-key": "secret"}


def players():
    try:
        published = StaticTable.from_metadata(table, store)
    except FileNotFoundError:
        return []
    return sorted(published.scan().to_arrow()["player_id"].to_pylist())


while len(found := players()) < len(expected):
    time.sleep(0.05)
assert found == expected, found
