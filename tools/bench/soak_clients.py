"""The soak's periodic HTTP requests: game sessions, and the reads that the load generator lacks."""

import json
import random
import threading
import time
import uuid
from collections.abc import Callable, Mapping
from typing import Self

from overview import Game
from soak_dashboard import within
from soak_http import REQUEST_ERRORS, Client, SoakError
from soak_observations import Observations
from soak_subscribers import EventSubscriber
from store_servers import Galoo

# As in the console, slow requests lengthen the pause. A poller is thus busy for at most a fifth of the time.
PAUSE_FACTOR = 4
SESSIONS_PER_BATCH = 10
# Few enough that each of them soon has a row in every rollup of the game metrics.
SESSION_PLAYERS = 500
# Ages of events, as shares of the retention. Segments move at a third, and merged ones at about a half.
COLD_AGE = 0.75
COLD_RANGE = 1 / 60
RECENT_RANGE = 1 / 10


class Poller:
    """A thread that repeats requests in turn, and records the latency of each in milliseconds."""

    def __init__(
        self,
        server: Galoo,
        observations: Observations,
        pause_seconds: float,
        requests: Mapping[str, Callable[[Client], object]],
    ) -> None:
        self.requests = requests
        self._server = server
        self._observations = observations
        self._pause_seconds = pause_seconds
        self._stopped = threading.Event()
        self._thread = threading.Thread(target=self._poll, daemon=True)

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, error_type: object, *_: object) -> None:
        self._stopped.set()
        # After a failure, the node may never respond.
        if error_type is None:
            self._thread.join()

    def _poll(self) -> None:
        busy_seconds = 0.0
        while not self._stopped.wait(max(self._pause_seconds, PAUSE_FACTOR * busy_seconds)):
            with Client(self._server) as client:
                busy_seconds = sum(self._measure(name, client) for name in self.requests)

    def _measure(self, name: str, client: Client) -> float:
        began = time.monotonic()
        try:
            self.requests[name](client)
            self._observations.record(name, (time.monotonic() - began) * 1000)
        except REQUEST_ERRORS as error:
            self._observations.fault(f"{name}: {error!r}")
        return time.monotonic() - began


class Sessions:
    """Writes the logins, levels and purchases that the game metrics count, with event ids."""

    def __init__(self) -> None:
        self.game = Game()

    def write(self, client: Client) -> None:
        events = []
        for player in self.game.rng.sample(range(SESSION_PLAYERS), SESSIONS_PER_BATCH):
            for text in [*self.game.session(), '"logout"']:
                properties = json.loads(f'{{"event_type":{text}}}')
                event = {"player_id": f"player-{player}", "event_type": properties.pop("event_type")}
                events.append(event | {"event_id": uuid.uuid4().hex, "properties": properties})
        response = client.call("events", events)
        if response["stored"] != len(events):
            raise SoakError(f"stored {response['stored']} of {len(events)} events: {response}")


class RangeReads:
    """Reads time ranges at a constant age, so that each read covers the same amount of data throughout the run."""

    def __init__(self, subscriber: EventSubscriber, players: int, retention_seconds: int) -> None:
        self._subscriber = subscriber
        self._players = players
        self._retention_seconds = retention_seconds

    def requests(self) -> dict[str, Callable[[Client], object]]:
        return {
            "time range of a player": self.player_range,
            "scan of recent events": self.recent_scan,
            "SQL on recent events": self.recent_sql,
            "SQL on cold events": self.cold_sql,
        }

    def _range(self, age: float, length: float) -> tuple[int, int]:
        """Returns Unix seconds. The age of the range's start and its length are shares of the retention."""
        start = int(time.time() - age * self._retention_seconds)
        return start, start + max(1, round(length * self._retention_seconds))

    def player_range(self, client: Client) -> object:
        start, end = self._range(COLD_AGE, COLD_AGE / 2)
        return client.call(f"players/p{random.randrange(self._players)}/events?from_ms={start}000&to_ms={end}000")

    def recent_scan(self, client: Client) -> object:
        start, end = self._range(RECENT_RANGE, RECENT_RANGE)
        return client.call("scan", {"from_ms": start * 1000, "to_ms": end * 1000, "limit": 1000})

    def recent_sql(self, client: Client) -> object:
        return client.sql(self._count(*self._range(RECENT_RANGE, RECENT_RANGE)))

    def cold_sql(self, client: Client) -> None:
        """Also compares the result with the events that the subscriber received."""
        start, end = self._range(COLD_AGE, COLD_RANGE)
        count = sum(row[1] for row in client.sql(self._count(start, end)))
        expected = sum(self._subscriber.by_second[second] for second in range(start, end))
        may_have_expired = start <= time.time() - self._retention_seconds
        if count != expected and not may_have_expired:
            raise SoakError(f"the seconds {start} to {end} have {count} events, but the subscriber got {expected}")

    @staticmethod
    def _count(start: int, end: int) -> str:
        # No rollup has max(player_id), so the statement must read the events.
        condition = within("event_time", start, end)
        return f"SELECT event_type, count(*), max(player_id) FROM events WHERE {condition} GROUP BY 1"
