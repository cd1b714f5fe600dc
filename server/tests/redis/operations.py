"""Generates Redis commands, valid and invalid, from templates.

A template's words are literals (upper case) or generators (lower case, see `Generator.word`). `a|b` is a choice,
`[a,b]` is optional, and `a,b...` repeats one to four times. `a,b*` repeats up to 300 times, so that sorted sets grow
beyond one page. To cover a new command, add a template.
"""

import random
from typing import NamedTuple

TEMPLATES = """
    GET str; SET str value; SET str value [NX|XX] [GET] [EX,seconds|PX,millis|EXAT,at|PXAT,atmillis|KEEPTTL]
    SET key value [NX|XX|GET|KEEPTTL|EX,seconds]...; SETNX str value; SETEX str seconds value; PSETEX str millis value
    GETSET str value; GETDEL str; GETEX str [EX,seconds|PX,millis|EXAT,at|PXAT,atmillis|PERSIST]; MGET key...
    MSET str,value...; MSETNX str,value...; APPEND str value; STRLEN str; GETRANGE str index index
    SETRANGE str count value; INCR str; DECR str; INCRBY str integer; DECRBY str integer; INCRBYFLOAT str float

    DEL key...; UNLINK key; EXISTS key...; TOUCH key...; TYPE key; RENAME key key; RENAMENX key key; KEYS pattern
    DBSIZE; EXPIRE key seconds [NX|XX|GT|LT]; PEXPIRE key millis [NX|XX|GT|LT] [GT|XX]; EXPIREAT key at [NX|XX|GT|LT]
    PEXPIREAT key atmillis; TTL key; PTTL key; EXPIRETIME key; PEXPIRETIME key; PERSIST key; PING [value]; ECHO value

    HSET hash member,value...; HSET hash member,value...; HSET hash many,value*; HSETNX hash member value
    HMSET hash member,value...; HGET hash member; HMGET hash member...; HGETALL hash; HDEL hash member...
    HDEL hash many*; HEXISTS hash member; HLEN hash; HKEYS hash; HVALS hash; HSTRLEN hash member
    HINCRBY hash member integer; HINCRBYFLOAT hash member float

    LPUSH list member...; RPUSH list member...; RPUSH list member...; LPUSH|RPUSH list member*; LPUSHX list member...
    RPUSHX list member...; LPOP list [count]; RPOP list [count]; LLEN list; LRANGE list index index; LINDEX list index
    LSET list index value; LTRIM list index index; LREM list index member; LINSERT list BEFORE|AFTER member member
    LPOS list member [RANK,index] [COUNT,count] [MAXLEN,count]; LMOVE list list LEFT|RIGHT LEFT|RIGHT
    RPOPLPUSH list list

    SADD set member...; SADD set member...; SADD set many*; SREM set member...; SREM set many*; SISMEMBER set member
    SMISMEMBER set member...; SMEMBERS set; SCARD set; SMOVE set set member; SINTER|SUNION|SDIFF set...
    SINTERSTORE|SUNIONSTORE|SDIFFSTORE set set...; SINTERCARD 1,set|2,set,set|count,set,set [LIMIT,count]

    ZADD zset score,member...; ZADD zset score,member...; ZADD zset score,many*; ZADD lex 0,member...; ZADD lex 0,many*
    ZADD zset [NX|XX] [GT|LT] [CH] score,member...; ZADD zset [NX|XX|GT|LT|CH]... INCR score member
    ZINCRBY zset score member; ZSCORE zset member|many; ZMSCORE zset member...; ZREM zset member...; ZREM zset many*
    ZCARD zset; ZCOUNT zset bound bound; ZLEXCOUNT lex edge edge; ZRANK|ZREVRANK zset member|many [WITHSCORE]
    ZRANGE zset index index [REV] [WITHSCORES]; ZRANGE zset bound bound BYSCORE [REV] [LIMIT,index,index] [WITHSCORES]
    ZRANGE lex edge edge BYLEX [REV] [LIMIT,index,index]; ZREVRANGE zset index index [WITHSCORES]
    ZRANGE zset index index [BYSCORE|BYLEX|REV|WITHSCORES|LIMIT,index,index]...
    ZRANGEBYSCORE|ZREVRANGEBYSCORE zset bound bound [WITHSCORES] [LIMIT,index,index]
    ZRANGEBYLEX|ZREVRANGEBYLEX lex edge edge [LIMIT,index,index]; ZREMRANGEBYRANK zset index index
    ZREMRANGEBYSCORE zset bound bound; ZREMRANGEBYLEX lex edge edge; ZPOPMIN|ZPOPMAX zset [count]
    ZUNIONSTORE|ZINTERSTORE zset 2 zset zset|set [WEIGHTS,weight,weight] [AGGREGATE,SUM|AGGREGATE,MIN|AGGREGATE,MAX]
    ZUNIONSTORE|ZINTERSTORE zset 1,zset|3,zset,set,zset|count,zset [WEIGHTS,weight]
"""

# The replies to these commands are random or paged, so they run alone and the test checks their properties.
SAMPLING = "SPOP set [count]; SRANDMEMBER set [index]; HRANDFIELD hash [index|index,WITHVALUES]"
SAMPLING += "; ZRANDMEMBER zset [index|index,WITHSCORES]"
SCANNING = "SCAN 0 [MATCH,pattern] [COUNT,count] [TYPE,type]; SSCAN set 0 [MATCH,pattern] [COUNT,count]"
SCANNING += "; HSCAN hash 0 [MATCH,pattern] [COUNT,count] [NOVALUES]; ZSCAN zset 0 [MATCH,pattern] [COUNT,count]"

KEYS = {
    "str": [b"s", b"count", b"{t}s", b"", b"\xff\x00\r\n", b"t"],
    "hash": [b"h", b"{t}h", b"user:{7}:\xfe"],
    "list": [b"l", b"{t}", b"{}l"],
    "set": [b"e", b"{t}e", b"e{u}{v}", b"e *"],
    "zset": [b"z", b"{t}z", "zé".encode()],
}
# Ranges by member are specified only if all scores are equal, so only its own templates use this key.
LEX = b"{u}lex"
ALL_KEYS = [key for keys in KEYS.values() for key in keys]

WORDS = {
    "member": [b"a", b"b", b"c", b"ab", b"B", b"1", b"10", b"", b"\x00", b"\xff\xfe", b"a b\r\n", b"%41", b"\xc3\xa9"],
    "value": [b"", b"x", b"hello", b"0", b"7", b"-12", b"007", b"1.5", b" 1", b"\x00\xff\r\n", b"v" * 400],
    "integer": b"0 1 -1 5 -30 1000000 9223372036854775807 -9223372036854775808".split(),
    "float": b"0 1 -1 0.5 -2.25 1e3 3.0 .125 inf".split(),
    "score": b"0 -0 1 1 2 3 -1 1.5 0.1 -2.75 1e3 1e-7 1e17 1e21 123456789.123 1.7e308 inf +inf -inf".split(),
    "weight": b"1 2 0 -1 0.5".split(),
    "bound": b"-inf -inf +inf inf 0 (0 -0 1 (1 2 (3 1.5 -1 1000 (-inf (+inf".split(),
    "edge": [b"-", b"-", b"+", b"+", b"[a", b"(a", b"[b", b"(c", b"[", b"(", b"[member:2", b"(member:40", b"[\xff"],
    "index": b"0 0 0 1 1 2 3 5 40 150 -1 -1 -1 -2 -3 -7 -100 1000".split(),
    "count": b"0 1 1 2 3 10 100".split(),
    "pattern": [b"*", b"*", b"?", b"a*", b"{t}*", b"[a-h]", b"[^a]*", b"*1*", b"e \\*", b"", b"*\xff*", b"[a"],
    "type": b"string hash list set zset ZSET".split(),
}
# No word here is a small positive number, which as a time to live would make results depend on timing.
JUNK = [b"", b"x", b"-1", b"0", b"1.5", b"+1", b"01", b"1 ", b"nan", b"1e400", b"(", b"(x", b"\xff", b"NX"]
JUNK += [b"9223372036854775808", b"-9223372036854775808", b"WITHSCORES", b"LIMIT", b"COUNT"]
ON_ALL_KEYS = (b"KEYS", b"DBSIZE")
# 2100-01-01 in seconds.
FUTURE = 4_102_444_800

Command = tuple[bytes, ...]


class Step(NamedTuple):
    """Commands that one of the two connections sends in one write."""

    connection: int
    commands: list[Command]


def parse(templates: str) -> list[list[str]]:
    return [template.split() for template in templates.replace("\n", ";").split(";") if template.strip()]


class Generator:
    """Generates the steps of one round, which concentrates on a random part of the templates."""

    def __init__(self, rng: random.Random) -> None:
        self.rng = rng
        groups = [parse(group) for group in TEMPLATES.split("\n\n")]
        self.templates = [template for group in groups + [rng.choice(groups)] * 4 for template in group]
        self.alone = parse(SAMPLING) + parse(SCANNING)

    def word(self, name: str) -> bytes:
        rng = self.rng
        if name in KEYS or name == "key":
            return rng.choice(KEYS[name] if name in KEYS and rng.random() < 0.93 else ALL_KEYS)
        if name in WORDS:
            return rng.choice(WORDS[name])
        if name in ("seconds", "millis", "at", "atmillis"):
            # Expiry times are in the past, or so far in the future and apart that timing has no effect.
            seconds = rng.randrange(1, 10**6) * 1000 + (FUTURE if name.startswith("at") else 0)
            past = 1 if name.startswith("at") else -5
            return b"%d" % (past if rng.random() < 0.1 else seconds * (1000 if name.endswith("millis") else 1))
        if name == "many":
            number = rng.randrange(600)
            return b"member:%d" % number + b"." * (number % 7 * 20)
        if name == "lex":
            return LEX
        assert not name.islower(), name
        return (name.lower() if rng.random() < 0.1 else name).encode()

    def expand(self, part: str) -> list[bytes]:
        rng = self.rng
        for suffix, most in (("...", 4), ("*", 300)):
            if part.endswith(suffix):
                return [word for _ in range(rng.randint(1, most)) for word in self.expand(part.removesuffix(suffix))]
        if part.startswith("["):
            return self.expand(part[1:-1]) if rng.random() < 0.5 else []
        return [self.word(name) for name in rng.choice(part.split("|")).split(",")]

    def command(self, templates: list[list[str]]) -> Command:
        rng = self.rng
        template = rng.choice(templates)
        words = [word for part in template for word in self.expand(part)]
        if rng.random() < 0.15 and not (words[0].upper() == b"ZADD" and LEX in words):
            at = rng.randint(1, len(words))
            words[at : at + rng.randint(0, 1)] = rng.choice([[], [rng.choice(JUNK)], [rng.choice(JUNK)]])
        # The negation of this index overflows in Redis, which then changes an element.
        if words[0].upper() == b"LSET" and b"%d" % -(2**63) in words:
            return self.command(templates)
        return tuple(words)

    def commands(self, most: int) -> list[Command]:
        return [self.command(self.templates) for _ in range(self.rng.randint(1, most))]

    def transaction(self, connection: int) -> list[Step]:
        """Returns a transaction. The other connection may write to its watched keys, before or after `MULTI`."""
        rng = self.rng
        # Only one command interferes, because Galoo does not detect that a missing key was created and deleted again.
        other = self.commands(1)
        keys = [word for word in other[0][1:3] if rng.random() < 0.8] + [self.word("key")]
        own = [(b"WATCH", *keys)] if rng.random() < 0.7 else []
        if rng.random() < 0.1:
            own, other = own + other, [(b"PING",)]
        own += [rng.choice([(b"UNWATCH",), (b"EXEC",), (b"DISCARD",)])] * (rng.random() < 0.15)
        # Galoo refuses commands on all keys in a transaction.
        own += [(b"MULTI",), *(command for command in self.commands(5) if command[0].upper() not in ON_ALL_KEYS)]
        own += [rng.choice([(b"MULTI",), (b"WATCH", b"s"), (b"UNWATCH",), (b"NOSUCH", b"a")])] * (rng.random() < 0.1)
        own += [(b"EXEC",) if rng.random() < 0.9 else (b"DISCARD",)]
        at = rng.randrange(1, len(own))
        return [Step(connection, own[:at]), Step(1 - connection, other), Step(connection, own[at:])]

    def steps(self, commands_min: int) -> list[Step]:
        steps: list[Step] = []
        while sum(len(step.commands) for step in steps) < commands_min:
            connection, kind = self.rng.randrange(2), self.rng.random()
            if kind < 0.08:
                steps += self.transaction(connection)
            elif kind < 0.2:
                steps.append(Step(connection, [self.command(self.alone)]))
            else:
                steps.append(Step(connection, self.commands(12 if kind < 0.35 else 1)))
        return steps
