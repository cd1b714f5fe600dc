"""The soak's subscribers. Each stays connected for the whole run, and measures its lag."""

import abc
import threading
import time
from collections import Counter
from typing import Any

from soak_http import GAME_PATH, REQUEST_ERRORS, Client
from soak_observations import Observations
from soak_setup import LIVE_BUCKET_SECONDS, LIVE_ROLLUP, SINK_EVENT_TYPE, TRACKED_FAMILY
from store_servers import GAME, Galoo

# A version is an HLC timestamp, whose upper bits are Unix milliseconds.
VERSION_COUNTER_BITS = 16


class Subscriber(abc.ABC):
    name: str
    path: str
    # The type of the messages with data.
    message_type: str

    def __init__(self, server: Galoo, observations: Observations) -> None:
        self.observations = observations
        self.received = 0
        # Why the stream has ended, if it has.
        self.end: str | None = None
        self._messages = Client(server).subscribe(self.path)
        threading.Thread(target=self._follow, name=self.name, daemon=True).start()

    @abc.abstractmethod
    def receive(self, data: Any) -> None:
        """Processes one message."""

    def record_lag(self, written_ms: int) -> None:
        self.observations.record(self.name, max(0, time.time() - written_ms / 1000))

    def _follow(self) -> None:
        reason: object = "the stream ended"
        try:
            for kind, data in self._messages:
                if kind == "failed":
                    reason = data
                elif kind == self.message_type:
                    self.receive(data)
        except REQUEST_ERRORS as error:
            reason = error
        finally:
            self.end = f"{self.name}: {reason!r}"


class EventSubscriber(Subscriber):
    """Follows all events. Its counts are the expected results of queries and of the sink."""

    name = "event subscriber"
    path = f"{GAME_PATH}/events/stream"
    message_type = "events"

    def __init__(self, server: Galoo, observations: Observations) -> None:
        self.by_second: Counter[int] = Counter()
        self.for_sink = 0
        super().__init__(server, observations)

    def receive(self, data: Any) -> None:
        events = data["events"]
        for event in events:
            self.by_second[event["event_time_ms"] // 1000] += 1
            self.for_sink += event["event_type"] == SINK_EVENT_TYPE
        self.received += len(events)
        if events:
            self.record_lag(events[0]["event_time_ms"])


class ChangeSubscriber(Subscriber):
    """Follows the gold that trades move. A change must start at the value at which the player's previous one ended."""

    name = "change subscriber"
    path = f"{GAME_PATH}/changes?family={TRACKED_FAMILY}"
    message_type = "changes"

    def __init__(self, server: Galoo, observations: Observations) -> None:
        self._gold: dict[str, int] = {}
        self.gold_created = 0
        super().__init__(server, observations)

    def receive(self, data: Any) -> None:
        changes = data["changes"]
        for change in changes:
            previous = self._gold.get(change["player_id"], change["old_value"])
            if change["old_value"] != previous:
                self.observations.fault(f"{self.name}: {change} does not follow the value {previous}")
            self._gold[change["player_id"]] = change["new_value"]
            self.gold_created += change["new_value"] - change["old_value"]
        self.received += len(changes)
        if changes:
            self.record_lag(int(changes[0]["version"]) >> VERSION_COUNTER_BITS)


class RollupSubscriber(Subscriber):
    """Watches the live rollup. It lags once the newest bucket that it has received is over."""

    name = "rollup subscriber"
    path = f"/games/{GAME}/rollups/{LIVE_ROLLUP}/live"
    message_type = "bucket"

    def receive(self, data: Any) -> None:
        # An expired bucket arrives without rows.
        if data["rows"]:
            self.received += 1
            self.record_lag(data["bucket_ms"] + LIVE_BUCKET_SECONDS * 1000)
