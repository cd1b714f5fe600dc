"""The call stream, numbered keys and transactions within a Raft group. Usage: run.py GALOO SCENARIO..."""

import contextlib
import json
import random
import struct
import threading
from concurrent.futures import ThreadPoolExecutor
from secrets import token_hex

from websockets.exceptions import ConnectionClosed, InvalidStatus, WebSocketException
from websockets.sync.client import connect

from galoo_nodes import expect, expect_equal, run_scenarios, running, wait_until
from galoo_nodes.http_api import Api, mutations

SLOT = "galoo-slot:" + "0123456789abcdef" * 2


def open_stream(node, key=None, **options):
    headers = {"Authorization": f"Bearer {key}"} if key else {}
    options = {"subprotocols": ["galoo.calls.1"], "additional_headers": headers} | options
    return connect(f"ws://{node.address('http')}/v1/games/g/calls", proxy=None, max_size=None, **options)


def frame(number, head, body=None):
    body = b"" if body is None else json.dumps(body).encode()
    return struct.pack(">IHI", number, len(head), len(body)) + head.encode() + body


def exchange(stream, *calls):
    """Sends calls in one message, and returns the status and the JSON of each."""
    stream.send(b"".join(frame(number, *call) for number, call in enumerate(calls)))
    replies = {}
    while len(replies) < len(calls):
        message = stream.recv(60)
        while message:
            number, status, head_bytes, body_bytes = struct.unpack(">IHHI", message[:12])
            end = 12 + head_bytes + body_bytes
            replies[number] = status, json.loads(message[12 + head_bytes : end])
            message = message[end:]
    return [replies[number] for number in range(len(calls))]


def payment(*amounts):
    writes = [{"player_id": player, "mutations": mutations("increment", {"w:gold": n})} for player, n in amounts]
    return {"writes": writes}


def gold(api, player):
    return api.call("GET", f"players/{player}")["state"].get("w", {}).get("gold")


@contextlib.contextmanager
def one_node(binary):
    with running(binary, 1) as cluster:
        cluster.cli("game", "create", "g")
        yield cluster, Api(cluster.nodes[0])


def calls(binary):
    """A call gets the response of the same HTTP request."""
    with one_node(binary) as (cluster, api), open_stream(api.node) as stream:
        stream.ping().wait(30)
        # These are more calls than may run at once.
        trades = [("POST /transactions", payment(("bank", -1), (f"p{n % 7}", 1))) for n in range(700)]
        expect_equal({status for status, _ in exchange(stream, *trades)}, {200}, "the statuses")
        expect_equal([gold(api, "bank"), gold(api, "p3")], [-700, 100], "the balances")

        saves = mutations("put", {f"s:{n}": "é" * 20_000 for n in range(9)})
        api.call("POST", "players/big/mutate", {"mutations": saves})
        paths = ["players/big", "players/p1?family=w", "players/p1?unknown=1", "nothing"]
        for path, reply in zip(paths, exchange(stream, *[(f"GET /{path}",) for path in paths]), strict=True):
            response = api.send("GET", path)
            expect_equal(reply, (response.status_code, response.json()), path)
        refused = exchange(stream, ("GET /events/stream",), ("GET /players/p1\nhost: a.example",), ("nonsense",))
        expect_equal([status for status, _ in refused], [400] * 3, "the invalid calls")

        for message in (b"\0\0\0", "text", frame(1, "POST /read", "x" * 70_000)):
            with open_stream(api.node) as broken, contextlib.suppress(ConnectionClosed):
                broken.send(message)
                expect(False, f"the stream answered {message[:20]!r} with {broken.recv(30)}")

        # An open stream does not keep a node from stopping.
        expect_equal(cluster.stop(api.node), 0, "the exit code")
        cluster.restart(api.node)


def access(binary):
    """Each call is authorized, and a web page gets no stream."""
    with one_node(binary) as (cluster, api):
        for options, status in [
            ({"origin": "https://a.example"}, 403),
            ({"key": "galoo_unknown"}, 403),
            ({"subprotocols": ["other"]}, 400),
        ]:
            try:
                open_stream(api.node, **options).close()
                expect(False, f"a stream was opened with {options}")
            except InvalidStatus as error:
                expect_equal(error.response.status_code, status, f"the handshake with {options}")

        cluster.cli("game", "create", "other")
        key = cluster.cli("key", "create", "g", "--scope", "backend")
        foreign = cluster.cli("key", "create", "other", "--scope", "backend")["key"]
        read = ("GET /players/ann",)
        with open_stream(api.node, key["key"]) as stream:
            replies = exchange(stream, read, (f"{read[0]}\nauthorization: Bearer {foreign}",))
            expect_equal([status for status, _ in replies], [200, 403], "reads with both keys")
            cluster.cli("key", "revoke", "g", key["id"])
            wait_until(lambda: exchange(stream, read)[0][0] == 403, "the revocation to reach the open stream")


def compact_rows(binary):
    with one_node(binary) as (_, api):
        expiring = {"op": "put", "family": "b", "qualifier": "q", "value": None, "expires_at_ms": 4_000_000_000_000}
        body = {"mutations": [*mutations("put", {"a:q": {"x": 1}}), expiring]}
        version = api.call("POST", "players/ann/mutate", body)["version"]
        row = api.call("GET", "players/ann", headers={"Galoo-Compact": "1", "Galoo-Omit": "state"})
        expected = [{"a": {"q": {"x": 1}}, "b": {"q": None}}, [], f"{version},{version}@4000000000000"]
        expect_equal([row["state"], row["cells"], row["versions"]], expected, "the row")


def numbered_keys(binary):
    with one_node(binary) as (cluster, api):

        def pay(number, *amounts):
            return api.send("POST", "transactions", payment(*amounts), {"Idempotency-Key": f"{SLOT}:{number}"})

        first = pay(3, ("ann", -5), ("bob", 5))
        expect_equal(first.json()["duplicate"], False, "the first attempt")
        expect_equal(first.headers["Galoo-Numbered-Keys"], "1", "the offer to clients without a stream")
        cluster.split(*cluster.shards("g")[:2])
        expect_equal(pay(3, ("bob", 5), ("ann", -5)).json()["duplicate"], True, "a retry in another order")
        expect_equal(pay(3, ("ann", -6), ("bob", 6)).status_code, 422, "another write with that key")
        expect_equal(pay(4, ("ann", -5), ("bob", 5)).json()["duplicate"], False, "the next write")
        expect_equal(pay(3, ("ann", -5), ("bob", 5)).status_code, 422, "a late copy of the first")
        expect_equal([gold(api, "ann"), gold(api, "bob")], [-10, 10], "the balances")


def faults(binary):
    """Every trade on a stream takes effect once, although leaders are killed and shards split."""
    players = [f"p{number}" for number in range(12)]
    ended = threading.Event()
    trades = []

    def send_until_committed(nodes, rng, call):
        def is_committed():
            with contextlib.suppress(OSError, WebSocketException), open_stream(rng.choice(nodes)) as stream:
                [(status, body)] = exchange(stream, call)
                expect(status == 200 or status >= 500, f"{status}: {body}")
                return status == 200

        wait_until(is_committed, "a trade")

    def trade(nodes, seed):
        rng = random.Random(seed)
        while not ended.is_set():
            payer, payee = rng.sample(players, 2)
            head = f"POST /transactions\nidempotency-key: galoo-slot:{token_hex(16)}:1"
            send_until_committed(nodes, rng, (head, payment((payer, -1), (payee, 1))))
            trades.append((payer, payee))

    with running(binary, 3) as cluster, ThreadPoolExecutor() as pool:
        cluster.cli("game", "create", "g")
        traders = [pool.submit(trade, cluster.nodes, seed) for seed in range(4)]

        def wait_for_trades():
            count = len(trades) + 20
            wait_until(lambda: len(trades) >= count or any(each.done() for each in traders), "further trades")

        try:
            for node in cluster.nodes[1:]:
                cluster.lead_all("g", node)
                wait_for_trades()
                cluster.kill(node)
                wait_for_trades()
                cluster.restart(node)
                cluster.split(cluster.shards("g")[0])
                wait_for_trades()
        finally:
            ended.set()
        for each in traders:
            each.result()

        expected = [sum((player == payee) - (player == payer) for payer, payee in trades) for player in players]
        expect_equal([gold(Api(cluster.nodes[0]), player) for player in players], expected, "the balances")


def restored_keys(binary):
    """A game that is restored under another name recognizes the keys of the original."""
    with one_node(binary) as (cluster, _):
        ann, bob = ("ann", 1), ("bob", 1)
        requests = {"one": payment(ann), "two": payment(ann, bob), f"{SLOT}:1": payment(bob)}

        def duplicates(game):
            api = Api(cluster.nodes[0], game)
            calls = [(body, {"Idempotency-Key": key}) for key, body in requests.items()]
            return [api.call("POST", "transactions", body, headers=headers)["duplicate"] for body, headers in calls]

        expect_equal(duplicates("g"), [False] * 3, "the first attempts")
        for source, copy in (("g", "second"), ("second", "third")):
            repository = str(cluster.scratch / f"before-{copy}")
            cluster.cli("backup", "create", "--to", repository)
            cluster.cli("backup", "restore", "--from", repository, "--game", source, "--as", copy)
            known = len(requests)
            requests[copy] = payment(("cat", 1))
            expect_equal(duplicates(copy), [True] * known + [False], f"the repeats in {copy}")


def groups(binary):
    """A game starts in one Raft group, where a transaction takes no locks, and spreads when a node joins."""
    with running(binary, 1, config="[cluster]\nsplit_bytes = 2097152\n") as cluster:
        cluster.cli("game", "create", "g", "--replicas", "1")
        api = Api(cluster.nodes[0])

        def group_count():
            return len({shard["group"] for shard in cluster.shards("g")})

        def pay_all():
            api.call("POST", "transactions", payment(*[(f"p{n}", 1) for n in range(30)]))

        def log_index():
            return max(shard["applied"] for shard in cluster.shards("g"))

        expect_equal(group_count(), 1, "the groups of a new game")
        before = log_index()
        for _ in range(40):
            pay_all()
        expect(log_index() - before < 80, "a transaction took several log entries")

        # The group now has over a quarter of `split_bytes`, and no shard has all of it.
        events = [{"player_id": f"p{n}", "event_type": "t", "properties": {"x": token_hex(500)}} for n in range(1_200)]
        expect_equal(api.call("POST", "events", events)["failed"], 0, "failed events")
        cluster.nodes.append(cluster.new_node())
        cluster.restart(cluster.nodes[1])
        rounds = 40

        def has_spread():
            nonlocal rounds
            rounds += 1
            pay_all()
            return group_count() > 1

        wait_until(has_spread, "a split after a node has joined")
        expect_equal(api.sql("SELECT count(*), min(gold), max(gold) FROM players"), [[30, rounds, rounds]], "the gold")


def guards(binary):
    """A guard fails after a write or the expiry of a cell that was read, and outlasts other expiries."""
    with one_node(binary) as (_, api):

        def put(cell, **options):
            api.call("POST", "players/ann/mutate", {"mutations": [mutations("put", {cell: 1})[0] | options]})

        def read(family):
            body = {"player_ids": ["ann"], "family": family, "with_row_version": True}
            return api.call("POST", "read", body, headers={"Galoo-Guard": "1"})["players"][0]

        def status(player, **cell):
            condition = {"op": "guard", "guard": player["guard"], **cell}
            return api.send("POST", "players/ann/mutate", {"preconditions": [condition]}).status_code

        absent = read("w")
        put("w:gold")
        expect_equal(status(absent), 409, "the guard of an absent row")
        put("buffs:long", ttl_ms=3_600_000)
        put("buffs:short", ttl_ms=3_000)
        wallet, buffs = read("w"), read("buffs")
        wait_until(lambda: "short" not in read("buffs")["state"]["buffs"], "the expiry")
        has_seen = "short" in buffs["state"]["buffs"]
        expect_equal([status(wallet), status(buffs)], [200, 409 if has_seen else 200], "the guards after an expiry")
        expect_equal(status(wallet, family="w", qualifier="gold"), 400, "a guard on a cell")
        put("mail:new")
        expect_equal(status(wallet), 409, "the guard after a write")


def long_lists(binary):
    """A repeated key returns the lists of its first result."""
    with one_node(binary) as (_, api):

        def append(key, *lines):
            appends = [mutations("append", {"chat:lines": line})[0] for line in lines]
            writes = [{"player_id": "bank", "mutations": mutations("increment", {"w:gold": 1})}]
            writes.append({"player_id": "room", "mutations": appends})
            return api.call("POST", "transactions", {"writes": writes}, headers={"Idempotency-Key": key})

        requests = [("short", "a"), ("long", "b" * 2_000), ("two", "c", "d"), ("last", "e")]
        firsts = [append(*request) for request in requests]
        for request, first in zip(requests, firsts, strict=True):
            expect_equal(append(*request), first | {"duplicate": True}, request[0])
        api.call("POST", "players/room/mutate", {"mutations": [{"op": "delete_row"}]})
        expect_equal(append(*requests[1])["results"], firsts[1]["results"], "the result after a deletion")


if __name__ == "__main__":
    run_scenarios(guards, long_lists, calls, access, compact_rows, numbered_keys, faults, restored_keys, groups)
