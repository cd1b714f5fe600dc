"""A TCP or TLS connection that carries one request at a time: `Connection` blocks, and `AsyncConnection` uses asyncio.

Deadlines are in the seconds of `time.monotonic`. After an exception, a connection can only be closed.
"""

import asyncio
import contextlib
import contextvars
import functools
import ipaddress
import os
import select
import socket
import ssl
import time
from collections.abc import Callable
from typing import Any, Self, cast

from ._http import Address, ConnectError, ResponseReader, TransportError

# Shorter than an attempt, so that a dead host is skipped quickly.
CONNECT_SECONDS_MAX = 5.0

_READ_BYTES = 64 << 10
# Changing a socket's timeout is a system call, so a timeout that is this close to the deadline stays.
_TIMEOUT_TOLERANCE_SECONDS = 0.005
# The time after which asyncio also tries a host's next IP address, as in RFC 8305.
_NEXT_ADDRESS_SECONDS = 0.25
_TIMED_OUT = "the attempt timed out"


def _describe(error: BaseException) -> str:
    return str(error) or type(error).__name__


def _connect_seconds(deadline: float) -> float:
    seconds = min(deadline - time.monotonic(), CONNECT_SECONDS_MAX)
    if seconds <= 0:
        raise TimeoutError("timed out")
    return seconds


def _is_ip_address(host: str) -> bool:
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True


def _for_http_1(tls: ssl.SSLContext) -> ssl.SSLContext:
    # The caller may share its context with a client that offers HTTP/2.
    tls.set_alpn_protocols(["http/1.1"])
    return tls


def _input_probe(descriptor: int) -> Callable[[], object]:
    """Returns a function whose result is true if the socket has unread bytes or has ended."""
    # Windows has no `poll`. On other systems, `select` fails for descriptors above 1,023.
    if not hasattr(select, "poll"):
        return lambda: select.select([descriptor], [], [], 0)[0]
    poller = select.poll()
    poller.register(descriptor, select.POLLIN)
    return functools.partial(poller.poll, 0)


class Connection:
    """A blocking connection. Only `interrupt` may be called from another thread."""

    def __init__(self, address: Address, tls: ssl.SSLContext, deadline: float) -> None:
        try:
            with contextlib.ExitStack() as on_failure:
                tcp = socket.create_connection((address.host, address.port), _connect_seconds(deadline))
                self._socket = on_failure.enter_context(tcp)
                tcp.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                if address.scheme == "https":
                    self._socket = _for_http_1(tls).wrap_socket(tcp, server_hostname=address.host)
                on_failure.pop_all()
        except (OSError, UnicodeError) as error:
            raise ConnectError(f"cannot connect: {_describe(error)}") from error
        self._pid = os.getpid()
        self._has_input = _input_probe(self._socket.fileno())
        self._timeout = float("-inf")
        self._has_write_failed = False

    def is_stale(self) -> bool:
        """Returns whether the server has closed this idle connection, or has sent bytes without a request."""
        return self._has_write_failed or bool(self._has_input())

    def send(self, message: bytes, deadline: float) -> None:
        """Sends a request."""
        try:
            self._limit(deadline)
            self._socket.sendall(message)
        except TimeoutError:
            raise TransportError(_TIMED_OUT) from None
        except OSError:
            # A server may refuse a request and close the connection before it has read the body. Its response says why.
            self._has_write_failed = True

    def receive(self, reader: ResponseReader, deadline: float) -> None:
        """Waits for the next bytes of the response, and feeds them to `reader`."""
        if self._pid != os.getpid():
            raise TransportError("the connection belongs to the parent process")
        try:
            self._limit(deadline)
            data = self._socket.recv(_READ_BYTES)
        except TimeoutError:
            raise TransportError(_TIMED_OUT) from None
        except OSError as error:
            raise TransportError(f"the connection failed: {_describe(error)}") from error
        reader.feed(data)

    def interrupt(self) -> None:
        """Wakes a thread that waits in `receive`, which closing the socket would not do."""
        # A shutdown affects every process that has the socket.
        if self._pid == os.getpid():
            with contextlib.suppress(OSError):
                # The method of `SSLSocket` would also remove the TLS state that the other thread is using.
                socket.socket.shutdown(self._socket, socket.SHUT_RDWR)

    def close(self) -> None:
        """Closes the socket without writing to it, so that a child process can close its copy."""
        self._socket.close()

    def _limit(self, deadline: float) -> None:
        seconds = deadline - time.monotonic()
        if seconds <= 0:
            raise TimeoutError
        if abs(seconds - self._timeout) > _TIMEOUT_TOLERANCE_SECONDS:
            self._socket.settimeout(seconds)
            self._timeout = seconds


class AsyncConnection(asyncio.BufferedProtocol):
    """A connection of one event loop."""

    _transport: asyncio.Transport

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._pid = os.getpid()
        self._buffer = memoryview(bytearray(_READ_BYTES))
        self._has_input: Callable[[], object] = lambda: True
        self._reader: ResponseReader | None = None
        self._waiter: asyncio.Future[None] | None = None
        self._deadline = 0.0
        self._timer: asyncio.TimerHandle | None = None
        self._timer_deadline = 0.0
        self._has_progress = False
        self._is_paused = False
        self._error: TransportError | None = None

    @classmethod
    async def open(cls, address: Address, tls: ssl.SSLContext, deadline: float) -> Self:
        """Connects to an address."""
        loop = asyncio.get_running_loop()
        options: dict[str, Any] = {"ssl": _for_http_1(tls)} if address.scheme == "https" else {}
        # uvloop does not have this option. With it, a cancellation can leave a socket to the garbage collector.
        if isinstance(loop, asyncio.BaseEventLoop) and not _is_ip_address(address.host):
            options["happy_eyeballs_delay"] = _NEXT_ADDRESS_SECONDS
        try:
            async with asyncio.timeout(_connect_seconds(deadline)):
                _, connection = await loop.create_connection(lambda: cls(loop), address.host, address.port, **options)
        except (OSError, UnicodeError) as error:
            raise ConnectError(f"cannot connect: {_describe(error)}") from error
        if connection._error:
            raise ConnectError(f"cannot connect: {connection._error}")
        connection._has_input = _input_probe(connection._transport.get_extra_info("socket").fileno())
        return connection

    def is_stale(self) -> bool:
        """Returns whether the server has closed this idle connection, or has sent bytes without a request."""
        if self._error or self._transport.is_closing() or self._transport.get_write_buffer_size():
            return True
        # The event loop has not noticed the end of the connection if it was busy or stopped.
        return bool(self._has_input())

    def send(self, message: bytes, reader: ResponseReader) -> None:
        """Starts to send a request, whose response goes to `reader`."""
        self._reader = reader
        self._has_progress = False
        self._transport.write(message)

    async def receive(self, deadline: float) -> None:
        """Waits until the reader has been fed since the last call."""
        if not (self._has_progress or self._error):
            if self._is_paused:
                self._is_paused = False
                self._transport.resume_reading()
            self._waiter = self._loop.create_future()
            self._deadline = deadline
            # A timer for each call would take a tenth of its CPU time, so an earlier call's timer stays if it can.
            if self._timer is None or deadline < self._timer_deadline:
                self._start_timer()
            try:
                await self._waiter
            finally:
                self._waiter = None

        # Bytes that arrived before an error are delivered first.
        if self._error and not self._has_progress:
            raise self._error
        self._has_progress = False

    def close(self) -> None:
        """Closes the connection in the next iteration of the event loop, and fails a waiting call."""
        self._fail("the connection was closed")

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)

    def get_buffer(self, sizehint: int) -> memoryview:
        return self._buffer

    def buffer_updated(self, nbytes: int) -> None:
        # Backpressure: the caller has not consumed the previous bytes, as when a subscription is not being read.
        if self._has_progress and self._waiter is None and not self._is_paused and not self._error:
            self._is_paused = True
            self._transport.pause_reading()
        self._feed(self._buffer[:nbytes])

    def eof_received(self) -> None:
        self._feed(b"")
        self.close()

    def connection_lost(self, exc: Exception | None) -> None:
        self._fail(f"the connection failed: {_describe(exc)}" if exc else "the connection was closed")

    def _start_timer(self) -> None:
        if self._timer:
            self._timer.cancel()
        self._timer_deadline = self._deadline
        # The timer outlives the call, and must not keep the values of the caller's context variables alive.
        seconds = self._deadline - time.monotonic()
        self._timer = self._loop.call_later(seconds, self._on_timer, context=contextvars.Context())

    def _on_timer(self) -> None:
        self._timer = None
        if self._waiter is None:
            return
        if self._deadline > self._timer_deadline:
            self._start_timer()
        else:
            self._fail(_TIMED_OUT)

    def _feed(self, data: bytes | memoryview) -> None:
        if self._error or self._reader is None or self._reader.is_complete:
            self.close()
            return
        try:
            self._reader.feed(data)
        except TransportError as error:
            self._fail(str(error))
        else:
            self._has_progress = True
            self._wake()

    def _fail(self, message: str) -> None:
        if self._error:
            return
        self._error = TransportError(message)
        # A child process shares the parent's epoll instance, and must not remove the socket from it.
        if self._pid == os.getpid() and not self._loop.is_closed():
            if self._timer:
                self._timer.cancel()
            self._transport.abort()
            self._wake()

    def _wake(self) -> None:
        if self._waiter and not self._waiter.done():
            self._waiter.set_result(None)
