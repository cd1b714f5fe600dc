"""The Redis rows of the access table: every command that `COMMAND` lists."""

import contextlib
import functools
import sys
from pathlib import Path

from http_operations import tls
from world import ANYONE, DEFINE, LOGIN, READ, WRITE, Denied, Operation, expect

sys.path.append(str(Path(__file__).parents[1] / "redis"))
import resp

DENIALS = (b"NOAUTH", b"NOPERM", b"WRONGPASS")
READS = """
    dbsize exists expiretime get getrange hexists hget hgetall hkeys hlen hmget hrandfield hscan hstrlen hvals keys
    lindex llen lpos lrange mget pexpiretime pttl randomkey scan scard sdiff sinter sintercard sismember smembers
    smismember srandmember sscan strlen substr sunion touch ttl type watch zcard zcount zlexcount zmscore zrandmember
    zrange zrangebylex zrangebyscore zrank zrevrange zrevrangebylex zrevrangebyscore zrevrank zscan zscore
    bitcount bitfield_ro bitpos getbit memory pfcount sort_ro zdiff zinter zintercard zunion
    xinfo xlen xpending xrange xread xrevrange eval_ro evalsha_ro script pubsub subscribe psubscribe ssubscribe
"""
WRITES = """
    append copy decr decrby del expire expireat getdel getex getset hdel hincrby hincrbyfloat hmset hset hsetnx incr
    incrby incrbyfloat linsert lmove lpop lpush lpushx lrem lset ltrim mset msetnx persist pexpire pexpireat psetex
    rename renamenx rpop rpoplpush rpush rpushx sadd sdiffstore set setex setnx setrange sinterstore smove spop srem
    sunionstore unlink zadd zincrby zinterstore zpopmax zpopmin zrem zremrangebylex zremrangebyrank zremrangebyscore
    zunionstore
    bitfield bitop lmpop move pfadd pfmerge setbit sort zdiffstore zmpop zrangestore
    blmove blmpop blpop brpop brpoplpush bzmpop bzpopmax bzpopmin
    xack xadd xautoclaim xclaim xdel xgroup xreadgroup xsetid xtrim eval evalsha publish spublish
"""
# The arguments of the commands for which "1" would wait for a second, or is not a subcommand with a role of its own.
ARGUMENTS = {
    **dict.fromkeys(["blpop", "brpop", "bzpopmax", "bzpopmin"], "1 0.001"),
    "brpoplpush": "1 1 0.001",
    "memory": "usage 1",
    "script": "exists 1",
}
STATEFUL = ("quit", "reset", "multi", "select", "subscribe", "psubscribe", "ssubscribe")
TABLE = [
    (ANYONE - {"wrong"}, "quit reset"),
    (LOGIN, "auth hello ping echo select client command config info time multi exec discard unwatch"),
    (LOGIN, "unsubscribe punsubscribe sunsubscribe role wait waitaof slowlog latency"),
    (DEFINE, "flushdb flushall"),
    (READ, READS),
    (WRITE, WRITES),
]


class Connection(resp.Connection):
    """A TLS connection that logs in, if its identity has a secret."""

    def __init__(self, world, identity):
        super().__init__(f"127.0.0.1:{world.ports['redis']}")
        self.input.close()
        self.socket = tls(world.ca).wrap_socket(self.socket, server_hostname="127.0.0.1")
        self.input = self.socket.makefile("rb")
        self.login = f"AUTH {identity.secret}" if identity.kind == "key" else f"AUTH {identity.user} {identity.secret}"
        if identity.secret:
            self.run(self.login)

    def run(self, *lines):
        """Sends a pipeline, and returns the last reply unless it is a denial."""
        reply = self.pipeline([line.encode().split() for line in lines])[-1]
        if reply.kind == "-" and reply.value.startswith(DENIALS):
            raise Denied(reply.value.decode())
        return reply


def operations(world):
    @functools.cache
    def shared(identity):
        return Connection(world, identity)

    def run(lines, identity):
        # A connection without a login may send only a few commands, and some commands change the connection's state.
        if identity.secret and lines[0].split()[0].lower() not in STATEFUL:
            connection = shared(identity)
            reply = connection.run(*[connection.login if line.startswith("auth") else line for line in lines])
        else:
            with contextlib.closing(Connection(world, identity)) as connection:
                reply = connection.run(*lines)
        expect(reply.kind != "-" or not reply.value.startswith((b"TRYAGAIN", b"UNKNOWN")), repr(reply))

    listed = shared(world.identity("operator")).run("COMMAND").value
    arities = {entry.value[0].value.decode(): abs(int(entry.value[1].value)) for entry in listed}
    roles = {name: allowed for allowed, names in TABLE for name in names.split()}
    expect(
        set(arities) == set(roles), f"only in the server or in the access table: {sorted(set(arities) ^ set(roles))}"
    )
    arguments = {name: " ".join(["1"] * (arity - 1)) for name, arity in arities.items()} | ARGUMENTS
    rows = [([f"{name} {arguments[name]}".strip()], allowed) for name, allowed in roles.items()]
    rows += [
        (["MULTI", "GET a", "EXEC"], READ),
        (["MULTI", "GET a", "SET a 1", "EXEC"], WRITE),
        (["MULTI", "PING", "SET a 1", "EXEC"], WRITE),
        (["MULTI", "PUBLISH a 1", "EXEC"], WRITE),
        (["SCRIPT FLUSH"], WRITE),
        (["CLIENT LIST"], READ),
        (["CLIENT KILL ID 999999999"], DEFINE),
        (["CLIENT UNBLOCK 999999999"], DEFINE),
        (["MULTI", "CLIENT KILL ID 999999999", "EXEC"], DEFINE),
        (["DEL " + " ".join(map(str, range(100)))], WRITE),
    ]
    return [Operation("redis", " ".join(lines)[:40], allowed, functools.partial(run, lines)) for lines, allowed in rows]
