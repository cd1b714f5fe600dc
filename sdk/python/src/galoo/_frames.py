"""Conversion of results to pandas, which is imported only when a frame is requested."""

from collections.abc import Sequence
from datetime import datetime
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    import pandas

_DTYPES = {bool: "boolean", int: "Int64", float: "float64", str: "string"}


def frame(names: Sequence[str], rows: Sequence[Sequence[Any]]) -> "pandas.DataFrame":
    """Returns a frame whose integer columns are nullable, so that a null never turns them into floats."""
    try:
        import pandas
    except ImportError as error:
        raise ImportError("to_pandas needs pandas: install galoo with the extra [pandas]") from error

    def column(values: list[Any]) -> "pandas.Series[Any]":
        kinds = {type(value) for value in values if value is not None}
        kind = kinds.pop() if len(kinds) == 1 else object
        if kind is datetime:
            return pandas.Series(values)
        if kind is int and any(value is not None and not -(2**63) <= value < 2**63 for value in values):
            kind = object
        return pandas.Series(values, dtype=_DTYPES.get(kind, "object"))

    # Columns are keyed by position at first, because SQL allows duplicate names.
    columns = {index: column([row[index] for row in rows]) for index in range(len(names))}
    return pandas.DataFrame(columns).set_axis(list(names), axis="columns")
