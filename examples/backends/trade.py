"""A trade engine. Redis holds each player as JSON under the player's number, and Kafka receives every trade."""

import json
import os
import threading
from datetime import UTC, datetime
from typing import Any

from flask import Flask, abort, request
from kafka import KafkaProducer  # type: ignore[import-untyped]
from redis import Redis

# Each item's name and value.
ITEMS = {
    "1": ("Suit of Iron Armor", 50),
    "2": ("Iron Sword", 10),
    "3": ("Healing Potion", 5),
    "4": ("Medicinal Herbs", 1),
    "5": ("Food Package", 6),
    "6": ("Milk", 3),
    "7": ("Venison", 10),
    "8": ("Leather", 5),
    "9": ("Cotton Clothing", 5),
    "10": ("Fancy Clothing", 300),
    "11": ("Trade Goods", 5),
    "12": ("Exotic Pet", 10_000),
    "13": ("Political Dirt", 50_000),
    "14": ("General Fancy Supplies", 1000),
    "15": ("Crafted Leather Goods", 500),
    "17": ("Trade Document", 50),
    "18": ("Absurdly Expensive Status Item", 100_000),
    "19": ("Trophy of War", 50),
    "20": ("Proof of Loyalty", 1_000_000),
}
# The starting inventory of each class.
CLASSES = {
    "blacksmith": {"gold": 1000, "items": {"1": 400, "2": 499}},
    "alchemist": {"gold": 1000, "items": {"3": 100, "4": 799}},
    "farmer": {"gold": 500, "items": {"5": 500, "6": 399}},
    "hunter": {"gold": 500, "items": {"7": 450, "8": 449}},
    "tailor": {"gold": 1000, "items": {"9": 700, "10": 199}},
    "trader": {"gold": 50_000, "items": {"11": 880, "12": 19}},
    "aristocrat": {"gold": 5_000_000, "items": {"13": 3, "14": 896}},
    "leatherworker": {"gold": 1000, "items": {"15": 899}},
    "banker": {"gold": 10_000_000, "items": {"17": 100, "18": 799}},
    "warrior": {"gold": 500, "items": {"19": 898, "20": 1}},
}

app = Flask(__name__)
producer = KafkaProducer(bootstrap_servers=os.environ.get("KAFKA_SERVERS", "localhost:9092"))
redis = Redis.from_url(os.environ.get("REDIS_URL", "redis://localhost:6379"))
# This process is the only writer, so a lock makes each read-modify-write atomic.
lock = threading.Lock()


def load(player_id: int) -> Any:
    stored = redis.get(str(player_id))
    return json.loads(stored) if stored else abort(404)


@app.post("/players/<player_class>")
def create_player(player_class: str) -> dict[str, object]:
    if player_class not in CLASSES:
        abort(404)
    with lock:
        player = {"id": len(redis.keys("*")), "class": player_class, **CLASSES[player_class]}
        redis.mset({str(player["id"]): json.dumps(player)})
    return player


@app.post("/trades/<int:trade_id>")
def trade(trade_id: int) -> list[Any]:
    """Swaps one item each. The body is like {"players": [3, 8], "items": ["4", "7"]}. Returns both players."""
    body = request.get_json()
    with lock:
        first, second = players = [load(player_id) for player_id in body["players"]]
        for giver, taker, item in zip(players, (second, first), body["items"], strict=True):
            if giver["id"] == taker["id"] or item not in giver["items"]:
                abort(409)
            taker["items"][item] = taker["items"].get(item, 0) + 1
            giver["items"][item] -= 1
            if giver["items"][item] == 0:
                del giver["items"][item]
        redis.mset({str(player["id"]): json.dumps(player) for player in players})

    sent = []
    for player, given in zip(players, body["items"], strict=True):
        event = {
            **request.headers,
            "event_type": "trade",
            "player_id": player["id"],
            "time": datetime.now(UTC).strftime("%m/%d/%Y, %H:%M:%S.%f"),
            "trade_id": trade_id,
            "item_id": int(given),
            "item_name": ITEMS[given][0],
            "distinct_items": len(player["items"]),
            "inventory_value": sum(ITEMS[item][1] * quantity for item, quantity in player["items"].items()),
        }
        sent.append(producer.send("events", json.dumps(event).encode()))
    for future in sent:
        future.get()
    return players
