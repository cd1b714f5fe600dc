"""Clients on all nodes count, queue and transfer while leaders are killed and shards split.

Usage: faults.py GALOO REDIS_ADDRESSES GRPC_ADDRESSES [--rounds N] [--seed N]

No acknowledged write may be lost, and no write may apply twice. A client never repeats a command, so one that failed
may have applied once or not at all. A `SCAN` runs across each split, and all data must survive a restart of all nodes.

The caller owns the nodes. The script prints `kill INDEX...` or `start INDEX...`, and waits for a line on its input.
"""

import argparse
import collections
import json
import random
import subprocess
import sys
import threading
import time

from resp import WAIT_SECONDS_MAX, Connection, Reply, expect_equal, wait_until

CLIENTS = 12
ACCOUNTS = [b"account:%d" % i for i in range(8)]
BALANCE = 1000
SCANNED_KEYS = [b"scanned:%d" % i for i in range(200)]
# The number of operations that each client completes between two faults.
PROGRESS = 4
EXIT_UNAVAILABLE = 4


class Failed(Exception):
    """The server replied with an error."""


def plain(reply: Reply):
    if reply.kind == "-":
        raise Failed(reply.value.decode())
    if isinstance(reply.value, list):
        return [plain(element) for element in reply.value]
    return int(reply.value) if reply.kind == ":" else reply.value


def run(connection: Connection, *commands: tuple[bytes, ...]) -> list:
    return [plain(reply) for reply in connection.pipeline(commands)]


class Client(threading.Thread):
    """Runs operations with unique ids, and moves to the next node after a failure."""

    def __init__(self, number: int, seed: int, addresses: list[str], stop: threading.Event) -> None:
        super().__init__(daemon=True)
        self.number, self.addresses, self.stop = number, addresses, stop
        self.rng = random.Random(f"{seed}/{number}")
        self.completed = 0
        # By operation, the result of each acknowledged id, and the ids whose outcome is unknown.
        self.acknowledged: dict[str, dict[bytes, object]] = collections.defaultdict(dict)
        self.unknown: dict[str, set[bytes]] = collections.defaultdict(set)
        self.errors: collections.Counter[str] = collections.Counter()

    def run(self) -> None:
        operations = [self.count, self.push, self.move, self.transfer]
        connection, node, serial = None, self.number, 0
        while not self.stop.is_set():
            serial += 1
            operation, name = self.rng.choice(operations), b"%d-%d" % (self.number, serial)
            try:
                connection = connection or Connection(self.addresses[node % len(self.addresses)])
                self.unknown[operation.__name__].add(name)
                if (result := operation(connection, name)) is not None:
                    self.acknowledged[operation.__name__][name] = result
                self.unknown[operation.__name__].remove(name)
                self.completed += 1
            except (OSError, Failed) as error:
                self.errors[str(error) if isinstance(error, Failed) else type(error).__name__] += 1
                if connection:
                    connection.close()
                connection, node = None, node + 1
                time.sleep(0.02)
            else:
                # Clients return to a restarted node.
                if self.rng.random() < 0.1:
                    connection.close()
                    connection, node = None, self.number

    def count(self, connection: Connection, name: bytes) -> int:
        return run(connection, (b"INCR", b"counter"))[0]

    def push(self, connection: Connection, name: bytes) -> int:
        return run(connection, (b"RPUSH", b"queue", name))[0]

    def move(self, connection: Connection, name: bytes) -> bytes | None:
        return run(connection, (b"LMOVE", b"queue", b"done", b"LEFT", b"RIGHT"))[0]

    def transfer(self, connection: Connection, name: bytes) -> list | None:
        source, target = self.rng.sample(ACCOUNTS, 2)
        amount = self.rng.randint(1, 50)
        _, balances = run(connection, (b"WATCH", source, target), (b"MGET", source, target))
        writes = [
            (b"MSET", source, b"%d" % (int(balances[0]) - amount), target, b"%d" % (int(balances[1]) + amount)),
            (b"RPUSH", b"ledger", b"%s %s %s %d" % (name, source, target, amount)),
            (b"ZINCRBY", b"spent", b"%d" % amount, source),
        ]
        return run(connection, (b"MULTI",), *writes, (b"EXEC",))[-1]


def read_state(address: str) -> list:
    lists = [(b"LRANGE", key, b"0", b"-1") for key in (b"done", b"queue", b"ledger")]
    rest = [(b"GET", b"counter"), (b"MGET", *ACCOUNTS), (b"ZRANGE", b"spent", b"0", b"-1", b"WITHSCORES")]
    return run(Connection(address), (b"MULTI",), *lists, *rest, (b"EXEC",))[-1]


def check(state: list, clients: list[Client]) -> None:
    done, queue, ledger, counter, balances, spent = state

    def outcomes(operation: str) -> tuple[dict, set[bytes]]:
        acknowledged = {name: result for c in clients for name, result in c.acknowledged[operation].items()}
        assert acknowledged, f"no {operation} succeeded"
        return acknowledged, {name for client in clients for name in client.unknown[operation]}

    def check_applied_once(operation: str, applied: list[bytes]) -> None:
        acknowledged, unknown = outcomes(operation)
        expect_equal(len(set(applied)), len(applied), f"distinct ids of {operation}")
        expect_equal(set(acknowledged) - set(applied), set(), f"lost ids of {operation}")
        expect_equal(set(applied) - set(acknowledged) - unknown, set(), f"refused but applied ids of {operation}")

    counts, unknown = outcomes("count")
    expect_equal(len(set(counts.values())), len(counts), "distinct results of INCR")
    assert max(counts.values()) <= int(counter) <= len(counts) + len(unknown), (counter, len(counts), len(unknown))

    check_applied_once("push", done + queue)
    for client in clients:
        pushed = client.acknowledged["push"]
        expect_equal([name for name in done + queue if name in pushed], list(pushed), "the order of a client's pushes")
    moves, unknown = outcomes("move")
    assert len(set(moves.values()) & set(done)) == len(moves) >= len(done) - len(unknown), (moves, done, unknown)

    entries = [entry.split() for entry in ledger]
    check_applied_once("transfer", [name for name, *_ in entries])
    expected, sent = dict.fromkeys(ACCOUNTS, BALANCE), collections.Counter()
    for _, source, target, amount in entries:
        expected[source] -= int(amount)
        expected[target] += int(amount)
        sent[source] += int(amount)
    expect_equal([int(balance) for balance in balances], list(expected.values()), "the balances")
    expect_equal(dict(zip(spent[::2], map(int, spent[1::2]), strict=True)), dict(sent), "the sorted set")


def request(action: str, *nodes: int) -> None:
    print(action, *nodes, flush=True)
    assert sys.stdin.readline(), f"the caller did not {action} the nodes"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    for name in ("galoo", "redis", "grpc"):
        parser.add_argument(name)
    parser.add_argument("--rounds", type=int, default=1)
    parser.add_argument("--seed", type=int, default=1)
    options = parser.parse_args()
    addresses, grpc, rng = options.redis.split(","), options.grpc.split(","), random.Random(options.seed)

    def cli(*words: str):
        deadline = time.monotonic() + WAIT_SECONDS_MAX
        while True:
            command = [options.galoo, *words, "--addr", options.grpc, "--json"]
            done = subprocess.run(command, capture_output=True, text=True, timeout=WAIT_SECONDS_MAX)
            if done.returncode != EXIT_UNAVAILABLE or time.monotonic() > deadline:
                assert done.returncode == 0, f"{words}: {done.stdout}{done.stderr}"
                return json.loads(done.stdout or "null")
            time.sleep(0.1)

    def shards() -> list[dict]:
        return [shard for shard in cli("shard", "list") if shard["game"] == "redis"]

    def wait_for_progress() -> None:
        for client, goal in [(client, client.completed + PROGRESS) for client in clients]:
            wait_until(lambda c=client, goal=goal: c.completed >= goal or not c.is_alive(), "progress")
            assert client.is_alive(), "a client failed"

    def scan(node: int, cursor: bytes, found: list[bytes]) -> bytes:
        cursor, keys = run(Connection(addresses[node]), (b"SCAN", cursor, b"MATCH", b"scanned:*", b"COUNT", b"10"))[0]
        found += keys
        return cursor

    run(Connection(addresses[0]), *((b"SET", key, b"%d" % BALANCE) for key in ACCOUNTS + SCANNED_KEYS))
    nodes = {member["id"]: grpc.index(member["grpc"]) for member in cli("node", "list")}
    stop = threading.Event()
    clients = [Client(number, options.seed, addresses, stop) for number in range(CLIENTS)]
    for client in clients:
        client.start()

    for _ in range(options.rounds):
        wait_for_progress()
        before, found = shards(), []
        shard = max(before, key=lambda shard: (int(shard["end"], 16) - int(shard["start"], 16) - 1) % 2**64)
        victim = nodes.get(shard["leader"], 0)
        cursor = scan(victim, b"0", found)
        assert cursor != b"0", "the scan ended before the split"
        cli("shard", "split", f"s{shard['shard']}", "--detach")
        request("kill", victim)
        wait_for_progress()
        request("start", victim)
        wait_until(lambda before=before: len(shards()) > len(before), "the split")
        while cursor != b"0":
            cursor = scan(rng.randrange(len(addresses)), cursor, found)
        expect_equal(sorted(set(found)), sorted(SCANNED_KEYS), "the keys of a scan across a split")

    wait_for_progress()
    stop.set()
    for client in clients:
        client.join()
    state = read_state(addresses[0])
    check(state, clients)

    run(Connection(addresses[1]), (b"SET", b"lease", b"x", b"EXAT", b"4102444800"))
    request("kill", *range(len(addresses)))
    request("start", *range(len(addresses)))
    # A transaction whose outcome was unknown may commit late, so the state is checked again and not compared.
    check(read_state(addresses[-1]), clients)
    expect_equal(run(Connection(addresses[0]), (b"EXPIRETIME", b"lease")), [4_102_444_800], "an expiry time")

    errors = sum((client.errors for client in clients), collections.Counter())
    print(
        f"seed {options.seed}: {sum(c.completed for c in clients)} operations, errors {dict(errors)}", file=sys.stderr
    )


if __name__ == "__main__":
    main()
