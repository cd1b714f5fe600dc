"""Redis streams with consumer groups, further databases, keys that have overflowed their row, and `SPOP` draws."""

from dataclasses import replace

from feature_steps import YEAR_2200_MS, Step, redis

from features.feature import Feature, Steps

# Strings of 1 MiB that fill half of the row `big`. They compress well, and a collection stays large without them.
FILLERS = [f"{{big}}filler{number}" for number in range(8)]
# Strings that other clients can read. Once they have 1 MiB each, the row is nearly full.
PUBLIC_FILLERS = [f"{{big}}:filler{number}" for number in range(7)]
# A set of this size stores the members that it has drawn for later pops.
RAFFLE_MEMBERS = 260


def grow(first: int, count: int) -> list[list[str]]:
    """Returns the commands that add elements to each kind of collection in the row `big`."""
    numbers = range(first, first + count)
    return [
        ["ZADD", "{big}ranks", *(word for n in numbers for word in (str(n * 37 % 1000 / 4), f"member-{n}"))],
        ["HSET", "{big}", *(word for n in numbers for word in (f"field-{n}", str(n)))],
        ["SADD", "{big}seen", *map(str, numbers)],
        ["RPUSH", "{big}queue", *map(str, numbers)],
        ["XADD", "{big}log", f"{first + 1}-0", "count", str(count)],
    ]


class RedisKeys(Feature):
    row_kinds = ("overflow cell",)
    # Overflow headers, their count, and a page of draws.
    row_patterns = (r"^cell family=_galoo\.redis\+", r"^cell family=_galoo\.redis\.large", "player=raffle qualifier=p0")

    def backed_up_writes(self) -> Steps:
        # The stream needs several pages.
        yield redis("MULTI", *(f"XADD rewards {n}-1 player p{n} item {'sword' * 8}" for n in range(1, 101)), "EXEC")
        yield redis(
            "XGROUP CREATE rewards mailers 10-1",
            "XREADGROUP GROUP mailers first COUNT 3 STREAMS rewards >",
            "XREADGROUP GROUP mailers second COUNT 2 STREAMS rewards >",
            "XACK rewards mailers 12-1",
            "XDEL rewards 50-1",
            "XTRIM rewards MINID 5",
        )
        yield redis("SELECT 3", f"SET motd other PXAT {YEAR_2200_MS}", "HSET {ann}:inventory sword 9")

        # Each collection has elements from before and after its overflow.
        yield redis(*grow(0, 20))
        yield redis(*(f"SETRANGE {key} {(1 << 20) - 1} x" for key in FILLERS), expected=[1 << 20] * len(FILLERS))
        yield redis(*grow(20, 130), expected=[130, 130, 130, 150, "21-0"])

        # New keys, and new fields of a public hash, overflow too. An existing public string still grows in the row.
        yield redis("HSET {big}:bag early 1", *(f"SET {key} x" for key in PUBLIC_FILLERS))
        for key in PUBLIC_FILLERS:
            yield redis(f"SETRANGE {key} {(1 << 20) - 1} x", expected=[1 << 20])
        yield redis("HSET {big}:bag late 2 later 3", "SET {big}:note public", "SET {big}note private")
        yield redis(["DEL", *FILLERS, *PUBLIC_FILLERS], expected=[len(FILLERS) + len(PUBLIC_FILLERS)])

        yield redis(["SADD", "raffle", *map(str, range(RAFFLE_MEMBERS))], "SPOP raffle")

    def archived_writes(self) -> Steps:
        yield redis(*grow(150, 5), "HDEL {big} field-1 field-30", "XCLAIM rewards mailers second 0 11-1 JUSTID")
        # One write to more than 64 rows.
        yield redis("SELECT 15", ["MSET", *(word for n in range(70) for word in (f"key-{n}", str(n)))])

    def unflushed_writes(self) -> Steps:
        yield redis(*grow(155, 5), "XADD rewards 101-1 player last", "XACK rewards mailers 14-1")

    def new_writes(self, is_restored: bool) -> Steps:
        yield redis(*grow(160, 40), "ZREM {big}ranks member-2 member-40", "SREM {big}seen 3 50", "LPOP {big}queue 25")
        yield redis(
            "XADD rewards 50-1 player late",
            "XADD rewards 102-1 player new",
            "XACK rewards mailers 12-1 13-1",
            "XREADGROUP GROUP mailers first COUNT 1 STREAMS rewards >",
            expected=[{"error": "ERR"}, "102-1", 1, [["rewards", [["16-1", ["player", "p16", "item", "sword" * 8]]]]]],
        )
        yield redis("HINCRBY {big}:bag late 5", "HDEL {big}:bag later", "APPEND {big}note !", expected=[7, 1, 8])
        yield replace(redis("SPOP raffle 3"), is_partial=True)
        yield redis("SCARD raffle", expected=[RAFFLE_MEMBERS - 4])
        yield redis("SELECT 15", "INCR key-7", "MOVE key-8 3", "MOVE key-9 3", expected=["OK", 8, 1, 1])

    def reads(self) -> Steps:
        yield redis("XLEN rewards", "XRANGE rewards 49 51", "XREVRANGE rewards + - COUNT 2", "XPENDING rewards mailers")
        yield redis(
            "SELECT 3",
            "KEYS *",
            "GET motd",
            "PEXPIRETIME motd",
            "HGETALL {ann}:inventory",
            "SELECT 15",
            "DBSIZE",
            "GET key-7",
        )
        yield redis(
            "ZCARD {big}ranks",
            "ZRANGE {big}ranks 70 75 WITHSCORES",
            "ZMSCORE {big}ranks member-2 member-3 member-40 member-41",
            "HLEN {big}",
            "HMGET {big} field-0 field-1 field-30 field-31 field-199",
            "SCARD {big}seen",
            "SMISMEMBER {big}seen 3 4 50 51 199",
            "LLEN {big}queue",
            "LRANGE {big}queue 17 22",
            "XRANGE {big}log - +",
        )
        yield redis("HGETALL {big}:bag", "HLEN {big}:bag", "MGET {big}:note {big}note", "SCARD raffle")
        # The field that has overflowed is visible only to Redis clients.
        yield Step(
            ["sql", "redis", "SELECT qualifier FROM state WHERE player_id = 'big' AND family = 'bag'"], [["early"]]
        )
