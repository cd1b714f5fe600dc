"""Player tokens, the router's rules, and routed requests against scripted nodes."""

import asyncio
import time
import unittest

import galoo
from galoo._routing import RANGES_MAX, Route, Router, only_player, parse_route
from galoo._token import token_of
from server import COMMITTED, DROP, Case, appended, error

# The reference implementation's hashes of the prefixes of TEXT, by length.
TEXT = "player-0123456789" * 15
TOKENS = {
    1: 0xBE20E5191D449B87,
    2: 0xC0FDA925C9D464D4,
    3: 0x8620B58C846B51F9,
    4: 0x17EA519A18CE339B,
    5: 0x5293ED76ABBD6B09,
    8: 0x1BC2170C07ADD1C8,
    9: 0xE416348E0B00308F,
    12: 0x86D078111EAFCAE7,
    16: 0x4425AA8E28784FDC,
    17: 0x7EA98BB6A24F754A,
    32: 0x0FE249D4CB950A61,
    33: 0x2852FBF907B504BE,
    64: 0x14124C4065828B17,
    65: 0x0BC090613E0CE3A0,
    96: 0xB359235B3D291C56,
    97: 0x06C3022A09DA9833,
    128: 0xD07265E4749D695B,
    129: 0xE88BBF0E0E8B10CE,
    143: 0x1D6D843E247F80B6,
    144: 0x002AFD64FDD49679,
    239: 0x95D141B078FD0913,
    240: 0x8FF0C02D3A4F1F08,
}
# The token of the player "b" is in the lower half, and that of "a" in the upper half.
LOWER = "0000000000000000-7fffffffffffffff"
UPPER = "8000000000000000-ffffffffffffffff"
ALL = "0000000000000000-ffffffffffffffff"


def header(node, leader, tokens=ALL):
    return f"node={node}; leader={leader}; tokens={tokens}"


class Parsing(unittest.TestCase):
    def test_tokens_match_the_reference(self):
        self.assertEqual({length: token_of(TEXT[:length]) for length in TOKENS}, TOKENS)
        self.assertEqual(token_of("玩家🎮"), 0x0AB4E5E09D24F641)
        self.assertEqual([token_of(""), token_of(TEXT[:241]), token_of("é" * 121)], [None] * 3)

    def test_unknown_fields_and_malformed_headers_are_ignored(self):
        self.assertEqual(parse_route(f"zone=a=b;tokens={LOWER}; leader=3; node=2"), Route(2, 3, 0, 2**63 - 1))
        for malformed in (
            "",
            "node=1; leader=2",
            header("", 2),
            header(1, "-2"),
            header(1, 2, "0-f"),
            header(1, 2, "8000000000000000-7fffffffffffffff"),
            header(1, 2) + "; flag",
        ):
            self.assertIsNone(parse_route(malformed), malformed)

    def test_only_one_distinct_player_is_routed(self):
        requests = (["a", "a"], [7], ["a", "b"], [], [["a"]])
        self.assertEqual([only_player(ids) for ids in requests], ["a", "7", None, None, None])


class Rules(unittest.TestCase):
    """Address 0 is preferred, and address i is node i + 1. Node 2 leads all tokens."""

    def setUp(self):
        self.router = Router(3)
        for index in range(3):
            self.record(index, header(index + 1, 2))

    def record(self, index, route="", now=0, has_failed=False):
        self.router.record(index, route, now, has_failed=has_failed)

    def choose(self, now=0, player="a"):
        return self.router.choose(player, 0, now)

    def test_a_range_replaces_those_that_it_overlaps(self):
        self.record(0, header(1, 3, UPPER))
        self.assertEqual([self.choose(player=player) for player in "ab"], [2, None])
        self.record(0, header(1, 2, LOWER))
        self.assertEqual([self.choose(player=player) for player in "ab"], [2, 1])
        self.record(0, header(1, 3))
        self.assertEqual([self.choose(player=player) for player in "ab"], [2, 2])
        token = f"{token_of('a'):016x}"
        self.record(0, header(1, 2, f"{token}-{token}"))
        self.assertEqual([self.choose(player=player) for player in "ab"], [1, None])

    def test_the_table_is_emptied_at_its_limit(self):
        self.record(0, header(1, 2, UPPER))
        for token in range(RANGES_MAX):
            self.assertEqual(self.choose(), 1)
            self.record(0, header(1, 2, f"{token:016x}-{token:016x}"))
        self.assertIsNone(self.choose())

    def test_the_backoff_grows_until_a_success(self):
        now = 0
        for seconds in (5, 10, 20, 40, 80, 160, 300, 300):
            self.record(1, now=now, has_failed=True)
            # Concurrent attempts, and other nodes that still name the leader, change nothing.
            self.record(1, now=now, has_failed=True)
            self.record(1, header(2, 2), now)
            self.record(0, header(1, 2), now)
            now += seconds
            self.assertEqual([self.choose(now - 0.5), self.choose(now), self.choose(now)], [None, 1, None])
        self.record(1, header(2, 2), now)
        self.assertEqual([self.choose(now), self.choose(now)], [1, 1])
        self.record(1, now=now, has_failed=True)
        self.assertEqual(self.choose(now + 5), 1)

    def test_a_silent_address_gets_no_further_requests(self):
        self.assertEqual([self.choose(0), self.choose(0.5), self.choose(1)], [1, 1, None])
        self.record(1, header(2, 2), 2)
        self.assertEqual(self.choose(2), 1)

    def test_the_second_attempt_in_a_row_without_a_route_is_a_failure(self):
        for expected in (1, None):
            self.record(1)
            self.assertEqual(self.choose(), expected)

    def test_an_unknown_leader_is_sought_again_when_node_ids_expire(self):
        self.record(0, header(1, 4))
        self.assertEqual([self.choose(now) for now in (59, 60, 60, 60)], [None, 1, 2, None])
        self.record(2, header(4, 4), 60)
        self.assertEqual(self.choose(60), 2)


def write(game, *players):
    tx = game.transaction()
    for player in players:
        tx.player(player).increment("f", "q")
    return tx.commit


def reply(seen):
    if seen.path.endswith("/read"):
        return {"players": [{"player_id": "a", "version": "0", "state": {}, "cells": []}]}
    return appended(*[None] * len(seen.json["events"])) if seen.path.endswith("/events") else COMMITTED


class Routing(Case):
    def node(self, node, *script, leader=2):
        return self.serve(*script or [reply], route=lambda _: header(node, leader))

    async def test_single_player_requests_go_to_the_leader(self):
        nodes = [self.node(node, leader=3) for node in (1, 2, 3)]
        game = self.connect(*nodes)
        for _ in nodes:
            await self.do(write(game, "a"))
        self.assertEqual([len(node.seen) for node in nodes], [1, 1, 1])

        await self.do(write(game, "a", "a"))
        await self.do(write(game, "a", "x" * 241))
        await self.do(game.get, "a")
        await self.do(game.append, [galoo.Event("a", "t")] * 2)
        buffer = game.buffer()
        await self.do(buffer.add, galoo.Event("a", "t"))
        await self.do(buffer.close)
        self.assertEqual([len(node.seen) for node in nodes], [1, 1, 6])

        await self.do(write(game, "x" * 241, "a"))
        await self.do(game.get_many, ["a", "b"])
        await self.do(game.append, [galoo.Event("a", "t"), galoo.Event("b", "t")])
        await self.do(write(game, "x" * 241))
        self.assertEqual([len(node.seen) for node in nodes], [5, 1, 6])

    async def test_a_rejection_is_final_and_teaches_the_route(self):
        nodes = [self.node(node, error(409, "cell_conflict")) for node in (1, 2)]
        game = self.connect(*nodes)
        for _ in range(3):
            await self.fails(galoo.Rejected, write(game, "a"))
        self.assertEqual([len(node.seen) for node in nodes], [1, 2])

    async def test_a_failed_routed_attempt_is_repeated_on_the_preferred_address(self):
        for failure in (DROP, error(503, "unavailable", True), (404, "<html>"), error(401, "unauthenticated")):
            preferred, leader, other = self.node(1), self.node(2, failure), self.node(3)
            game = self.connect(preferred, leader, other)
            for _ in range(2):
                await self.do(write(game, "a"))
            self.assertEqual((leader.seen[0].key, leader.seen[0].body), (preferred.seen[1].key, preferred.seen[1].body))
            for _ in range(3):
                await self.do(write(game, "a"))
            self.assertEqual([len(node.seen) for node in (preferred, leader, other)], [4, 1, 1])

    async def test_a_hanging_leader_leaves_time_for_the_preferred_address(self):
        leader = self.node(2, COMMITTED, lambda _: leader.ended.wait())
        game = self.connect(self.node(1), leader, timeout=2)
        for _ in range(5):
            await self.do(write(game, "a"))
        self.assertEqual(len(leader.seen), 2)

    async def test_a_routed_attempt_keeps_its_ambiguity_and_its_retry_delay(self):
        game = self.connect(self.node(1, COMMITTED, error(403, "permission_denied")), self.node(2, DROP))
        await self.do(write(game, "a"))
        await self.fails(galoo.OutcomeUnknown, write(game, "a"))

        game = self.connect(self.node(1), self.node(2, error(429, "resource_exhausted", True, retry_after_ms=100)))
        await self.do(write(game, "a"))
        started = time.monotonic()
        await self.do(write(game, "a"))
        self.assertGreaterEqual(time.monotonic() - started, 0.1)

    async def test_an_address_without_the_header_is_not_probed_again_at_once(self):
        older = self.serve(COMMITTED)
        game = self.connect(self.node(1), self.refusing(), older)
        for _ in range(6):
            await self.do(write(game, "a"))
        self.assertEqual(len(older.seen), 1)

    async def test_load_balancers_cause_no_extra_requests(self):
        def route(_):
            return header(sum(len(balancer.seen) for balancer in balancers) % 3 + 1, 2)

        balancers = [self.serve(COMMITTED, route=route) for _ in range(2)]
        game = self.connect(*balancers)
        for _ in range(12):
            await self.do(write(game, "a"))
        self.assertEqual(sum(len(balancer.seen) for balancer in balancers), 12)


class AsyncRouting(Routing):
    is_async = True

    async def test_a_leader_that_hangs_until_calls_are_cancelled_is_avoided(self):
        leader = self.node(2, COMMITTED, lambda _: leader.ended.wait())
        game = self.connect(self.node(1), leader)
        for _ in range(2):
            await write(game, "a")()
        for requests in (2, 3):
            call = asyncio.create_task(write(game, "a")())
            while len(leader.seen) < requests:
                self.assertFalse(call.done())
                await asyncio.sleep(0.002)
            call.cancel()
            await asyncio.wait([call])
        await write(game, "a")()
        self.assertEqual(len(leader.seen), 3)
