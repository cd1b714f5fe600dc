"""Builders of a transaction's writes. They hold the wire form and do no I/O."""

from collections.abc import Mapping
from typing import Any, Self, TypedDict, Unpack

from ._values import Value, copy_document, enabled, encode, present


class ExpiryOptions(TypedDict, total=False):
    """`expires_at_ms` is an absolute expiry instead of `ttl_ms`. A time in the past deletes the cell.

    `keep_expiry` keeps the expiry of an existing cell, so that the other options apply only to a new one.
    """

    expires_at_ms: int | None
    keep_expiry: bool


def _expiry(ttl_ms: int | None, expires_at_ms: int | None = None, keep_expiry: bool = False) -> dict[str, Any]:
    if ttl_ms is None and expires_at_ms is None and not keep_expiry:
        return {}
    return present(ttl_ms=ttl_ms, expires_at_ms=expires_at_ms) | enabled(keep_expiry=keep_expiry)


class PlayerWrite:
    """One player's preconditions, mutations and events. Every method returns the write, so calls can be chained.

    Preconditions see the state before the transaction, and mutations apply in order. `ttl_ms` is the time to live of
    the written value: 0 means no expiry, and the default is the family's. Every mutation, even an increment, replaces
    the cell's expiry unless it has `keep_expiry`.
    """

    def __init__(self, wire: dict[str, Any]) -> None:
        self._wire = wire

    def put(
        self, family: str, qualifier: str, value: Value, *, ttl_ms: int | None = None, **expiry: Unpack[ExpiryOptions]
    ) -> Self:
        """Sets a cell."""
        return self._mutate("put", family, qualifier, value, _expiry(ttl_ms, **expiry))

    def increment(
        self,
        family: str,
        qualifier: str,
        amount: int = 1,
        *,
        floor: int | None = None,
        ceiling: int | None = None,
        clamp: bool = False,
        ttl_ms: int | None = None,
        **expiry: Unpack[ExpiryOptions],
    ) -> Self:
        """Adds to an integer, which is 0 if absent.

        A result outside the inclusive bounds rejects the transaction, or with `clamp` becomes the nearest bound.
        """
        bounds = present(floor=floor, ceiling=ceiling) | enabled(clamp=clamp)
        return self._mutate("increment", family, qualifier, amount, bounds | _expiry(ttl_ms, **expiry))

    def min(
        self, family: str, qualifier: str, value: float, *, ttl_ms: int | None = None, **expiry: Unpack[ExpiryOptions]
    ) -> Self:
        """Keeps the smaller of the cell's number and `value`. An absent cell takes `value`."""
        return self._mutate("min", family, qualifier, value, _expiry(ttl_ms, **expiry))

    def max(
        self, family: str, qualifier: str, value: float, *, ttl_ms: int | None = None, **expiry: Unpack[ExpiryOptions]
    ) -> Self:
        """Keeps the larger of the cell's number and `value`. An absent cell takes `value`."""
        return self._mutate("max", family, qualifier, value, _expiry(ttl_ms, **expiry))

    def merge_patch(
        self,
        family: str,
        qualifier: str,
        patch: Mapping[str, Any],
        *,
        ttl_ms: int | None = None,
        **expiry: Unpack[ExpiryOptions],
    ) -> Self:
        """Merges `patch` into the cell's JSON object, as in RFC 7396. A member that is None is removed."""
        return self._mutate("merge_patch", family, qualifier, patch, _expiry(ttl_ms, **expiry))

    def append(
        self,
        family: str,
        qualifier: str,
        value: Value,
        *,
        max_elements: int | None = None,
        ttl_ms: int | None = None,
        **expiry: Unpack[ExpiryOptions],
    ) -> Self:
        """Appends to a list, and keeps its newest `max_elements` elements."""
        options = present(max_elements=max_elements) | _expiry(ttl_ms, **expiry)
        return self._mutate("append", family, qualifier, value, options)

    def set_add(
        self, family: str, qualifier: str, value: Value, *, ttl_ms: int | None = None, **expiry: Unpack[ExpiryOptions]
    ) -> Self:
        """Adds an element to a set, which is a list without duplicates."""
        return self._mutate("set_add", family, qualifier, value, _expiry(ttl_ms, **expiry))

    def set_remove(
        self, family: str, qualifier: str, value: Value, *, ttl_ms: int | None = None, **expiry: Unpack[ExpiryOptions]
    ) -> Self:
        """Removes an element from a set."""
        return self._mutate("set_remove", family, qualifier, value, _expiry(ttl_ms, **expiry))

    def delete(self, family: str, qualifier: str) -> Self:
        """Deletes a cell."""
        return self._add("mutations", {"op": "delete", "family": family, "qualifier": qualifier})

    def delete_family(self, family: str) -> Self:
        """Deletes every cell of a family."""
        return self._add("mutations", {"op": "delete_family", "family": family})

    def delete_row(self) -> Self:
        """Deletes every cell of the player."""
        return self._add("mutations", {"op": "delete_row"})

    def require_equals(self, family: str, qualifier: str, value: Value) -> Self:
        """Requires a cell to have this value."""
        test = {"op": "equals", "family": family, "qualifier": qualifier, "value": encode(value)}
        return self._add("preconditions", test)

    def require_absent(self, family: str | None = None, qualifier: str | None = None) -> Self:
        """Requires a cell, or by default the whole row, to be absent."""
        return self._add("preconditions", present(op="absent", family=family, qualifier=qualifier))

    def require_exists(self, family: str | None = None, qualifier: str | None = None) -> Self:
        """Requires a cell, or by default the row, to exist."""
        return self._add("preconditions", present(op="exists", family=family, qualifier=qualifier))

    def require_version(self, version: int, family: str | None = None, qualifier: str | None = None) -> Self:
        """Requires a cell, or by default the whole row, to have this version. 0 means absent."""
        test = present(op="version", family=family, qualifier=qualifier, version=str(version))
        return self._add("preconditions", test)

    def require_within(self, family: str, qualifier: str, *, min: int | None = None, max: int | None = None) -> Self:
        """Requires a cell to be an integer within the inclusive bounds."""
        return self._add("preconditions", present(op="within", family=family, qualifier=qualifier, min=min, max=max))

    def event(
        self, event_type: str, properties: Mapping[str, Any] | None = None, *, event_time_ms: int | None = None
    ) -> Self:
        """Stores an event if and only if the transaction commits. The time defaults to the server's clock."""
        event = present(event_type=event_type, event_time_ms=event_time_ms)
        if properties is not None:
            event["properties"] = copy_document(dict(properties))
        return self._add("events", event)

    def _mutate(self, op: str, family: str, qualifier: str, value: Value, options: dict[str, Any]) -> Self:
        mutation = {"op": op, "family": family, "qualifier": qualifier, "value": encode(value)}
        return self._add("mutations", mutation | options)

    def _add(self, kind: str, item: dict[str, Any]) -> Self:
        self._wire.setdefault(kind, []).append(item)
        return self


class Writes:
    """The writes of one transaction: at most 2,048, to at most 256 players."""

    def __init__(self) -> None:
        self._writes: list[dict[str, Any]] = []

    def player(self, player_id: str) -> PlayerWrite:
        """Adds a write. A player may have several."""
        self._writes.append({"player_id": player_id})
        return PlayerWrite(self._writes[-1])
