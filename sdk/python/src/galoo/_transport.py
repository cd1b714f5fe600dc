"""Performs the steps of an operation on pooled connections: `Transport` blocks, and `AsyncTransport` uses asyncio.

Proxy variables and .netrc are meant for the web, and must not redirect database traffic, so they are ignored.
"""

import asyncio
import contextlib
import inspect
import os
import ssl
import threading
import time
from collections.abc import AsyncIterator, Iterator
from typing import Any

from ._connection import AsyncConnection, Connection
from ._errors import GalooError
from ._http import ConnectError, Request, Response, ResponseReader, TransportError
from ._pool import CONNECTIONS_MAX, Lease, Pool
from ._protocol import Call, Operation, Sleep

type _Pool = Pool[Connection, threading.Event]
type _Lease = Lease[Connection, threading.Event]
type _AsyncPool = Pool[AsyncConnection, asyncio.Event]
type _AsyncLease = Lease[AsyncConnection, asyncio.Event]

_POOL_EXHAUSTED = f"all {CONNECTIONS_MAX} connections of the client are in use"


def _closed() -> GalooError:
    return GalooError("the client is closed", code="failed_precondition")


class Transport:
    """A thread-safe connection pool. After a fork, the child opens its own connections."""

    def __init__(self, tls: ssl.SSLContext) -> None:
        self._tls = tls
        self._pool: _Pool = Pool(threading.Event)
        self._is_closed = False

    def run[T](self, operation: Operation[T]) -> T:
        """Runs an operation to completion."""
        result: Any = None
        try:
            while True:
                try:
                    step = operation.send(result)
                except StopIteration as stop:
                    value: T = stop.value
                    return value
                match step:
                    case Request():
                        result = self._send(step)
                    case Sleep():
                        time.sleep(step.seconds)
                        result = None
                    case Call():
                        result = step.function()
                        if inspect.iscoroutine(result):
                            result.close()
                            raise GalooError("a coroutine function needs the client of connect_async")
        finally:
            # Closing tells an interrupted operation at once that its attempt has ended.
            operation.close()

    @contextlib.contextmanager
    def stream(self, request: Request) -> Iterator[Connection]:
        """Sends a request whose response the caller reads from the connection, which is closed afterwards."""
        message = request.encode()
        deadline = time.monotonic() + request.timeout
        pool = self._own_pool()
        lease: _Lease = Lease(request.address)
        try:
            connection = self._connect(pool, lease, deadline)
            connection.send(message, deadline)
            yield connection
        finally:
            pool.release(lease)

    def close(self) -> None:
        """Refuses further attempts, and closes each connection once it is idle."""
        self._is_closed = True
        self._own_pool().close()

    def _send(self, request: Request) -> Response | TransportError:
        message = request.encode()
        deadline = time.monotonic() + request.timeout
        pool = self._own_pool()
        lease: _Lease = Lease(request.address)
        try:
            connection = self._connect(pool, lease, deadline)
            reader = ResponseReader()
            connection.send(message, deadline)
            while not reader.is_complete:
                connection.receive(reader, deadline)
            lease.is_reusable = reader.keeps_alive
            return reader.response()
        except TransportError as error:
            return error
        finally:
            pool.release(lease)

    def _own_pool(self) -> _Pool:
        # Servers that fork in C, such as uWSGI, do not run the hooks of `os.register_at_fork`.
        pool = self._pool
        if pool.pid != os.getpid():
            pool.close_inherited()
            pool = self._pool = Pool(threading.Event)
        return pool

    def _connect(self, pool: _Pool, lease: _Lease, deadline: float) -> Connection:
        if self._is_closed:
            raise _closed()
        pool.acquire(lease)
        if lease.granted:
            if not lease.granted.wait(deadline - time.monotonic()):
                raise ConnectError(_POOL_EXHAUSTED)
            if self._is_closed:
                raise _closed()

        if lease.connection:
            if not lease.connection.is_stale():
                return lease.connection
            lease.connection.close()
        lease.connection = Connection(lease.address, self._tls, deadline)
        return lease.connection


class AsyncTransport:
    """A connection pool for one event loop at a time. Another loop or a child process gets new connections."""

    def __init__(self, tls: ssl.SSLContext) -> None:
        self._tls = tls
        self._current: tuple[asyncio.AbstractEventLoop | None, _AsyncPool] = None, Pool(asyncio.Event)
        self._is_closed = False

    async def run[T](self, operation: Operation[T]) -> T:
        """Runs an operation to completion."""
        result: Any = None
        try:
            while True:
                try:
                    step = operation.send(result)
                except StopIteration as stop:
                    value: T = stop.value
                    return value
                match step:
                    case Request():
                        result = await self._send(step)
                    case Sleep():
                        await asyncio.sleep(step.seconds)
                        result = None
                    case Call():
                        result = step.function()
                        if inspect.isawaitable(result):
                            result = await result
        finally:
            # Closing tells an interrupted operation at once that its attempt has ended.
            operation.close()

    @contextlib.asynccontextmanager
    async def stream(self, request: Request, reader: ResponseReader) -> AsyncIterator[AsyncConnection]:
        """Sends a request whose response the caller reads from the connection, which is closed afterwards."""
        message = request.encode()
        pool = self._own_pool()
        lease: _AsyncLease = Lease(request.address)
        try:
            connection = await self._connect(pool, lease, time.monotonic() + request.timeout)
            connection.send(message, reader)
            yield connection
        finally:
            pool.release(lease)

    async def close(self) -> None:
        """Refuses further attempts, and closes all connections."""
        self._is_closed = True
        pool = self._own_pool()
        pool.close()
        for lease in list(pool.leases):
            if lease.connection:
                lease.connection.close()
        # The event loop closes the sockets in its next iteration.
        await asyncio.sleep(0)

    async def _send(self, request: Request) -> Response | TransportError:
        message = request.encode()
        deadline = time.monotonic() + request.timeout
        pool = self._own_pool()
        lease: _AsyncLease = Lease(request.address)
        try:
            connection = await self._connect(pool, lease, deadline)
            reader = ResponseReader()
            connection.send(message, reader)
            while not reader.is_complete:
                await connection.receive(deadline)
            lease.is_reusable = reader.keeps_alive
            return reader.response()
        except TransportError as error:
            return error
        finally:
            pool.release(lease)

    def _own_pool(self) -> _AsyncPool:
        loop = asyncio.get_running_loop()
        owner, pool = self._current
        if owner is loop and pool.pid == os.getpid():
            return pool

        # Only its own loop can close a connection. If that loop is closed, the garbage collector closes the sockets.
        if owner and pool.pid == os.getpid():
            with contextlib.suppress(RuntimeError):
                owner.call_soon_threadsafe(pool.close)
        pool = Pool(asyncio.Event)
        self._current = loop, pool
        return pool

    async def _connect(self, pool: _AsyncPool, lease: _AsyncLease, deadline: float) -> AsyncConnection:
        if self._is_closed:
            raise _closed()
        pool.acquire(lease)
        if lease.granted:
            try:
                async with asyncio.timeout(deadline - time.monotonic()):
                    await lease.granted.wait()
            except TimeoutError:
                raise ConnectError(_POOL_EXHAUSTED) from None
            if self._is_closed:
                raise _closed()

        if lease.connection:
            if not lease.connection.is_stale():
                return lease.connection
            lease.connection.close()
        lease.connection = await AsyncConnection.open(lease.address, self._tls, deadline)
        return lease.connection
