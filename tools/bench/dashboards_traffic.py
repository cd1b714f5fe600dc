"""The live traffic of `dashboards.py`: batches at a steady rate, with erasures and corrections between them.

All requests about one player are sent one after another. So the schedule alone decides which events a change affects,
and `dashboards_oracle.py` can replay it without asking the node.
"""

import json
import threading
import time
import zlib
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import FIRST_EXCEPTION, ThreadPoolExecutor, wait
from dataclasses import dataclass, field

from harness import Node, Tools, ask
from reference_game import BATCH_EVENTS, GAME, bodies, post
from soak_http import Client

CONNECTIONS = 16
# The generator puts all batches into the ten seconds before END_MS, so their times differ only in the last four digits.
END_MS, WINDOW_MS = 1_767_225_600_000, 10_000
# With the history's seed, a batch could repeat the ids of its events.
SEED = 2

# Each correction changes a few events of one session. The same text runs in Galoo and in DuckDB.
CORRECTIONS = [
    "DELETE FROM events WHERE event_type IN ('login', 'level_complete', 'purchase')",
    "UPDATE events SET price = 2 * price, score = score + 100000 WHERE event_type IN ('level_complete', 'purchase')",
]


@dataclass(frozen=True)
class Session:
    player: str
    id: str

    def condition(self) -> str:
        return f"player_id = '{self.player}' AND session_id = '{self.id}'"


@dataclass(frozen=True)
class Change:
    """An erasure of a player, or the correction `sql`. It follows the batch with the index `after`."""

    after: int
    player: str
    sql: str | None = None


def session_of(body: bytes) -> Session:
    event = json.loads(body.partition(b"\n")[0])
    return Session(event["player_id"], event["properties"]["session_id"])


def stamped(body: bytes, now_seconds: float) -> bytes:
    """Moves a batch into the last complete window before a Unix time, which is much cheaper than encoding it."""
    old, new = (b'"event_time_ms":%d' % (end_ms // WINDOW_MS - 1) for end_ms in (END_MS, now_seconds * 1_000))
    return body.replace(old, new)


def forget(tools: Tools, server: Node, player: str) -> int:
    """Erases a player, and returns the player's shard."""
    return int(ask(tools, [server], "forget", "--game", GAME, player)["shard"])


@dataclass
class Traffic:
    """`rate` is in events per second. `send` sets the Unix time `start_seconds`, from which the event times follow."""

    batches: list[bytes]
    rate: int
    changes: list[Change] = field(default_factory=list)
    start_seconds: float = 0

    @staticmethod
    def prepare(tools: Tools, rate: int, seconds: float) -> Traffic:
        events = max(BATCH_EVENTS, round(rate * seconds))
        return Traffic(bodies(tools, events, f"--seed={SEED}", f"--end-ms={END_MS}"), rate)

    def add_changes(self, history: Iterator[Session], erasure_seconds: float, correction_seconds: float) -> None:
        """Schedules changes, which alternate between a session of the history and the batch that has just arrived."""
        for is_erasure, seconds in ((True, erasure_seconds), (False, correction_seconds)):
            step = max(1, round(seconds * self.rate / BATCH_EVENTS))
            for number, after in enumerate(range(step // 2, len(self.batches), step)):
                latest = session_of(self.batches[after])
                session = latest if number % 2 else next(history, latest)
                sql = f"{CORRECTIONS[number // 2 % len(CORRECTIONS)]} AND {session.condition()}"
                self.changes.append(Change(after, session.player, None if is_erasure else sql))
        self.changes.sort(key=lambda change: change.after)

    def due_seconds(self, index: int) -> float:
        return self.start_seconds + index * BATCH_EVENTS / self.rate

    def body(self, index: int) -> bytes:
        return stamped(self.batches[index], self.due_seconds(index))

    def lanes(self) -> list[list[tuple[int, Change | None]]]:
        """Returns the steps of each connection: the index of a batch, alone or with the change that follows it."""
        steps: list[tuple[int, str, Change | None]] = [
            (index, session_of(body).player, None) for index, body in enumerate(self.batches)
        ]
        steps += [(change.after, change.player, change) for change in self.changes]
        lanes: list[list[tuple[int, Change | None]]] = [[] for _ in range(CONNECTIONS)]
        for index, player, change in sorted(steps, key=lambda step: step[0]):
            lanes[zlib.crc32(player.encode()) % CONNECTIONS].append((index, change))
        return lanes

    def send(self, tools: Tools, server: Node, reader: Callable[[threading.Event], None] | None = None) -> float:
        """Sends everything, and returns the achieved rate. `reader` runs meanwhile, until its event is set."""
        stopped = threading.Event()

        def paced(lane: Sequence[tuple[int, Change | None]]) -> Iterator[bytes]:
            for index, change in lane:
                if stopped.wait(max(0, self.due_seconds(index) - time.time())):
                    return
                if change is None:
                    yield self.body(index)
                elif change.sql is None:
                    forget(tools, server, change.player)
                else:
                    with Client(server) as client:
                        client.sql(change.sql)

        lanes = self.lanes()
        self.start_seconds = time.time()
        with ThreadPoolExecutor(CONNECTIONS + 1) as threads:
            tasks = [threads.submit(post, server.http, paced(lane)) for lane in lanes]
            readers = [threads.submit(reader, stopped)] if reader else []
            for task in readers:
                task.add_done_callback(lambda _: stopped.set())
            try:
                wait(tasks, return_when=FIRST_EXCEPTION)
            finally:
                # A failure or a signal must not wait for the rest of the schedule.
                stopped.set()
            seconds = max(time.time(), self.due_seconds(len(self.batches))) - self.start_seconds
        for task in [*tasks, *readers]:
            task.result()
        return len(self.batches) * BATCH_EVENTS / seconds
