"""Subscriptions to events and watches of changes, which connect a `Stream` to the network."""

import asyncio
import itertools
import threading
import time
from collections.abc import AsyncGenerator, Generator
from typing import Any, Self

from ._connection import Connection
from ._http import Response, ResponseReader, TransportError
from ._models import Batch, ChangeBatch
from ._stream import Stream
from ._transport import AsyncTransport, Transport


def _is_delivered(batch: Batch | ChangeBatch) -> bool:
    # A watch delivers empty batches, because a stored cursor expires even if none of its changes is selected.
    return isinstance(batch, ChangeBatch) or bool(batch.events)


class Follower:
    """Reads a stream in the caller's thread, and reconnects."""

    def __init__(self, transport: Transport, stream: Stream) -> None:
        self._transport = transport
        self._stream = stream
        self._closed = threading.Event()
        self._reading = threading.Lock()
        self._connection: Connection | None = None
        self._batches = self._follow()
        # The first frame fixes the position, so everything that is written after this call returns is delivered.
        first = next(self._batches)
        self._unread = itertools.chain([first], self._batches)
        self.cursor: str = first.cursor
        """The position after the last delivered batch."""

    def __iter__(self) -> Self:
        return self

    def _next(self) -> Any:
        with self._reading:
            for batch in self._unread:
                if self._closed.is_set():
                    break
                self.cursor = batch.cursor
                if _is_delivered(batch):
                    return batch
            self._batches.close()
        raise StopIteration

    def close(self) -> None:
        """Ends the iteration, also if another thread is waiting for a batch."""
        self._closed.set()
        if connection := self._connection:
            connection.interrupt()
        if self._reading.acquire(blocking=False):
            self._batches.close()
            self._reading.release()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _follow(self) -> Generator[Batch | ChangeBatch]:
        while not self._closed.is_set():
            request = self._stream.connect()
            reader = ResponseReader()
            outcome: Response | TransportError | None = None
            try:
                with self._transport.stream(request) as self._connection:
                    while not (reader.is_complete or self._stream.has_failed or self._closed.is_set()):
                        self._connection.receive(reader, time.monotonic() + request.timeout)
                        if reader.status == 200:
                            yield from self._stream.feed(reader.take())
                        elif reader.is_complete:
                            outcome = reader.response()
            except TransportError as error:
                outcome = error
            if not self._closed.is_set():
                self._closed.wait(self._stream.disconnected(outcome))


class Subscription(Follower):
    """An iterator over batches of new events. It reconnects by itself, without losing or repeating an event."""

    def __next__(self) -> Batch:
        batch: Batch = self._next()
        return batch


class Watch(Follower):
    """An iterator over batches of state changes. It reconnects by itself, without losing or repeating a change."""

    def __next__(self) -> ChangeBatch:
        batch: ChangeBatch = self._next()
        return batch


class AsyncFollower:
    """Reads a stream in a task, and reconnects."""

    def __init__(self, transport: AsyncTransport, stream: Stream) -> None:
        self._transport = transport
        self._stream = stream
        self._is_closed = False
        self._batches = self._follow()
        self._read: asyncio.Task[Batch | ChangeBatch | None] | None = None
        self._first: Batch | ChangeBatch | None = None
        self.cursor: str = ""
        """The position after the last delivered batch."""

    async def _open(self) -> Self:
        # The first frame fixes the position, so everything that is written after this call returns is delivered.
        self._first = await anext(self._batches)
        self.cursor = self._first.cursor
        return self

    def __aiter__(self) -> Self:
        return self

    async def _next(self) -> Any:
        while not self._is_closed:
            # The read is a task of its own, because a cancellation inside the generator would end the subscription.
            read = self._read = self._read or asyncio.create_task(self._next_frame())
            await asyncio.wait([read])
            self._read = None
            if self._is_closed or (batch := read.result()) is None:
                break
            self.cursor = batch.cursor
            if _is_delivered(batch):
                return batch
        raise StopAsyncIteration

    async def close(self) -> None:
        """Ends the iteration, also if another task is waiting for a batch."""
        self._is_closed = True
        if read := self._read:
            read.cancel()
            await asyncio.gather(read, return_exceptions=True)
        await self._batches.aclose()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def _next_frame(self) -> Batch | ChangeBatch | None:
        first, self._first = self._first, None
        return first or await anext(self._batches, None)

    async def _follow(self) -> AsyncGenerator[Batch | ChangeBatch]:
        while True:
            request = self._stream.connect()
            reader = ResponseReader()
            outcome: Response | TransportError | None = None
            try:
                async with self._transport.stream(request, reader) as connection:
                    is_complete = False
                    while not (is_complete or self._stream.has_failed):
                        await connection.receive(time.monotonic() + request.timeout)
                        # The reader is also fed while this generator is suspended, and those bytes need another pass.
                        is_complete = reader.is_complete
                        if reader.status == 200:
                            for batch in self._stream.feed(reader.take()):
                                yield batch
                        elif is_complete:
                            outcome = reader.response()
            except TransportError as error:
                outcome = error
            await asyncio.sleep(self._stream.disconnected(outcome))


class AsyncSubscription(AsyncFollower):
    """An asynchronous iterator over batches of new events. It reconnects without losing or repeating an event.

    A wait for a batch can be cancelled, for example by `asyncio.timeout`, and repeated later.
    """

    async def __anext__(self) -> Batch:
        batch: Batch = await self._next()
        return batch


class AsyncWatch(AsyncFollower):
    """An asynchronous iterator over batches of state changes. It reconnects, and cancels like a subscription."""

    async def __anext__(self) -> ChangeBatch:
        batch: ChangeBatch = await self._next()
        return batch
