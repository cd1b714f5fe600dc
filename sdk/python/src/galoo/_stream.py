"""The state of a subscription, without I/O: the parser of server-sent events, the cursor and the reconnect policy.

The cursor advances only when a complete frame is delivered, so a connection may break at any byte.
"""

import json
import time
from abc import ABC, abstractmethod
from collections.abc import Iterable, Iterator
from typing import Any
from urllib.parse import urlencode

from ._errors import GalooError
from ._http import Request, Response, TransportError
from ._models import Batch, Change, ChangeBatch
from ._operations import stored_events
from ._protocol import Endpoint, Failure, failure_of, gave_up, server_error
from ._values import decode, strings

# Three keep-alive intervals.
SILENCE_SECONDS = 45.0
FRAME_BYTES_MAX = 64 << 20
URL_BYTES_MAX = 64 << 10
# A connection that delivers anything at this age has ended the preceding series of failures.
HEALTHY_SECONDS = 5.0

_STARTS = {"now": "now", "snapshot": "snapshot", "oldest": "start"}


def _filter(argument: str, values: Iterable[str] | None) -> list[str]:
    """Returns the values of a filter's query parameter."""
    listed = [] if values is None else strings(argument, values)
    # The server cannot tell an empty list from an absent one, and would deliver everything.
    if values is not None and not listed:
        raise GalooError(f"{argument} is empty; pass None to select all")
    return listed


class Stream(ABC):
    """A position in the stream at `path`, across connections."""

    def __init__(
        self, endpoint: Endpoint, path: str, filters: dict[str, list[str]], cursor: str | None, start: str
    ) -> None:
        self.cursor = cursor
        self._endpoint = endpoint
        self._path = path
        self._filters = filters
        self._start = start
        self._connected_at = 0.0
        self._node = 0
        self._url = ""
        self._failures = 0
        self._deadline = 0.0
        self._pending = bytearray()
        self._fields: dict[bytes, bytes] = {}
        self._failure: Failure | None = None

    def connect(self) -> Request:
        """Discards the previous connection's partial frame, and returns the request of the next one."""
        self._pending, self._fields, self._failure = bytearray(), {}, None
        self._node = self._endpoint.current
        address = self._endpoint.addresses[self._node]
        self._url = address.url(self._path)
        self._connected_at = time.monotonic()
        position = {"from": self._start} if self.cursor is None else {"cursor": self.cursor}
        headers = self._endpoint.headers | {"Accept": "text/event-stream", "Accept-Encoding": "identity"}
        query = urlencode({**position, **self._filters}, doseq=True)
        if len(query) > URL_BYTES_MAX:
            raise GalooError(f"the filters and the cursor do not fit in a URL: {len(query)} of {URL_BYTES_MAX} bytes")
        return Request("GET", address, f"{self._path}?{query}", headers, b"", SILENCE_SECONDS)

    @property
    def has_failed(self) -> bool:
        """Whether the server has ended this connection with an error."""
        return self._failure is not None

    def feed(self, chunk: bytes) -> Iterator[Batch | ChangeBatch]:
        """Yields the batches that a chunk completes. A frame with only a position gives an empty batch."""
        self._pending += chunk
        if len(self._pending) + len(self._fields.get(b"data", b"")) > FRAME_BYTES_MAX:
            raise GalooError(f"a frame of the stream exceeds {FRAME_BYTES_MAX} bytes", code="too_large")
        if b"\n" not in chunk:
            return
        # Only a line feed ends a line. `str.splitlines` would also split at U+2028 inside a JSON string.
        *lines, self._pending = self._pending.split(b"\n")
        for line in lines:
            name, _, value = bytes(line).removesuffix(b"\r").partition(b":")
            if line.startswith(b":"):
                self._failures = 0
            elif name == b"data":
                self._fields[name] = self._fields.get(name, b"") + value + b"\n"
            elif name in (b"event", b"id"):
                self._fields[name] = value.removeprefix(b" ")
            elif not name and (batch := self._dispatch()):
                self.cursor = batch.cursor
                yield batch

    @abstractmethod
    def _batch(self, event: bytes | None, fields: dict[bytes, bytes]) -> Batch | ChangeBatch | None:
        """Returns the batch of a frame, or None if its event is unknown."""

    def _dispatch(self) -> Batch | ChangeBatch | None:
        fields, self._fields = self._fields, {}
        try:
            if fields.get(b"event") == b"failed":
                error = server_error(json.loads(fields[b"data"])["error"])
                self._failure = Failure(error, bool(error.details.get("retryable")), False)
                return None
            # Frames that only advance the cursor can take the place of all keep-alive comments.
            if time.monotonic() - self._connected_at >= HEALTHY_SECONDS:
                self._failures = 0
            return self._batch(fields.get(b"event"), fields)
        except (ValueError, KeyError, TypeError) as error:
            raise GalooError(f"{self._url}: invalid frame: {error!r}", code="internal") from None

    def disconnected(self, outcome: Response | TransportError | None) -> float:
        """Returns the delay before reconnecting. Raises if the error is permanent or has lasted for the timeout."""
        failure = self._failure or failure_of(outcome or TransportError("the stream ended"), self._url)
        if self._failures == 0:
            self._deadline = time.monotonic() + self._endpoint.timeout
        if failure.retryable:
            delay = self._endpoint.fail_over(self._node, failure.error, self._failures)
            self._failures += 1
            if time.monotonic() + delay < self._deadline:
                return delay
        raise gave_up(failure, self._endpoint.timeout)


class EventStream(Stream):
    """A position in a game's events."""

    def __init__(
        self,
        endpoint: Endpoint,
        cursor: str | None,
        from_start: bool,
        player_ids: Iterable[str] | None,
        event_types: Iterable[str] | None,
    ) -> None:
        filters = {"player_id": _filter("player_ids", player_ids), "type": _filter("event_types", event_types)}
        super().__init__(endpoint, "/events/stream", filters, cursor, "start" if from_start else "now")
        self._has_position = False

    def _batch(self, event: bytes | None, fields: dict[bytes, bytes]) -> Batch | None:
        match event:
            case b"position":
                self._has_position = True
                return Batch([], fields[b"id"].decode())
            case b"events" if not self._has_position:
                raise ValueError("events precede the first position")
            case b"events":
                self._failures = 0
                return Batch(stored_events(json.loads(fields[b"data"])), fields[b"id"].decode())
        return None


def _change(fields: Any) -> Change:
    return Change(
        fields["player_id"],
        fields["kind"],
        fields.get("family"),
        fields.get("qualifier"),
        decode(fields.get("old_value")),
        "old_value" in fields,
        decode(fields.get("new_value")),
        fields["expires_ms"],
        int(fields["version"]),
        fields["seq"],
    )


class ChangeStream(Stream):
    """A position in the changes of a game's state."""

    def __init__(
        self,
        endpoint: Endpoint,
        cursor: str | None,
        start: str,
        player_ids: Iterable[str] | None,
        families: Iterable[str] | None,
    ) -> None:
        if start not in _STARTS:
            raise GalooError(f"start is {start!r}; expected now, snapshot or oldest")
        filters = {"player_id": _filter("player_ids", player_ids), "family": _filter("families", families)}
        # The server ignores an empty cursor, and would then start now instead of at `start`.
        super().__init__(endpoint, "/changes", filters, cursor or None, _STARTS[start])
        self._is_caught_up = False

    def _batch(self, event: bytes | None, fields: dict[bytes, bytes]) -> ChangeBatch | None:
        if event != b"changes":
            return None
        document = json.loads(fields[b"data"])
        changes = [_change(change) for change in document["changes"]]
        if changes:
            self._failures = 0
        # The server's flag refers to one connection, and the caller's to the whole watch.
        self._is_caught_up |= document["caught_up"]
        return ChangeBatch(changes, document["cursor"], self._is_caught_up)
