"""Checks that a source loads records again: those of its dead letters, and those that follow a restored time.

Usage: reload.py GALOO (replay | rewind)
"""

import json
import sys
import time

from confluent_kafka import TopicPartition
from confluent_kafka.admin import AdminClient

from galoo_nodes import expect, expect_equal, wait_until
from galoo_nodes.pipes import GAME, KafkaCluster, Traffic


def replay(cluster):
    """Dead letters load once with a corrected mapping, from the topic's complete records."""

    def run(*flags):
        result = cluster.cli("source", "replay", "load", "--game", GAME, *flags)
        return result["replayed"], result["skipped"]

    cluster.sql("CREATE SOURCE load FROM TOPIC events WITH (player = 'user')")
    records = [{"uid": f"p{n}", "n": n, "text": ""} for n in range(6)]
    records[2]["text"] = "x" * 40_000
    records.append({"user": "p6", "n": 6, "text": ""})
    cluster.produce("events", [(None, json.dumps(record)) for record in records] + [(None, "not json")])
    cluster.wait_for("source", "load", lag=0, loaded=1, dead_letters=7)
    expect_equal(run(), (0, 7), "a replay with the source's own mapping")

    # The first record leaves the topic, and its neighbour must not load in its place.
    admin = AdminClient({"bootstrap.servers": cluster.brokers})
    for deletion in admin.delete_records([TopicPartition("events", 0, 1)]).values():
        deletion.result()
    expect_equal([run("--player-field", "uid") for _ in range(2)], [(5, 2), (0, 2)], "the replays with another mapping")
    stored = cluster.sql("SELECT player_id, n, length(text) FROM events ORDER BY n")
    expect_equal(stored, [(f"p{n}", n, len(records[n]["text"])) for n in range(1, 7)], "the events")
    expect_equal(cluster.status("source", "load")["mapping"], {"player_field": "user"}, "the source's mapping")


def rewind(cluster):
    """A game is restored to times at which its source was loading, and then gets each record exactly once."""
    cluster.cli("topic", "create", "in", "--partitions", "2")
    cluster.sql("CREATE SOURCE load FROM TOPIC 'in'")
    repository = str(cluster.scratch / "repository")
    traffic = Traffic(cluster)
    traffic.start()

    def wait_for_progress():
        before = cluster.status("source", "load")["loaded"]
        wait_until(lambda: cluster.status("source", "load")["loaded"] > before, "the source to make progress")

    wait_for_progress()
    cluster.cli("backup", "schedule", "--to", repository, "--every", "1d", "--keep", "7d")
    wait_until(lambda: cluster.cli("backup", "status")["last_success_ms"], "the first backup")
    [backup] = cluster.cli("backup", "list", "--from", repository)["backups"]
    # Most times fall within a batch that only some shards have stored, or that the checkpoint does not count yet.
    points = {"base": ["--backup", str(backup["id"])]}
    for game in ["early", "late", GAME]:
        wait_for_progress()
        points[game] = ["--at", str(time.time_ns() // 1_000_000)]
    wait_for_progress()
    traffic.finish()
    cluster.wait_for("source", "load", lag=0)
    cluster.cli("game", "drop", GAME)

    expected = sorted((player, n) for player, numbers in traffic.numbers.items() for n in numbers)
    for game, point in points.items():
        status = cluster.cli("backup", "restore", "--from", repository, "--game", GAME, "--as", game, *point)
        expect(any("is rewound" in note for note in status["notes"]), f"the notes: {status['notes']}")
        [(restored,)] = cluster.sql("SELECT count(*) FROM events", game)
        expect(0 < restored < len(expected), f"{game} has {restored} of {len(expected)} events")
        cluster.sql("ALTER SOURCE load RESUME", game)
        cluster.wait_for("source", "load", game, state="running", lag=0)
        stored = sorted(cluster.sql("SELECT player_id, n FROM events", game))
        expect_equal(len(stored), len(expected), f"the number of events in {game}")
        expect_equal(stored, expected, f"the events of {game}")


def main():
    binary, name = sys.argv[1:]
    with KafkaCluster(binary, 1) as cluster:
        cluster.form()
        cluster.cli("game", "create", GAME, "--shards", "2")
        {"replay": replay, "rewind": rewind}[name](cluster)


if __name__ == "__main__":
    main()
