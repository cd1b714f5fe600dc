"""An equipment store that logs each purchase with the request's headers. `Host` identifies the player."""

import json
import os

from flask import Flask, abort, request
from kafka import KafkaProducer  # type: ignore[import-untyped]

ITEMS = {"knife", "helmet", "shield", "sword", "gauntlets"}

app = Flask(__name__)
producer = KafkaProducer(bootstrap_servers=os.environ.get("KAFKA_SERVERS", "localhost:9092"))


@app.post("/purchase/<item>")
def purchase(item: str) -> dict[str, str]:
    if item not in ITEMS:
        abort(404)
    event = {**request.headers, "event_type": f"{item} purchased"}
    producer.send("events", json.dumps(event).encode()).get()
    return {"purchased": item}
