"""Runs redis-cli, redis-py, ioredis and node-redis against a cluster, and checks expiry and the view from SQL and gRPC.

Usage: clients.py GALOO REDIS_ADDRESSES GRPC_ADDRESS PG_ADDRESS
"""

import json
import pathlib
import subprocess
import sys
import time

import node_packages
import psycopg
import redis
from resp import PROGRAMS, WAIT_SECONDS_MAX, encode, expect_equal, split, wait_until

NODE_SOURCES = pathlib.Path(__file__).with_name("node")
MIGRATION_SCRIPT = pathlib.Path(__file__).resolve().parents[3] / "examples/copy_redis_keys.py"


def output(command: list, stdin: bytes = b"", **options) -> str:
    done = subprocess.run(command, input=stdin, capture_output=True, timeout=WAIT_SECONDS_MAX, **options)
    assert done.returncode == 0, f"{command}: {done.stdout.decode()}{done.stderr.decode()}"
    return done.stdout.decode()


def raises(error: type[Exception], call) -> str:
    try:
        call()
    except error as raised:
        return str(raised)
    raise AssertionError(f"no {error.__name__}")


def redis_cli(address: str) -> None:
    host, port = split(address)

    def cli(*words: str, stdin: bytes = b"") -> str:
        return output([PROGRAMS / "redis-cli", "-e", "-h", host, "-p", str(port), *words], stdin)

    expect_equal(cli("PING"), "PONG\n")
    expect_equal(cli("HSET", "cli:hash", "gold", "7"), "1\n")
    expect_equal(cli("-3", "--no-raw", "HGETALL", "cli:hash"), '1# "gold" => "7"\n')
    expect_equal(cli(stdin=b"MULTI\nINCR cli:n\nRPUSH cli:list a 'b c'\nEXEC\n"), "OK\nQUEUED\nQUEUED\n1\n2\n")
    keys = [f"cli:pipe:{i}" for i in range(300)]
    commands = b"".join(encode([b"SET", key.encode(), b"x"]) for key in keys) + b"INCR cli:n\r\n" * 100
    assert "errors: 0, replies: 400" in cli("--pipe", stdin=commands)
    expect_equal(cli("GET", "cli:n"), "101\n")
    expect_equal(sorted(cli("--scan", "--pattern", "cli:pipe:*").split()), sorted(keys))


def redis_py(writer: redis.Redis, reader: redis.Redis, prefix: str) -> None:
    """Writes through one node and reads through another."""
    a, b, bag, queue, guild, board = (f"{prefix}:{name}" for name in ("a", "b", "bag", "queue", "guild", "board"))
    binary = bytes(range(256))
    assert writer.ping() and writer.mset({a: 100, b: binary}) and "redis_version" in writer.info()
    expect_equal(reader.mget(a, b, f"{prefix}:missing"), [b"100", binary, None])
    expect_equal(sorted(reader.keys(f"{prefix}:*")), [a.encode(), b.encode()])
    assert "WRONGTYPE" in raises(redis.ResponseError, lambda: writer.lpush(a, "x"))
    expect_equal(writer.eval("return redis.call('GET', KEYS[1])", 1, b), binary)

    for is_transaction in (True, False):
        pipeline = writer.pipeline(transaction=is_transaction).delete(bag, queue, guild, board)
        pipeline.hset(bag, mapping={"gold": 5, "sword": "iron"}).hincrby(bag, "gold", 2).rpush(queue, 1, 2, 3)
        pipeline.lpop(queue).sadd(guild, "ann", "bob").zadd(board, {"ann": 1.5, "bob": 3}).zincrby(board, 2, "ann")
        expect_equal(pipeline.execute()[1:], [2, 7, 3, b"1", 2, 2, 3.5])
    expect_equal(reader.hgetall(bag), {b"gold": b"7", b"sword": b"iron"})
    expect_equal(reader.lrange(queue, 0, -1), [b"2", b"3"])
    expect_equal(reader.smembers(guild), {b"ann", b"bob"})
    expect_equal(list(map(tuple, reader.zrevrange(board, 0, -1, withscores=True))), [(b"ann", 3.5), (b"bob", 3.0)])

    players = {b"player:%d" % i: float(i) for i in range(1000)}
    writer.zadd(board, players)
    expect_equal(dict(reader.zscan_iter(board, match="player:*")), players)
    expect_equal(reader.zrevrank(board, "player:990"), 9)

    seen = []

    def withdraw(pipeline: redis.client.Pipeline) -> None:
        seen.append(int(pipeline.get(a)))
        if len(seen) == 1:
            reader.incr(a)
        pipeline.multi()
        pipeline.set(a, seen[-1] - 30)

    writer.transaction(withdraw, a)
    expect_equal((seen, reader.get(a)), ([100, 101], b"71"), "a transaction that is retried once")


def node_clients(address: str) -> None:
    directory = node_packages.install(NODE_SOURCES)
    script = (NODE_SOURCES / "clients.js").read_bytes()
    output(["node", "--input-type=module", "-", address], script, cwd=directory)


def expiry(writer: redis.Redis, reader: redis.Redis) -> None:
    keys = [f"expiry:{name}" for name in ("string", "hash", "list", "set", "zset")]
    pipeline = writer.pipeline().set(keys[0], 5).hset(keys[1], "old", 1).rpush(keys[2], "old").sadd(keys[3], "old")
    pipeline.zadd(keys[4], {"old": 1}).set("expiry:kept", 1, px=300).persist("expiry:kept")
    for key in keys:
        pipeline.pexpire(key, 300)
    start = time.monotonic()
    pipeline.execute()
    wait_until(lambda: reader.exists(*keys) < len(keys), "the first key to expire")
    assert time.monotonic() - start > 0.25, "a key expired early"
    wait_until(lambda: reader.exists(*keys) == 0, "all keys to expire")
    expect_equal(reader.keys("expiry:*"), [b"expiry:kept"])

    # A key that is written again has neither its old content nor its old expiry.
    pipeline = writer.pipeline().incr(keys[0]).hset(keys[1], "new", 1).rpush(keys[2], "new").sadd(keys[3], "new")
    expect_equal(pipeline.zadd(keys[4], {"new": 2}).execute(), [1] * 5)
    contents = [reader.hkeys(keys[1]), reader.lrange(keys[2], 0, -1), list(reader.smembers(keys[3]))]
    expect_equal([*contents, reader.zrange(keys[4], 0, -1)], [[b"new"]] * 4)
    expect_equal([reader.ttl(key) for key in keys], [-1] * 5)


def other_protocols(client: redis.Redis, galoo: str, grpc: str, pg: str) -> None:
    client.set("motd", "hello")
    client.hset("{ann}:bag", mapping={"gold": 7, "sword": "iron"})
    with psycopg.connect(f"postgresql://galoo@{pg}/redis", autocommit=True) as sql:
        query = "SELECT player_id, family, qualifier, value FROM state WHERE player_id IN ('ann', 'motd')"
        rows = sql.execute(f"{query} AND family IN ('bag', 'redis') ORDER BY 1, 2, 3").fetchall()
    expected = [("ann", "bag", "gold", "7"), ("ann", "bag", "sword", "iron"), ("motd", "redis", "value", "hello")]
    expect_equal(rows, expected, "the cells in SQL")

    target = ["--game", "redis", "--addr", grpc]
    cells = map(json.loads, output([galoo, "get", *target, "--json", "ann", "bag"]).splitlines())
    expect_equal({cell["qualifier"]: cell["value"] for cell in cells}, {"gold": 7, "sword": "iron"}, "the cells")
    output([galoo, "put", *target, "ann", "bag:gold", "40"])
    expect_equal(client.hincrby("{ann}:bag", "gold", 2), 42, "a field that gRPC wrote")

    # A plain SET of an existing string writes only the value, whatever other clients have done to its family.
    with client.pipeline() as watcher:
        watcher.watch("motd")
        client.set("motd", "hello")
        watcher.multi()
        watcher.set("motd", "lost")
        raises(redis.WatchError, watcher.execute)
    output([galoo, "put", *target, "motd", "redis:other", "1"])
    client.set("motd", "second")
    expect_equal(client.get("motd"), b"second", "a string with another cell in its family")
    output([galoo, "put", *target, "--delete", "motd", "redis:value"])
    expect_equal(client.type("motd"), b"hash", "the type after gRPC deleted the value")
    client.set("motd", "third")
    cells = map(json.loads, output([galoo, "get", *target, "--json", "motd", "redis"]).splitlines())
    expect_equal({cell["qualifier"]: cell["value"] for cell in cells}, {"value": "third"}, "the replaced hash")


def migration_script(address: str) -> None:
    """Copies a key of each type to another database, twice, with the script of the migration guide."""
    urls = [f"redis://{address}/{database}" for database in (0, 9)]
    source, target = map(redis.Redis.from_url, urls)
    elements = [b"%d" % i for i in range(600)]
    source.set("copy:string", b"\xff", ex=3600)
    source.hset("copy:hash", mapping={"gold": 7})
    source.rpush("copy:list", *elements)
    source.sadd("copy:set", "ann")
    source.zadd("copy:zset", {"ann": 1.5})
    for _ in range(2):
        output([sys.executable, MIGRATION_SCRIPT, *urls, "copy:*"])

    expect_equal(target.dbsize(), 5)
    expect_equal(target.get("copy:string"), b"\xff")
    expect_equal(target.pexpiretime("copy:string"), source.pexpiretime("copy:string"))
    expect_equal(target.hgetall("copy:hash"), {b"gold": b"7"})
    expect_equal(target.lrange("copy:list", 0, -1), elements)
    expect_equal(target.smembers("copy:set"), {b"ann"})
    expect_equal(target.zscore("copy:zset", "ann"), 1.5)


def main() -> None:
    galoo, addresses, grpc, pg = sys.argv[1:]
    nodes = addresses.split(",")
    redis_cli(nodes[0])
    for protocol in (2, 3):
        writer, reader = (redis.Redis(*split(nodes[(protocol + i) % len(nodes)]), protocol=protocol) for i in (0, 1))
        redis_py(writer, reader, f"py{protocol}")
    node_clients(nodes[-1])
    expiry(writer, reader)
    other_protocols(writer, galoo, grpc, pg)
    migration_script(nodes[0])


if __name__ == "__main__":
    main()
