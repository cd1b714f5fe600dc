"""The queries of an index on state, as operations that do no I/O."""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, TypedDict

from ._errors import GalooError
from ._models import IndexEntry, IndexPage
from ._protocol import Endpoint, Operation, path_segment
from ._state import COMPACT, row_of, set_field
from ._values import Value, dumps, encode, loads, present, strings


class QueryOptions(TypedDict, total=False):
    """The bounds or the `prefix` apply to the first column that has no given value.

    `limit` is 100 by default and at most 1,000. `families` are returned with each entry, besides the indexed cells.
    """

    gt: Value
    gte: Value
    lt: Value
    lte: Value
    prefix: str
    descending: bool
    limit: int
    cursor: str | None
    families: Sequence[str]


def _entry(fields: Any) -> IndexEntry:
    entry = row_of(IndexEntry, fields)
    set_field(entry, "qualifier", fields["qualifier"])
    return entry


def _page(body: bytes) -> IndexPage:
    document = loads(body)
    return IndexPage([_entry(fields) for fields in document["entries"]], document["cursor"])


class IndexQueries:
    """The queries of one index."""

    def __init__(self, endpoint: Endpoint, name: str, max_staleness_ms: int | None) -> None:
        self._endpoint = endpoint
        self._name = name
        self._path = f"/indexes/{path_segment(name)}/query"
        self._max_staleness_ms = max_staleness_ms

    def query(self, values: Sequence[Value], options: Mapping[str, object]) -> Operation[IndexPage]:
        request = present(
            equals=[encode(value) for value in values], max_staleness_ms=self._max_staleness_ms, **options
        )
        for bound in request.keys() & {"gt", "gte", "lt", "lte"}:
            request[bound] = encode(request[bound])
        if "families" in request:
            request["families"] = strings("families", request["families"])
        return self._endpoint.send("POST", self._path, dumps(request), _page, headers=COMPACT)

    def find(self, values: Sequence[Value], families: Iterable[str]) -> Operation[IndexEntry | None]:
        page = yield from self.query(values, {"limit": 1, "families": families})
        if page.cursor is not None:
            message = f"several entries of index {self._name!r} have these values; use query"
            raise GalooError(message, code="failed_precondition")
        return next(iter(page), None)
