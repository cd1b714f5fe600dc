"""Collections beyond the limits of a row, on three nodes. Usage: large.py GALOO MEMBERS

A leaderboard of MEMBERS players is compared with a dictionary after a split, the death of a node, and a restore.
"""

import contextlib
import json
import random
import subprocess
import sys
import time
import uuid

from resp import Connection

from galoo_nodes import Cluster, expect, expect_equal, wait_until
from galoo_nodes.faults import outage

BATCH = 1000
BOARD = "board"
rng = random.Random(1)


class Client:
    """A connection that returns plain values, and repeats a command that was not applied."""

    def __init__(self, node):
        self.connection = Connection(node.address("redis"))

    def __call__(self, *words):
        for _ in range(5):
            reply = self.connection.call(*(str(word).encode() for word in words))
            if reply.kind != "-" or not reply.value.startswith(b"TRYAGAIN"):
                break
        return plain(reply)


def plain(reply):
    if reply.kind == "-":
        raise RuntimeError(reply.value.decode())
    if reply.value is None:
        return None
    if reply.kind == "*":
        return [plain(item) for item in reply.value]
    return int(reply.value) if reply.kind == ":" else reply.value.decode()


def flat(pairs):
    return [str(word) for pair in pairs for word in pair]


def scan(redis, command, key):
    cursor, items = redis(command, key, 0, "COUNT", 5000)
    while cursor != "0":
        expect(int(cursor) < 2**53, f"the cursor {cursor} is not exact as a float")
        cursor, page = redis(command, key, cursor, "COUNT", 5000)
        items += page
    return items


@contextlib.contextmanager
def timed(subject):
    began = time.monotonic()
    yield
    print(f"{subject}: {time.monotonic() - began:.2f} s", flush=True)


def load(redis, key, count):
    numbers = rng.sample(range(count), count)
    scores = {}
    for start in range(0, count, BATCH):
        batch = {f"player:{number}": rng.randrange(count) for number in numbers[start : start + BATCH]}
        expect_equal(redis("ZADD", key, *flat((score, name) for name, score in batch.items())), len(batch), "ZADD")
        scores |= batch
    return scores


def play(redis, scores):
    """Changes some scores, and removes the lowest members."""
    for name in rng.sample(list(scores), 200):
        points = rng.randrange(len(scores))
        scores[name] += points
        expect_equal(redis("ZINCRBY", BOARD, points, name), str(scores[name]), "ZINCRBY")
    lowest = sorted(scores, key=lambda name: (scores[name], name))[:10]
    expect_equal(redis("ZPOPMIN", BOARD, 10), flat((name, scores.pop(name)) for name in lowest), "ZPOPMIN")


def compare(redis, scores):
    ranking = sorted(scores.items(), key=lambda pair: (pair[1], pair[0]), reverse=True)
    expect_equal(redis("ZCARD", BOARD), len(ranking), "ZCARD")
    with timed("600 reads"):
        for rank in [0, len(ranking) - 1, *rng.sample(range(len(ranking)), 198)]:
            name, score = ranking[rank]
            expect_equal(redis("ZREVRANK", BOARD, name), rank, "ZREVRANK")
            expect_equal(redis("ZSCORE", BOARD, name), str(score), "ZSCORE")
            page = redis("ZREVRANGE", BOARD, rank, rank + 99, "WITHSCORES")
            expect_equal(page, flat(ranking[rank : rank + 100]), "ZREVRANGE")
    expect_equal(len(scores.keys() & redis("ZRANDMEMBER", BOARD, 50)), 50, "ZRANDMEMBER")


def check_leaderboard(cluster, count):
    redis = Client(cluster.nodes[0])
    with timed(f"loading {count} members"):
        scores = load(redis, BOARD, count)
    play(redis, scores)
    compare(Client(cluster.nodes[1]), scores)
    with timed("ZSCAN"):
        items = scan(redis, "ZSCAN", BOARD)
    expect(sorted(zip(items[::2], map(int, items[1::2]), strict=True)) == sorted(scores.items()), "ZSCAN differs")

    cluster.split(*cluster.shards("redis"))
    cluster.lead_all("redis", cluster.nodes[2])
    with outage(cluster, cluster.nodes[2], compare="redis"):
        compare(redis, scores)
        play(redis, scores)
    compare(Client(cluster.nodes[2]), scores)
    return scores


def check_refusals(cluster, redis):
    try:
        redis("RENAME", BOARD, "other")
    except RuntimeError as error:
        expect("at most 24 MiB" in str(error), str(error))
    else:
        expect(False, "a large sorted set was renamed")
    now_ms = str(time.time_ns() // 1_000_000 - 1000)
    command = [cluster.binary, "player", "rollback", "redis", BOARD, "--to", now_ms, "--addr", cluster.nodes[0].grpc]
    refused = subprocess.run([*command, "--dry-run"], capture_output=True, text=True)
    expect("has no history" in refused.stderr, f"a rollback: {refused}")


def check_export(cluster, scores):
    command = [cluster.binary, "export", "--game", "redis", BOARD, "--addr", cluster.nodes[1].grpc]
    lines = subprocess.run(command, capture_output=True, text=True, check=True).stdout.splitlines()
    qualifiers = (record["cell"]["qualifier"] for record in map(json.loads, lines) if "cell" in record)
    numbers = [qualifier.partition("player:")[2] for qualifier in qualifiers if "player:" in qualifier]
    expect(sorted(f"player:{number}" for number in numbers) == sorted(scores), "the export has other members")


def check_other_types(redis):
    # Both ends of the list grow past its 131,072 slots.
    for start in range(0, 160_000, 10_000):
        redis("LPUSH" if start % 20_000 else "RPUSH", "list", *range(start, start + 10_000))
        redis("SADD", "set", *range(start, start + 10_000))
    left = [str(number) for number in reversed(range(160_000)) if number // 10_000 % 2]
    values = left + [str(number) for number in range(160_000) if not number // 10_000 % 2]
    expect(redis("LRANGE", "list", 0, -1) == values, "LRANGE differs")
    expect_equal(redis("LPOP", "list", 20_000), values[:20_000], "LPOP")
    expect_equal(redis("RPOP", "list"), values[-1], "RPOP")
    expect(sorted(scan(redis, "SSCAN", "set")) == sorted(values), "SSCAN differs")


def check_rewrites(cluster):
    """Commands that write a whole collection, through a follower and beside a dead node."""
    redis = Client(cluster.nodes[0])
    scores = {str(uuid.UUID(int=rng.getrandbits(128))): number for number in range(100_000)}
    pairs = [word for member, score in scores.items() for word in (score, member)]
    for start in range(0, len(pairs), 2 * BATCH):
        redis("ZADD", "week", *pairs[start : start + 2 * BATCH])
    jobs = [f"{number:01000}" for number in range(10_000)]
    for start in range(0, len(jobs), BATCH):
        redis("RPUSH", "jobs", *jobs[start : start + BATCH])

    cluster.lead_all("redis", cluster.nodes[1])
    with outage(cluster, cluster.nodes[2], compare="redis"):
        for command, reply in (
            (("RENAME", "week", "last-week"), "OK"),
            (("ZUNIONSTORE", "month", 2, "last-week", "last-week"), len(scores)),
            (("ZREMRANGEBYRANK", "last-week", 0, 49_999), 50_000),
            (("ZREMRANGEBYRANK", "month", 0, -1001), len(scores) - 1000),
            (("LREM", "jobs", 1, jobs.pop(5000)), 1),
        ):
            with timed(command[0]):
                expect_equal(redis(*command), reply, command[0])
    redis = Client(cluster.nodes[2])
    expect(redis("ZRANGE", "last-week", 0, -1) == list(scores)[50_000:], "the renamed set differs")
    expect_equal(redis("ZRANGE", "month", 0, 0, "WITHSCORES"), [list(scores)[-1000], "198000"], "the union")
    expect(redis("LRANGE", "jobs", 0, -1) == jobs, "the list differs")


def check_removal(cluster, redis):
    with timed("DEL"):
        expect_equal(redis("DEL", BOARD), 1, "DEL")
    expect_equal(redis("ZADD", BOARD, 1, "player:1"), 1, "ZADD after DEL")
    expect_equal(scan(redis, "ZSCAN", BOARD), ["player:1", "1"], "ZSCAN after DEL")
    cluster.cli("forget", "--game", "redis", "set")
    expect_equal(redis("SCARD", "set"), 0, "SCARD after an erasure")

    # The rows of these keys together are more than one transaction may delete, in at least one of the two shards.
    for number in range(7):
        for _ in range(10):
            redis("RPUSH", f"large{number}", "x" * 1_000_000)
    expect_equal(redis("FLUSHDB"), "OK", "FLUSHDB")
    expect_equal(redis("DBSIZE"), 0, "DBSIZE")
    cluster.check_replicas("redis")


def main(binary, count):
    with Cluster(binary, 3, listeners=["redis"]) as cluster:
        cluster.form()
        cluster.cli("game", "create", "redis", "--shards", "1")
        scores = check_leaderboard(cluster, count)
        redis = Client(cluster.nodes[0])
        check_refusals(cluster, redis)
        check_export(cluster, scores)
        check_other_types(redis)
        check_rewrites(cluster)

        repository = str(cluster.scratch / "backups")
        cluster.cli("backup", "create", "--to", repository)
        check_removal(cluster, redis)
        cluster.cli("backup", "restore", "--from", repository, "--game", "redis", "--as", "copy")
        node = cluster.nodes[1]
        cluster.stop(node)
        node.flags = ["--redis-game", "copy"]
        cluster.restart(node)
        copy = Client(node)
        compare(copy, scores)
        play(copy, scores)
        expect_equal(copy("LLEN", "list"), 139_999, "the restored list")
        expect_equal(copy("SCARD", "set"), 0, "the set that was erased after the backup")
        copy("PEXPIRE", BOARD, 100)
        wait_until(lambda: copy("EXISTS", BOARD) == 0, "the expiry")


if __name__ == "__main__":
    main(sys.argv[1], int(sys.argv[2]))
