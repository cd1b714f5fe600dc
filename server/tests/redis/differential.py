"""Sends the same generated commands to Galoo and to a real Redis, and compares the raw replies.

Usage: differential.py ADDRESS[,ADDRESS...] [--seed N] [--count N] [--first-round N]

The test deletes all keys at ADDRESS. With `redis` as the address it compares two real servers, which checks the test.

Each round starts without keys, uses two connections to different nodes in RESP2 or RESP3, and ends by comparing all
data. Types, values and error texts must be equal. Only these are normalized: the order of sets, hash fields and keys,
the time that passes between the two servers' replies, scan cursors, the choice of random elements, two spellings of one
score, invalid UTF-8 that an error quotes, the text after the code of an error that stops a script, the bytes of a
HyperLogLog, and the parts of stream replies that describe Redis's memory or are newer than 7.2. The test reduces a
failing round and prints its commands.
"""

import argparse
import contextlib
import itertools
import math
import random
import sys
import time
from collections.abc import Callable

from operations import ALL_KEYS, DATABASES, LEX, SKETCHES, WRAPPER, Command, Generator, Step
from resp import Connection, Reply, real_redis

ROUND_COMMANDS = 250
FAILURES_MAX = 3
REDUCE_SECONDS_MAX = 30
SCAN_CALLS_MAX = 10_000
# Less than half the distance between two generated expiry times.
CLOCK_SLACK_SECONDS = 400

UNORDERED = {b"SMEMBERS", b"SINTER", b"SUNION", b"SDIFF", b"KEYS", b"HKEYS", b"HVALS"}
UNITS_PER_SECOND = {b"TTL": 1, b"EXPIRETIME": 1, b"PTTL": 1000, b"PEXPIRETIME": 1000}
CURSOR_POSITIONS = {b"SCAN": 1, b"HSCAN": 2, b"SSCAN": 2, b"ZSCAN": 2}
READ_ALL = {
    b"string": (b"GET",),
    b"hash": (b"HGETALL",),
    b"list": (b"LRANGE", b"0", b"-1"),
    b"set": (b"SMEMBERS",),
    b"zset": (b"ZRANGE", b"0", b"-1", b"WITHSCORES"),
    b"stream": (b"XRANGE", b"-", b"+"),
}
# Fields of `XINFO`.
TIME_FIELDS = {b"idle", b"inactive", b"seen-time", b"active-time"}
MEMORY_FIELDS = {b"radix-tree-keys", b"radix-tree-nodes"}
NEWER_FIELDS = (b"idmp-", b"pids-", b"iids-", b"nacked-")
SAMPLED_TYPES = {b"SPOP": b"set", b"SRANDMEMBER": b"set", b"HRANDFIELD": b"hash", b"ZRANDMEMBER": b"zset"}


class Difference(Exception):
    """The servers replied differently to a command."""

    def __init__(self, command: Command, ours: object, theirs: object) -> None:
        ours, theirs = repr(ours), repr(theirs)
        # Long replies are shown from just before their first difference.
        start = max(0, next((i for i, (a, b) in enumerate(zip(ours, theirs, strict=False)) if a != b), 0) - 200)
        super().__init__(f"{show(command)}\n    galoo: {ours[start:]:.600}\n    redis: {theirs[start:]:.600}")
        self.name = command[0].upper()
        self.steps_played = 0


def show(command: Command) -> str:
    return " ".join(repr(word)[1:] if not word.isalnum() else word.decode() for word in command)[:400]


def pairs(elements: list) -> list:
    return list(zip(elements[::2], elements[1::2], strict=True))


def leaves(reply: Reply) -> list[Reply]:
    return [leaf for element in reply.value for leaf in leaves(element)] if isinstance(reply.value, list) else [reply]


def shape(reply: Reply) -> object:
    """Returns a reply without the contents of its strings and numbers."""
    if isinstance(reply.value, list):
        return reply.kind, [shape(element) for element in reply.value]
    return reply if reply.kind == "-" or reply.value is None else reply.kind


def as_number(leaf: Reply) -> Reply:
    with contextlib.suppress(ValueError, TypeError):
        return Reply(leaf.kind, float(leaf.value))
    return leaf


def is_same_score(ours: Reply, theirs: Reply) -> bool:
    """Redis keeps the sign of zero only in large sorted sets, and prints a few scores with needless digits."""
    is_number = ours != theirs and as_number(ours) == as_number(theirs)
    return ours == theirs or (is_number and (b"-0" in (ours.value, theirs.value) or len(theirs.value) > 16))


def is_same_time(ours: Reply, theirs: Reply) -> bool:
    """Compares milliseconds, where -1 means never."""
    if (ours.kind, theirs.kind) != (":", ":"):
        return False
    times = int(ours.value), int(theirs.value)
    return times == (-1, -1) or (min(times) >= 0 and max(times) - min(times) < CLOCK_SLACK_SECONDS * 1000)


def is_same_list(ours: Reply, theirs: Reply, is_same_element: Callable[[Reply, Reply], bool]) -> bool:
    if ours.kind != theirs.kind or not isinstance(ours.value, list) or not isinstance(theirs.value, list):
        return ours == theirs
    return len(ours.value) == len(theirs.value) and all(map(is_same_element, ours.value, theirs.value, strict=True))


def is_same_delivery(ours: Reply, theirs: Reply) -> bool:
    """Compares pending entries, whose last but one element is a time."""
    if shape(ours) != shape(theirs):
        return False
    (*our_names, our_time, our_count), (*their_names, their_time, their_count) = ours.value, theirs.value
    return (our_names, our_count) == (their_names, their_count) and is_same_time(our_time, their_time)


def is_same_info(ours: Reply, theirs: Reply) -> bool:
    """Compares the descriptions of a stream, a group or a consumer."""
    if ours.kind != theirs.kind:
        return False
    our_fields, their_fields = (
        [(name, value) for name, value in pairs(reply.value) if not name.value.startswith(NEWER_FIELDS)]
        for reply in (ours, theirs)
    )
    if [name for name, _ in our_fields] != [name for name, _ in their_fields]:
        return False

    def is_same_field(name: bytes, ours: Reply, theirs: Reply) -> bool:
        if name in TIME_FIELDS:
            return is_same_time(ours, theirs)
        if name in (b"groups", b"consumers", b"pending"):
            return is_same_list(ours, theirs, is_same_delivery if name == b"pending" else is_same_info)
        return ours.kind == theirs.kind if name in MEMORY_FIELDS else ours == theirs

    return all(is_same_field(name.value, a, b) for (name, a), (_, b) in zip(our_fields, their_fields, strict=True))


def is_same_error(name: bytes, ours: bytes, theirs: bytes) -> bool:
    if name.startswith(b"EVAL") and b"user_script" in theirs:
        return ours.split()[:1] == theirs.split()[:1]
    # Since 7.4, `XREAD` accepts `+` as an id.
    ours, theirs = (text.replace(b"an ID, '+', or", b"an ID or") for text in (ours, theirs))
    return ours.decode(errors="replace") == theirs.decode(errors="replace")


def is_same(command: Command, ours: Reply, theirs: Reply) -> bool:
    command = command[len(WRAPPER) :] if command[: len(WRAPPER)] == WRAPPER else command
    name = command[0].upper()
    if ours.kind != theirs.kind or ours == theirs:
        return ours == theirs
    if ours.kind == "-":
        return is_same_error(name, ours.value, theirs.value)
    if name == b"XPENDING" and len(command) > 3:
        return is_same_list(ours, theirs, is_same_delivery)
    if name == b"XINFO":
        is_stream = command[1].upper() == b"STREAM"
        return is_same_info(ours, theirs) if is_stream else is_same_list(ours, theirs, is_same_info)
    if name.startswith((b"Z", b"BZ")):
        return shape(ours) == shape(theirs) and all(map(is_same_score, leaves(ours), leaves(theirs), strict=True))
    if isinstance(ours.value, list) and isinstance(theirs.value, list):
        if name in UNORDERED:
            return sorted(ours.value) == sorted(theirs.value)
        return name == b"HGETALL" and sorted(pairs(ours.value)) == sorted(pairs(theirs.value))
    if name in UNITS_PER_SECOND and ours.kind == ":":
        times = int(ours.value), int(theirs.value)
        return min(times) > 0 and max(times) - min(times) < CLOCK_SLACK_SECONDS * UNITS_PER_SECOND[name]
    return False


def scan(connection: Connection, command: Command) -> object:
    """Follows a scan to its end, and returns the distinct elements, or the error."""
    name = command[0].upper()
    words, at, found = list(command), CURSOR_POSITIONS[name], set()
    for _ in range(SCAN_CALLS_MAX):
        reply = connection.call(*words)
        if reply.kind == "-":
            return reply
        cursor, page = reply.value
        assert (reply.kind, cursor.kind, page.kind) == ("*", "$", "*") and int(cursor.value) < 2**64, reply
        is_paired = name == b"ZSCAN" or (name == b"HSCAN" and words[-1].upper() != b"NOVALUES")
        elements = pairs(page.value) if is_paired else page.value
        # The digits of a score in this reply depend on how Redis stores the sorted set.
        found.update([(m, s.kind, float(s.value)) for m, s in elements] if name == b"ZSCAN" else elements)
        if cursor.value == b"0":
            # The elements that follow an arbitrary cursor are not specified.
            return sorted(found) if command[at] == b"0" else "a page"
        words[at] = cursor.value
    return "a scan without an end"


class Pair:
    """One connection to each server."""

    def __init__(self, stack: contextlib.ExitStack, ours: str, theirs: str, protocol: int) -> None:
        self.ours, self.theirs = (stack.enter_context(contextlib.closing(Connection(at))) for at in (ours, theirs))
        self.queued: list[Command] = []
        self.is_in_transaction = False
        for connection in (self.ours, self.theirs):
            assert connection.call(b"HELLO", b"%d" % protocol).kind == ("%" if protocol == 3 else "*")

    def run(self, commands: list[Command]) -> None:
        name = commands[0][0].upper()
        if name in CURSOR_POSITIONS or name in SAMPLED_TYPES:
            # Only the reduction of a failure can move such a command into a transaction.
            if not self.is_in_transaction:
                (self.scan if name in CURSOR_POSITIONS else self.sample)(commands[0])
            return
        for replies in zip(commands, self.ours.pipeline(commands), self.theirs.pipeline(commands), strict=True):
            self.compare(*replies)

    def compare(self, command: Command, ours: Reply, theirs: Reply) -> None:
        name = command[0].upper()
        if name == b"EXEC" and isinstance(theirs.value, list) and isinstance(ours.value, list):
            if (ours.kind, len(ours.value)) != (theirs.kind, len(theirs.value)):
                raise Difference(command, ours, theirs)
            for replies in zip(self.queued, ours.value, theirs.value, strict=True):
                if not is_same(*replies):
                    raise Difference(*replies)
        elif not is_same(command, ours, theirs):
            raise Difference(command, ours, theirs)
        if theirs == ("+", b"QUEUED"):
            self.queued.append(command)
        elif name in (b"EXEC", b"DISCARD"):
            self.queued, self.is_in_transaction = [], False
        elif name == b"MULTI":
            self.is_in_transaction = True

    def scan(self, command: Command) -> None:
        ours, theirs = scan(self.ours, command), scan(self.theirs, command)
        if ours != theirs:
            raise Difference(command, ours, theirs)

    def sample(self, command: Command) -> None:
        """Requires a reply of the same shape whose elements exist, and are distinct unless the count is negative."""
        name, key = command[0].upper(), command[1] if command[1:] else b""
        read, *arguments = READ_ALL[SAMPLED_TYPES[name]]
        stored = leaves(self.theirs.call(read, key, *arguments))
        ours, theirs = self.ours.call(*command), self.theirs.call(*command)
        if shape(ours) != shape(theirs):
            raise Difference(command, ours, theirs)
        if theirs.kind == "-" or theirs.value in (None, []):
            return
        chosen = leaves(ours)
        if name == b"ZRANDMEMBER" and len(command) == 4:
            for side in (chosen, stored):
                side[1::2] = map(as_number, side[1::2])
        if len(command) == 4:
            chosen, stored = pairs(chosen), pairs(stored)
        elif SAMPLED_TYPES[name] != b"set":
            stored = stored[::2]
        may_repeat = len(command) > 2 and command[2].startswith(b"-")
        if not set(chosen) <= set(stored) or not (may_repeat or len(set(chosen)) == len(chosen)):
            raise Difference(command, ours, f"a sample of {stored}")
        if name == b"SPOP":
            self.theirs.call(b"SADD", key, *(member.value for member in leaves(theirs)))
            self.theirs.call(b"SREM", key, *(member.value for member in chosen))

    def compare_data(self) -> None:
        for database in DATABASES:
            self.run([(b"SELECT", database)])
            commands: list[Command] = [(b"KEYS", b"*")]
            for key in (key.value for key in self.theirs.call(b"KEYS", b"*").value):
                kind = self.theirs.call(b"TYPE", key).value
                read, *arguments = (b"PFCOUNT",) if key in SKETCHES else READ_ALL[kind]
                commands += [(b"TYPE", key), (b"PTTL", key), (read, key, *arguments)]
                if kind == b"stream":
                    commands.append((b"XINFO", b"STREAM", key, b"FULL", b"COUNT", b"0"))
            self.run(commands)


def play(addresses: list[str], reference: str, protocol: int, steps: list[Step]) -> Difference | None:
    """Runs a round from empty databases, and returns its first difference."""
    with contextlib.ExitStack() as stack:
        *clients, observer = (Pair(stack, addresses[i % len(addresses)], reference, protocol) for i in range(3))
        for connection, database in itertools.product((observer.ours, observer.theirs), DATABASES):
            assert connection.call(b"SELECT", database) == ("+", b"OK")
            keys = [key.value for key in connection.call(b"KEYS", b"*").value]
            assert connection.call(b"DEL", LEX, *ALL_KEYS, *keys).kind == ":"
        played = 0
        try:
            for step in steps:
                played += 1
                clients[step.connection].run(step.commands)
            observer.compare_data()
        except Difference as difference:
            difference.steps_played = played
            return difference
    return None


def reduce(steps: list[Step], difference: Difference, replay) -> tuple[list[Step], Difference]:
    """Removes ever smaller runs of commands, as long as the same kind of command still differs."""

    def regroup(commands: list[tuple[int, Command]]) -> list[Step]:
        groups: dict[int, list[Command]] = {}
        for step, command in commands:
            groups.setdefault(step, []).append(command)
        return [Step(steps[step].connection, group) for step, group in groups.items()]

    commands = [(i, command) for i, step in enumerate(steps) for command in step.commands]
    deadline, size = time.monotonic() + REDUCE_SECONDS_MAX, len(commands) // 2
    while size:
        end = len(commands)
        while end > 0 and time.monotonic() < deadline:
            start = max(0, end - size)
            rest = commands[:start] + commands[end:]
            if (found := replay(regroup(rest))) and found.name == difference.name:
                commands, difference = rest, found
            end = start
        size //= 2
    return regroup(commands), difference


def start_redis(stack: contextlib.ExitStack) -> str:
    """Starts a real Redis that notices a timeout within 20 ms, and sorts text by its bytes."""
    address = stack.enter_context(real_redis())
    with contextlib.closing(Connection(address)) as connection:
        assert connection.call(b"CONFIG", b"SET", b"hz", b"50", b"locale-collate", b"C") == ("+", b"OK")
    return address


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("addresses")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--count", type=int, default=3000, help="the number of commands")
    parser.add_argument("--first-round", type=int, default=0)
    options = parser.parse_args()
    print(f"seed {options.seed}", flush=True)

    failures = 0
    with contextlib.ExitStack() as stack:
        reference = start_redis(stack)
        is_self_test = options.addresses == "redis"
        addresses = [start_redis(stack)] if is_self_test else options.addresses.split(",")
        for number in range(options.first_round, options.first_round + math.ceil(options.count / ROUND_COMMANDS)):
            rng = random.Random(f"{options.seed}/{number}")
            protocol, nodes = 2 + number % 2, rng.sample(addresses, len(addresses))
            steps = Generator(rng, number).steps(ROUND_COMMANDS)

            def replay(steps: list[Step], nodes=nodes, protocol=protocol) -> Difference | None:
                return play(nodes, reference, protocol, steps)

            if difference := replay(steps):
                steps, difference = reduce(steps[: difference.steps_played], difference, replay)
                print(f"round {number} of seed {options.seed}, RESP{protocol}:")
                for step in steps[-30:]:
                    print(f"  connection {step.connection}: " + "; ".join(map(show, step.commands)))
                print(f"  differs at {difference}", flush=True)
                failures += 1
                if failures == FAILURES_MAX:
                    break
    print(f"{failures} rounds differ" if failures else f"{options.count} commands, no difference")
    return int(failures > 0)


if __name__ == "__main__":
    sys.exit(main())
