"""Reads and checks the output of sinks and alerts."""

import collections
import json

import pyarrow.dataset

from galoo_nodes import expect, expect_equal


def delivered(rig, path):
    return [event for message in rig.messages(path) for event in message["data"]["events"]]


def expect_events(events, numbers, subject):
    """Requires each event exactly once, and each player's in order."""
    expect_equal(sorted(event["properties"]["n"] for event in events), list(numbers), subject)
    expect_equal(len({event["id"] for event in events}), len(events), f"distinct ids of {subject}")
    by_player = collections.defaultdict(list)
    for event in events:
        by_player[event["player_id"]].append(event["properties"]["n"])
    expect(all(own == sorted(own) for own in by_player.values()), f"the order of {subject}: {by_player}")


def incidents(rig, path):
    return [(message["type"], message["data"]["incident"]) for message in rig.messages(path)]


def read_parquet(directory):
    """Reads a sink's files with pyarrow, in the order of their batches."""
    # A killed node can leave a temporary file, which `*` would match despite its leading dot.
    paths = sorted(directory.glob("date=*/*.parquet"), key=lambda path: (path.name, path))
    rows = pyarrow.dataset.dataset(paths).to_table().to_pylist()
    return [{**row, "properties": json.loads(row["properties"])} for row in rows]
