"""Checks sources and sinks to topics on a cluster that it starts.

Usage: exactly_once.py GALOO (behaviour | faults ROUNDS)
"""

import collections
import json
import sys

import psycopg
from confluent_kafka import TopicPartition
from confluent_kafka.admin import AdminClient
from kafka.partitioner.default import murmur2

from galoo_nodes import expect, expect_equal, wait_until
from galoo_nodes.faults import outage
from galoo_nodes.metrics import metric
from galoo_nodes.pipes import GAME, KafkaCluster, Traffic


def expect_refused(cluster, statement, message, game=GAME):
    try:
        cluster.sql(statement, game)
    except psycopg.Error as error:
        expect(message in str(error), f"{statement}: {error}")
    else:
        raise AssertionError(f"{statement} succeeded")


def check_mapping_and_dead_letters(cluster):
    cluster.sql("CREATE SOURCE hosts FROM TOPIC events WITH (player = 'Host')")
    good = b'{"event_type": "purchase", "Host": "a.example"}'
    values = [good, good, b"not json", None, b'{"event_type": "x"}', b"\xff", b'{"Host": "%s"}' % (b"h" * 300), good]
    cluster.produce("events", [(None, value) for value in values])
    cluster.wait_for("source", "hosts", state="running", lag=0, lag_ms=0, loaded=3, dead_letters=5)
    events = cluster.sql("SELECT player_id, event_type, event_time FROM events")
    expect_equal([(p, e, t.timestamp()) for p, e, t in events], [("a.example", "purchase", 1.7e9)] * 3, "events")
    letters = cluster.sql('SELECT topic, partition, "offset", payload, reason FROM galoo.dead_letters ORDER BY 3')
    expect_equal([row[:3] for row in letters], [("events", 0, offset) for offset in range(2, 7)], "dead letters")
    expect_equal(letters[0][3], "not json", "the payload")
    for row, word in zip(letters[1:], ["null", "missing player", "UTF-8", "256"], strict=True):
        expect(word in row[4], f"the reason {row[4]!r} lacks {word!r}")
    expect_equal(metric(cluster.nodes[0], 'galoo_pipe_dead_letters_total{kind="source"}'), 5, "the metric")

    cluster.sql("CREATE SOURCE later FROM TOPIC events WITH (start = 'latest')")
    cluster.sql("DROP SOURCE hosts")
    cluster.produce("events", [("k", b'{"n": 1}')])
    cluster.wait_for("source", "later", lag=0, loaded=1, dead_letters=0)
    expect_equal(cluster.sql("SELECT event_type FROM events WHERE player_id = 'k'"), [("events",)], "the default type")
    expect_refused(cluster, "CREATE SINK back TO TOPIC events", "loop")
    expect_refused(cluster, "CREATE SOURCE bad FROM TOPIC unused WITH (time_unit = 'days')", "unknown time unit")


def check_pause_and_deleted_records(cluster):
    cluster.sql("ALTER SOURCE later PAUSE")
    cluster.produce("events", [("k", json.dumps({"n": n})) for n in range(2, 12)])
    cluster.wait_for("source", "later", state="paused", lag=10, loaded=1)
    expect(cluster.status("source", "later")["lag_ms"] > 0, "a paused source has no lag_ms")
    admin = AdminClient({"bootstrap.servers": cluster.brokers})
    for deletion in admin.delete_records([TopicPartition("events", 0, 13)]).values():
        deletion.result()
    cluster.sql("ALTER SOURCE later RESUME")
    cluster.wait_for("source", "later", state="running", lag=0, loaded=7, dead_letters=1)
    reasons = cluster.sql("SELECT reason FROM galoo.dead_letters")
    expect_equal(reasons, [("offsets 9 to 12 were deleted from the topic before they were loaded",)], "the gap")


def check_sinks(cluster):
    cluster.sql("CREATE SINK large WHERE n >= 10 TO TOPIC large WITH (start = 'earliest')")
    cluster.sql("CREATE SINK fresh TO TOPIC fresh")
    cluster.wait_for("sink", "large", lag=0, delivered=2)
    cluster.sql("ALTER SINK fresh PAUSE")
    cluster.produce("events", [("k", b'{"n": 12}'), ("k", b'{"n": 0}')])
    cluster.wait_for("source", "later", lag=0, loaded=9)
    cluster.wait_for("sink", "large", lag=0, delivered=3)
    cluster.wait_for("sink", "fresh", state="paused", lag=2, delivered=0)
    cluster.sql("ALTER SINK fresh RESUME")
    cluster.wait_for("sink", "fresh", state="running", lag=0, delivered=2)
    large, fresh = ([json.loads(record.value()) for record in cluster.consume(name)] for name in ["large", "fresh"])
    expect_equal([event["properties"]["n"] for event in large + fresh], [10, 11, 12, 12, 0], "delivered events")
    expect_equal(large[2], fresh[0], "one event in two sinks")

    # The events are older than the new retention, so they expire before the paused sink can deliver them.
    cluster.sql("ALTER SINK fresh PAUSE")
    cluster.produce("events", [("k", b"{}")] * 3)
    cluster.wait_for("sink", "fresh", lag=3)
    cluster.cli("game", "alter", GAME, "--retention", "1d")
    wait_until(lambda: cluster.sql("SELECT count(*) FROM events") == [(0,)], "the events to expire")
    cluster.sql("ALTER SINK fresh RESUME")
    cluster.wait_for("sink", "fresh", lag=0, delivered=2, dead_letters=1)
    [(reason,)] = cluster.sql("SELECT reason FROM galoo.dead_letters WHERE pipe = 'fresh'")
    expect(reason.startswith("up to 3 events expired"), reason)


def check_cleanup(cluster):
    def system_events():
        return sum(shard["events"] for shard in cluster.cli("checksum", "--game", "_system"))

    expect(system_events() > 0, "the system game has no dead letters")
    cluster.cli("game", "drop", GAME)
    wait_until(lambda: system_events() == 0, "the dead letters of the dropped game to be deleted")


def behaviour(cluster):
    cluster.cli("game", "create", GAME, "--shards", "2")
    for check in [check_mapping_and_dead_letters, check_pause_and_deleted_records, check_sinks, check_cleanup]:
        check(cluster)


def faults(cluster, rounds):
    cluster.cli("game", "create", GAME, "--shards", "2")
    for topic in ["in", "out"]:
        cluster.cli("topic", "create", topic, "--partitions", "4")
    cluster.sql("CREATE SINK copy TO TOPIC 'out'")
    cluster.sql("CREATE SOURCE load FROM TOPIC 'in'")
    traffic = Traffic(cluster)
    traffic.start()

    def wait_for_progress():
        before = cluster.status("sink", "copy")["delivered"]
        wait_until(lambda: cluster.status("sink", "copy")["delivered"] > before, "the pipes to make progress")

    def split(game, turn):
        shards = cluster.shards(game)
        cluster.split(shards[turn % len(shards)])

    for turn in range(rounds):
        # The leader of the system game runs both pipes.
        runner = cluster.nodes[turn % 3]
        cluster.lead_all("_system", runner)
        with outage(cluster, runner, before_kill=wait_for_progress):
            wait_for_progress()
        split(GAME, turn)
        split("_system", turn)
        wait_for_progress()
        # A sink that is behind at a split must read the parent's events in both shards.
        cluster.sql("ALTER SINK copy PAUSE")
        wait_until(lambda: cluster.status("sink", "copy")["lag"] > 100, "the sink to lag")
        split(GAME, -1)
        cluster.sql("ALTER SOURCE load PAUSE")
        cluster.sql("ALTER SINK copy RESUME")
        cluster.sql("ALTER SOURCE load RESUME")
    traffic.finish()

    count = sum(map(len, traffic.numbers.values()))
    cluster.wait_for("source", "load", state="running", lag=0, loaded=count, dead_letters=traffic.bad)
    cluster.wait_for("sink", "copy", state="running", lag=0, delivered=count, dead_letters=0)
    stored = sorted(cluster.sql("SELECT player_id, n FROM events"))
    expect_equal(stored, sorted((p, n) for p, numbers in traffic.numbers.items() for n in numbers), "stored events")
    payloads = cluster.sql("SELECT count(*), count(DISTINCT payload) FROM galoo.dead_letters")
    expect_equal(payloads, [(traffic.bad, traffic.bad)], "dead letters")

    delivered, ids = collections.defaultdict(list), set()
    for record in cluster.consume("out"):
        event = json.loads(record.value())
        expect_equal(record.key().decode(), event["player_id"], "the key")
        expect_equal(record.partition(), (murmur2(record.key()) & 0x7FFFFFFF) % 4, "the partition")
        delivered[event["player_id"]].append(event["properties"]["n"])
        ids.add(event["id"])
    expect_equal(delivered, traffic.numbers, "each player's delivered events, in order")
    expect_equal(len(ids), count, "distinct ids")
    print(f"{count} events and {traffic.bad} dead letters, exactly once after {rounds} rounds of faults")


def main():
    binary, scenario, *arguments = sys.argv[1:]
    with KafkaCluster(binary, 3 if scenario == "faults" else 1) as cluster:
        cluster.form()
        if scenario == "faults":
            faults(cluster, int(arguments[0]))
        else:
            behaviour(cluster)


if __name__ == "__main__":
    main()
