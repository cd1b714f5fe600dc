"""64 clients trade items for gold while nodes are killed, shards split and replicas move.

An auditor checks SQL snapshots throughout. The game declares no invariants, so that conservation depends only on
atomicity and isolation. The clients and the auditor run in a second thread, and the main thread injects the faults.
"""

import asyncio
import random
import threading
import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime

import galoo
from galoo_nodes import Cluster, expect, expect_equal, wait_until

GAME = "market"
CLIENTS = 64
PLAYERS = 256
GOLD = 200
ITEMS = ("sword", "shield", "potion")
STOCK = 2
# Well within the state history of 10 minutes.
AS_OF_AGE_SECONDS_MAX = 30

# One statement, so one snapshot. Each `traded` event holds its player's changes, and `joined` the initial amounts.
AUDIT = """
SELECT qualifier AS name, sum(value::bigint)::bigint AS amount FROM state GROUP BY 1
UNION ALL SELECT 'negative cells', count(*) FROM state WHERE value::bigint < 0
UNION ALL SELECT 'trades', count(DISTINCT trade) FROM events WHERE event_type = 'traded'
UNION ALL SELECT 'torn trades', count(*) FROM (
    SELECT trade FROM events WHERE event_type = 'traded' GROUP BY 1
    HAVING count(*) <> 2 OR sum(gold) <> 0 OR sum(quantity) <> 0) torn
UNION ALL SELECT 'cells that differ from their events', count(*) FROM (
    SELECT 1 AS one FROM (
        SELECT player_id, qualifier AS name, -(value::bigint) AS amount FROM state
        UNION ALL SELECT player_id, 'gold', gold FROM events
        UNION ALL SELECT player_id, item, quantity FROM events) entries
    GROUP BY player_id, name HAVING sum(amount) <> 0) different
"""
BALANCED = dict.fromkeys(ITEMS, PLAYERS * STOCK) | {"gold": PLAYERS * GOLD}
BALANCED |= dict.fromkeys(("negative cells", "torn trades", "cells that differ from their events"), 0)


def create_players(game: galoo.Game) -> None:
    for first in range(0, PLAYERS, 64):
        tx = game.transaction()
        for player in range(first, first + 64):
            write = tx.player(f"p{player}").put("wallet", "gold", GOLD)
            for item in ITEMS:
                joined = {"trade": "", "item": item, "quantity": STOCK, "gold": GOLD if item == ITEMS[0] else 0}
                write.put("items", item, STOCK).event("joined", joined)
        tx.commit()


class Market:
    """The clients and the auditor, with the outcome of every trade."""

    def __init__(self, urls: list[str], seed: int) -> None:
        self._urls = urls
        self._seed = seed
        self._opened = time.time()
        self.stop = threading.Event()
        self.acknowledged: set[str] = set()
        self.unknown: set[str] = set()
        self.counts: Counter[str] = Counter()

    async def run(self) -> None:
        async with asyncio.TaskGroup() as group:
            group.create_task(self._audit())
            for client in range(CLIENTS):
                group.create_task(self._trade_repeatedly(client))

    async def _trade_repeatedly(self, client: int) -> None:
        rng = random.Random(f"{self._seed}/{client}")
        async with galoo.connect_async(rng.sample(self._urls, len(self._urls)), GAME) as game:
            number = 0
            while not self.stop.is_set():
                number += 1
                trade = f"{client}-{number}"
                try:
                    if await self._trade(game, trade, rng):
                        self.acknowledged.add(trade)
                except galoo.Rejected as error:
                    expect(error.code in ("cell_conflict", "precondition_failed"), f"trade {trade}: {error}")
                    self.counts["rejected"] += 1
                except galoo.OutcomeUnknown:
                    self.unknown.add(trade)
                except galoo.Unavailable:
                    self.counts["unavailable"] += 1

    async def _trade(self, game: galoo.AsyncGame, trade: str, rng: random.Random) -> bool:
        """Sells an item, either with bounded increments or by overwriting the values that were read."""
        seller, buyer = (f"p{player}" for player in rng.sample(range(PLAYERS), 2))
        item, price = rng.choice(ITEMS), rng.randint(1, 80)
        sides = [(seller, -1, price), (buyer, 1, -price)]

        def record(tx: galoo.Writes, player: str, quantity: int, gold: int) -> galoo.PlayerWrite:
            return tx.player(player).event("traded", {"trade": trade, "item": item, "quantity": quantity, "gold": gold})

        def decide(players: dict[str, galoo.Player], tx: galoo.Writes) -> bool:
            if players[seller].get("items", item) < 1 or players[buyer].get("wallet", "gold") < price:
                return False
            for player, quantity, gold in sides:
                write = record(tx, player, quantity, gold)
                write.put("items", item, players[player].get("items", item) + quantity)
                write.put("wallet", "gold", players[player].get("wallet", "gold") + gold)
            return True

        if rng.random() < 0.3:
            return await game.update([seller, buyer], decide)
        tx = game.transaction()
        for player, quantity, gold in sides:
            write = record(tx, player, quantity, gold)
            write.increment("items", item, quantity, floor=0).increment("wallet", "gold", gold, floor=0)
        await tx.commit()
        return True

    async def _audit(self) -> None:
        rng = random.Random(self._seed)
        while not self.stop.is_set():
            async with galoo.connect_async(rng.sample(self._urls, len(self._urls)), GAME) as game:
                try:
                    acknowledged = len(self.acknowledged)
                    trades = check_audit(await game.sql(AUDIT), "a current snapshot")
                    expect(trades >= acknowledged, f"a snapshot has {trades} of {acknowledged} acknowledged trades")
                    self.counts["snapshots"] += 1

                    at = rng.uniform(max(self._opened + 0.001, time.time() - AS_OF_AGE_SECONDS_MAX), time.time())
                    clause = f"AS OF '{datetime.fromtimestamp(at, UTC):%Y-%m-%d %H:%M:%S.%f}'"
                    first = check_audit(await game.sql(AUDIT + clause), clause)
                    [(again,)] = await game.sql(f"SELECT count(DISTINCT trade) FROM events WHERE trade <> '' {clause}")
                    expect_equal(again, first, f"the trades in a repeated read {clause}")
                    self.counts["past snapshots"] += 1
                except galoo.GalooError as error:
                    if not isinstance(error, galoo.Unavailable) and error.details.get("sqlstate") != "57P03":
                        raise
                    self.counts["unavailable snapshots"] += 1


def check_audit(table: galoo.Table, subject: str) -> int:
    """Requires a balanced snapshot, and returns its number of trades."""
    totals: dict[str, int] = dict(table.rows)
    trades = totals.pop("trades")
    expect_equal(totals, BALANCED, subject)
    return trades


def inject_faults(cluster: Cluster, rng: random.Random, wait_for_progress: Callable[[], None]) -> None:
    """Starts a split and a move, kills a leader while they run, and waits until the cluster has recovered."""
    shards = cluster.shards(GAME)
    # The widest shard keeps ranges from becoming too narrow to hold a player.
    split = max(shards, key=lambda shard: (int(shard["end"], 16) - int(shard["start"], 16) - 1) % 2**64)
    moved = rng.choice([shard for shard in shards if shard["group"] != split["group"]])
    source = rng.choice(moved["voters"])
    [target] = [node.id for node in cluster.nodes if node.id not in moved["voters"]]
    cluster.cli("shard", "move", f"s{moved['shard']}", "--from", f"n{source}", "--to", f"n{target}", "--detach")
    cluster.cli("shard", "split", f"s{split['shard']}", "--detach")

    leader = rng.choice([split, moved])["leader"]
    victim = next((node for node in cluster.nodes if node.id == leader), rng.choice(cluster.nodes))
    cluster.kill(victim)
    wait_for_progress()
    cluster.restart(victim)

    def settled() -> bool:
        now = cluster.shards(GAME)
        is_moved = any(
            s["shard"] == moved["shard"] and target in s["voters"] and source not in s["voters"] for s in now
        )
        is_idle = all(shard["leader"] and not shard["wanted"] and not shard["splitting_off"] for shard in now)
        return len(now) == len(shards) + 1 and is_moved and is_idle

    wait_until(settled, "the split and the move to complete")
    wait_for_progress()


def run(cluster: Cluster, seconds: float, seed: int) -> None:
    """Injects rounds of faults until `seconds` have passed, and then checks the stored trades and the replicas."""
    cluster.cli("game", "create", GAME, "--shards", "3", "--replicas", "3")
    with galoo.connect(cluster.urls, GAME) as game, ThreadPoolExecutor(1) as pool:
        create_players(game)
        market = Market(cluster.urls, seed)
        trading = pool.submit(asyncio.run, market.run())

        def wait_for_progress() -> None:
            """Waits for more trades than were in flight, and for snapshots of both kinds."""
            trades, audits = len(market.acknowledged) + 2 * CLIENTS, market.counts["past snapshots"] + 1

            def progressed() -> bool:
                if trading.done():
                    trading.result()
                cluster.check_running()
                return len(market.acknowledged) >= trades and market.counts["past snapshots"] >= audits

            wait_until(progressed, "trades and snapshots")

        rng = random.Random(seed)
        deadline = time.monotonic() + seconds
        rounds = 0
        try:
            wait_for_progress()
            while rounds == 0 or time.monotonic() < deadline:
                inject_faults(cluster, rng, wait_for_progress)
                rounds += 1
        finally:
            market.stop.set()
        trading.result()

        check_audit(game.sql(AUDIT), "the final snapshot")
        stored = Counter(event.properties["trade"] for event in game.scan(event_types=["traded"], page_size=10_000))
    expect_equal({trade: count for trade, count in stored.items() if count != 2}, {}, "trades without two events")
    expect_equal(market.acknowledged - stored.keys(), set(), "acknowledged trades that are not stored")
    expect_equal(stored.keys() - market.acknowledged - market.unknown, set(), "failed trades that are stored")
    cluster.check_replicas(GAME)
    outcomes = f"{len(market.acknowledged)} acknowledged, {len(market.unknown)} unknown, {dict(market.counts)}"
    print(f"chaos: {rounds} kills, splits and moves; {outcomes}")
