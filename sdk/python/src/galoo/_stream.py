"""The state of a subscription, without I/O: the parser of server-sent events, the cursor and the reconnect policy.

The cursor advances only when a complete frame is delivered, so a connection may break at any byte.
"""

import json
import time
from collections.abc import Iterator

import httpx

from ._errors import GalooError
from ._models import Batch
from ._operations import stored_events
from ._protocol import Endpoint, Failure, Response, failure_of, gave_up, server_error

# Three keep-alive intervals.
SILENCE_SECONDS = 45.0
FRAME_BYTES_MAX = 64 << 20


class Stream:
    """A position in a game's events, across connections."""

    def __init__(self, endpoint: Endpoint, cursor: str | None, from_start: bool) -> None:
        self.cursor = cursor
        self._endpoint = endpoint
        self._from_start = from_start
        self._has_position = False
        self._node = 0
        self._url = ""
        self._failures = 0
        self._deadline = 0.0
        self._pending = bytearray()
        self._fields: dict[bytes, bytes] = {}
        self._failure: Failure | None = None

    def connect(self) -> tuple[str, dict[str, str]]:
        """Discards the previous connection's partial frame, and returns the URL and headers of the next one."""
        self._pending, self._fields, self._failure = bytearray(), {}, None
        self._node = self._endpoint.current
        self._url = self._endpoint.urls[self._node] + "/events/stream"
        query = {"from": "start" if self._from_start else "now"} if self.cursor is None else {"cursor": self.cursor}
        headers = self._endpoint.headers | {"Accept": "text/event-stream", "Accept-Encoding": "identity"}
        return str(httpx.URL(self._url, params=query)), headers

    @property
    def has_failed(self) -> bool:
        """Whether the server has ended this connection with an error."""
        return self._failure is not None

    def feed(self, chunk: bytes) -> Iterator[Batch]:
        """Yields the batches that a chunk completes. A frame with only a position gives an empty batch."""
        self._pending += chunk
        if len(self._pending) + len(self._fields.get(b"data", b"")) > FRAME_BYTES_MAX:
            raise GalooError(f"a frame of the event stream exceeds {FRAME_BYTES_MAX} bytes", code="too_large")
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

    def _dispatch(self) -> Batch | None:
        fields, self._fields = self._fields, {}
        try:
            match fields.get(b"event"):
                case b"position":
                    self._has_position = True
                    return Batch([], fields[b"id"].decode())
                case b"events" if not self._has_position:
                    raise ValueError("events precede the first position")
                case b"events":
                    self._failures = 0
                    return Batch(stored_events(json.loads(fields[b"data"])), fields[b"id"].decode())
                case b"failed":
                    error = server_error(json.loads(fields[b"data"])["error"])
                    self._failure = Failure(error, bool(error.details.get("retryable")), False)
        except (ValueError, KeyError, TypeError) as error:
            raise GalooError(f"{self._url}: invalid frame: {error!r}", code="internal") from None
        return None

    def disconnected(self, outcome: Response | httpx.RequestError | None) -> float:
        """Returns the delay before reconnecting. Raises if the error is permanent or has lasted for the timeout."""
        failure = self._failure or failure_of(outcome or httpx.ReadError("the stream ended"), self._url)
        if self._failures == 0:
            self._deadline = time.monotonic() + self._endpoint.timeout
        if failure.retryable:
            delay = self._endpoint.fail_over(self._node, failure.error, self._failures)
            self._failures += 1
            if time.monotonic() + delay < self._deadline:
                return delay
        raise gave_up(failure, self._endpoint.timeout)
