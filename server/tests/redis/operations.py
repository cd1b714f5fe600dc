"""Generates Redis commands, valid and invalid, from templates.

A template's words are literals (upper case) or generators (lower case, see `Generator.word`). `a|b` is a choice,
`[a,b]` is optional, and `a,b...` repeats one to four times. `a,b*` repeats up to 300 times, so that sorted sets grow
beyond one page. To cover a new command, add a template. `is_comparable` rejects the commands whose results depend on
timing, are unspecified, or differ on purpose.
"""

import contextlib
import hashlib
import itertools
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
    RPOPLPUSH list list; LMPOP 1,list|2,list,list|count,list LEFT|RIGHT [COUNT,count]; BLPOP|BRPOP list... timeout
    BLMPOP timeout 1,list|2,list,list LEFT|RIGHT [COUNT,count]; BLMOVE list list LEFT|RIGHT LEFT|RIGHT timeout
    BRPOPLPUSH list list timeout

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
    ZUNION|ZINTER 2 zset zset|set [WEIGHTS,weight,weight] [AGGREGATE,SUM|AGGREGATE,MIN|AGGREGATE,MAX] [WITHSCORES]
    ZUNION|ZINTER|ZDIFF 1,zset|2,zset,zset|3,zset,set,zset|count,zset [WITHSCORES]
    ZDIFFSTORE zset 1,zset|2,zset,zset|2,set,zset; ZINTERCARD 1,zset|2,zset,zset|2,zset,set|count,zset [LIMIT,count]
    ZRANGESTORE zset zset index index [REV]; ZRANGESTORE zset zset bound bound BYSCORE [REV] [LIMIT,index,index]
    ZRANGESTORE zset lex edge edge BYLEX [REV] [LIMIT,index,index]; BZPOPMIN|BZPOPMAX zset... timeout
    ZMPOP 1,zset|2,zset,zset|count,zset MIN|MAX [COUNT,count]; BZMPOP timeout 1,zset|2,zset,zset MIN|MAX [COUNT,count]

    XADD stream newid member,value...; XADD stream newid member,value...; XADD stream newid member value
    XADD stream [NOMKSTREAM] [MAXLEN,count|MAXLEN,=,count|MINID,id|MAXLEN,~,100000] newid|newid|id member value
    EVAL fill 1 stream newms; XLEN stream; XDEL stream id...; XRANGE stream first last [COUNT,count]
    XREVRANGE stream last first [COUNT,count]; XTRIM stream MAXLEN,count|MINID,id|MINID,=,id|MINID,~,0,LIMIT,count
    XSETID stream newms|id [ENTRIESADDED,count] [MAXDELETEDID,id]; XINFO STREAM stream [FULL|FULL,COUNT,index]
    XREAD [COUNT,count] [BLOCK,1] STREAMS stream,id|stream,$|stream,stream,id,id; XINFO GROUPS stream
    XGROUP CREATE stream group 0|$|id MKSTREAM; XGROUP CREATE stream group 0 MKSTREAM; XINFO CONSUMERS stream group
    XGROUP CREATE stream group 0|$|id [MKSTREAM] [ENTRIESREAD,index]; XGROUP SETID stream group id|$ [ENTRIESREAD,index]
    XGROUP CREATECONSUMER,stream,group,consumer|DELCONSUMER,stream,group,consumer|DESTROY,stream,group
    XREADGROUP GROUP group consumer [COUNT,count] STREAMS stream >; XREADGROUP GROUP group consumer STREAMS stream >
    XREADGROUP GROUP group consumer [COUNT,count] [BLOCK,1] [NOACK] STREAMS stream,>|stream,0|stream,stream,id,>
    XACK stream group id... id...; XPENDING stream group; XPENDING stream group [IDLE,idle] first last count [consumer]
    XCLAIM stream group consumer idle id... [IDLE,1000000|TIME,1000] [RETRYCOUNT,index] [FORCE] [JUSTID] [LASTID,id]
    XAUTOCLAIM stream group consumer idle first [COUNT,count] [JUSTID]

    SETBIT str offset 0|1|1; GETBIT str offset; BITCOUNT str [index,index|index,index,BIT|index,index,BYTE]
    BITPOS str 0|1 [index|index,index|index,index,BIT|index,index,BYTE]; BITOP AND|OR|XOR str str...; BITOP NOT str str
    BITFIELD str GET,width,field|SET,width,field,integer|INCRBY,width,field,integer|OVERFLOW,overflow...
    BITFIELD str OVERFLOW overflow SET|INCRBY width field integer; BITFIELD_RO str GET,width,field...
    PFADD sketch [member]...; PFADD sketch visitor*; PFADD sketch visitor* visitor* visitor* visitor*; PFCOUNT sketch
    PFCOUNT sketch... [key]; PFMERGE sketch [sketch]... [key]; DEL sketch

    RPUSH numberlist number...; SADD numberset number...; ZADD numberzset score,number...; MSET rank,number...
    HSET record 0 number; SORT|SORT_RO numberlist|numberset|numberzset|rank [ALPHA] [ASC|DESC] [LIMIT,index,index]
    SORT|SORT_RO numberlist|numberset|numberzset [BY,lookup] [LIMIT,index,index] [GET,lookup|GET,#]... [ASC|DESC]
    SORT numberlist|numberset|numberzset [BY,lookup] [GET,lookup|GET,#]... [DESC] STORE list

    EVAL|EVAL_RO conversion 0; EVAL conversion 0; EVAL library 0; EVAL library 0; EVAL library 0
    EVAL|EVAL_RO echo 0|1|2|index [key]... [value]...; EVAL|EVAL|EVAL_RO program 1 str value; PUBLISH member value
    EVAL typed 3 hash zset set; EVALSHA|EVALSHA_RO unknownsha 0

    SELECT database; MOVE key database; COPY key key [DB,database] [REPLACE]; COPY key key DB database; EXISTS key...
    SET str value [EX,seconds]; HSET hash member value; RPUSH list member; ZADD zset score member; KEYS pattern; DBSIZE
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
    "stream": [b"log", b"{t}log"],
}
# Ranges by member are specified only if all scores are equal, so only its own templates use this key.
LEX = b"{u}lex"
ALL_KEYS = [key for keys in KEYS.values() for key in keys]
# Only their own templates use these keys. The bytes of a sketch differ from Redis's, and `SORT` needs numbers.
SKETCHES = [b"visitors", b"{t}visitors", b"guests"]
NUMBERS = b"1 2 3 10 -4 1.5".split()
SORT_KEYS = {
    "numberlist": [b"numbers:list"],
    "numberset": [b"numbers:set"],
    "numberzset": [b"{t}numbers"],
    "rank": [b"rank:" + number for number in NUMBERS],
    "record": [b"record:" + number for number in NUMBERS],
}
DATABASES = [b"0", b"1", b"15"]

# Tables have at most one string key, because the order of several is unspecified.
LUA_DATA = """
    1; -7; 3.99; -0.5; 1e15; 300; -40000; 2^32; true; false; 'text'; ''; 'a/b"\\\n\0\200'; string.rep('x', 300); {}
    {1, 'two', {3.5}}; {true, false}; {name = 'ann'}; {a = {b = {1, 2}}}
"""
LUA_REPLIES = """
    nil; {1, nil, 3}; {ok = 'FINE'}; {err = 'MINE went wrong'}; redis.status_reply('A b'); {1, {err = 'ERR inner'}}
    redis.error_reply('CODE text'); {double = 1.5}; {map = {a = 1}}; {set = {a = true}}; redis.sha1hex('abc')
    tostring(1e15), 2; error('stop'); undefined; redis.call('NOSUCH')
"""
LUA_INTEGERS = "0; 1; -1; 5; 31; 255; -128; 65536; 2^31; 2^32 + 3; -2^31"
# Scripts by the name of their word. DATA, REPLY and INTEGER stand for random expressions from the lists above.
SCRIPTS = {
    "conversion": ["return DATA", "return REPLY", "return {DATA, DATA}", "redis.setresp(3) return DATA"],
    "library": [
        "return cjson.encode(DATA)",
        "return cjson.encode(cjson.decode(cjson.encode({DATA, cjson.null})))",
        "return cjson.decode(cjson.encode({DATA}))",
        'return cjson.decode(\'[1, "\\\\u00e9", {"a"\')',
        "return cmsgpack.pack(DATA, INTEGER)",
        "return {cmsgpack.unpack(cmsgpack.pack(DATA, DATA))}",
        "return struct.pack('>bHi4<i8d', INTEGER, INTEGER, INTEGER, INTEGER, INTEGER)",
        "return {struct.unpack('<i2I4sBc0', struct.pack('<i2I4sBc0', INTEGER, 7, 'ab', 3, 'xyz'))}",
        "return {struct.size('>bhi4d'), struct.size('!4bi4')}",
        "return {bit.band(INTEGER, INTEGER), bit.bor(INTEGER, INTEGER), bit.bxor(INTEGER, INTEGER), bit.bnot(INTEGER)}",
        "return {bit.lshift(INTEGER, INTEGER), bit.rshift(INTEGER, INTEGER), bit.arshift(INTEGER, INTEGER)}",
        "return {bit.rol(INTEGER, 5), bit.ror(INTEGER, 5), bit.bswap(INTEGER), bit.tobit(INTEGER), bit.tohex(INTEGER)}",
    ],
    "echo": ["return {KEYS, ARGV}"],
    "program": [
        "if redis.call('GET', KEYS[1]) == ARGV[1] then return redis.call('DEL', KEYS[1]) end return 0",
        "redis.call('SET', KEYS[1], ARGV[1]) return redis.call('INCR', KEYS[1])",
        "redis.call('SET', KEYS[1], INTEGER) return {redis.call('GET', KEYS[1]), redis.pcall('LLEN', KEYS[1])}",
        "redis.call('SET', KEYS[1], 0.25) error('the write stays')",
        "redis.call('SELECT', 1) return redis.call('APPEND', KEYS[1], ARGV[1])",
        # After an id in the future, automatic ids do not depend on the clock.
        "redis.call('XADD', 'ids', 9e12, 'f', 'v') return {redis.call('XADD', 'ids', '*', 'f', 'v'),"
        " redis.call('DEL', 'ids')}",
    ],
    "typed": [
        "redis.setresp(3) return redis.call('HGETALL', KEYS[1]).map.a",
        "redis.setresp(3) return type(redis.call('ZSCORE', KEYS[2], 'a'))",
        "redis.setresp(3) return {redis.call('SMEMBERS', KEYS[3]).set.a, redis.call('GET', 'missing') == nil}",
    ],
    # Fills several pages of a stream.
    "fill": ["for i = 1, 120 do redis.call('XADD', KEYS[1], ARGV[1] .. '-*', 'field', string.rep('v', i)) end"],
}
# Runs the command in its arguments, whose keys are not declared.
WRAPPER = (b"EVAL", b"return redis.pcall(unpack(ARGV))", b"0")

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
    "type": b"string hash list set zset ZSET stream".split(),
    "timeout": b"0.001 0.001 0.002 -1".split(),
    "group": [b"g", b"g", b"g", b"g", b"other group"],
    "consumer": [b"ann", b"ann", b"bob", b"", b"c" * 200],
    # `XCLAIM` can make an entry idle for 1,000 seconds.
    "idle": b"0 0 500000".split(),
    "offset": b"0 1 7 8 9 63 100 4000 4294967296".split(),
    "width": b"u1 u4 u8 i8 i5 u16 i32 u63 i64 u64".split(),
    "field": b"0 0 3 8 61 #0 #1 #5".split(),
    "overflow": b"WRAP SAT FAIL".split(),
    "sketch": SKETCHES,
    "number": NUMBERS,
    "lookup": b"rank:* rank:* record:*->0 missing:* nosort".split(),
    "database": [*DATABASES, b"0", b"0", b"1", b"16"],
    "unknownsha": [b"f" * 40],
    **SORT_KEYS,
}
# No word here is a small positive number, which as a time to live would make results depend on timing.
JUNK = [b"", b"x", b"-1", b"0", b"1.5", b"+1", b"01", b"1 ", b"nan", b"1e400", b"(", b"(x", b"\xff", b"NX"]
JUNK += [b"9223372036854775808", b"-9223372036854775808", b"WITHSCORES", b"LIMIT", b"COUNT"]
# Galoo refuses commands on all keys in a transaction, and checks a subcommand only when it runs.
NOT_IN_TRANSACTIONS = {b"KEYS", b"DBSIZE", b"XGROUP", b"XINFO"}
NOT_IN_SCRIPTS = NOT_IN_TRANSACTIONS | {b"EVAL", b"EVAL_RO", b"EVALSHA", b"EVALSHA_RO"}
# In Redis, these commands can change a key without aborting its watchers.
NOT_WATCHED = {b"XGROUP", b"XREADGROUP", b"XACK", b"XCLAIM", b"XAUTOCLAIM", b"XSETID", b"BITFIELD"}
# In Redis, these commands can abort watchers by rewriting only the cached count of a sketch.
NOT_WATCHED |= {b"PFCOUNT", b"PFMERGE"}
TIMEOUT_POSITIONS = {b"BLMPOP": 1, b"BZMPOP": 1}
TIMEOUT_POSITIONS |= dict.fromkeys([b"BLPOP", b"BRPOP", b"BLMOVE", b"BRPOPLPUSH", b"BZPOPMIN", b"BZPOPMAX"], -1)
# 2100-01-01 in seconds.
FUTURE = 4_102_444_800

Command = tuple[bytes, ...]


class Step(NamedTuple):
    """Commands that one of the two connections sends in one write."""

    connection: int
    commands: list[Command]


def parse(templates: str) -> list[list[str]]:
    return [template.split() for template in templates.replace("\n", ";").split(";") if template.strip()]


def is_between(word: bytes, low: float, high: float) -> bool:
    with contextlib.suppress(ValueError):
        return low <= float(word) <= high
    return False


def is_comparable(command: Command) -> bool:
    """Returns whether both servers must give the same result. Mostly, the others arise from inserted junk."""
    name, *arguments = (word.upper() for word in command)
    key = command[1] if arguments else None

    def after(option: bytes) -> list[bytes]:
        return [value for word, value in itertools.pairwise(arguments) if word == option]

    if name in TIMEOUT_POSITIONS:
        timeout = command[TIMEOUT_POSITIONS[name]] if arguments else b""
        return timeout != b"0" and not is_between(timeout, 0.01, 1e15)
    if name in (b"XREAD", b"XREADGROUP"):
        return b"0" not in after(b"BLOCK")
    if name in (b"XCLAIM", b"XAUTOCLAIM", b"XPENDING"):
        # A short minimum idle time may or may not have passed.
        idle = after(b"IDLE") if name == b"XPENDING" else command[4:5]
        return not any(is_between(word, 1, 100_000) for word in idle)
    if name in (b"XADD", b"XTRIM"):
        # An approximate trim removes whole pages, whose sizes differ, so its threshold must keep everything.
        return not after(b"~") or after(b"~") == [b"100000" if name == b"XADD" else b"0"]
    if name in (b"PFADD", b"PFMERGE"):
        return key is None or key in SKETCHES
    if name in (b"SORT", b"SORT_RO"):
        is_unordered = key in SORT_KEYS["numberset"] and any(b"*" not in pattern for pattern in after(b"BY"))
        return not is_unordered and (key is None or any(key in keys for keys in SORT_KEYS.values()))
    if name == b"LSET":
        # The negation of this index overflows in Redis, which then changes an element.
        return b"%d" % -(2**63) not in arguments
    if name == b"BITFIELD":
        # Redis's range check overflows on this value, so that a signed field saturates to its maximum.
        return b"%d" % -(2**63) not in arguments
    # This aggregate is newer than Redis 7.2.
    return b"COUNT" not in after(b"AGGREGATE")


def accepts_junk(words: list[bytes]) -> bool:
    """Returns false for the commands that fill the keys whose content other templates rely on."""
    is_filling = words[0].upper() in (b"ZADD", b"RPUSH", b"SADD", b"MSET", b"HSET")
    return not (is_filling and (words[1] == LEX or any(words[1] in keys for keys in SORT_KEYS.values())))


class Generator:
    """Generates the steps of one round. More than half of its commands come from one paragraph of the templates."""

    def __init__(self, rng: random.Random, round_number: int) -> None:
        self.rng = rng
        groups = [parse(group) for group in TEMPLATES.split("\n\n")]
        self.templates = [template for group in groups for template in group]
        focus = groups[round_number % len(groups)]
        self.templates += focus * (2 * len(self.templates) // len(focus))
        self.is_on_streams = focus[0][0] == "XADD"
        # The first part of the newest id of a stream entry.
        self.last_ms = 1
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
        if name == "visitor":
            return b"visitor:%d" % rng.randrange(10**6)
        if name in ("newid", "newms", "id", "first", "last"):
            return self.stream_id(name)
        if name in SCRIPTS:
            return self.script(name)
        assert not name.islower(), name
        return (name.lower() if rng.random() < 0.1 else name).encode()

    def stream_id(self, name: str) -> bytes:
        rng = self.rng
        if name.startswith("new"):
            self.last_ms += 1
            return b"%d" % self.last_ms + (rng.choice([b"", b"-0", b"-*", b"-1"]) if name == "newid" else b"")
        recent = max(0, self.last_ms - int(rng.expovariate(0.15)))
        known = b"%d" % recent + rng.choice([b"", b"", b"-0", b"-1", b"-60"])
        if name == "id":
            return known
        return rng.choice([known, b"(" + known, *[b"-" if name == "first" else b"+"] * 3])

    def script(self, name: str) -> bytes:
        script = self.rng.choice(SCRIPTS[name])
        for placeholder, expressions in (("DATA", LUA_DATA), ("REPLY", LUA_REPLIES), ("INTEGER", LUA_INTEGERS)):
            while placeholder in script:
                script = script.replace(placeholder, " ".join(self.rng.choice(parse(expressions))), 1)
        return script.encode()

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
        if rng.random() < 0.15 and accepts_junk(words):
            at = rng.randint(1, len(words))
            words[at : at + rng.randint(0, 1)] = rng.choice([[], [rng.choice(JUNK)], [rng.choice(JUNK)]])
        return tuple(words) if is_comparable(tuple(words)) else self.command(templates)

    def command_except(self, names: set[bytes]) -> Command:
        command = self.command(self.templates)
        return self.command_except(names) if command[0].upper() in names else command

    def commands(self, most: int) -> list[Command]:
        return [self.command(self.templates) for _ in range(self.rng.randint(1, most))]

    def cached_script(self) -> list[Command]:
        """Loads a script and runs it by its digest. Each node has its own cache, so one connection does both."""
        script = self.script(self.rng.choice(["conversion", "library"]))
        digest = hashlib.sha1(script).hexdigest().encode()
        run = self.rng.choice([b"EVALSHA", b"EVALSHA_RO"])
        return [(b"SCRIPT", b"LOAD", script), (b"SCRIPT", b"EXISTS", digest, b"f" * 40), (run, digest, b"0")]

    def busy_stream(self, key: bytes) -> list[Command]:
        """Creates a stream whose group has pending entries, which most commands on groups need to do anything."""
        return [
            (b"XGROUP", b"CREATE", key, b"g", b"0", b"MKSTREAM"),
            *((b"XADD", key, self.stream_id("newms"), b"f", b"v") for _ in range(4)),
            (b"XREADGROUP", b"GROUP", b"g", b"ann", b"STREAMS", key, b">"),
        ]

    def transaction(self, connection: int) -> list[Step]:
        """Returns a transaction. The other connection may write to its watched keys, before or after `MULTI`."""
        rng = self.rng
        # Only one command interferes, because Galoo does not detect that a missing key was created and deleted again.
        other = [self.command_except(NOT_WATCHED)]
        keys = [word for word in other[0][1:3] if rng.random() < 0.8] + [self.word("key")]
        own = [(b"WATCH", *keys)] if rng.random() < 0.7 else []
        if rng.random() < 0.1:
            own, other = own + other, [(b"PING",)]
        own += [rng.choice([(b"UNWATCH",), (b"EXEC",), (b"DISCARD",)])] * (rng.random() < 0.15)
        own += [(b"MULTI",), *(self.command_except(NOT_IN_TRANSACTIONS) for _ in range(rng.randint(0, 5)))]
        own += [rng.choice([(b"MULTI",), (b"WATCH", b"s"), (b"UNWATCH",), (b"NOSUCH", b"a")])] * (rng.random() < 0.1)
        own += [(b"EXEC",) if rng.random() < 0.9 else (b"DISCARD",)]
        at = rng.randrange(1, len(own))
        return [Step(connection, own[:at]), Step(1 - connection, other), Step(connection, own[at:])]

    def steps(self, commands_min: int) -> list[Step]:
        steps = [Step(0, self.busy_stream(key)) for key in KEYS["stream"] if self.is_on_streams]
        while sum(len(step.commands) for step in steps) < commands_min:
            connection, kind = self.rng.randrange(2), self.rng.random()
            if kind < 0.08:
                steps += self.transaction(connection)
            elif kind < 0.2:
                steps.append(Step(connection, [self.command(self.alone)]))
            elif kind < 0.3:
                steps.append(Step(connection, [WRAPPER + self.command_except(NOT_IN_SCRIPTS)]))
            elif kind < 0.31:
                steps.append(Step(connection, self.cached_script()))
            else:
                steps.append(Step(connection, self.commands(12 if kind < 0.46 else 1)))
        return steps
