"""The TRADE scenario: 1,000 players of a fantasy game make 10,000 one-for-one trades.

A generator picks the two players of each trade, and a number for each that selects one of the items that the player
holds at that moment. The SDK reads those holdings from Galoo, so one lost or repeated write changes all later trades.
The answers are computed only from Galoo's stored events and state.
"""

import asyncio
import hashlib
from collections import Counter
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from itertools import islice
from typing import Any

import galoo
from galoo_nodes import Cluster, expect_equal

GAME = "trade"
PLAYERS = 1000
TRADES = 10_000
ITEMS_PER_PLAYER = 899
CONCURRENCY = 16

Inventory = dict[int, int]

# Players per 20, gold, and the quantity and value of each item.
CLASSES: dict[str, tuple[int, int, dict[int, tuple[int, int]]]] = {
    "blacksmith": (2, 1000, {1: (400, 50), 2: (499, 10)}),
    "alchemist": (2, 1000, {3: (100, 5), 4: (799, 1)}),
    "farmer": (4, 500, {5: (500, 6), 6: (399, 3)}),
    "hunter": (4, 500, {7: (450, 10), 8: (449, 5)}),
    "tailor": (2, 1000, {9: (700, 5), 10: (199, 300)}),
    "trader": (1, 50_000, {11: (880, 5), 12: (19, 10_000)}),
    "aristocrat": (1, 5_000_000, {13: (3, 50_000), 14: (896, 1000)}),
    "leatherworker": (2, 1000, {15: (899, 500)}),
    "banker": (1, 10_000_000, {17: (100, 50), 18: (799, 100_000)}),
    "warrior": (1, 500, {19: (898, 50), 20: (1, 1_000_000)}),
}
ROSTER = [(gold, items) for share, gold, items in CLASSES.values() for _ in range(share)]
VALUE = {item: value for _, items in ROSTER for item, (_, value) in items.items()}

# The answers for all trades. The records are (amount, trade, player).
ANSWERS = {
    "trades": 10_000,
    "most_traded": [(6, 1986), (8, 1955), (7, 1917)],
    "most_diverse": (11, 5979, 565),
    "richest": (80_904_950, 387, 858),
    "gold": 753_125_000,
    "sha256": "a7d80021c271e1de95403f84711cddc588b280b218ea6cd002fdac7834088e44",
}


@dataclass(frozen=True)
class Trade:
    """`picks` select each player's item, modulo the number of distinct items that the player holds."""

    number: int
    players: tuple[int, int]
    picks: tuple[int, int]

    def sides(self, inventories: list[Inventory]) -> list[tuple[int, int, int]]:
        """Returns (player, item given, item received) for both players."""
        first, second = (sorted(held)[pick % len(held)] for held, pick in zip(inventories, self.picks, strict=True))
        return [(self.players[0], first, second), (self.players[1], second, first)]


def generate(count: int) -> Iterator[Trade]:
    state = 42
    for number in range(count):
        draws = []
        for _ in range(4):
            state = (state * 6364136223846793005 + 1442695040888963407) % 2**64
            draws.append(state >> 33)
        first, second = draws[0] % PLAYERS, draws[1] % PLAYERS
        yield Trade(number, (first, (first + 1) % PLAYERS if first == second else second), (draws[2], draws[3]))


def starting(player: int) -> tuple[int, Inventory]:
    gold, items = ROSTER[player % len(ROSTER)]
    return gold, {item: quantity for item, (quantity, _) in items.items()}


class Ledger:
    """Replays the sides of trades in order, and tracks the records. The earliest trade wins a tie."""

    def __init__(self, inventories: Iterable[Inventory]) -> None:
        self.inventories = list(inventories)
        self._most_diverse = self._richest = (0, 0, 0)

    def apply(self, number: int, player: int, gave: int, got: int) -> None:
        counts = Counter(self.inventories[player])
        counts[gave] -= 1
        counts[got] += 1
        held = self.inventories[player] = dict(+counts)
        expect_equal(sum(held.values()), ITEMS_PER_PLAYER, f"items of player {player} after trade {number}")
        self._most_diverse = max(self._most_diverse, (len(held), -number, player))
        self._richest = max(self._richest, (sum(VALUE[item] * held[item] for item in held), -number, player))

    def records(self) -> dict[str, Any]:
        records = {"most_diverse": self._most_diverse, "richest": self._richest}
        return {name: (amount, -negated, player) for name, (amount, negated, player) in records.items()}


def digest(inventories: list[Inventory], gold: list[int]) -> str:
    lines = (
        f"{player}:{','.join(f'{item}={held[item]}' for item in sorted(held))}:{gold[player]}\n"
        for player, held in enumerate(inventories)
    )
    return hashlib.sha256("".join(lines).encode()).hexdigest()


def model(count: int) -> dict[str, Any]:
    """Returns the answers after `count` trades, computed in memory."""
    gold = [starting(player)[0] for player in range(PLAYERS)]
    ledger = Ledger(starting(player)[1] for player in range(PLAYERS))
    traded: Counter[int] = Counter()
    for trade in generate(count):
        for player, gave, got in trade.sides([ledger.inventories[player] for player in trade.players]):
            ledger.apply(trade.number, player, gave, got)
            traded[gave] += 1
    most_traded = sorted(traded.items(), key=lambda entry: (-entry[1], entry[0]))[:3]
    totals = {"trades": count, "most_traded": most_traded, "gold": sum(gold)}
    return totals | ledger.records() | {"sha256": digest(ledger.inventories, gold)}


def inventory(items: dict[str, int]) -> Inventory:
    return {int(item): quantity for item, quantity in items.items()}


def create_players(game: galoo.Game) -> None:
    for first in range(0, PLAYERS, 50):
        tx = game.transaction()
        for player in range(first, first + 50):
            gold, held = starting(player)
            write = tx.player(str(player)).require_absent().put("wallet", "gold", gold)
            write.event("created", {"items": {str(item): quantity for item, quantity in held.items()}})
            for item, quantity in held.items():
                write.put("items", str(item), quantity)
        tx.commit(source=True)


async def play(urls: list[str], count: int, first: int = 0) -> None:
    """Runs the trades from number `first` up to `count` concurrently.

    Each waits for the previous trades of its players, which fixes the result.
    """
    slots = asyncio.Semaphore(CONCURRENCY)

    async def perform(trade: Trade, predecessors: list[asyncio.Task[None]]) -> None:
        def decide(players: dict[str, galoo.Player], tx: galoo.Writes) -> None:
            held = [inventory(players[str(player)].state["items"]) for player in trade.players]
            for own, (player, gave, got) in zip(held, trade.sides(held), strict=True):
                expect_equal(sum(own.values()), ITEMS_PER_PLAYER, f"items of player {player}")
                write = tx.player(str(player)).event("traded", {"trade": trade.number, "gave": gave, "got": got})
                if own[gave] == 1:
                    write.delete("items", str(gave))
                else:
                    write.increment("items", str(gave), -1)
                write.increment("items", str(got), 1)

        await asyncio.gather(*predecessors)
        async with slots:
            await game.update([str(player) for player in trade.players], decide)

    latest: dict[int, asyncio.Task[None]] = {}
    async with galoo.connect_async(urls, GAME) as game, asyncio.TaskGroup() as group:
        for trade in islice(generate(count), first, None):
            task = group.create_task(perform(trade, [latest[player] for player in trade.players if player in latest]))
            latest.update(dict.fromkeys(trade.players, task))


def stored_answers(game: galoo.Game) -> dict[str, Any]:
    created = sorted(game.scan(event_types=["created"]), key=lambda event: int(event.player_id))
    ledger = Ledger(inventory(event.properties["items"]) for event in created)
    totals: Counter[int] = sum(map(Counter, ledger.inventories), Counter())
    sides = game.sql("SELECT trade, player_id::bigint, gave, got FROM events WHERE event_type = 'traded' ORDER BY 1")
    for number, player, gave, got in sides:
        ledger.apply(number, player, gave, got)
    expect_equal(set(Counter(side[0] for side in sides).values()), {2}, "events per trade")

    players = game.get_many(str(player) for player in range(PLAYERS))
    inventories = [inventory(player.state["items"]) for player in players]
    expect_equal(inventories, ledger.inventories, "the state, compared with the replayed events")
    sums = game.sql("SELECT qualifier::bigint, sum(value::bigint)::bigint FROM state WHERE family = 'items' GROUP BY 1")
    expect_equal(dict(sums.rows), dict(totals), "the total of each item")

    [(trades,)] = game.sql("SELECT count(DISTINCT trade) FROM events")
    [(gold,)] = game.sql("SELECT sum(value::bigint)::bigint FROM state WHERE family = 'wallet'")
    most_traded = game.sql("SELECT gave, count(*) FROM events WHERE gave > 0 GROUP BY 1 ORDER BY 2 DESC, 1 LIMIT 3")
    sha256 = digest(inventories, [player.get("wallet", "gold") for player in players])
    return {"trades": trades, "most_traded": most_traded.rows, "gold": gold, "sha256": sha256} | ledger.records()


def run(cluster: Cluster, count: int) -> None:
    """Plays the first `count` trades and checks every answer."""
    expect_equal(model(TRADES), ANSWERS, "the model's answers")
    cluster.cli("game", "create", GAME, "--shards", "4")
    cluster.cli("invariant", "set", GAME, "items", "--cell", "items", "--floor", "1", "--conserved")
    cluster.cli("invariant", "set", GAME, "gold", "--cell", "wallet:gold", "--floor", "0", "--conserved")
    with galoo.connect(cluster.urls, GAME) as game:
        create_players(game)
        asyncio.run(play(cluster.urls, count))
        answers = stored_answers(game)
    expect_equal(answers, model(count), "the stored answers")
    print(f"TRADE: {answers}")
