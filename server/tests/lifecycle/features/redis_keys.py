"""Redis keys, streams and large collections. A key with a player's tag is in that player's row."""

import contextlib

import redis_operations
from deployment import FORGOTTEN, PLAYERS, TransientError, retry

from galoo_nodes import expect_equal

from .feature import Feature, expect_rows


class Connection(redis_operations.Connection):
    """Raises every error reply, including those to the login and within a pipeline."""

    def read(self):
        reply = super().read()
        if reply.kind == "-":
            is_transient = reply.value.startswith((b"TRYAGAIN", b"UNKNOWN"))
            raise (TransientError if is_transient else AssertionError)(reply.value)
        return reply


def plain(reply):
    """Returns a reply as strings and lists."""
    if isinstance(reply.value, list):
        return [plain(item) for item in reply.value]
    return reply.value and reply.value.decode()


def run(cluster, *lines):
    """Sends idempotent commands, and returns their replies."""

    def attempt():
        with contextlib.closing(Connection(cluster, cluster.operator)) as connection:
            return [plain(reply) for reply in connection.pipeline([line.encode().split() for line in lines])]

    return retry(attempt)


def run_once(cluster, marker, lines):
    """Runs commands in one transaction. Redis has no idempotency keys, so a retry looks for the key `marker` first."""

    def attempt():
        with contextlib.closing(Connection(cluster, cluster.operator)) as connection:
            connection.run(f"WATCH {marker}")
            if plain(connection.run(f"GET {marker}")):
                return
            if plain(connection.run("MULTI", *lines, f"SET {marker} done", "EXEC")) is None:
                raise TransientError("an earlier attempt has committed")

    retry(attempt)


class RedisFeature(Feature, is_abstract=True):
    """Each row stands for one round of a player."""

    players = PLAYERS

    def commands(self, tag, round):
        """Returns the writes of one round to the keys with this tag."""
        raise NotImplementedError

    def replies(self, tag, rounds):
        """Returns the expected reply of each read after these rounds. A forgotten player has none."""
        raise NotImplementedError

    def write(self, cluster, round):
        players = [player for player in self.players if player in cluster.players]
        lines = [line for player in players for line in self.commands(f"{{{player}}}", round)]
        run_once(cluster, f"{type(self).__name__}-{round}", lines)
        self.rows += [(player, round) for player in players]

    def check(self, cluster):
        expected = {}
        for player in self.players:
            expected |= self.replies(f"{{{player}}}", [str(round) for owner, round in self.rows if owner == player])
        for line, reply in zip(expected, run(cluster, *expected), strict=True):
            expect_equal(reply, expected[line], line)


class RedisKeys(RedisFeature):
    YEAR_2200_MS = "7258118400000"

    def commands(self, tag, round):
        return [
            f"INCR {tag}:visits",
            f"PEXPIREAT {tag}:visits {self.YEAR_2200_MS}",
            f"HINCRBY {tag}:bag coins 2",
            f"RPUSH {tag}:queue {round}",
            f"SADD {tag}:seen {round}",
        ]

    def replies(self, tag, rounds):
        return {
            f"GET {tag}:visits": str(len(rounds)) if rounds else None,
            f"PEXPIRETIME {tag}:visits": self.YEAR_2200_MS if rounds else "-2",
            f"HGETALL {tag}:bag": ["coins", str(2 * len(rounds))] if rounds else [],
            f"LRANGE {tag}:queue 0 -1": rounds,
            f"SORT_RO {tag}:seen": rounds,
        }


class RedisStreams(RedisFeature):
    """A consumer of a group reads each entry, and acknowledges the one before it."""

    players = ("bob", FORGOTTEN)

    def define(self, cluster):
        run(cluster, *(f"XGROUP CREATE {{{player}}}:log readers 0 MKSTREAM" for player in self.players))

    def commands(self, tag, round):
        return [
            f"XADD {tag}:log {round}-1 round {round}",
            f"XREADGROUP GROUP readers reader STREAMS {tag}:log >",
            f"XACK {tag}:log readers {max(round - 1, 0)}-{min(round, 1)}",
        ]

    def replies(self, tag, rounds):
        if not rounds:
            return {f"EXISTS {tag}:log": "0"}
        return {
            f"XRANGE {tag}:log - +": [[f"{round}-1", ["round", round]] for round in rounds],
            f"XPENDING {tag}:log readers": ["1", f"{rounds[-1]}-1", f"{rounds[-1]}-1", [["reader", "1"]]],
        }


class RedisLargeCollections(RedisFeature):
    players = ("ann", FORGOTTEN)

    def define(self, cluster):
        # A collection becomes large when it is written while its row holds 8 MiB, and then stays so.
        for player in self.players:
            padding = [f"{{{player}}}:padding{number}" for number in range(9)]
            for key in padding:
                run(cluster, f"SETRANGE {key} 1000000 x")
            run(cluster, f"ZADD {{{player}}}:ranking -2 first")
            run(cluster, f"ZADD {{{player}}}:ranking -1 second")
            run(cluster, f"DEL {' '.join(padding)}")

    def commands(self, tag, round):
        return [f"ZADD {tag}:ranking {round} member{round}"]

    def replies(self, tag, rounds):
        members = ["first", "second", *(f"member{round}" for round in rounds)] if rounds else []
        return {f"ZRANGE {tag}:ranking 0 -1": members, f"ZCARD {tag}:ranking": str(len(members))}

    def check(self, cluster):
        super().check(cluster)
        # The elements of a large collection are missing from this table.
        expect_rows(cluster.second_game, "SELECT player_id FROM state WHERE qualifier LIKE '%member%'", [])
