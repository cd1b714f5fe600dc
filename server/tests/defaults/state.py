"""Default settings give the right numbers in player state. Usage: state.py GALOO SCENARIO..."""

import contextlib
import dataclasses
import itertools
import re
import socket
import socketserver
import threading
from concurrent.futures import ThreadPoolExecutor

import grpc

from galoo_nodes import Cluster, expect, expect_equal, run_scenarios, wait_until
from galoo_nodes.http_api import Api, mutations

DAY_MS = 86_400_000
EXIT_OUTCOME_UNKNOWN = 5


@contextlib.contextmanager
def standalone(binary):
    """Runs one node with the game `g`."""
    with Cluster(binary, 1, is_standalone=True) as cluster:
        cluster.form()
        cluster.cli("game", "create", "g")
        yield cluster, Api(cluster.nodes[0])


def refused(cluster, name, command):
    """Requires that the argument parser or the node refuses a command, with an error that mentions `name`."""
    done = cluster.attempt(*command.split())
    expect(done.returncode in (2, 3) and name in done.stderr, f"expected a refusal that mentions {name!r}: {done}")


def cell_ttl(binary):
    """A change that names no expiry keeps the cell's own, whereas a family's TTL slides."""
    with standalone(binary) as (cluster, api):

        def expiry_after(cell, *change):
            cluster.cli("put", "--game", "g", "ann", cell, *change)
            return expiry(cell)

        def expiry(cell):
            family, qualifier = cell.split(":")
            [found] = api.call("GET", f"players/ann?family={family}&qualifier={qualifier}")["cells"]
            return found["expires_ms"]

        changes = {"increment": "1", "append": "1", "merge-patch": '{"a":1}', "add": "1", "max": "1"}
        for name, value in changes.items():
            own = expiry_after(f"daily:{name}", f"--{name}", value, "--ttl", "1d")
            expect_equal(expiry_after(f"daily:{name}", f"--{name}", value), own, f"the expiry after --{name}")

        own = expiry_after("daily:wins", "1", "--ttl", "1d")
        cluster.cli("transact", "g", "--increment", "ann", "daily:wins", "1", "--increment", "bob", "daily:wins", "1")
        api.call("POST", "players/ann/mutate", {"mutations": mutations("increment", {"daily:wins": 1})})
        expect_equal(expiry("daily:wins"), own, "the expiry after a transaction and an HTTP mutation")
        expect(expiry_after("daily:wins", "--increment", "1", "--ttl", "3d") > own + DAY_MS, "--ttl was ignored")
        expect_equal(expiry_after("daily:wins", "--increment", "1", "--ttl", "never"), None, "--ttl never")

        cluster.cli("family", "set", "--game", "g", "recent", "--ttl", "30d")
        first = expiry_after("recent:visits", "1")
        wait_until(lambda: expiry_after("recent:visits", "--increment", "1") > first, "the family's TTL to slide", 10)
        own = expiry_after("recent:wins", "1", "--ttl", "1d")
        expect_equal(expiry_after("recent:wins", "--increment", "1"), own, "a cell's own expiry in a family with a TTL")
        expiry_after("recent:vip", "1", "--ttl", "never")
        for change in (["--increment", "1"], ["--max", "9"], ["5", "--keep-expiry"], ["--increment", "1"]):
            expect_equal(expiry_after("recent:vip", *change), None, f"a permanent cell after {change}")
        cluster.cli("transact", "g", "--increment", "ann", "recent:vip", "1", "--increment", "bob", "recent:vip", "1")
        expect_equal(expiry_after("recent:vip", "--increment", "1"), None, "a permanent cell after a transaction")
        expect(expiry_after("recent:vip", "1") is not None, "a plain value stayed permanent")

        # This cell has no expiry because it is older than its family's TTL.
        expiry_after("later:visits", "1")
        cluster.cli("family", "set", "--game", "g", "later", "--ttl", "30d")
        expect(expiry_after("later:visits", "--increment", "1") is not None, "an older cell did not get the TTL")


def text_score(binary):
    """A leaderboard would ignore a number that is written as a string."""
    with standalone(binary) as (cluster, api):
        cluster.cli("leaderboard", "create", "--game", "g", "top", "--cell", "stats:score")

        def status(cells):
            return api.send("POST", "players/ann/mutate", {"mutations": mutations("put", cells)}).status_code

        expect_equal([status({"stats:score": score}) for score in ("9000", "61.5", " -1")], [409] * 3, "text scores")
        for cells in ({"stats:score": 9000}, {"stats:score": "banned"}, {"stats:build": "1.10"}):
            expect_equal(status(cells), 200, f"the status of {cells}")


def reordered_transaction(binary):
    """An idempotency key belongs to the set of a transaction's players."""
    with standalone(binary) as (cluster, api):

        def pay(key, *amounts):
            writes = [
                {"player_id": player, "mutations": mutations("increment", {"w:gold": n})} for player, n in amounts
            ]
            return api.send("POST", "transactions", {"writes": writes}, {"Idempotency-Key": key}).json()

        def gold(*players):
            return [api.call("GET", f"players/{player}")["state"]["w"]["gold"] for player in players]

        orders = list(itertools.permutations([("shop", -110), ("bob", 10), ("ann", 100)]))
        responses = [pay("prize", *order) for order in orders]
        expect_equal(gold("ann", "bob", "shop"), [100, 10, -110], "the gold after retries in every order")
        expect_equal([response.get("duplicate") for response in responses], [False] + [True] * 5, "the duplicates")

        # Clients match results to writes by their position.
        for order, response in zip(orders, responses, strict=True):
            expect_equal(
                [(row["player_id"], *row["values"]) for row in response["results"]], list(order), "the results"
            )

        gift = [("--increment", "cat", "w:gold", "-5"), ("--increment", "dan", "w:gold", "5")]
        for first, second in itertools.permutations(gift):
            cluster.cli("transact", "g", *first, *second, "--idempotency-key", "gift")
        expect_equal(gold("cat", "dan"), [-5, 5], "the gold after a retry on the command line")

        # Different sets may share a key, whichever player comes first.
        for buyer in ["eve", "fay"]:
            pay("order-1", (buyer, -1), ("bank", 1))
            pay("order-2", ("bank", 1), (buyer, -1))
        expect_equal(gold("eve", "fay", "bank"), [-2, -2, 4], "the gold after purchases that share keys")


class LossyProxy(socketserver.ThreadingTCPServer):
    """Forwards connections to a port, but discards a connection's responses once it has sent `marker`."""

    daemon_threads = True

    def __init__(self, port, marker):
        super().__init__(("127.0.0.1", 0), socketserver.BaseRequestHandler)
        self.port, self.marker = port, marker

    def finish_request(self, request, client_address):
        lossy = threading.Event()

        def forward_responses(node):
            with contextlib.suppress(OSError):
                while data := node.recv(65536):
                    if not lossy.is_set():
                        request.sendall(data)

        with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", self.port)) as node:
            threading.Thread(target=forward_responses, args=[node], daemon=True).start()
            while data := request.recv(65536):
                if self.marker and self.marker in data:
                    lossy.set()
                node.sendall(data)
            node.shutdown(socket.SHUT_RDWR)


def timed_out_write(binary):
    """A write with an unknown outcome has its own exit code, and prints the key with which a retry is safe.

    The commands run together, because each retries for 60 seconds.
    """
    commands = [
        "put --game g ann unanswered:gold --increment 100",
        "put --game g ann unanswered:log --append 1",
        "transact g --increment bob unanswered:gold 5 --increment cat unanswered:gold -5",
        "append --game g dan unanswered",
    ]
    with Cluster(binary, 1, is_standalone=True) as cluster:
        [node] = cluster.nodes
        with LossyProxy(node.ports["grpc"], b"unanswered") as proxy, ThreadPoolExecutor(len(commands)) as pool:
            threading.Thread(target=proxy.serve_forever, daemon=True).start()
            # A client tries both the given and the advertised address.
            proxied = dataclasses.replace(node, ports={"grpc": proxy.server_address[1]})
            node.flags += ["--grpc-advertise", proxied.grpc]
            cluster.restart(node)
            cluster.cli("game", "create", "g")
            attempts = list(pool.map(lambda command: cluster.attempt(*command.split(), node=proxied), commands))

            proxy.marker = None
            for command, done in zip(commands, attempts, strict=True):
                expect_equal(done.returncode, EXIT_OUTCOME_UNKNOWN, f"the exit code of {command}: {done.stderr}")
                keys = re.findall(r"\b[0-9a-f]{32}\b", done.stderr)
                expect(keys, f"{command} printed no key: {done.stderr}")
                cluster.cli(*command.split(), "--idempotency-key", keys[0])

            api = Api(node)
            players = api.call("POST", "read", {"player_ids": ["ann", "bob", "cat"]})["players"]
            cells = [player["state"]["unanswered"] for player in players]
            expect_equal(cells, [{"gold": 100, "log": [1]}, {"gold": 5}, {"gold": -5}], "the state after the retries")
            expect_equal(api.sql("SELECT count(*) FROM events"), [[1]], "the events after the retries")

            # A write that reached no node is safe to repeat as it is.
            cluster.stop(node)
            done = cluster.attempt(*commands[0].split(), node=node)
            expect_equal(done.returncode, 4, f"the exit code without a node: {done.stderr}")
            proxy.shutdown()


def event_id_window(binary):
    """A game remembers event ids for 31 days, however it was created."""
    with standalone(binary) as (cluster, _):

        def windows():
            return {game["name"]: game["event_id_window_ms"] for game in cluster.cli("game", "list")}

        expect_equal(windows()["g"], 31 * DAY_MS, "the window of a new game")

        line = '{"player_id":"ann","event_type":"login","event_time":"2026-03-01T12:00:00Z"}'
        cluster.cli("import", "--game", "imported", "--source", "s", "-", stdin=line)
        cluster.cli("game", "alter", "g", "--retention", "90d")
        expect_equal([windows()["imported"], windows()["g"]], [31 * DAY_MS] * 2, "an imported and an altered game")

        cluster.cli("game", "alter", "g", "--event-id-window", "24h")
        expect_equal(windows()["g"], DAY_MS, "a chosen window")


def set_floor(node, family):
    """Declares an invariant over gRPC, which takes the family apart from the qualifier. Returns the error, if any."""

    def field(number, data):
        return bytes([number << 3 | 2, len(data)]) + data

    floor_zero = bytes([4 << 3, 0])
    request = field(1, b"g") + field(2, field(1, b"gems") + field(2, family.encode()) + floor_zero)
    with grpc.insecure_channel(node.grpc, [("grpc.enable_http_proxy", 0)]) as channel:
        try:
            channel.unary_unary("/galoo.admin.v1.Admin/SetInvariant")(request, timeout=60)
        except grpc.RpcError as error:
            return error
    return None


def mistyped_names(binary):
    """A name that is a misspelt cell or list would guard or find nothing."""
    with standalone(binary) as (cluster, _):
        cluster.cli("topic", "create", "t")
        refused(cluster, "w:gems", "invariant set g gems --cell w.gems --floor 0")
        refused(cluster, "w:gems", "index declare g gems --column w.gems --unique")
        for command in ["scan", "tail --until-now", "sink create s --topic t"]:
            refused(cluster, "a,b", f"{command} --game g --type a,b")
        refused(cluster, "wallet:gems", "family set --game g wallet:gems --ttl 1d")

        error = set_floor(cluster.nodes[0], "wallet:gems")
        is_refused = error and error.code() == grpc.StatusCode.INVALID_ARGUMENT and "wallet:gems" in error.details()
        expect(is_refused, f"an invariant on the family wallet:gems: {error}")
        expect_equal(cluster.cli("invariant", "list", "g"), [], "the invariants")

        expect_equal(set_floor(cluster.nodes[0], "wallet"), None, "an invariant on a family")
        cluster.cli("invariant", "set", "g", "dotted", "--cell", "bag.v2:gems", "--floor", "0")
        cluster.cli("scan", "--game", "g", "--type", "a", "--type", "b")


def violated_invariant(binary):
    """An invariant is refused while a stored cell violates it, and the error names the player."""
    with standalone(binary) as (cluster, api):
        for player, cells in [("ann", {"w:gold": 1}), ("bob", {"w:gold": -5, "w:gems": 500, "bag:keys": "many"})]:
            api.call("POST", f"players/{player}/mutate", {"mutations": mutations("put", cells)})
        for rule in ["w:gold --floor 0", "w:gems --ceiling 100", "w --floor 0", "bag:keys --conserved"]:
            refused(cluster, "bob", f"invariant set g rule --cell {rule}")
        expect_equal(cluster.cli("invariant", "list", "g"), [], "the invariants")

        # A refused change leaves the earlier rule in force.
        cluster.cli("invariant", "set", "g", "rule", "--cell", "w:gold", "--floor=-5")
        refused(cluster, "bob", "invariant set g rule --cell w:gold --floor 0")
        refused(cluster, "-5", "put --game g ann w:gold --increment=-7")
        cluster.cli("put", "--game", "g", "ann", "w:gold", "--increment=-6")

        # An expiry would change a conserved sum, whether it precedes the invariant or comes from a job.
        cluster.cli("put", "--game", "g", "cat", "w:boost", "1", "--ttl", "1d")
        refused(cluster, "cat", "invariant set g boost --cell w:boost --conserved")
        cluster.cli("invariant", "set", "g", "gems", "--cell", "w:gems", "--conserved")
        api.refused("UPDATE state_cells SET expires_at = '2020-01-01' WHERE qualifier = 'gems'", "conserves")
        expect_equal(api.call("GET", "players/bob")["state"]["w"]["gems"], 500, "the conserved gems")


if __name__ == "__main__":
    run_scenarios(
        cell_ttl,
        text_score,
        reordered_transaction,
        timed_out_write,
        event_id_window,
        mistyped_names,
        violated_invariant,
    )
