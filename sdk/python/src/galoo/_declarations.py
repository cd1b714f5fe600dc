"""Declares, lists and drops indexes, entity kinds and leaderboards, and tracks families, without I/O.

Every change is idempotent, so it is repeated after any transient failure, and a backend can make it at every start.
"""

import dataclasses
import json
import time
from collections.abc import Callable, Iterable
from typing import Any, Literal, TypedDict

from ._errors import GalooError, Unavailable
from ._models import EntityKind, IndexColumn, IndexStatus, LeaderboardStatus, PropertyIndexStatus
from ._operations import sql, sql_string
from ._protocol import Endpoint, Operation, Sleep, backoff, path_segment
from ._values import dumps, present, strings


class LeaderboardOptions(TypedDict, total=False):
    """The rules of a leaderboard. By default it keeps each player's best score for all time, highest first.

    The partition is the value of the cell `partition_family:partition_qualifier`, or with `partition_by_qualifier` the
    qualifier of each cell in the score's family. Without `metadata_qualifier`, the metadata has that of the score.
    """

    mode: Literal["best", "latest", "sum"]
    order: Literal["desc", "asc"]
    period: Literal["daily", "weekly", "monthly", "season"]
    season_start_ms: int
    season_length_ms: int
    periods_retained: int
    partition_family: str
    partition_qualifier: str
    partition_by_qualifier: bool
    metadata_family: str
    metadata_qualifier: str
    end_events: bool


def _record[Flat: (EntityKind, PropertyIndexStatus, LeaderboardStatus)](kind: type[Flat], fields: Any) -> Flat:
    return kind(*(fields[field.name] for field in dataclasses.fields(kind)))


def _change[T](endpoint: Endpoint, method: str, path: str, body: bytes, convert: Callable[[Any], T]) -> Operation[T]:
    final_code = "not_found" if method == "DELETE" else "already_exists"
    return endpoint.send(
        method, path, body, lambda text: convert(json.loads(text)), is_idempotent_write=True, final_code=final_code
    )


def _list[T](endpoint: Endpoint, path: str, member: str, convert: Callable[[Any], T]) -> Operation[list[T]]:
    return endpoint.send("GET", path, b"", lambda text: [convert(item) for item in json.loads(text)[member]])


def _drop(endpoint: Endpoint, path: str, listing: Callable[[Endpoint], Operation[object]]) -> Operation[bool]:
    try:
        return (yield from _change(endpoint, "DELETE", path, b"", lambda _: True))
    except GalooError as error:
        if error.code != "not_found":
            raise
    # An unknown game and an older server give the same error, and also fail this request.
    yield from listing(endpoint)
    return False


def _name[Built: (IndexStatus, PropertyIndexStatus, LeaderboardStatus)](status: Built) -> str:
    return status.property if isinstance(status, PropertyIndexStatus) else status.name


def _until_ready[Built: (IndexStatus, PropertyIndexStatus, LeaderboardStatus)](
    endpoint: Endpoint, status: Built, listing: Callable[[Endpoint], Operation[list[Built]]]
) -> Operation[Built]:
    """Polls the list instead of repeating the declaration, which would undo a concurrent drop."""
    name = _name(status)
    deadline = time.monotonic() + endpoint.timeout
    polls = 0
    while not status.ready:
        if isinstance(status, IndexStatus) and status.duplicates:
            rows = " and ".join(repr(player_id) for player_id, _ in status.duplicates[0])
            message = f"unique index {name!r} is not ready, because {rows} have the same value; change one of them"
            raise GalooError(message, code="failed_precondition")
        if time.monotonic() >= deadline:
            message = f"{name!r} is declared, but still being built after {endpoint.timeout:g} s; repeat the call"
            raise Unavailable(message, code="unavailable")
        yield Sleep(backoff(polls))
        polls += 1
        listed = {_name(other): other for other in (yield from listing(endpoint))}
        if name not in listed:
            raise GalooError(f"{name!r} was dropped while it was being built", code="not_found")
        status = listed[name]
    return status


def _index_status(fields: Any) -> IndexStatus:
    return IndexStatus(
        fields["name"],
        [IndexColumn(column["family"], column["qualifier"], tuple(column["path"])) for column in fields["columns"]],
        fields["unique"],
        fields["ignore_case"],
        fields["id_prefix"] or "",
        fields["ready"],
        [[(entry["player_id"], entry["qualifier"]) for entry in equal] for equal in fields["duplicates"]],
    )


def _column(column: IndexColumn | tuple[str, str]) -> dict[str, Any]:
    if isinstance(column, str):
        raise GalooError(f"a column must be (family, qualifier) or an IndexColumn, not {column!r}")
    family, qualifier, path = IndexColumn(*column)
    return present(family=family, qualifier=qualifier, path=strings("path", path))


def declare_index(
    endpoint: Endpoint,
    name: str,
    columns: Iterable[IndexColumn | tuple[str, str]],
    unique: bool,
    ignore_case: bool,
    id_prefix: str,
    wait: bool,
) -> Operation[IndexStatus]:
    encoded = [_column(column) for column in columns]
    body = dumps({"columns": encoded, "unique": unique, "ignore_case": ignore_case, "id_prefix": id_prefix})
    status = yield from _change(endpoint, "PUT", f"/indexes/{path_segment(name)}", body, _index_status)
    return (yield from _until_ready(endpoint, status, indexes)) if wait else status


def indexes(endpoint: Endpoint) -> Operation[list[IndexStatus]]:
    return _list(endpoint, "/indexes", "indexes", _index_status)


def drop_index(endpoint: Endpoint, name: str) -> Operation[bool]:
    return _drop(endpoint, f"/indexes/{path_segment(name)}", indexes)


def declare_property_index(endpoint: Endpoint, name: str, wait: bool) -> Operation[PropertyIndexStatus]:
    path = f"/properties/{path_segment(name)}/index"
    status = yield from _change(
        endpoint, "PUT", path, b"", lambda fields: _record(PropertyIndexStatus, fields["index"])
    )
    return (yield from _until_ready(endpoint, status, property_indexes)) if wait else status


def property_indexes(endpoint: Endpoint) -> Operation[list[PropertyIndexStatus]]:
    return _list(endpoint, "/properties/indexes", "indexes", lambda fields: _record(PropertyIndexStatus, fields))


def drop_property_index(endpoint: Endpoint, name: str) -> Operation[bool]:
    path = f"/properties/{path_segment(name)}/index"
    return _change(endpoint, "DELETE", path, b"", lambda fields: bool(fields["changed"]))


def declare_entity_kind(endpoint: Endpoint, name: str, prefix: str | None) -> Operation[EntityKind]:
    body = dumps(present(name=name, prefix=prefix))
    return _change(endpoint, "POST", "/entity-kinds", body, lambda fields: _record(EntityKind, fields))


def entity_kinds(endpoint: Endpoint) -> Operation[list[EntityKind]]:
    return _list(endpoint, "/entity-kinds", "kinds", lambda fields: _record(EntityKind, fields))


def drop_entity_kind(endpoint: Endpoint, name: str) -> Operation[bool]:
    path = f"/entity-kinds/{path_segment(name)}"
    return _change(endpoint, "DELETE", path, b"", lambda fields: bool(fields["dropped"]))


def declare_leaderboard(
    endpoint: Endpoint, name: str, family: str, qualifier: str | None, options: LeaderboardOptions, wait: bool
) -> Operation[LeaderboardStatus]:
    path = f"/leaderboards/{path_segment(name)}"
    body = dumps(present(family=family, qualifier=qualifier, **options))
    status = yield from _change(endpoint, "PUT", path, body, lambda fields: _record(LeaderboardStatus, fields))
    return (yield from _until_ready(endpoint, status, leaderboards)) if wait else status


def leaderboards(endpoint: Endpoint) -> Operation[list[LeaderboardStatus]]:
    return _list(endpoint, "/leaderboards", "leaderboards", lambda fields: _record(LeaderboardStatus, fields))


def drop_leaderboard(endpoint: Endpoint, name: str) -> Operation[bool]:
    return _drop(endpoint, f"/leaderboards/{path_segment(name)}", leaderboards)


def track_changes(endpoint: Endpoint, family: str, retention_ms: int | None) -> Operation[None]:
    retention = "" if retention_ms is None else " FOR " + sql_string(f"{retention_ms}ms")
    statement = f"ALTER FAMILY {sql_string(family)} TRACK CHANGES{retention}"
    yield from sql(endpoint, statement, (), is_idempotent_write=True)


def untrack_changes(endpoint: Endpoint, family: str) -> Operation[None]:
    yield from sql(endpoint, f"ALTER FAMILY {sql_string(family)} UNTRACK CHANGES", (), is_idempotent_write=True)
