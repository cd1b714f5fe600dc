"""Conversion of results to pandas, which is imported only when a frame is requested."""

from collections.abc import Sequence
from datetime import datetime
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    import pandas

_DTYPES = {bool: "boolean", int: "Int64", float: "float64", str: "string"}
# The dtypes of SQL columns that have no value from which to infer one.
_SQL_DTYPES = {
    "boolean": "boolean",
    "smallint": "Int64",
    "integer": "Int64",
    "bigint": "Int64",
    "real": "float64",
    "double precision": "float64",
    "text": "string",
    "timestamp without time zone": "datetime64[us]",
    "timestamp with time zone": "datetime64[us, UTC]",
}


def frame(names: Sequence[str], rows: Sequence[Sequence[Any]], sql_types: Sequence[str] = ()) -> pandas.DataFrame:
    """Returns a frame whose integer columns are nullable, so that a null never turns them into floats."""
    try:
        import pandas
    except ImportError as error:
        raise ImportError("to_pandas needs pandas: install galoo with the extra [pandas]") from error

    def column(index: int) -> pandas.Series[Any]:
        values = [row[index] for row in rows]
        kinds = {type(value) for value in values if value is not None}
        if not kinds and index < len(sql_types):
            return pandas.Series(values, dtype=_SQL_DTYPES.get(sql_types[index], "object"))
        # JavaScript writes the prices 5.0 and 4.99 as an integer and a float.
        if kinds == {int, float} and all(abs(value) <= 2**53 for value in values if type(value) is int):
            kinds = {float}
        kind = kinds.pop() if len(kinds) == 1 else object
        if kind is datetime:
            return pandas.Series(values)
        if kind is int and any(value is not None and not -(2**63) <= value < 2**63 for value in values):
            kind = object
        return pandas.Series(values, dtype=_DTYPES.get(kind, "object"))

    # Columns are keyed by position at first, because SQL allows duplicate names.
    columns = {index: column(index) for index in range(len(names))}
    return pandas.DataFrame(columns).set_axis(list(names), axis="columns")
