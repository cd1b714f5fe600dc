"""Chooses the address for the first attempt of a single-player request, without I/O or a clock.

The router learns from the `Galoo-Route` header which node is behind each address, and which node leads each token
range. Every node serves every request, so a stale entry only costs one hop inside the cluster. The TypeScript and Go
SDKs follow the same rules, which sdk/conformance/README.md describes.
"""

import bisect
import functools
import os
import re
import threading
import weakref
from collections.abc import Iterable
from dataclasses import dataclass
from operator import attrgetter
from typing import NamedTuple

from ._token import token_of

# A table that would exceed this size is emptied and learned again.
RANGES_MAX = 16_384
# The limit of an attempt on another address than the preferred one.
ROUTED_ATTEMPT_SECONDS_MAX = 5.0
# An address that fails is avoided for a time that doubles with each consecutive failure.
AVOID_FIRST_SECONDS = 5.0
AVOID_MAX_SECONDS = 300.0
# An address that has left a request unanswered for this time gets no further ones until an attempt on it ends.
SILENCE_SECONDS_MAX = 1.0
# After this time without a response, another node may be behind an address.
NODE_ID_TTL_SECONDS = 60.0

_NODE_ID = re.compile(r"[0-9]{1,20}")
_TOKENS = re.compile(r"([0-9a-fA-F]{16})-([0-9a-fA-F]{16})")
_FIRST = attrgetter("first")
_LAST = attrgetter("last")


class Route(NamedTuple):
    """A `Galoo-Route` header: `node` responded, and `leader` leads the tokens `first` to `last`, inclusive."""

    node: int
    leader: int
    first: int
    last: int


# Every response repeats the header of its shard.
@functools.lru_cache(maxsize=1024)
def parse_route(header: str) -> Route | None:
    """Returns None if the header is empty or malformed. Ignores unknown fields."""
    fields = {}
    for field in header.split(";"):
        name, equals, value = field.strip().partition("=")
        if not equals:
            return None
        fields[name] = value
    node = _NODE_ID.fullmatch(fields.get("node", ""))
    leader = _NODE_ID.fullmatch(fields.get("leader", ""))
    tokens = _TOKENS.fullmatch(fields.get("tokens", ""))
    if not (node and leader and tokens):
        return None
    route = Route(int(node[0]), int(leader[0]), int(tokens[1], 16), int(tokens[2], 16))
    return route if route.first <= route.last else None


def only_player(player_ids: Iterable[object]) -> str | None:
    """Returns the player of a request that names exactly one, and otherwise None."""
    remaining = iter(player_ids)
    first = next(remaining, None)
    for player_id in remaining:
        if player_id != first:
            return None
    if isinstance(first, str):
        return first
    # The server reads an integer as its decimal text, and rejects other types.
    return str(first) if isinstance(first, int) else None


@dataclass
class _Address:
    """The router's knowledge of one address. Times are monotonic seconds."""

    node: int | None = None
    node_expires_at: float = float("-inf")
    is_healthy: bool = False
    """Whether the latest attempt returned a route. Otherwise the address gets one routed request at a time."""
    waiting_since: float | None = None
    """The start of the first routed attempt since an attempt last ended."""
    avoid_until: float = float("-inf")
    avoid_seconds: float = AVOID_FIRST_SECONDS
    """The time for which the next failure makes the router avoid the address."""

    def is_usable(self, now: float) -> bool:
        if now < self.avoid_until:
            return False
        return self.waiting_since is None or (self.is_healthy and now - self.waiting_since < SILENCE_SECONDS_MAX)


class Router:
    """The routing state of one client. Addresses are indexes into the client's list. Thread-safe."""

    def __init__(self, address_count: int) -> None:
        self._lock = threading.Lock()
        self._addresses = [_Address() for _ in range(address_count)]
        # Sorted and disjoint.
        self._ranges: list[Route] = []
        _routers.add(self)

    def choose(self, player_id: str, preferred: int, now: float) -> int | None:
        """Returns the address to try before the preferred one, if any. The caller must `record` that attempt."""
        token = token_of(player_id)
        if token is None:
            return None
        with self._lock:
            position = bisect.bisect_left(self._ranges, token, key=_LAST)
            if position == len(self._ranges) or token < self._ranges[position].first:
                return None
            leader = self._ranges[position].leader
            if self._addresses[preferred].node == leader:
                return None

            # If no address is known to be the leader, the request probes one whose node is unknown.
            is_known = any(address.node == leader for address in self._addresses)
            for index, address in enumerate(self._addresses):
                needs_probe = not is_known and now >= address.node_expires_at and address.waiting_since is None
                if (address.node == leader or needs_probe) and index != preferred and address.is_usable(now):
                    if address.waiting_since is None:
                        address.waiting_since = now
                    return index
            return None

    def record(self, index: int, header: str, now: float, *, has_failed: bool) -> None:
        """Learns from the end of any attempt of a single-player request. `has_failed` means a transient failure."""
        route = parse_route(header)
        with self._lock:
            address = self._addresses[index]
            address.waiting_since = None
            if route:
                address.node = route.node
                address.node_expires_at = now + NODE_ID_TTL_SECONDS
                self._insert(route)

            # Attempts that were concurrent with a failure neither extend nor end its backoff.
            if now < address.avoid_until:
                return
            if route and not has_failed:
                address.is_healthy = True
                address.avoid_seconds = AVOID_FIRST_SECONDS
                return
            # One cancellation, invalid request or missing header says little about a healthy address. A second one
            # counts, because the address may hang for longer than callers wait, or may never send the header.
            if has_failed or not address.is_healthy:
                address.avoid_until = now + address.avoid_seconds
                address.avoid_seconds = min(2 * address.avoid_seconds, AVOID_MAX_SECONDS)
            address.is_healthy = False

    def _insert(self, route: Route) -> None:
        start = bisect.bisect_left(self._ranges, route.first, key=_LAST)
        end = bisect.bisect_right(self._ranges, route.last, key=_FIRST)
        self._ranges[start:end] = [route]
        if len(self._ranges) > RANGES_MAX:
            self._ranges = [route]


_routers: weakref.WeakSet[Router] = weakref.WeakSet()


def _replace_locks() -> None:
    # A thread that held a lock during the fork does not exist in the child.
    for router in _routers:
        router._lock = threading.Lock()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_replace_locks)
