"""The scenarios that every SDK must pass on a healthy, secure cluster, with a backend key.

Each SDK has its own game. Stored data is also read with a second client, so that an encoding error cannot be cancelled
by the same error in decoding.
"""

import contextlib
import json
import time
import unittest
from collections import Counter
from typing import Any, ClassVar

from drivers import Driver, Sdk

import galoo
from galoo_nodes import Cluster, reserve_ports, wait_until

Tagged = list[Any]

UNUSUAL_IDS = [".", "..", "a/b", "a b", "100%", "%2F", "q?x=1#y&z", 'quo"te\\', "玩家🎮", "007", "__proto__", "x" * 256]
TEXT = 'é玩🎮 "quoted" \\ <&>\n\r\t\u2028\u0085 data: x'
VALUES: list[Any] = [None, True, False, 0, -1, 2**31, 2**53 + 1, 2**63 - 1, -(2**63)]
VALUES += [1.5, 0.1, -2.5e-7, 5e-324, 1.0, 1e300, float("nan"), float("inf"), float("-inf")]
VALUES += ["", "12", "null", "NaN", "nul\0", TEXT, b"", b"\x00\xff\xfe", bytes(range(256))]
VALUES += [[], {}, [1, "a", None, 2.5, [True]], {"a": {"b": [TEXT]}}, {"big": 2**53 + 1}]
VALUES += [{"$bytes": "AA=="}, {"$float": "NaN"}, {"$json": 1}, [{"$bytes": "AA=="}]]


def tag(value: Any) -> Tagged:
    """Returns the canonical tagged form of a native value."""
    match value:
        case None:
            return ["null"]
        case bool():
            return ["bool", value]
        case int():
            return ["int", str(value)]
        case float():
            return ["float", json.dumps(value)]
        case str():
            return ["string", value]
        case bytes():
            return ["bytes", value.hex()]
    return ["json", json.dumps(value, sort_keys=True)]


def untag(tagged: Tagged) -> Any:
    """Returns the native form of a tagged value, in any of its spellings."""
    parsers: dict[str, Any] = {"int": int, "float": float, "bytes": bytes.fromhex, "json": json.loads}
    return None if tagged[0] == "null" else parsers.get(tagged[0], lambda same: same)(tagged[1])


def op(name: str, cell: str = "", *value: Any, **options: Any) -> dict[str, Any]:
    """Returns a mutation or a precondition on `FAMILY[:QUALIFIER]`, or on the whole row."""
    address = dict(zip(("family", "qualifier"), cell.split(":"), strict=False)) if cell else {}
    return {"op": name, **address, **({"value": tag(value[0])} if value else {}), **options}


def write(player: str, *mutations: dict[str, Any], **fields: Any) -> dict[str, Any]:
    return {"player_id": player, "mutations": list(mutations), **fields}


def event(player: str, event_type: str, **fields: Any) -> dict[str, Any]:
    return {"player_id": player, "event_type": event_type, **fields}


def create_game(cluster: Cluster, name: str) -> None:
    """Creates a game with the declarations that the scenarios use."""
    cluster.cli("game", "create", name, "--shards", "4", "--groups", "2", "--replicas", "3")
    cluster.cli("invariant", "set", name, "gems", "--cell", "vault:gems", "--floor", "0", "--conserved")
    cluster.cli("invariant", "set", name, "levels", "--cell", "level", "--ceiling", "99")
    cluster.cli("leaderboard", "create", name, "best", "--cell", "score:best", "--mode", "best")
    cluster.cli("leaderboard", "create", name, "laps", "--cell", "score:lap", "--mode", "latest", "--order", "asc")


class Scenarios(unittest.TestCase):
    """`for_sdk` binds these tests to an SDK. Every test uses its own players and event types."""

    cluster: ClassVar[Cluster]
    sdk: ClassVar[Sdk]
    name: ClassVar[str]
    ports: ClassVar[list[int]]
    login: ClassVar[dict[str, str]]
    driver: ClassVar[Driver]
    observer: ClassVar[galoo.Game]

    @classmethod
    def for_sdk(cls, cluster: Cluster, sdk: Sdk) -> unittest.TestSuite:
        name = sdk.name.replace("-", "_")
        bound = type(name, (cls,), {"cluster": cluster, "sdk": sdk, "name": name})
        return unittest.defaultTestLoader.loadTestsFromTestCase(bound)

    @classmethod
    def setUpClass(cls) -> None:
        create_game(cls.cluster, cls.name)
        cls.ports = [cls.sdk.port(node) for node in cls.cluster.nodes]
        key, ca_file = cls.cluster.cli("key", "create", cls.name, "--scope", "backend")["key"], cls.cluster.ca_file
        cls.login = {"GALOO_CA_CERT": str(ca_file), "GALOO_API_KEY": key}
        cls.driver = cls.enterClassContext(Driver(cls.sdk, cls.name, cls.ports, **cls.login))
        observer = galoo.connect(cls.cluster.urls[::-1], cls.name, api_key=key, ca_file=ca_file)
        cls.observer = cls.enterClassContext(observer)

    @classmethod
    def tearDownClass(cls) -> None:
        cls.driver.finish()

    def commit(self, *writes: dict[str, Any], **options: Any) -> Any:
        return self.driver.ok("transact", writes=writes, **options)

    def rejected(self, code: str, *writes: dict[str, Any], **options: Any) -> dict[str, Any]:
        error = self.driver.error("transact", writes=writes, **options)
        self.assertEqual(error["code"], code, error)
        return error

    def state(self, *players: str) -> list[dict[str, Any]]:
        rows = self.driver.ok("get", player_ids=players)
        return [{cell: untag(value) for cell, value in row.items()} for row in rows]

    def event_types(self, player: str) -> list[str]:
        return [stored["event_type"] for stored in self.driver.ok("scan", player_id=player)]

    def ranks(self, query: str, leaderboard: str, **fields: Any) -> list[tuple[int, str, Any]]:
        entries = self.driver.ok(query, leaderboard=leaderboard, **fields)
        return [(entry["rank"], entry["player_id"], untag(entry["score"])) for entry in entries]

    def assert_same_value(self, actual: Any, expected: Any) -> None:
        # A JavaScript number cannot say that 1.0 is a float.
        if self.sdk.name == "typescript" and type(expected) is float and expected.is_integer():
            self.assertEqual(actual, expected)
        else:
            self.assertEqual(tag(actual), tag(expected))

    def test_values_keep_their_type_and_content(self) -> None:
        committed = self.commit(write("values", *(op("put", f"v:{i}", value) for i, value in enumerate(VALUES))))
        [read], stored = self.state("values"), self.observer.get("values").state["v"]
        for i, value in enumerate(VALUES):
            with self.subTest(value=value):
                self.assert_same_value(stored[str(i)], value)
                self.assert_same_value(read[f"v:{i}"], value)
                self.assert_same_value(untag(committed["results"][0][i]), value)

    def test_increments_have_64_bits(self) -> None:
        self.commit(write("wide", op("increment", "n:a", 2**53), op("increment", "n:b", 2**63 - 1)))
        committed = self.commit(write("wide", op("increment", "n:a", 1)))
        self.assertEqual(committed["results"], [[tag(2**53 + 1)]])
        self.rejected("cell_conflict", write("wide", op("increment", "n:b", 1)))

    def test_lists_sets_and_deletes(self) -> None:
        appends = [op("append", "c:list", i, max_elements=2) for i in range(3)]
        adds = [op("set_add", "c:set", element) for element in ("a", "b", "a")]
        puts = [op("put", cell, 1) for cell in ("d:x", "d:y", "e:x", "e:y")]
        self.commit(write("edits", *appends, *adds, op("set_remove", "c:set", "a"), *puts))
        committed = self.commit(write("edits", op("delete", "d:x"), op("delete_family", "e")))
        self.assertEqual(committed["results"], [[["null"], ["null"]]])
        self.assertEqual(self.state("edits"), [{"c:list": [1, 2], "c:set": ["b"], "d:y": 1}])
        self.commit(write("edits", op("delete_row")))
        self.assertEqual(self.state("edits", "never seen"), [{}, {}])

    def test_a_ttl_sets_the_expiry(self) -> None:
        self.commit(write("ttl", op("put", "boost:xp", 2, ttl_ms=3_600_000)))
        [cell] = self.observer.get("ttl").cells
        self.assertAlmostEqual((cell.expires_ms or 0) / 1000, time.time() + 3600, delta=300)

    def test_a_transaction_has_one_version_and_a_result_per_write(self) -> None:
        players = [f"many-{i}" for i in range(256)]
        writes = [write(player, op("increment", "n:x", i)) for i, player in enumerate(players)]
        committed = self.commit(*writes, write(players[1], op("increment", "n:x", 10), op("put", "n:y", "z")))
        self.assertEqual(committed["results"], [[tag(i)] for i in range(256)] + [[tag(11), tag("z")]])
        self.assertFalse(committed["duplicate"])
        versions = {str(cell.version) for player in self.observer.get_many(players) for cell in player.cells}
        self.assertEqual(versions, {committed["version"]})
        self.assertEqual([row["n:x"] for row in self.state(*players[:1:-1])], list(range(255, 1, -1)))

    def test_preconditions(self) -> None:
        version = self.commit(write("pre", op("put", "p:n", 5), op("put", "p:b", b"\xff")))["version"]
        holding = [op("equals", "p:n", 5), op("equals", "p:b", b"\xff"), op("absent", "p:other"), op("exists")]
        holding += [op("exists", "p:n"), op("within", "p:n", min=5, max=5), op("within", "p:n", min=0)]
        holding += [op("version", "p:n", version=version), op("version", version=version)]
        failing = [op("equals", "p:n", 6), op("equals", "p:n", "5"), op("absent", "p:n"), op("absent")]
        failing += [op("exists", "p:other"), op("within", "p:n", max=0), op("within", "p:n", min=6)]
        failing += [op("version", "p:n", version="0"), op("version", version=str(int(version) + 1))]
        other = write("pre-other", op("increment", "p:n", 1))
        for test in failing:
            with self.subTest(test=test):
                error = self.rejected("precondition_failed", other, write("pre", preconditions=[*holding, test]))
                self.assertEqual((error["write"], error["index"]), (1, len(holding)))
        error = self.rejected("precondition_failed", write("pre", preconditions=[failing[0]]), other)
        self.assertEqual((error["write"], error["index"], error["found"]), (0, 0, tag(5)))
        self.commit(other, {"player_id": "pre", "preconditions": holding})
        self.assertEqual(self.state("pre-other"), [{"p:n": 1}])

    def test_a_rejected_trade_changes_nothing(self) -> None:
        self.commit(write("seller", op("put", "items:sword", 1)), write("buyer", op("put", "wallet:gold", 40)))

        def trade(price: int) -> list[dict[str, Any]]:
            sell = [op("increment", "items:sword", -1, floor=0), op("increment", "wallet:gold", price)]
            buy = [op("increment", "items:sword", 1, ceiling=1), op("increment", "wallet:gold", -price, floor=0)]
            return [
                write("seller", *sell, events=[{"event_type": "sold", "properties": {"price": price}}]),
                write("buyer", *buy, events=[{"event_type": "bought", "event_time_ms": 1234}]),
            ]

        error = self.rejected("cell_conflict", *trade(50))
        self.assertEqual((error["write"], error["index"], error["found"]), (1, 1, tag(40)))
        self.assertEqual(self.state("seller", "buyer"), [{"items:sword": 1}, {"wallet:gold": 40}])
        self.assertEqual(self.event_types("seller") + self.event_types("buyer"), [])
        self.commit(*trade(40))
        traded = [{"items:sword": 0, "wallet:gold": 40}, {"items:sword": 1, "wallet:gold": 0}]
        self.assertEqual(self.state("seller", "buyer"), traded)
        [sold], [bought] = self.observer.scan("seller"), self.observer.scan("buyer")
        self.assertEqual((sold.properties, bought.event_time_ms), ({"price": 40}, 1234))
        self.assertAlmostEqual(sold.event_time_ms / 1000, time.time(), delta=300)
        self.rejected("cell_conflict", write("buyer", op("increment", "items:sword", 1, ceiling=1)))

    def test_a_repeated_key_returns_the_first_result(self) -> None:
        writes = [write(f"once-{i}", op("increment", "n:x", 1), events=[{"event_type": "paid"}]) for i in range(6)]
        first = self.commit(*writes, key="order-1")
        # Another process, through another node.
        with Driver(self.sdk, self.name, self.ports[::-1], **self.login) as other:
            self.assertEqual(other.ok("transact", writes=writes, key="order-1"), first | {"duplicate": True})
        self.assertFalse(first["duplicate"])
        self.assertEqual(self.commit(*writes[::-1], key="order-1")["duplicate"], True)
        changed = write("once-5", op("increment", "n:x", 2))
        self.rejected("idempotency_key_conflict", *writes[:5], changed, key="order-1")
        self.assertEqual((self.state("once-5"), self.event_types("once-5")), ([{"n:x": 1}], ["paid"]))
        # Without a key, identical calls are separate writes.
        for count in (2, 3):
            self.assertEqual(self.commit(writes[0])["results"], [[tag(count)]])

    def test_a_rejection_is_the_first_result_of_its_key(self) -> None:
        spend = write("poor", op("increment", "wallet:gold", -5, floor=0))
        self.rejected("cell_conflict", spend, key="spend-1")
        self.commit(write("poor", op("put", "wallet:gold", 5)))
        self.rejected("cell_conflict", spend, key="spend-1")
        self.assertEqual(self.commit(spend, key="spend-2")["results"], [[tag(0)]])

    def test_appends_are_deduplicated_by_key_and_by_event_id(self) -> None:
        events = [event(f"dedup-{i}", "login") for i in range(8)]
        self.assertEqual(self.driver.ok("append", events=events, key="batch-1"), {"stored": 8, "duplicate": False})
        self.assertEqual(self.driver.ok("append", events=events, key="batch-1"), {"stored": 8, "duplicate": True})
        changed = [event(f"dedup-{i}", "logout") for i in range(8)]
        self.assertEqual(self.driver.error("append", events=changed, key="batch-1")["code"], "idempotency_key_conflict")
        for _ in range(2):
            self.driver.ok("append", events=[event("dedup-0", "with id", event_id="e1"), event("dedup-0", "plain")])
        self.assertEqual(Counter(self.event_types("dedup-0")), {"login": 1, "with id": 1, "plain": 2})

    def test_invariants(self) -> None:
        def gems(player: str, amount: int) -> dict[str, Any]:
            return write(player, op("increment", "vault:gems", amount))

        def violation(*writes: dict[str, Any], **options: Any) -> tuple[str, Any]:
            error = self.rejected("invariant_violated", *writes, **options)
            return error["invariant"], untag(error["found"])

        self.assertEqual(violation(gems("miner", 10)), ("gems", 10))
        self.assertEqual(violation(gems("miner", 10), sink=True), ("gems", 10))
        self.commit(gems("miner", 10), source=True)
        self.commit(gems("miner", -4), gems("jeweller", 4))
        self.assertEqual(violation(gems("miner", -4), gems("jeweller", 3), source=True), ("gems", -1))
        self.assertEqual(violation(gems("miner", -8), gems("jeweller", 8)), ("gems", 6))
        self.commit(gems("jeweller", -1), sink=True)
        self.commit(write("digger", op("put", "level:mining", 5)))
        self.assertEqual(violation(write("digger", op("put", "level:mining", 100))), ("levels", 5))
        self.assertEqual(self.state("miner", "jeweller"), [{"vault:gems": 6}, {"vault:gems": 3}])

    def test_invalid_requests_fail_and_the_client_stays_usable(self) -> None:
        put = op("put", "a:b", 1)
        requests: list[tuple[str, dict[str, Any]]] = [
            ("transact", {"writes": [write("", put)]}),
            ("transact", {"writes": [write("x" * 257, put)]}),
            ("transact", {"writes": [write(f"invalid-{i}", put) for i in range(257)]}),
            ("transact", {"writes": [write("invalid-0", put)], "key": "k" * 129}),
            ("append", {"events": [event("invalid-event", "fine"), event("invalid-event", "")]}),
            ("append", {"events": [event("invalid-event", "early", event_time_ms=-1)]}),
        ]
        for name, fields in requests:
            with self.subTest(request=f"{fields}"[:200]):
                self.assertIn(self.driver.error(name, **fields)["code"], ("invalid_argument", "out_of_range"))
        self.assertEqual(self.driver.error("top", leaderboard="missing", limit=1)["code"], "not_found")
        # Only an operator learns that a game does not exist.
        operator = self.login | {"GALOO_API_KEY": self.cluster.cli("key", "create", "--scope", "operator")["key"]}
        with Driver(self.sdk, "missing", self.ports, **operator) as other:
            self.assertEqual(other.error("get", player_ids=["a"])["code"], "not_found")
        self.assertEqual(self.state("invalid-0"), [{}])

    def test_unusual_player_ids_and_qualifiers(self) -> None:
        self.commit(*(write(player, op("put", f"id:{player}", player)) for player in UNUSUAL_IDS))
        self.driver.ok("append", events=[event(player, player) for player in UNUSUAL_IDS])
        self.assertEqual(self.state(*UNUSUAL_IDS), [{f"id:{player}": player} for player in UNUSUAL_IDS])
        for player in UNUSUAL_IDS:
            self.assertEqual(self.event_types(player), [player])
            self.assertEqual(self.observer.get(player).state, {"id": {player: player}})

    def alias(self, from_id: str, to_id: str) -> tuple[str, bool]:
        """Returns the player and whether the alias is new. Unless the result is pending, the events must have moved."""
        result = self.driver.ok("alias", **{"from": from_id, "to": to_id})
        if result["pending"] is not True:
            self.assertEqual((result["pending"], self.event_types(from_id)), (False, []))
        return result["player_id"], result["created"]

    def test_an_alias_moves_past_and_future_events(self) -> None:
        events = [event("guest", "before", event_time_ms=1), event("member", "own", event_time_ms=2)]
        self.driver.ok("append", events=events)
        self.assertEqual(self.alias("guest", "member"), ("member", True))
        self.assertEqual(self.alias("guest", "member"), ("member", False))
        self.assertEqual(self.alias("second guest", "guest"), ("member", True))
        self.driver.ok("append", events=[event("guest", "after", event_time_ms=3)])
        wait_until(lambda: self.event_types("member") == ["before", "own", "after"], "the move of the events")
        self.assertEqual(self.event_types("guest"), [])

    def test_a_refused_alias_is_a_rejection(self) -> None:
        self.commit(write("stateful", op("put", "a:b", 1)))
        self.alias("taken", "winner")
        for from_id, to_id in (("taken", "loser"), ("winner", "loser"), ("stateful", "loser"), ("loser", "loser")):
            with self.subTest(from_id=from_id):
                self.assertEqual(self.driver.error("alias", **{"from": from_id, "to": to_id})["code"], "alias_refused")
        self.assertEqual(self.alias("taken", "winner"), ("winner", False))
        for pair in ({"from": "", "to": "loser"}, {"from": "loser", "to": ""}):
            self.assertIn(self.driver.error("alias", **pair)["code"], ("invalid_argument", "out_of_range"))

    def test_aliases_of_unusual_ids(self) -> None:
        guests = [f"~{player[:80]}" for player in UNUSUAL_IDS]
        self.driver.ok("append", events=[event(guest, guest) for guest in guests])
        for guest in guests:
            self.assertEqual(self.alias(guest, "a/b 玩家"), ("a/b 玩家", True))
        wait_until(lambda: sorted(self.event_types("a/b 玩家")) == sorted(guests), "the move of the events")

    def test_a_scan_returns_all_pages_in_time_order(self) -> None:
        events = [event("pages", "tick", event_time_ms=time, properties={"t": time}) for time in range(1, 2101)]
        self.driver.ok("append", events=events[::-1])
        scanned = self.driver.ok("scan", player_id="pages")
        self.assertTrue([{name: stored[name] for name in events[0]} for stored in scanned] == events)

    def test_closing_a_buffer_stores_its_events_in_order(self) -> None:
        players = ["buffer-a", "buffer-b", "buffer-c"]
        for event_type, count in (("none", 0), ("one", 1), ("many", 1100)):
            self.driver.ok("buffer", player_ids=players, event_type=event_type, count=count)
            for index, player in enumerate(players):
                stored = sorted(self.observer.scan(player, event_types=[event_type]), key=lambda stored: stored.seq)
                self.assertEqual([stored.properties["i"] for stored in stored], list(range(index, count, 3)))

    def test_a_buffer_reports_failed_events(self) -> None:
        error = self.driver.error("buffer", player_ids=["buffer-valid", ""], event_type="partly", count=4)
        self.assertEqual(error["code"], "invalid_argument")

    def test_concurrent_updates_lose_nothing(self) -> None:
        self.commit(write("rich", op("put", "wallet:gold", 100)), write("heir", op("put", "wallet:gold", 0)))
        transfer: dict[str, Any] = {"from": "rich", "to": "heir", "amount": 3, "count": 12, "workers": 4}
        self.assertEqual(self.driver.ok("transfer", **transfer), {"done": 12})
        self.assertEqual(self.state("rich", "heir"), [{"wallet:gold": 64}, {"wallet:gold": 36}])

    def test_an_update_per_cell_conflicts_only_on_its_cell(self) -> None:
        guilds = ["clan-a", "clan-b"]
        members: dict[str, Any] = {"player_ids": guilds, "family": "members"}
        # The cells start as present in one row only, expired, and absent.
        self.commit(write("clan-a", op("put", "members:ann", 100), op("put", "members:bob", 100, ttl_ms=1)))
        wait_until(lambda: "members:bob" not in self.state("clan-a")[0], "the cell to expire")

        with Driver(self.sdk, self.name, self.ports[::-1], **self.login) as other:
            # A first request waits for the driver's start, so that the updates overlap.
            other.ok("get", player_ids=guilds)
            for driver, member in ((self.driver, "ann"), (other, "bob")):
                driver.send("cell_updates", qualifier=member, count=20, workers=1, **members)
            self.assertEqual([self.driver.result(), other.result()], [{"done": 20, "decisions": 20}] * 2)
        self.assertEqual(self.driver.ok("cell_updates", qualifier="cid", count=12, workers=4, **members)["done"], 12)

        for selection in ({"family": None}, {}, {"prefix": "a"}, {"qualifier": "ann", "limit": 1}):
            fields = {name: value for name, value in (members | selection).items() if value is not None}
            error = self.driver.error("cell_updates", count=1, workers=1, **fields)
            self.assertEqual(error["code"], "invalid_argument")
            self.assertIn("exactly one cell", error["message"])
        counted = {"members:ann": 20, "members:bob": 20, "members:cid": 12}
        self.assertEqual(self.state(*guilds), [counted | {"members:ann": 120}, counted])

    def test_a_subscription_resumes_from_its_cursor(self) -> None:
        def append(numbers: range) -> None:
            events = [event(f"feed-{i % 7}", "feed", properties={"i": i, "text": TEXT}) for i in numbers]
            self.driver.ok("append", events=events)

        append(range(50))
        first = self.driver.ok("subscribe", event_type="feed", count=1)
        append(range(50, 80))
        with Driver(self.sdk, self.name, self.ports[::-1], **self.login) as other:
            other.send("subscribe", event_type="feed", cursor=first["cursor"], count=100 - len(first["events"]))
            append(range(80, 100))
            events = first["events"] + other.result()["events"]
        self.assertEqual({stored["properties"]["text"] for stored in events}, {TEXT})
        for player in range(7):
            numbers = [stored["properties"]["i"] for stored in events if stored["player_id"] == f"feed-{player}"]
            self.assertEqual(numbers, list(range(player, 100, 7)))
        self.driver.error("subscribe", event_type="feed", cursor="not a cursor", count=1)

    def test_leaderboards_match_a_sorted_list(self) -> None:
        scores = {f"ranked-{i}": i * 37 % 101 - 20 for i in range(30)} | {"ranked/..?": 2**53 + 1}
        self.commit(*(write(player, op("put", "score:best", score)) for player, score in scores.items()))
        self.commit(write("ranked-3", op("put", "score:best", -500)), write("ranked-4", op("put", "score:best", 500)))
        scores["ranked-4"] = 500
        order = sorted(scores, key=lambda player: -scores[player])
        expected = [(rank, player, scores[player]) for rank, player in enumerate(order, 1)]
        self.assertEqual(self.ranks("top", "best", limit=5), expected[:5])
        self.assertEqual(self.ranks("top", "best", limit=100), expected)
        for at, before, after in ((10, 0, 0), (10, 2, 3), (0, 2, 1), (30, 1, 2)):
            around = self.ranks("around", "best", player_id=order[at], before=before, after=after)
            self.assertEqual(around, expected[max(at - before, 0) : at + after + 1])
        self.assertEqual(self.ranks("around", "best", player_id="unranked", before=1, after=1), [])
        among = self.ranks("among", "best", player_ids=[order[20], "unranked", order[7]])
        self.assertEqual(among, [(1, *expected[7][1:]), (2, *expected[20][1:])])

    def test_an_ascending_leaderboard_of_floats(self) -> None:
        self.assertEqual(self.ranks("top", "laps", limit=3), [])
        for player, seconds in (("fast", 58.25), ("slow", 61.5), ("fast", 62.75)):
            self.commit(write(player, op("put", "score:lap", seconds)))
        self.assertEqual(self.ranks("top", "laps", limit=3), [(1, "slow", 61.5), (2, "fast", 62.75)])

    def test_sql(self) -> None:
        if self.sdk.uses_grpc:
            self.skipTest("the Rust layer has no SQL")
        player = "o'sql; --"
        self.driver.ok("append", events=[event(player, "sql", properties={"amount": i}) for i in range(4)])
        query = "SELECT player_id, count(*) AS n FROM events WHERE player_id = $1 AND amount >= $2 GROUP BY 1"
        table = self.driver.ok("sql", query=query, parameters=[tag(player), tag(1)])
        self.assertEqual(table, {"columns": ["player_id", "n"], "rows": [[tag(player), tag(3)]]})
        values = [2**53 + 1, 1.5, True, None, TEXT]
        query = "SELECT $1::bigint a, $2::float8 b, $3::boolean c, $4::text d, $5::text e, 'NaN'::float8 f"
        [row] = self.driver.ok("sql", query=query, parameters=[tag(value) for value in values])["rows"]
        self.assertEqual([tag(untag(value)) for value in row], [tag(value) for value in [*values, float("nan")]])
        self.assertEqual(self.driver.error("sql", query="SELECT * FROM missing", parameters=[])["code"], "sql_error")

    def test_an_address_that_refuses_connections_is_skipped(self) -> None:
        closed = reserve_ports(self.enterContext(contextlib.ExitStack()), 1)
        with Driver(self.sdk, self.name, closed + self.ports[:1], **self.login) as other:
            other.ok("transact", writes=[write("skipped", op("increment", "n:x", 1))])
        self.assertEqual(self.state("skipped"), [{"n:x": 1}])
