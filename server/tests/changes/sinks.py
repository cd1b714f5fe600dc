"""Sinks of state changes, to webhooks and topics. Usage: sinks.py GALOO SCENARIO ..."""

import sys

from galoo_nodes import expect, expect_equal, wait_until
from galoo_nodes.webhooks import running


def put(rig, player, value, family="bag", **options):
    mutation = {"op": "put", "family": family, "qualifier": "gold", "value": value, **options}
    response = rig.post(f"players/{player}/mutate", {"mutations": [mutation]})
    expect(response.is_success, response.text)


def received(rig, path, count):
    """Waits until a webhook has accepted `count` events. Returns all of its events, by player and then in order."""

    def events():
        return [event for message in rig.messages(path) for event in message["data"]["events"]]

    wait_until(lambda: len(events()) >= count, f"{count} events of {path}")
    return sorted(events(), key=lambda event: event["player_id"])


def summary(events):
    return [
        (event["player_id"], event["event_type"], *map(event["properties"].get, ["old_value", "new_value"]))
        for event in events
    ]


def deliveries(rig):
    """A webhook, a topic that a source loads into the same game, and the replay of dead letters."""
    rig.refused(f"CREATE SINK hook FROM changes OF bag {rig.hook('hook')}", "is not tracked")
    for family in ["bag", "mail"]:
        rig.sql(f"ALTER FAMILY {family} TRACK CHANGES")
    put(rig, "ann", 1)
    rig.receiver.statuses.update(dead=[500])
    for name, options in [("hook", ", start = 'earliest'"), ("dead", ", attempts = 1")]:
        rig.sql(f"CREATE SINK {name} FROM changes OF bag {rig.hook(name, options)}")
    rig.sql("CREATE SINK bags FROM changes OF bag TO TOPIC bags")
    rig.sql("CREATE SOURCE load FROM TOPIC bags")

    put(rig, "ann", 9, "mail")
    put(rig, "ann", 2)
    put(rig, "bob", 3, ttl_ms=1)
    events = received(rig, "hook", 4)
    of_ann = [("ann", "state.put", None, 1), ("ann", "state.put", 1, 2)]
    of_bob = [("bob", "state.put", None, 3), ("bob", "state.expiry", 3, None)]
    expect_equal(summary(events), of_ann + of_bob, "the webhook's changes")
    expect_equal(len({event["id"] for event in events}), 4, "the distinct ids")
    loaded = [["ann", "state.put"], ["bob", "state.expiry"], ["bob", "state.put"]]
    rig.wait_for("SELECT player_id, event_type FROM events ORDER BY 1, 2", loaded)

    # A replay reads each change again, so it skips those of an erased player.
    rig.wait_for("SELECT delivered, dead_letters FROM galoo.sinks WHERE name = 'dead'", [[0, 3]])
    rig.receiver.statuses.update(dead=[204])
    rig.cluster.cli("forget", "--game", rig.game, "bob")
    expect_equal(summary(received(rig, "dead", 1)), [("bob", "state.erasure", None, None)], "the erasure")
    result = rig.cluster.cli("sink", "replay", "dead", "--game", rig.game)
    expect_equal((result["replayed"], result["skipped"]), (1, 2), "the replay")
    expect_equal(received(rig, "dead", 2)[0], events[1], "the replayed change")


def restore(rig):
    """The game has no events, so a sink that continued at the end of those would repeat the restored changes."""
    rig.sql("ALTER FAMILY bag TRACK CHANGES")
    rig.sql(f"CREATE SINK restored FROM changes {rig.hook('restored')}")
    repository = str(rig.cluster.scratch / "repository")
    put(rig, "ann", 1)
    rig.cluster.cli("backup", "create", "--to", repository)
    put(rig, "ann", 2)
    received(rig, "restored", 2)

    rig.cluster.cli("game", "drop", rig.game)
    rig.cluster.cli("backup", "restore", "--from", repository, "--game", rig.game)
    rig.sql("ALTER SINK restored RESUME")
    put(rig, "ann", 3)
    events = received(rig, "restored", 3)
    expected = [("ann", "state.put", old, new) for old, new in [(None, 1), (1, 2), (1, 3)]]
    expect_equal(summary(events), expected, "the changes")
    expect_equal(len({event["id"] for event in events}), 3, "the distinct ids")


if __name__ == "__main__":
    with running(sys.argv[1], 1) as rig:
        for name in sys.argv[2:]:
            rig.use(name)
            {scenario.__name__: scenario for scenario in [deliveries, restore]}[name](rig)
            print(f"{name}: ok")
