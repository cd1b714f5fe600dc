"""A shop for swords and shields, with guilds. Redis holds the guilds' sizes, and Kafka receives every action."""

import json
import os

from flask import Flask, abort, request
from kafka import KafkaProducer  # type: ignore[import-untyped]
from redis import Redis

# Each item's kind and price.
CATALOG = {
    "sabre": ("sword", 6),
    "katana": ("sword", 10),
    "estoc": ("sword", 7),
    "mirror_shield": ("shield", 42),
    "leather_shield": ("shield", 5),
}

app = Flask(__name__)
producer = KafkaProducer(bootstrap_servers=os.environ.get("KAFKA_SERVERS", "localhost:9092"))
redis = Redis.from_url(os.environ.get("REDIS_URL", "redis://localhost:6379"))


def log(event_type: str, **fields: object) -> None:
    event = {**request.headers, "event_type": event_type, **fields}
    producer.send("events", json.dumps(event).encode()).get()


@app.post("/purchase/<item>")
def purchase(item: str) -> dict[str, object]:
    if item not in CATALOG:
        abort(404)
    kind, price = CATALOG[item]
    log("purchase", item=item, kind=kind, price=price)
    return {"item": item, "price": price}


@app.post("/guilds/<guild>/join")
def join(guild: str) -> dict[str, object]:
    size = redis.hincrby("guilds", guild, 1)
    log("join_guild", guild=guild, accepted=True)
    return {"size": size}


@app.post("/guilds/<guild>/leave")
def leave(guild: str) -> dict[str, object]:
    if not redis.hexists("guilds", guild):
        log("leave_guild", guild=guild, accepted=False)
        abort(404)
    size = redis.hincrby("guilds", guild, -1)
    log("leave_guild", guild=guild, accepted=True)
    return {"size": size}
