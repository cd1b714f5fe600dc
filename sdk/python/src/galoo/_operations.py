"""The requests and responses of events, aliases, player tokens and SQL, as operations that do no I/O."""

import json
import re
from collections.abc import Iterable, Mapping, Sequence, Set
from decimal import Decimal
from typing import Any, Literal, TypedDict

from ._errors import AppendFailed, GalooError
from ._models import Aliased, Appended, Column, Event, PlayerToken, StoredEvent, Table
from ._protocol import Endpoint, Failure, Operation, idempotency_key, path_segment, server_error
from ._routing import only_player
from ._security import basic
from ._values import Parameter, Value, decode_sql_rows, dumps, encode, encode_parameter, present, strings

type Condition = (
    tuple[str, Literal["eq", "ne", "lt", "le", "gt", "ge", "in"], Value] | tuple[str, Literal["exists", "absent"]]
)
type EncodedEvent = tuple[Event, bytes]

# These may mistake a query for a write, which only costs it a retry, but never a write for a query.
_QUERY_START = re.compile(r"[\s(]*(select|with|values|table|show)\b", re.IGNORECASE)
_WRITE_WORD = re.compile(r"\b(insert|update|delete|merge|into)\b", re.IGNORECASE)


class ScanOptions(TypedDict, total=False):
    """Selects events. `properties` names the properties to return, and `page_size` is the limit of one request."""

    from_ms: int
    to_ms: int
    event_types: Sequence[str]
    where: Sequence[Condition]
    properties: Sequence[str]
    newest_first: bool
    page_size: int


def encode_event(event: Event) -> EncodedEvent:
    """Returns an event with its JSON."""
    fields = present(
        player_id=event.player_id,
        event_type=event.event_type,
        event_id=event.event_id,
        event_time_ms=event.event_time_ms,
        properties=None if event.properties is None else dict(event.properties),
    )
    return event, dumps(fields)


def stored_events(document: Any) -> list[StoredEvent]:
    """Returns the events of a scan page or a stream frame."""
    return [
        StoredEvent(
            event["player_id"],
            event["event_type"],
            event["properties"],
            event["event_time_ms"],
            event["ingest_time_ms"],
            event["shard"],
            event["seq"],
        )
        for event in document["events"]
    ]


def append(endpoint: Endpoint, events: Sequence[EncodedEvent], key: str | None) -> Operation[Appended]:
    """Stores encoded events. While any of them fails for a transient reason, the whole request is repeated."""

    def parse(body: bytes) -> Appended | Failure:
        document = json.loads(body)
        results = enumerate(document["results"])
        failures = {index: server_error(result["error"]) for index, result in results if result["status"] != "ok"}
        for error in failures.values():
            if error.details.get("retryable"):
                return Failure(error, retryable=True, may_have_applied=True)
        if failures:
            index = min(failures)
            message = f"{len(failures)} of {len(events)} events failed; event {index}: {failures[index].message}"
            raise AppendFailed(message, failures=failures)
        return Appended(document["stored"], document["duplicate"])

    if not events:
        return Appended(0, False)
    body = b'{"events":[' + b",".join(encoded for _, encoded in events) + b"]}"
    player_id = only_player(event.player_id for event, _ in events)
    return (yield from endpoint.send("POST", "/events", body, parse, key=idempotency_key(key), player_id=player_id))


def alias(endpoint: Endpoint, from_id: str, to_id: str) -> Operation[Aliased]:
    """Makes one id an alias of another. The route is idempotent, so the request has no key."""

    def parse(body: bytes) -> Aliased:
        document = json.loads(body)
        return Aliased(document["player_id"], document["created"], document["pending"])

    path = f"/players/{path_segment(from_id)}/alias"
    return endpoint.send("POST", path, dumps({"to": to_id}), parse, is_idempotent_write=True)


def issue_token(
    endpoint: Endpoint,
    player_id: str,
    read_families: Iterable[str],
    write_families: Iterable[str],
    anonymous_id: str | None,
    ttl_ms: int | None,
    operations_per_second: int | None,
) -> Operation[PlayerToken]:
    """Issues a player token. The server does not store it, so the request is repeated like a read."""

    def parse(body: bytes) -> PlayerToken:
        document = json.loads(body)
        return PlayerToken(document["token"], document["expires_ms"], document["anonymous_id"])

    request = present(
        read_families=strings("read_families", read_families),
        write_families=strings("write_families", write_families),
        anonymous_id=anonymous_id,
        ttl_ms=ttl_ms,
        operations_per_second=operations_per_second,
    )
    return endpoint.send("POST", f"/players/{path_segment(player_id)}/tokens", dumps(request), parse)


def revoke_tokens(endpoint: Endpoint, player_id: str) -> Operation[None]:
    """Revokes a player's tokens."""
    path = f"/players/{path_segment(player_id)}/tokens"
    yield from endpoint.send("DELETE", path, b"", json.loads, is_idempotent_write=True)


def scan_page(
    endpoint: Endpoint, player_id: str | None, options: ScanOptions, cursor: str | None
) -> Operation[tuple[list[StoredEvent], str | None]]:
    """Reads one page, which may be empty, and the cursor of the next one."""

    def parse(body: bytes) -> tuple[list[StoredEvent], str | None]:
        document = json.loads(body)
        return stored_events(document), document["cursor"]

    request = present(player_id=player_id, cursor=cursor, **options)
    if "page_size" in request:
        request["limit"] = request.pop("page_size")
    for name in ("event_types", "properties"):
        if name in request:
            request[name] = strings(name, request[name])
    if "where" in request:
        request["where"] = [
            {"property": name, "op": op} | ({"value": encode(value[0])} if value else {})
            for name, op, *value in request["where"]
        ]
    return endpoint.send("POST", "/scan", dumps(request), parse)


def sql(
    endpoint: Endpoint,
    query: str,
    parameters: Sequence[Parameter],
    auth: tuple[str, str] | None = None,
    max_staleness_ms: int | None = None,
    *,
    is_idempotent_write: bool = False,
    timeout: float | None = None,
) -> Operation[Table]:
    """Runs a statement.

    The route has no idempotency keys, so a statement that may write is never run twice unless it `is_idempotent_write`.
    That includes SQLSTATE 40003, after which the job of an `UPDATE` continues.
    """

    def parse(body: bytes) -> Table:
        document = json.loads(body, parse_float=Decimal)
        columns = [Column(column["name"], column["type"]) for column in document["columns"]]
        return Table(columns, decode_sql_rows(document["rows"], [column.type for column in columns]))

    if isinstance(parameters, str | bytes | Mapping | Set):
        raise GalooError(f"parameters must be a list of values for $1, $2 and so on, not a {type(parameters).__name__}")
    encoded = [encode_parameter(value) for value in parameters]
    body = dumps({"query": query, "parameters": encoded} | present(max_staleness_ms=max_staleness_ms))
    if auth:
        endpoint.credentials.check_encrypted(endpoint.addresses)
    headers = basic(auth) if auth else None
    is_query = bool(_QUERY_START.match(query)) and not _WRITE_WORD.search(query)
    return endpoint.send(
        "POST",
        "/sql",
        body,
        parse,
        headers=headers,
        is_repeatable=is_query or is_idempotent_write,
        is_idempotent_write=is_idempotent_write,
        timeout=timeout,
    )


def sql_string(text: str) -> str:
    """Quotes a name or an option, which SQL does not accept as a parameter."""
    return "'" + text.replace("'", "''") + "'"
