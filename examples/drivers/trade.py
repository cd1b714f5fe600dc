"""Makes 1,000 players trade 10,000 times through backends/trade.py, and asks about items and inventories.

Each trade picks its items from the inventories that the backend returned, so one lost write changes all later trades.
"""

import hashlib
import json
from collections.abc import Sequence

from processes import note
from redis import Redis
from stack import running, show

PLAYERS = 1000
TRADES = 10_000
# The number of players of each class among 20.
SHARES = {"blacksmith": 2, "alchemist": 2, "farmer": 4, "hunter": 4, "tailor": 2}
SHARES |= {"trader": 1, "aristocrat": 1, "leatherworker": 2, "banker": 1, "warrior": 1}
ROSTER = [name for name, share in SHARES.items() for _ in range(share)]


class Dice:
    """A linear congruential generator, so that every run makes the same trades."""

    state = 42

    def pick(self, choices: Sequence[int]) -> int:
        self.state = (self.state * 6364136223846793005 + 1442695040888963407) % 2**64
        return choices[(self.state >> 33) % len(choices)]


with running("trade") as stack:
    players = [stack.post(f"/players/{ROSTER[number % len(ROSTER)]}") for number in range(PLAYERS)]
    dice = Dice()
    for trade_id in range(TRADES):
        if trade_id % 2000 == 0:
            note(f"Trade {trade_id} of {TRADES}")
        first, second = dice.pick(range(PLAYERS)), dice.pick(range(PLAYERS))
        pair = [first, second if second != first else (first + 1) % PLAYERS]
        items = [str(dice.pick(sorted(map(int, players[number]["items"])))) for number in pair]
        for player in stack.post(f"/trades/{trade_id}", body={"players": pair, "items": items}):
            players[player["id"]] = player

    stack.load("player_field = 'player_id', time_field = 'time', time_format = '%m/%d/%Y, %H:%M:%S%.f'", 2 * TRADES)
    stack.answer(
        "How many trades were made? (trades, events)",
        "SELECT count(DISTINCT trade_id) AS trades, count(*) AS events FROM events",
    )
    stack.answer(
        "Which items are traded the most?",
        "SELECT item_id, item_name, count(*) FROM events GROUP BY 1, 2 ORDER BY 3 DESC LIMIT 3",
    )
    stack.answer(
        "Who first had the most diverse inventory? (player, distinct items, trade)",
        "SELECT player_id, distinct_items, trade_id FROM events ORDER BY 2 DESC, 3 LIMIT 1",
    )
    stack.answer(
        "Who first had the most valuable inventory? (player, value, trade)",
        "SELECT player_id, inventory_value, trade_id FROM events ORDER BY 2 DESC, 3 LIMIT 1",
    )

    redis = Redis.from_url(stack.redis_url)
    stored = sorted((json.loads(redis.get(key) or "") for key in redis.keys("*")), key=lambda player: player["id"])
    sizes = [sum(player["items"].values()) for player in stored]
    show(
        "What does Redis hold? (players, gold, fewest and most items of a player)",
        [(len(stored), sum(player["gold"] for player in stored), min(sizes), max(sizes))],
    )
    digest = hashlib.sha256()
    for player in stored:
        inventory = ",".join(f"{item}={player['items'][item]}" for item in sorted(player["items"], key=int))
        digest.update(f"{player['id']}:{inventory}:{player['gold']}\n".encode())
    show("What is the SHA-256 of the final state?", [[digest.hexdigest()]])
