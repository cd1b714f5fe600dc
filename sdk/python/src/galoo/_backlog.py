"""The state of an event buffer, without I/O or locking. One batch is in flight at a time, which keeps the order."""

import dataclasses
import logging
import time
from collections import deque
from collections.abc import Callable

from . import _operations
from ._errors import AppendFailed, BufferFull, EventsFailed, GalooError
from ._models import Event
from ._protocol import Endpoint, Operation

BATCH_EVENTS_MAX = 10_000
# Half of the server's limit. A larger event is sent alone.
BATCH_BYTES_MAX = 2 << 20
BUFFER_BYTES_MAX = 64 << 20

type OnError = Callable[[Event, GalooError], object]
type Item = _operations.EncodedEvent

_log = logging.getLogger("galoo")


def stamp(event: Event) -> Item:
    """Gives an event without a time the current one, and encodes it."""
    if event.event_time_ms is None:
        now_ms = time.time_ns() // 1_000_000
        # `replace` takes twice as long, but keeps the class and the fields of a subclass.
        if type(event) is Event:
            event = Event(event.player_id, event.event_type, event.properties, now_ms, event.event_id)
        else:
            event = dataclasses.replace(event, event_time_ms=now_ms)
    return _operations.encode_event(event)


def unexpected(batch: list[Item], error: Exception) -> list[GalooError]:
    """Fails a batch whose transport raised an unforeseen exception, so that the sender survives and flushes end."""
    _log.error("%d buffered events failed", len(batch), exc_info=error)
    return [GalooError(f"the batch may not have been stored: {error!r}", code="internal")] * len(batch)


class Backlog:
    """Pending events. They stay here, and count towards the capacity, until their batch has a result."""

    def __init__(
        self, endpoint: Endpoint, batch_size: int, interval: float, capacity: int, on_error: OnError | None
    ) -> None:
        if not (1 <= batch_size <= BATCH_EVENTS_MAX and capacity >= 1 and interval >= 0):
            raise GalooError(
                f"batch_size ({batch_size}) must be 1 to {BATCH_EVENTS_MAX}, capacity ({capacity}) positive, "
                f"and interval ({interval}) not negative"
            )
        self.endpoint = endpoint
        self.interval = interval
        self.is_closed = False
        self._batch_size = min(batch_size, capacity)
        self._capacity = capacity
        self._on_error = on_error
        self._items: deque[Item] = deque()
        self._bytes = 0
        self._finished = 0
        self._flush_until = 0
        self._failed = 0
        self._first_error: GalooError | None = None

    def may_add(self) -> bool:
        """Returns whether `add` can return or raise without waiting."""
        return self.is_closed or (len(self._items) < self._capacity and self._bytes < BUFFER_BYTES_MAX)

    def add(self, item: Item) -> bool:
        """Adds an event, and returns whether the sender must be woken."""
        if self.is_closed:
            raise GalooError("the event buffer is closed", code="failed_precondition")
        if not self.may_add():
            message = f"the event buffer is full: {len(self._items)} events of {self._bytes} bytes are pending"
            raise BufferFull(message, code="resource_exhausted")
        was_due = self.is_due()
        self._items.append(item)
        self._bytes += len(item[1])
        return len(self._items) == 1 or (not was_due and self.is_due())

    def has_work(self) -> bool:
        """Returns whether the sender has an event to send, or must exit."""
        return self.is_closed or bool(self._items)

    def is_due(self) -> bool:
        """Returns whether the sender must not wait for the interval."""
        is_full = len(self._items) >= self._batch_size or self._bytes >= BATCH_BYTES_MAX
        return is_full or self.is_closed or self._finished < self._flush_until

    def next_batch(self) -> list[Item]:
        """Returns the oldest events without removing them."""
        batch: list[Item] = []
        size = 0
        for item in self._items:
            size += len(item[1])
            if batch and (len(batch) == self._batch_size or size > BATCH_BYTES_MAX):
                break
            batch.append(item)
        return batch

    def send(self, batch: list[Item]) -> Operation[list[GalooError]]:
        """Sends a batch, and returns an error for each failed event. Needs no lock."""
        try:
            yield from _operations.append(self.endpoint, batch, None)
        except AppendFailed as error:
            failures = error.failures
        except GalooError as error:
            failures = dict.fromkeys(range(len(batch)), error)
        else:
            return []
        _log.error("%d buffered events failed: %s", len(failures), next(iter(failures.values())))
        for index, failure in failures.items():
            self._call_back(batch[index][0], failure)
        return list(failures.values())

    def _call_back(self, event: Event, error: GalooError) -> None:
        try:
            if self._on_error:
                self._on_error(event, error)
        except Exception:
            _log.exception("the on_error callback of an event buffer failed")

    def finish(self, count: int, errors: list[GalooError]) -> None:
        """Removes the batch that was in flight."""
        for _ in range(count):
            self._bytes -= len(self._items.popleft()[1])
        self._finished += count
        self._failed += len(errors)
        self._first_error = self._first_error or next(iter(errors), None)

    def start_flush(self) -> Callable[[], bool]:
        """Makes all pending events due. The returned predicate holds once they all have a result."""
        target = self._flush_until = self._finished + len(self._items)
        return lambda: self._finished >= target

    def report(self) -> None:
        """Raises if events have failed since the last report."""
        count, error = self._failed, self._first_error
        self._failed, self._first_error = 0, None
        if error:
            message = f"{count} buffered events failed; first error: {error.message}"
            raise EventsFailed(message, code=error.code, count=count) from error
