"""Conversion between native values and the JSON of the HTTP API."""

import base64
import contextlib
import json
import math
from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import UTC, date, datetime
from decimal import Decimal
from typing import Any

from ._errors import GalooError

type Value = bool | int | float | str | bytes | Sequence[Any] | Mapping[str, Any] | None
"""A cell's value. Integers have 64 bits. Lists and maps are stored as JSON, so they cannot contain bytes or NaN."""

type Parameter = Value | Decimal | date
"""A parameter of a SQL statement."""

_WRAPPERS = frozenset(("$bytes", "$float", "$json"))
_ENCODER = json.JSONEncoder(ensure_ascii=False, allow_nan=False, separators=(",", ":"))
_DECODER = json.JSONDecoder()
# By the start of a SQL type's name.
_SQL_CONVERSIONS: dict[str, Callable[[Any], Any]] = {
    "numeric": Decimal,
    "double precision": float,
    "real": float,
    "timestamp": datetime.fromisoformat,
    "date": date.fromisoformat,
}


def dumps(document: object) -> bytes:
    """Serialises a document as UTF-8. A float is always written with a fraction or an exponent."""
    try:
        return _ENCODER.encode(document).encode()
    except (TypeError, ValueError, RecursionError) as error:
        raise GalooError(f"cannot encode the value as JSON: {error}") from None


def loads(body: bytes) -> Any:
    """Like `json.loads`, but quicker for a node's responses, which are UTF-8 without surrounding white space."""
    try:
        text = body.decode()
        document, end = _DECODER.raw_decode(text)
    except ValueError:
        return json.loads(body)
    return document if end == len(text) else json.loads(body)


def copy_document(document: object) -> Any:
    """Returns a deep copy of a JSON document."""
    if document is None or type(document) in (int, str, bool):
        return document
    return json.loads(dumps(document))


def present(**fields: object) -> dict[str, Any]:
    """Returns the fields that are not None."""
    return {name: value for name, value in fields.items() if value is not None}


def enabled(**options: object) -> dict[str, Any]:
    """Returns the flags and lists that are set. An older server refuses an unknown field even if it is false."""
    return {name: value for name, value in options.items() if value}


def strings(name: str, values: Iterable[str]) -> list[str]:
    """Returns the argument `name` as a list."""
    # A string is iterable too, and would silently select its characters.
    if isinstance(values, str):
        raise GalooError(f"{name} must be a list of strings, not one string")
    return list(values)


def encode(value: Value) -> Any:
    """Returns the wire form of a value. Containers are copied, so the caller may change them afterwards."""
    if type(value) is str:
        return value
    if isinstance(value, int) and not -(2**63) <= value < 2**63:
        raise GalooError(f"an integer of {value.bit_length() + 1} bits exceeds the limit of 64", code="out_of_range")
    if isinstance(value, float) and not math.isfinite(value):
        return {"$float": "NaN" if math.isnan(value) else "Infinity" if value > 0 else "-Infinity"}
    if value is None or isinstance(value, int | float | str):
        return value
    if isinstance(value, bytes | bytearray | memoryview):
        return {"$bytes": base64.b64encode(value).decode()}
    if isinstance(value, Mapping):
        copy = copy_document(dict(value))
        return copy if _WRAPPERS.isdisjoint(copy) else {"$json": copy}
    return copy_document(list(value) if isinstance(value, Sequence) else value)


def decode(wire: Any) -> Any:
    """Returns the native form of a value."""
    if isinstance(wire, dict) and len(wire) == 1:
        if "$bytes" in wire:
            return base64.b64decode(wire["$bytes"])
        if "$float" in wire:
            return float(wire["$float"])
        if "$json" in wire:
            return wire["$json"]
    return wire


def encode_parameter(value: Parameter) -> Any:
    """Returns the wire form of a SQL parameter. Decimals, dates and timestamps are sent as text."""
    if isinstance(value, datetime) and value.utcoffset() is not None:
        # Event times are UTC timestamps without a zone, and the conversion to that type ignores an offset.
        value = value.astimezone(UTC)
    if isinstance(value, date):
        return value.isoformat()
    return str(value) if isinstance(value, Decimal) else encode(value)


def decode_sql_rows(rows: list[list[Any]], type_names: Sequence[str]) -> list[tuple[Any, ...]]:
    """Applies `decode_sql` to every value. It works by column, so that it examines each type only once."""
    if not set(map(len, rows)) <= {len(type_names)}:
        raise ValueError(f"a row does not have {len(type_names)} values")
    columns = [_decode_sql_column([row[index] for row in rows], name) for index, name in enumerate(type_names)]
    return list(zip(*columns, strict=True)) if columns else [()] * len(rows)


def _decode_sql_column(values: list[Any], type_name: str) -> list[Any]:
    if not type_name.startswith(("json", "bytea")) and {list, dict}.isdisjoint(map(type, values)):
        convert = next((convert for start, convert in _SQL_CONVERSIONS.items() if type_name.startswith(start)), None)
        if convert is None:
            return values
        # A time outside Python's range needs the general conversion.
        with contextlib.suppress(ValueError, TypeError):
            return [None if value is None else convert(value) for value in values]
    return [decode_sql(value, type_name) for value in values]


def decode_sql(wire: Any, type_name: str) -> Any:
    """Returns the native form of a SQL value from a document whose fractions were parsed as `Decimal`."""
    if wire is None:
        return None
    if type_name.startswith("json"):
        return _with_floats(wire)
    if isinstance(wire, list):
        return [decode_sql(element, type_name) for element in wire]
    value = decode(wire)
    if type_name.startswith("numeric"):
        return Decimal(value)
    if type_name.startswith(("double precision", "real")):
        return float(value)
    if isinstance(value, str):
        try:
            if type_name.startswith("timestamp"):
                return datetime.fromisoformat(value)
            if type_name.startswith("date"):
                return date.fromisoformat(value)
            if type_name.startswith("bytea"):
                return bytes.fromhex(value.removeprefix("\\x"))
        except ValueError:
            # Python has no infinite times, and no years outside 1 to 9999.
            return value
    return value


def _with_floats(document: Any) -> Any:
    if isinstance(document, list):
        return [_with_floats(element) for element in document]
    if isinstance(document, dict):
        return {name: _with_floats(member) for name, member in document.items()}
    return float(document) if isinstance(document, Decimal) else document
