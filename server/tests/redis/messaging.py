"""Pub/sub, blocking commands and the connection commands on three nodes.

Usage: messaging.py GALOO SCENARIO, where the scenario is `commands` or `faults`.
"""

import contextlib
import signal
import sys
import time

from resp import Connection, Reply, encode

from galoo_nodes import Cluster, expect, expect_equal, wait_until

MEBIBYTE = "x" * (1 << 20)


def plain(reply: Reply):
    if isinstance(reply.value, list):
        return [plain(element) for element in reply.value]
    if reply.kind == ":":
        return int(reply.value)
    return None if reply.value is None else ("-" if reply.kind == "-" else "") + reply.value.decode()


class Client(Connection):
    """Sends commands as lines of words. Returns errors with a leading `-`, and RESP3 pushes as tuples."""

    def send(self, *lines):
        self.socket.sendall(b"".join(encode(line.encode().split()) for line in lines))

    def receive(self):
        reply = self.read()
        return tuple(plain(self.read()) for _ in range(int(reply.value))) if reply.kind == ">" else plain(reply)

    def run(self, line):
        self.send(line)
        return self.receive()

    def check(self, line, *expected):
        self.send(line)
        self.expect(*expected, subject=line[:80])

    def expect(self, *expected, subject="the next replies"):
        expect_equal([self.receive() for _ in expected], list(expected), subject)

    def info(self, section):
        return dict(line.split(":", 1) for line in self.run(f"INFO {section}").splitlines() if ":" in line)

    def await_blocked(self, count):
        wait_until(lambda: self.info("clients")["blocked_clients"] == str(count), f"{count} blocked clients")

    def await_end(self):
        """Discards the remaining input, and fails with a timeout if the connection stays open."""
        with contextlib.suppress(ConnectionResetError):
            self.input.read()


def messages_reach_every_node_in_order(connect):
    publisher, channels, patterns, shards = connect(0), connect(1), connect(2), connect(0)
    channels.check("SUBSCRIBE news sport", ["subscribe", "news", 1], ["subscribe", "sport", 2])
    patterns.run("HELLO 3")
    patterns.check("PSUBSCRIBE n*", ("psubscribe", "n*", 1))
    shards.check("SSUBSCRIBE news", ["ssubscribe", "news", 1])
    expect_equal(sorted(publisher.run("PUBSUB CHANNELS")), ["news", "sport"], "the channels")
    publisher.check("PUBSUB CHANNELS s*", ["sport"])
    publisher.check("PUBSUB NUMSUB news other", ["news", 1, "other", 0])
    publisher.check("PUBSUB NUMPAT", 1)
    patterns.check("PUBSUB SHARDNUMSUB news", ["news", 1])

    publisher.send(*[f"PUBLISH news {number}" for number in range(500)])
    publisher.expect(*[2] * 500)
    channels.expect(*[["message", "news", str(number)] for number in range(500)])
    patterns.expect(*[("pmessage", "n*", "news", str(number)) for number in range(500)])
    patterns.check("SPUBLISH news sharded", 1)
    shards.expect(["smessage", "news", "sharded"])

    channels.check("PING", ["pong", ""])
    patterns.check("PING", "PONG")
    expect(channels.run("GET a").startswith("-ERR Can't execute 'get'"), "a RESP2 subscriber reads a key")
    channels.check("UNSUBSCRIBE news", ["unsubscribe", "news", 1])
    publisher.check("PUBSUB NUMSUB news", ["news", 0])
    channels.check("UNSUBSCRIBE", ["unsubscribe", "sport", 0])
    channels.check("UNSUBSCRIBE", ["unsubscribe", None, 0])
    channels.check("GET a", None)
    shards.check("RESET", "RESET")
    shards.check("SPUBLISH news unheard", 0)
    patterns.close()
    wait_until(lambda: publisher.run("PUBSUB NUMPAT") == 0, "the pattern of a closed connection to end")


def a_confirmed_subscription_misses_nothing(connect):
    subscriber, publishers = connect(0), [connect(1), connect(2)]
    for number in range(100):
        subscriber.check(f"SUBSCRIBE match:{number}", ["subscribe", f"match:{number}", number + 1])
        publishers[number % 2].check(f"PUBLISH match:{number} start", 1)
        subscriber.expect(["message", f"match:{number}", "start"])


def only_committed_transactions_publish(connect):
    writer, subscriber = connect(0), connect(1)
    subscriber.check("SUBSCRIBE changes", ["subscribe", "changes", 1])
    writer.send("WATCH score", "SET score 1", "MULTI", "PUBLISH changes aborted", "EXEC")
    writer.expect("OK", "OK", "OK", "QUEUED", None)
    writer.send("MULTI", "INCR score", "PUBLISH changes committed", "EXEC")
    writer.expect("OK", "QUEUED", "QUEUED", [2, 1])
    subscriber.expect(["message", "changes", "committed"])


def a_slow_subscriber_is_disconnected_alone(connect):
    publisher, slow, fast = connect(0), connect(0), connect(1)
    slow.check("SUBSCRIBE large", ["subscribe", "large", 1])
    fast.check("SUBSCRIBE large", ["subscribe", "large", 1])
    # The limit is 32 MiB, and the socket buffers hold a few more.
    for _ in range(100):
        receivers = publisher.run(f"PUBLISH large {MEBIBYTE}")
        fast.expect(["message", "large", MEBIBYTE])
        if receivers == 1:
            break
    expect_equal(receivers, 1, "the remaining subscribers")
    slow.await_end()
    expect_equal(publisher.info("stats")["client_output_buffer_limit_disconnections"], "1", "disconnections")


def waiters_are_served_in_order(connect):
    observer, producer, workers = connect(0), connect(1), [connect(0) for _ in range(4)]
    for count, worker in enumerate(workers, 1):
        # The reply before a blocked command arrives, and the command after it waits.
        worker.send("ECHO before", "BLPOP other jobs 0", "ECHO after")
        worker.expect("before")
        observer.await_blocked(count)
    workers.pop(1).close()
    observer.await_blocked(3)
    producer.check("RPUSH jobs a b c d", 4)
    for worker, job in zip(workers, "abc", strict=True):
        worker.expect(["jobs", job], "after")
    producer.check("LRANGE jobs 0 -1", ["d"])

    began = time.monotonic()
    observer.check("BLPOP other 0.1", None)
    expect(time.monotonic() - began >= 0.1, "the timeout came early")
    observer.send("MULTI", "BLPOP other 0", "EXEC")
    observer.expect("OK", "QUEUED", [None])


def a_push_wakes_a_waiter_without_the_poll(connect):
    observer, worker, producers = connect(0), connect(0), [connect(0), connect(1), connect(2)]
    for producer in producers:
        delays = []
        for _ in range(5):
            worker.send("BZPOPMIN ranked 0")
            observer.await_blocked(1)
            producer.check("ZADD ranked 1 ann", 1)
            pushed = time.monotonic()
            worker.expect(["ranked", "ann", "1"])
            delays.append(time.monotonic() - pushed)
        # The poll comes a second after the wait began.
        expect(sorted(delays)[2] < 0.3, f"the wake-ups took {delays} seconds")


def an_entry_wakes_all_readers_and_one_consumer_per_group(connect):
    observer, producer = connect(0), connect(1)
    producer.check("XGROUP CREATE log first $ MKSTREAM", "OK")
    producer.check("XGROUP CREATE log second $", "OK")
    lines = ["XREAD BLOCK 0 STREAMS log $"] * 2
    lines += [f"XREADGROUP GROUP {member} BLOCK 0 STREAMS log >" for member in ["first a", "second a", "first b"]]
    readers = [connect(0) for _ in lines]
    for count, (reader, line) in enumerate(zip(readers, lines, strict=True), 1):
        reader.send(line)
        observer.await_blocked(count)
    producer.check("XADD log 1 level 3", "1-0")
    for reader in readers[:4]:
        reader.expect([["log", [["1-0", ["level", "3"]]]]])
    producer.check("DEL log", 1)
    expect(readers[4].receive().startswith(("-NOGROUP", "-UNBLOCKED")), "the consumer of a deleted stream")


def connections_can_be_listed_unblocked_and_killed(connect):
    operator, worker = connect(0), connect(0)
    worker.check("CLIENT SETNAME mailer", "OK")
    number = worker.run("CLIENT ID")
    for reason, reply in [("", None), ("ERROR", "-UNBLOCKED client unblocked via CLIENT UNBLOCK")]:
        worker.send("BLPOP mail 0")
        operator.await_blocked(1)
        fields = dict(field.split("=", 1) for field in operator.run(f"CLIENT LIST ID {number}").split())
        expect_equal([fields[name] for name in ["name", "flags", "cmd"]], ["mailer", "b", "blpop"], "the worker")
        operator.check(f"CLIENT UNBLOCK {number} {reason}", 1)
        worker.expect(reply)
    operator.check(f"CLIENT UNBLOCK {number}", 0)
    operator.check(f"CLIENT KILL ID {number}", 1)
    worker.await_end()
    expect(operator.info("commandstats")["cmdstat_blpop"].startswith("calls="), "the command statistics")
    expect(int(operator.info("errorstats")["errorstat_UNBLOCKED"].removeprefix("count=")) > 0, "the error statistics")
    memory = operator.info("memory")
    expect(int(memory["used_memory"]) > 0 and memory["maxmemory_policy"] == "noeviction", repr(memory))


def each_connection_has_its_database(connect):
    client, other = connect(0), connect(1)
    client.send("MULTI", "SET key zero", "SELECT 1", "SET key one", "SELECT 16", "EXEC", "GET key")
    client.expect("OK", *["QUEUED"] * 4, ["OK", "OK", "OK", "-ERR DB index is out of range"], "one")
    for database, result in [(0, [None]), (1, None)]:
        client.send("SELECT 1", "WATCH key", "SELECT 2")
        client.expect("OK", "OK", "OK")
        other.send(f"SELECT {database}", "APPEND key s")
        other.expect("OK", 5 - database)
        client.send("MULTI", "GET key", "EXEC")
        client.expect("OK", "QUEUED", result)

    client.send("BLPOP queue 0")
    connect(0).await_blocked(1)
    other.send("RPUSH queue one", "SELECT 2", "RPUSH queue two")
    other.expect(1, "OK", 1)
    client.expect(["queue", "two"])
    client.send("RESET", "GET key")
    client.expect("RESET", "zeros")


CHECKS = [
    messages_reach_every_node_in_order,
    a_confirmed_subscription_misses_nothing,
    only_committed_transactions_publish,
    a_slow_subscriber_is_disconnected_alone,
    waiters_are_served_in_order,
    a_push_wakes_a_waiter_without_the_poll,
    an_entry_wakes_all_readers_and_one_consumer_per_group,
    connections_can_be_listed_unblocked_and_killed,
    each_connection_has_its_database,
]


def connector(stack, addresses):
    return lambda index: stack.enter_context(contextlib.closing(Client(addresses[index])))


def commands(addresses):
    for check in CHECKS:
        with contextlib.ExitStack() as stack:
            check(connector(stack, addresses))
        print("ok", check.__name__, flush=True)


def faults(cluster, connect):
    third = cluster.nodes[2]
    subscriber, publisher, worker, lost = connect(0), connect(1), connect(0), connect(2)
    subscriber.check("SUBSCRIBE news", ["subscribe", "news", 1])
    lost.check("SUBSCRIBE news", ["subscribe", "news", 1])
    worker.send("BLPOP jobs 0")
    connect(0).await_blocked(1)

    def others_work(prefix):
        """Subscribes 20 times, which would take 20 seconds if each waited for the third node."""
        client, began = connect(0), time.monotonic()
        for number in range(20):
            client.check(f"SUBSCRIBE {prefix}{number}", ["subscribe", f"{prefix}{number}", number + 1])
            publisher.check(f"PUBLISH {prefix}{number} hello", 1)
            client.expect(["message", f"{prefix}{number}", "hello"])
        expect(time.monotonic() - began < 10, f"a {prefix} node delays subscriptions")

    third.process.send_signal(signal.SIGSTOP)
    others_work("hung")
    wait_until(lambda: publisher.run("PUBSUB NUMSUB news") == ["news", 1], "the hung node's subscriber to expire")
    third.process.send_signal(signal.SIGCONT)
    wait_until(lambda: publisher.run("PUBSUB NUMSUB news") == ["news", 2], "the hung node to report its subscriber")
    cluster.kill(third)
    others_work("dead")

    port = third.ports.pop("redis")
    cluster.restart(third)
    others_work("unlistening")
    cluster.stop(third)
    third.ports["redis"] = port
    third.flags = ["--redis-game", "other"]
    cluster.restart(third)
    others_work("foreign")
    connect(2).check("PUBLISH news leaked", 0)
    cluster.stop(third)

    # A node that returns learns the subscriptions and the waits that began without it.
    third.flags = []
    cluster.restart(third)
    returned = connect(2)
    wait_until(lambda: returned.run("PUBSUB NUMSUB news") == ["news", 1], "the restarted node to know the subscriber")
    returned.check("PUBLISH news again", 1)
    subscriber.expect(["message", "news", "again"])
    returned.check("RPUSH jobs last", 1)
    worker.expect(["jobs", "last"])

    # A shutdown ends a wait without a reply.
    worker.send("BLPOP jobs 0")
    connect(0).await_blocked(1)
    expect_equal(cluster.stop(cluster.nodes[0]), 0, "the exit code")
    expect_equal((worker.input.read(), subscriber.input.read()), (b"", b""), "the last replies")


def main(binary, scenario):
    with Cluster(binary, 3, listeners=["redis"]) as cluster, contextlib.ExitStack() as stack:
        cluster.form()
        addresses = [node.address("redis") for node in cluster.nodes]
        connect = connector(stack, addresses)
        # This creates the game. Each node then reads it, so the nodes are connected before the checks begin.
        connect(0).check("SET ready yes", "OK")
        for client in map(connect, range(3)):
            wait_until(lambda client=client: client.run("GET ready") == "yes", "the game")
        connect(0).check("WAIT 1 0", 1)
        if scenario == "faults":
            faults(cluster, connect)
        else:
            commands(addresses)


if __name__ == "__main__":
    main(*sys.argv[1:])
