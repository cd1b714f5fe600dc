"""Data without events splits and spreads by size, and the nodes share the work of backups and restores."""

import collections
import random
import time

import redis
from confluent_kafka import Consumer, Producer, TopicPartition

from galoo_nodes import Cluster, expect, expect_equal, run_scenarios, running, wait_until
from galoo_nodes.backups import backups, schedule, wait_for_archived_time
from galoo_nodes.faults import repeating
from galoo_nodes.metrics import counters
from galoo_nodes.sdk import galoo

ZONES = "abc"
SPLIT_BYTES = 256 << 10
CONFIG = f"""
[cluster]
split_bytes = {SPLIT_BYTES}
replace_after_ms = 600000
[storage]
memtable_bytes = 16777216
"""
VALUE_BYTES = 8192
# A game stays together on one node up to 32 times the size of a shard, so the large cluster needs more data.
SPREAD_VALUES = 1100
PARTITIONS = 32
# The topics are in the system game.
GAMES = ["saves", "redis", "_system"]


def value(number):
    """Returns bytes that do not compress."""
    return random.Random(number).randbytes(VALUE_BYTES)


def size(shard):
    return shard["state_bytes"] + shard["chunk_bytes"] + shard["segment_bytes"]


def retrying(write):
    """Repeats an idempotent write of a client that has no retries of its own."""
    deadline = time.monotonic() + 120
    while True:
        try:
            return write()
        except redis.RedisError:
            expect(time.monotonic() < deadline, "a write keeps failing")
            time.sleep(0.1)


class Data:
    """Numbered values in player state, in Redis keys and in a topic. The clients use `nodes`."""

    def __init__(self, nodes, game="saves"):
        self.game = galoo.connect([node.url for node in nodes], game, timeout=120)
        self.redis = redis.Redis("127.0.0.1", nodes[0].ports["redis"], socket_timeout=60)
        self.brokers = {"bootstrap.servers": ",".join(node.address("kafka") for node in nodes), "log_level": 0}
        self.producer = Producer({**self.brokers, "enable.idempotence": True, "linger.ms": 0})

    def write(self, number):
        transaction = self.game.transaction()
        transaction.player(f"p{number}").put("save", "slot", value(number))
        transaction.commit()
        retrying(lambda: self.redis.set(f"k{number}", value(number)))
        errors = []
        on_delivery = lambda error, _: errors.append(error)  # noqa: E731
        self.producer.produce("log", value(number), str(number), number % PARTITIONS, on_delivery)
        expect_equal((self.producer.flush(120), errors), (0, [None]), f"the delivery of record {number}")

    def check_state(self, count):
        for first in range(0, count, 100):
            numbers = range(first, min(count, first + 100))
            players = self.game.get_many(f"p{number}" for number in numbers)
            expect_equal([player.get("save", "slot") for player in players], list(map(value, numbers)), "the saves")

    def check(self, count):
        """Checks that the first `count` values are stored, and that the topic has each exactly once."""
        self.check_state(count)
        for number in range(count):
            expect(retrying(lambda number=number: self.redis.get(f"k{number}")) == value(number), f"k{number} differs")
        consumer = Consumer({**self.brokers, "group.id": "check", "enable.auto.commit": False})
        consumer.assign([TopicPartition("log", partition, 0) for partition in range(PARTITIONS)])
        numbers = []

        def has_all():
            for record in consumer.consume(500, 1):
                if not record.error():
                    numbers.append(int(record.key()))
                    expect(record.value() == value(numbers[-1]), f"record {numbers[-1]} differs")
            return len(set(numbers) & set(range(count))) == count

        wait_until(has_all, "all records")
        consumer.close()
        expect_equal(len(numbers), len(set(numbers)), "the number of records")


def create(cluster, replicas):
    for game in ["saves", "redis"]:
        cluster.cli("game", "create", game, "--shards", "1", "--replicas", str(replicas))
    cluster.cli("topic", "create", "log", "--partitions", str(PARTITIONS))


def is_split(cluster, game, data_bytes):
    """Returns whether the shards report the data, and none is far above the limit."""
    sizes = [size(shard) for shard in cluster.shards(game)]
    return sum(sizes) >= data_bytes * 0.8 and max(sizes) < 2 * SPLIT_BYTES


def sizes(binary):
    """A node splits shards that have no events."""
    with Cluster(binary, 1, config=CONFIG, listeners=["kafka", "redis"]) as cluster:
        cluster.form()
        create(cluster, 1)
        before = {game: len(cluster.shards(game)) for game in GAMES}
        data, count = Data(cluster.nodes), 100
        for number in range(count):
            data.write(number)
        # The system game starts with several shards, so the topic needs more data.
        for number in range(count, 400):
            data.producer.produce("log", value(number), str(number), number % PARTITIONS)
        expect_equal(data.producer.flush(120), 0, "the undelivered records")
        for game in GAMES:
            wait_until(lambda game=game: len(cluster.shards(game)) > before[game], f"a split of {game}", 120, 0.5)
            wait_until(
                lambda game=game: is_split(cluster, game, count * VALUE_BYTES), f"small shards in {game}", 120, 0.5
            )
        data.check(count)


def nodes_with(nodes, name):
    return sum(counters([node], name).total() > 0 for node in nodes)


def parallel_backup(binary):
    """Trades span the shards of different nodes, and the log has a split. A node dies during a second restore."""
    with running(binary, 5) as cluster, galoo.connect(cluster.urls, "g") as game:
        cluster.cli("game", "create", "g", "--shards", "10", "--groups", "10")
        players = [f"p{number}" for number in range(30)]

        def trade(_):
            transaction = game.transaction()
            for player, gold in zip(random.sample(players, 2), [-1, 1], strict=True):
                transaction.player(player).increment("bag", "gold", gold).event("traded", {"gold": gold})
            transaction.commit()

        def check(name):
            with galoo.connect(cluster.urls, name) as copy:
                stored = "SELECT player_id, value::bigint FROM state WHERE value::bigint <> 0"
                traded = "SELECT player_id, sum((properties ->> 'gold')::bigint)::bigint AS gold FROM events GROUP BY 1"
                gold = dict(map(tuple, copy.sql(stored)))
                expect(gold and sum(gold.values()) == 0, f"{name} has part of a trade: {gold}")
                expect_equal({row[0]: row[1] for row in copy.sql(traded) if row[1]}, gold, f"the events of {name}")

        with repeating(trade, trade, trade, trade) as traded:
            wait_until(lambda: min(traded()) > 3, "the first trades")
            repository = schedule(cluster)
            cluster.split(cluster.shards("g")[0])
            middle = wait_for_archived_time(cluster, repository)
        expect_equal(nodes_with(cluster.nodes, "galoo_backup_groups_copied_total"), 5, "the nodes that have copied")

        first, last = cluster.nodes[0], cluster.nodes[-1]
        restore = ["backup", "restore", "--from", repository, "--game", "g", "--as"]
        cluster.cli(*restore, "base", "--backup", str(backups(cluster, repository)[0]["id"]), node=first)
        cluster.cli(*restore, "middle", "--at", str(middle), node=first)
        expect_equal(
            nodes_with(cluster.nodes, "galoo_restore_groups_installed_total"), 5, "the nodes that have restored"
        )
        expect_equal(len(cluster.shards("middle")), 11, "the restored shards")
        check("base")
        check("middle")
        expect(not any((node.data / "restore").exists() for node in cluster.nodes), "a scratch directory remains")

        cluster.cli(*restore, "late", "--at", str(middle), "--detach", node=first)
        wait_until(lambda: (last.data / "restore").exists(), "the last node's part", poll_seconds=0.001)
        cluster.kill(last)
        wait_until(lambda: "late" in cluster.cli("status")["games"], "the restore without the last node")
        check("late")


def is_settled(cluster, nodes):
    shards = cluster.cli("shard", "list", node=cluster.nodes[0])
    ids = {node.id for node in nodes}
    return all(not shard["wanted"] and len(shard["voters"]) == 3 and ids >= set(shard["voters"]) for shard in shards)


def lifecycle(binary):
    """A cluster grows from 3 to 15 nodes, loses a zone, is backed up and restored, and shrinks, under writes."""
    started = time.monotonic()

    def note(step):
        print(f"{time.monotonic() - started:5.0f} s  {step}", flush=True)

    with Cluster(binary, 3, config=CONFIG, listeners=["kafka", "redis"]) as cluster:
        for node, zone in zip(cluster.nodes, ZONES, strict=True):
            node.flags = ["--zone", zone]
        cluster.form()
        create(cluster, 3)
        founders = list(cluster.nodes)
        data = Data(founders[:2])

        def write(number):
            data.write(number)
            # The first values fill the shards. The later ones only keep the cluster busy.
            time.sleep(0.5 if number > SPREAD_VALUES else 0)

        with repeating(write) as written:
            # The founders hold all data first, so that the balancer has to move it and not just a few empty shards.
            wait_until(lambda: written()[0] > SPREAD_VALUES, "the first values", 600, 1)
            for number in range(12):
                node = cluster.new_node()
                node.flags = ["--zone", ZONES[number % 3]]
                cluster.restart(node)
                cluster.nodes.append(node)
            ids = {member["grpc"]: member["id"] for member in cluster.cli("node", "list")}
            for node in cluster.nodes:
                node.id = ids[node.grpc]
            note("15 nodes")

            def is_spread():
                by_node = collections.Counter()
                shards = cluster.cli("shard", "list")
                for shard in shards:
                    by_node.update(dict.fromkeys(shard["voters"], size(shard)))
                spans = [len({v for s in shards if s["game"] == game for v in s["voters"]}) for game in GAMES]
                is_even = len(by_node) == 15 and max(by_node.values()) < 1.5 * by_node.total() / 15
                return written() and is_even and min(spans) >= 12 and not any(s["wanted"] for s in shards)

            wait_until(is_spread, "the data to spread", 1200, 2)
            note(f"spread: {[len(cluster.shards(game)) for game in GAMES]} shards")

            lost = [node for node in cluster.nodes if node.flags == ["--zone", "c"]]
            cluster.kill(*lost)
            before = written()[0]
            wait_until(lambda: written()[0] > before + 10, "writes without a zone")
            data.check(before)
            note("served without a zone")

            repository = str(cluster.scratch / "repository")
            backed_up = written()[0]
            cluster.cli("backup", "create", "--to", repository)
            copiers = nodes_with(cluster.live_nodes(), "galoo_backup_groups_copied_total")
            expect(copiers >= 8, f"only {copiers} of 10 nodes have copied shards")
            cluster.restart(*lost)
            note(f"backed up by {copiers} nodes")

            cluster.cli("backup", "restore", "--from", repository, "--game", "saves", "--as", "copy", node=founders[0])
            restorers = nodes_with(cluster.nodes, "galoo_restore_groups_installed_total")
            expect(restorers >= 8, f"only {restorers} of 15 nodes have restored shards")
            Data(founders, "copy").check_state(backed_up)
            cluster.cli("game", "drop", "copy")
            note(f"restored by {restorers} nodes")

            leaving = cluster.nodes[3:]
            for node in leaving:
                cluster.cli("node", "drain", f"n{node.id}", "--detach")
            wait_until(lambda: written() and is_settled(cluster, founders), "the drains", 1500, 2)
            for node in leaving:
                cluster.cli("node", "remove", f"n{node.id}", node=founders[0])
                if not node.has_exited():
                    cluster.kill(node)
                node.process = None
            cluster.nodes = founders
            note("3 nodes")
        data.check(written()[0])
        for game in GAMES[:2]:
            cluster.check_replicas(game)


if __name__ == "__main__":
    run_scenarios(sizes, parallel_backup, lifecycle)
