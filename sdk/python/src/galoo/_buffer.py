"""Event buffers, which send a `Backlog` from a background thread or task."""

import asyncio
import atexit
import contextlib
import threading
from collections.abc import Callable
from typing import Self

from ._backlog import Backlog, stamp, unexpected
from ._errors import GalooError
from ._models import Event
from ._transport import AsyncTransport, Transport


class EventBuffer:
    """Sends events in order from a background thread. It is closed with its game, or when the interpreter exits."""

    def __init__(self, transport: Transport, backlog: Backlog) -> None:
        self._transport = transport
        self._backlog = backlog
        self._changed = threading.Condition()
        self._sender = threading.Thread(target=self._send_batches, name="galoo-event-buffer", daemon=True)
        self._sender.start()
        atexit.register(self.close)

    def add(self, event: Event, *, timeout: float | None = None) -> None:
        """Adds an event. A full buffer raises `BufferFull` after `timeout` seconds, by default the client's."""
        item = stamp(event)
        with self._changed:
            self._changed.wait_for(
                self._backlog.may_add, self._backlog.endpoint.timeout if timeout is None else timeout
            )
            if self._backlog.add(item):
                self._changed.notify_all()

    def flush(self) -> None:
        """Waits for all events added so far. Raises `EventsFailed` if any failed since the last flush."""
        if threading.current_thread() is self._sender:
            raise GalooError("on_error cannot flush or close its own buffer", code="failed_precondition")
        with self._changed:
            is_flushed = self._backlog.start_flush()
            self._changed.notify_all()
            self._changed.wait_for(is_flushed)
            self._backlog.report()

    def close(self) -> None:
        """Refuses further events, flushes, and stops the thread."""
        atexit.unregister(self.close)
        with self._changed:
            self._backlog.is_closed = True
        self.flush()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _send_batches(self) -> None:
        backlog = self._backlog
        while True:
            with self._changed:
                self._changed.wait_for(backlog.has_work)
                self._changed.wait_for(backlog.is_due, backlog.interval)
                batch = backlog.next_batch()
            if not batch:
                return
            try:
                errors = self._transport.run(backlog.send(batch))
            except Exception as error:
                errors = unexpected(batch, error)
            with self._changed:
                backlog.finish(len(batch), errors)
                self._changed.notify_all()


class AsyncEventBuffer:
    """Sends events in order from a background task. Close it, or its game, before the event loop ends."""

    def __init__(self, transport: AsyncTransport, backlog: Backlog) -> None:
        self._transport = transport
        self._backlog = backlog
        self._changed = asyncio.Event()
        self._sender = asyncio.create_task(self._send_batches(), name="galoo-event-buffer")
        self._sender.add_done_callback(lambda _: self._changed.set())

    async def add(self, event: Event, *, timeout: float | None = None) -> None:
        """Adds an event. A full buffer raises `BufferFull` after `timeout` seconds, by default the client's."""
        item = stamp(event)
        await self._wait_for(self._backlog.may_add, self._backlog.endpoint.timeout if timeout is None else timeout)
        if self._backlog.add(item):
            self._changed.set()

    async def flush(self) -> None:
        """Waits for all events added so far. Raises `EventsFailed` if any failed since the last flush."""
        is_flushed = self._backlog.start_flush()
        self._changed.set()
        await self._wait_for(lambda: is_flushed() or self._sender.done())
        if not is_flushed():
            raise GalooError("the event buffer's task was cancelled with events pending", code="aborted")
        self._backlog.report()

    async def close(self) -> None:
        """Refuses further events, flushes, and stops the task."""
        self._backlog.is_closed = True
        await self.flush()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def _wait_for(self, predicate: Callable[[], bool], timeout: float | None = None) -> None:
        if predicate():
            return
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(timeout):
                while not predicate():
                    # `set` has already released all earlier waiters, so clearing cannot hide a change from them.
                    self._changed.clear()
                    await self._changed.wait()

    async def _send_batches(self) -> None:
        backlog = self._backlog
        while True:
            await self._wait_for(backlog.has_work)
            await self._wait_for(backlog.is_due, backlog.interval)
            batch = backlog.next_batch()
            if not batch:
                return
            try:
                errors = await self._transport.run(backlog.send(batch))
            except Exception as error:
                errors = unexpected(batch, error)
            backlog.finish(len(batch), errors)
            self._changed.set()
