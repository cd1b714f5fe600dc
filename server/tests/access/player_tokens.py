"""Uses player tokens as a backend and its game clients would. Usage: player_tokens.py GALOO SCENARIO"""

import collections
import json
import os
import queue
import subprocess

import grpc
import httpx
from grpc_client import GrpcClient
from http_operations import request, tls
from pyarrow import flight
from world import GAME, Identity, World, expect, expect_equal, wait_until

from galoo_nodes import Cluster, run_scenarios

DEVICE = "device-" + "1" * 32
RIGHTS = {"read_families": ["wallet"], "write_families": ["save"]}
ANN = {"game": GAME, "player_id": "ann"}
TOKEN_METHODS = ["Append", "AppendStream", "Calls", "Mutate", "Transact", "Alias", "Get", "GetMany", "Watch"]
TOKEN_ROUTES = [
    "post /events",
    "get /players/{player}",
    "post /read",
    "post /players/{player}/mutate",
    "post /transactions",
    "post /players/{player}/alias",
    "get /changes",
]
PUBLIC_ROUTES = ["checkLiveness", "checkReadiness", "checkSafeToStop", "readConsole", "readConsoleFile"]
UNAUTHENTICATED, PERMISSION_DENIED = grpc.StatusCode.UNAUTHENTICATED, grpc.StatusCode.PERMISSION_DENIED


class Http:
    """Sends requests for one game to one listener, with a key, a token or no credentials."""

    def __init__(self, node, secret, listener="ingest", ca=None, game=GAME):
        self.client = httpx.Client(
            base_url=f"{'https' if ca else 'http'}://{node.address(listener)}/v1/games/{game}",
            headers={"Authorization": f"Bearer {secret}"} if secret else {},
            verify=tls(ca) if ca else False,
            trust_env=False,
            timeout=60,
        )

    def call(self, status, path, body=None, key=None, method=None):
        headers = {"Idempotency-Key": key} if key else {}
        method = method or ("GET" if body is None else "POST")
        response = self.client.request(method, path, json=body, headers=headers)
        expect_equal(response.status_code, status, f"{method} {path} {body}: {response.text}")
        return response.json()

    def status(self, path):
        return self.client.get(path).status_code

    def issue(self, player, **fields):
        return self.call(200, f"/players/{player}/tokens", RIGHTS | fields)["token"]


def increment(family, **fields):
    return {"mutations": [{"op": "increment", "family": family, "qualifier": "n", "value": 1}], **fields}


def event(player):
    return {"player_id": player, "event_type": "tap", "event_time_ms": 1}


def identity(token):
    return Identity("player", "key", "key", token)


def end_of(responses):
    """Reads a stream to its end, and returns its status code and message."""
    try:
        list(responses)
    except grpc.RpcError as error:
        return error.code(), error.details()
    return grpc.StatusCode.OK, ""


def http_is_limited_to_the_scope(world, backend):
    node = world.nodes[0]
    backend.call(200, "/players/ann/mutate", increment("wallet"))
    backend.call(200, "/players/ann/mutate", increment("flags"))
    ann = Http(node, backend.issue("ann", anonymous_id=DEVICE), ca=world.ca)

    expect_equal(ann.call(200, "/events", [event("ann"), event(DEVICE)])["stored"], 2, "own events")
    has_gold = [{"op": "exists", "family": "wallet", "qualifier": "n"}]
    ann.call(200, "/players/ann/mutate", increment("save", preconditions=has_gold))
    ann.call(200, "/transactions", {"writes": [increment("save", player_id="ann")]})
    expect_equal(ann.call(200, "/players/ann?family=save")["state"], {"save": {"n": 2}}, "a writable family")
    row = ann.call(200, "/read", {"player_ids": ["ann"], "family": "wallet"})["players"][0]
    expect_equal((row["state"], row.get("version")), ({"wallet": {"n": 1}}, None), "a readable family")

    is_flagged = [{"op": "absent", "family": "flags", "qualifier": "n"}]
    for path, body in [
        ("/events", [event("ann"), event("bob")]),
        ("/events", {**event("ann"), "event_type": "galoo.rollback"}),
        ("/players/ann", None),
        ("/players/ann?family=flags", None),
        ("/players/ann?family=save&as_of_ms=1700000000000", None),
        ("/players/ann?family=save&with_row_version=true", None),
        ("/players/ann?limit=1", None),
        ("/players/bob?family=save", None),
        ("/read", {"player_ids": ["ann", "bob"], "family": "save"}),
        ("/players/ann/mutate", increment("wallet")),
        ("/players/ann/mutate", increment("save", preconditions=is_flagged)),
        ("/players/ann/mutate", increment("save", source=True)),
        ("/players/ann/mutate", increment("save", sources=["gold"])),
        ("/players/ann/mutate", {"mutations": [{"op": "delete_row"}]}),
        ("/transactions", {"writes": [increment("save", player_id="ann"), increment("save", player_id="bob")]}),
        ("/players/bob/alias", {"to": "ann"}),
        (f"/players/{DEVICE}/alias", {"to": "bob"}),
        ("/changes?player_id=ann&family=flags", None),
        ("/changes?family=wallet", None),
    ]:
        expect("player token cannot" in ann.call(403, path, body)["error"]["message"], path)
    state = {"flags": {"n": 1}, "save": {"n": 2}, "wallet": {"n": 1}}
    expect_equal(backend.call(200, "/players/ann")["state"], state, "the row after the denied requests")

    # Two players log in on one device before either has merged it.
    bob = Http(node, backend.issue("bob", anonymous_id=DEVICE), ca=world.ca)
    expect(ann.call(200, f"/players/{DEVICE}/alias", {"to": "ann"})["created"], "the merge")
    conflict = bob.call(409, f"/players/{DEVICE}/alias", {"to": "bob"})
    expect("ann" not in json.dumps(conflict), "the other player is hidden")
    expect_equal(backend.call(200, "/players/bob/tokens", {"anonymous_id": DEVICE})["anonymous_id"], None, "later")
    events = backend.call(200, "/players/ann/events")["events"]
    expect_equal(len(events), 2, "the events after the merge and the denied requests")

    page = {"Origin": "https://game.example", "Access-Control-Request-Headers": "authorization"}
    preflight = Http(node, None, ca=world.ca).client.options("/players/ann/mutate", headers=page).headers
    expect_equal(preflight["access-control-allow-headers"], "authorization", "the preflight")
    headers = ann.client.get("/players/ann?family=save", headers=page).raise_for_status().headers
    expect_equal(headers["access-control-allow-origin"], "*", "the response to a page")


def keys_and_limits_belong_to_the_player(world, backend, client):
    def connect(player, **fields):
        return Http(world.nodes[0], backend.issue(player, **fields), ca=world.ca)

    for path, body in [("/players/cat/mutate", increment("save")), ("/events", [event("cat")])]:
        senders = [connect("cat"), backend, connect("cat"), backend]
        duplicates = [sender.call(200, path, body, key=path)["duplicate"] for sender in senders]
        expect_equal(duplicates, [False, False, True, True], path)
    expect(not connect("dan").call(200, "/events", [event("dan")], key="/events")["duplicate"], "another player")

    write = {"player_id": "eve", "mutations": [{"family": "save", "qualifier": "n", "increment": 1}]}
    for name, fields, metadata, result in [
        ("Data.Transact", {"game": GAME, "writes": [write], "idempotency_key": "t"}, [], "committed"),
        ("Data.Mutate", {"game": GAME, **write}, [("idempotency-key", "m")], "mutated"),
    ]:
        senders = [identity(backend.issue("eve")), world.backend, identity(backend.issue("eve"))]
        duplicates = [getattr(client.call(sender, name, fields, metadata), result).duplicate for sender in senders]
        expect_equal(duplicates, [False, False, True], name)

    connect("fay", operations_per_second=1).call(200, "/events", [event("fay")] * 1_000)
    error = connect("fay", operations_per_second=1).call(429, "/players/fay?family=save")["error"]
    expect(error["retry_after_ms"] > 600_000, f"a new token has the same limit: {error}")
    backend.call(200, "/players/fay")


def every_other_operation_refuses_a_token(world, backend, client):
    token = identity(backend.issue("ann"))
    for name in client.methods:
        if name.removeprefix("Data.") not in TOKEN_METHODS and not name.startswith("Health."):
            expect_equal(end_of(client.stream(token, name, [{}]))[0], PERMISSION_DENIED, name)

    with request(world, world.backend, "GET", "/v1/openapi.json") as response:
        paths = json.load(response)["paths"]
    values = collections.defaultdict(lambda: "1", game=GAME, player="ann")
    with httpx.Client(verify=tls(world.ca), trust_env=False, timeout=60) as http:
        for template, item in paths.items():
            for method in item.keys() - {"servers", "parameters"}:
                route = f"{method} {template.removeprefix('/v1/games/{game}')}"
                if route not in TOKEN_ROUTES and item[method]["operationId"] not in PUBLIC_ROUTES:
                    url = f"https://{world.nodes[0].address('http')}{template.format_map(values)}"
                    response = http.request(method, url, headers={"Authorization": token.authorization})
                    expect_equal(response.status_code, 403, route)

    # The ingest listener has these routes only for tokens.
    with_key = Http(world.nodes[0], world.backend.secret, ca=world.ca)
    expect_equal([with_key.status("/players/ann"), with_key.status("/changes")], [404, 404], "a backend key")


def grpc_is_limited_to_the_scope(backend, client):
    ann = identity(backend.issue("ann"))
    own, other = ({"game": GAME, "events": [event(player)]} for player in ("ann", "bob"))
    write = {**ANN, "mutations": [{"family": "save", "qualifier": "n", "increment": 1}]}
    transaction = {"game": GAME, "writes": [{"player_id": "ann", "mutations": write["mutations"]}]}
    read = {**ANN, "family": "wallet"}
    many = {"of_each": {"game": GAME, "family": "wallet"}, "player_ids": ["ann"]}
    watch = {"game": GAME, "player_ids": ["ann"], "families": ["wallet"]}
    for name, permitted, denied in [
        ("Append", own, other),
        ("Append", own, {**own, "producer": {"producer_id": "p"}}),
        ("AppendStream", own, other),
        ("Mutate", write, {**write, "player_id": "bob"}),
        ("Transact", transaction, {**transaction, "sinks": ["gold"]}),
        ("Get", read, {**read, "family": "flags"}),
        ("GetMany", many, {**many, "player_ids": ["bob"]}),
        ("Watch", watch, {**watch, "player_ids": []}),
    ]:
        client.call(ann, f"Data.{name}", permitted)
        expect_equal(end_of(client.stream(ann, f"Data.{name}", [denied]))[0], PERMISSION_DENIED, name)
        if name in ("Append", "Mutate", "Transact", "Get"):
            calls = [{"id": number, name.lower(): fields} for number, fields in enumerate([permitted, denied])]
            batches = client.stream(ann, "Data.Calls", [{"calls": calls}])
            codes = {answer.id: answer.error.code for batch in batches for answer in batch.answers}
            expect_equal(codes, {0: 0, 1: PERMISSION_DENIED.value[0]}, f"{name} in Calls")
    alias = {"game": GAME, "aliases": [{"from_id": "bob", "to_id": "ann"}]}
    expect_equal(end_of(client.stream(ann, "Data.Alias", [alias]))[0], PERMISSION_DENIED, "Alias")


def streams_end_with_their_token(world, backend, client):
    issuer, key_id = world.key("backend")
    token = client.call(issuer, "Access.IssuePlayerToken", {"game": GAME, "player_id": "gus", **RIGHTS}).token
    gus, batch = identity(token), {"game": GAME, "events": [event("gus")]}
    batches, calls, idle = queue.Queue(), queue.Queue(), queue.Queue()
    batches.put(batch)
    calls.put({"calls": [{"append": batch}]})
    watch = client.stream(gus, "Data.Watch", [{"game": GAME, "player_ids": ["gus"], "families": ["wallet"]}])
    streams = [
        watch,
        client.stream(gus, "Data.AppendStream", iter(batches.get, None)),
        client.stream(gus, "Data.Calls", iter(calls.get, None)),
    ]
    for stream in streams:
        next(stream)
    brief = client.stream(identity(backend.issue("gus", ttl_ms=1_000)), "Data.Calls", iter(idle.get, None))

    browser = Http(world.nodes[0], token, ca=world.ca).client
    with browser.stream("GET", "/changes?player_id=gus&family=wallet", headers={"Accept": "text/event-stream"}) as sse:
        lines = sse.raise_for_status().iter_lines()
        next(line for line in lines if line.startswith("data:"))
        for player, family in [("ann", "wallet"), ("gus", "flags"), ("gus", "wallet")]:
            backend.call(200, f"/players/{player}/mutate", increment(family))
        change = next(change for response in watch for change in response.changes)
        expect_equal((change.player_id, change.family), ("gus", "wallet"), "the first change")
        line = next(line for line in lines if '"family"' in line)
        expect('"gus"' in line and '"ann"' not in line and '"flags"' not in line, line)

        world.cli("key", "disable", GAME, key_id)
        expect("unauthenticated" in "".join(lines), "the end of the HTTP stream")
    for stream in streams:
        code, message = end_of(stream)
        expect(code == UNAUTHENTICATED and "API key" in message, f"{code}: {message}")
    expect_equal(end_of(brief), (UNAUTHENTICATED, "authentication failed: the player token has expired"), "expiry")
    for requests in (batches, calls, idle):
        requests.put(None)


def start(world):
    """Creates the game, and returns its backend's client of the first node."""
    world.form()
    world.cli("game", "create", GAME, "--shards", "2")
    world.backend, _ = world.key("backend")
    return Http(world.nodes[0], world.backend.secret, "http", world.ca)


def secure(binary):
    with World(binary, 1) as world:
        backend = start(world)
        client = GrpcClient(world)
        for name in ("wallet", "flags"):
            family = {"name": name, "versions_max": 1, "changes_retention_ms": 600_000}
            client.call(world.backend, "Admin.DefineFamily", {"game": GAME, "family": family})

        http_is_limited_to_the_scope(world, backend)
        keys_and_limits_belong_to_the_player(world, backend, client)
        every_other_operation_refuses_a_token(world, backend, client)
        grpc_is_limited_to_the_scope(backend, client)
        streams_end_with_their_token(world, backend, client)

        token = backend.issue("ann")
        backend.call(200, "/players/ann/tokens", method="DELETE")
        Http(world.nodes[0], token, ca=world.ca).call(401, "/players/ann?family=save")

        # The first key has issued two kinds of tokens, and the second key one.
        audit = [line for line in world.logs().splitlines() if "audit" in line]
        issued = [line for line in audit if "issue_player_token" in line and "denied" not in line]
        expect_equal(len(issued), 3, f"the audit entries {issued}")
        expect(any("revoke_player_tokens" in line for line in audit), "the revocation is audited")
        expect(token.partition(".")[0] not in world.logs(), "a token is logged")


def insecure(binary):
    with Cluster(binary, 1) as cluster:
        cluster.form()
        node = cluster.nodes[0]
        cluster.cli("game", "create", GAME)
        token = cluster.cli("token", "issue", GAME, "ann", "--write", "save")["token"]

        def exit_code(secret, *words):
            command = [cluster.binary, *words, "--addr", node.grpc]
            return subprocess.run(command, env=os.environ | {"GALOO_API_KEY": secret}, capture_output=True).returncode

        for secret, line, expected in [
            (token, f"put --game {GAME} ann save:level 3", 0),
            (token, f"append --game {GAME} ann tap", 0),
            (token, f"get --game {GAME} ann save", 0),
            (token, f"put --game {GAME} ann save:level --max 2", 0),
            (token, f"get --game {GAME} ann save --limit 1", 0),
            (token, f"put --game {GAME} ann wallet:gold 3", 3),
            (token, f"token issue {GAME} bob", 3),
            (token, "game list", 3),
            (token[:20], f"get --game {GAME} ann save", 3),
        ]:
            expect_equal(exit_code(secret, *line.split()), expected, line)

        ann = Http(node, token, "http")
        expect_equal(ann.call(200, "/players/ann?family=save")["state"], {"save": {"level": 3}}, "the row")
        ann.call(403, "/sql", {"query": "SELECT 1"})
        expect_equal(ann.status(f"{node.url}/applications"), 403, "the AWS routes")
        Http(node, token[:20], "http").call(401, "/players/ann?family=save")
        options = flight.FlightCallOptions(headers=[(b"authorization", f"Bearer {token}".encode())])
        try:
            list(flight.connect(f"grpc://{node.grpc}").list_actions(options))
            expect(False, "Flight SQL accepts a token")
        except flight.FlightUnauthorizedError:
            pass

        cluster.cli("token", "revoke-all", GAME)
        ann.call(401, "/players/ann?family=save")


def faults(binary):
    with World(binary, 4) as world:
        backend = start(world)
        tokens = {player: backend.issue(player) for player in ("ann", "bob")}
        own = "/players/{}?family=save".format
        backend.call(200, "/events", [event(f"p{number}") for number in range(100)])

        def on_each(player):
            return [Http(node, tokens[player], ca=world.ca) for node in world.live_nodes()]

        def retry_once_more():
            # One of the four nodes has no replica of the player's shard.
            for ann in on_each("ann"):
                wait_until(lambda ann=ann: ann.status(own("ann")) == 200, "the shard to be available")
                expect_equal(ann.call(200, "/players/ann/mutate", increment("save"), key="k")["values"], [1], "once")

        retry_once_more()
        world.split(*world.shards(GAME))
        wait_until(lambda: len(world.shards(GAME)) == 4, "the splits")
        retry_once_more()

        repository = str(world.scratch / "backups")
        world.cli("backup", "create", "--to", repository)
        world.kill(world.nodes[3])
        retry_once_more()

        def is_erasure_confirmed():
            entries = world.cli("forget", "--game", GAME, "bob")["places"]
            return any(entry["place"] == "player tokens" and entry["done"].startswith("revoked") for entry in entries)

        wait_until(is_erasure_confirmed, "the erasure", poll_seconds=2)
        world.restart(world.nodes[3])
        for bob in on_each("bob"):
            wait_until(lambda bob=bob: bob.status(own("bob")) == 401, "the revocation")
        retry_once_more()

        # The operator's token has no key, whose state after the restore could be the cause.
        tokens["ann"] = world.cli("token", "issue", GAME, "ann", "--write", "save")["token"]
        world.cli("backup", "create", "--to", repository)
        world.cli("game", "drop", GAME)
        world.cli("backup", "restore", "--from", repository, "--game", GAME)
        for ann in on_each("ann"):
            wait_until(lambda ann=ann: ann.status(own("ann")) == 401, "the restored game to refuse the token")
        tokens["ann"] = world.cli("token", "issue", GAME, "ann", "--write", "save")["token"]
        retry_once_more()


if __name__ == "__main__":
    run_scenarios(secure, insecure, faults)
