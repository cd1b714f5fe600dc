"""The accounting of a client's connections, for threads or for one event loop. It never blocks or connects.

A connection is either idle or belongs to one lease, and it becomes idle only after a complete response. A call that
ends in any other way closes its connection, so that a late response cannot reach the next caller.
"""

import os
import threading
import time
from collections import OrderedDict, defaultdict, deque
from collections.abc import Callable
from typing import Protocol

from ._http import Address

# For all addresses together. Further calls wait in the order of their arrival, until their attempts time out.
CONNECTIONS_MAX = 100
# Proxies close idle connections, and a request that coincides with that has an unknown outcome.
IDLE_SECONDS_MAX = 5.0


class _Connection(Protocol):
    def close(self) -> None: ...


class _Event(Protocol):
    def set(self) -> None: ...


class Lease[C: _Connection, E: _Event]:
    """One attempt's claim to a connection. If the pool has no idle one, the attempt opens `connection` itself."""

    __slots__ = ("address", "connection", "granted", "is_reusable")

    def __init__(self, address: Address) -> None:
        self.address = address
        self.connection: C | None = None
        self.granted: E | None = None
        """The event for which the attempt must wait, or None if the lease was granted at once."""
        self.is_reusable = False


class Pool[C: _Connection, E: _Event]:
    """The connections of one process. Thread-safe."""

    def __init__(self, new_event: Callable[[], E]) -> None:
        self.pid = os.getpid()
        self.leases: set[Lease[C, E]] = set()
        """The granted leases."""
        self._new_event = new_event
        # The garbage collector can finalize a subscription, which releases its lease, in a thread that has the lock.
        self._lock = threading.RLock()
        self._waiting: OrderedDict[Lease[C, E], E] = OrderedDict()
        # Each connection with its expiry, oldest first.
        self._idle: defaultdict[Address, deque[tuple[float, C]]] = defaultdict(deque)
        self._is_closed = False

    def acquire(self, lease: Lease[C, E]) -> None:
        """Grants or queues a lease. The caller must `release` it in either case."""
        with self._lock:
            self._close_idle(time.monotonic())
            idle = self._idle[lease.address]
            if len(self.leases) < CONNECTIONS_MAX:
                self._grant(lease, idle)
            else:
                lease.granted = self._waiting[lease] = self._new_event()

    def release(self, lease: Lease[C, E]) -> None:
        """Ends a granted or queued lease."""
        if self.pid != os.getpid():
            # The lease was inherited through a fork, and a thread of the parent may have held the lock.
            if lease.connection:
                lease.connection.close()
            return
        with self._lock:
            self._waiting.pop(lease, None)
            self.leases.discard(lease)
            if lease.connection and lease.is_reusable and not self._is_closed:
                self._idle[lease.address].append((time.monotonic() + IDLE_SECONDS_MAX, lease.connection))
            elif lease.connection:
                lease.connection.close()

            if self._waiting and len(self.leases) < CONNECTIONS_MAX:
                waiting, granted = self._waiting.popitem(last=False)
                self._grant(waiting, self._idle[waiting.address])
                granted.set()

    def close(self) -> None:
        """Closes the idle connections now, and all others when their leases end."""
        with self._lock:
            self._is_closed = True
            self._close_idle(float("inf"))

    def close_inherited(self) -> None:
        """Closes a child process's copies of the idle sockets, without the lock, which it may never get."""
        for idle in self._idle.values():
            for _, connection in idle:
                connection.close()

    def _grant(self, lease: Lease[C, E], idle: deque[tuple[float, C]]) -> None:
        self.leases.add(lease)
        if idle:
            # Using the newest connection lets the others expire after a burst.
            _, lease.connection = idle.pop()
        elif len(self.leases) + sum(map(len, self._idle.values())) > CONNECTIONS_MAX:
            _, evicted = max(self._idle.values(), key=len).popleft()
            evicted.close()

    def _close_idle(self, now: float) -> None:
        for idle in self._idle.values():
            while idle and idle[0][0] <= now:
                _, expired = idle.popleft()
                expired.close()
