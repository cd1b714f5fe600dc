"""The events that callers submit and the results that they receive. Times are Unix milliseconds."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Any, Literal, NamedTuple

from ._frames import frame

if TYPE_CHECKING:
    import pandas

_INSTANT = "timestamp with time zone"


@dataclass(frozen=True, slots=True)
class Event:
    """An action of a player. The server skips it if the player recently had an event with the same `event_id`."""

    player_id: str
    event_type: str
    properties: Mapping[str, Any] | None = None
    event_time_ms: int | None = None
    """Defaults to the server's clock, or in a buffer to the time of `add`."""
    event_id: str | None = None


@dataclass(frozen=True, slots=True)
class StoredEvent:
    """An event as scans and subscriptions return it. `seq` is its sequence number within `shard`."""

    player_id: str
    event_type: str
    properties: dict[str, Any]
    event_time_ms: int
    ingest_time_ms: int
    shard: int
    seq: int


@dataclass(frozen=True, slots=True)
class Batch:
    """Events of a subscription, and the cursor that resumes after the last of them."""

    events: list[StoredEvent]
    cursor: str


@dataclass(frozen=True, slots=True)
class Change:
    """A change of a cell in a tracked family. An erasure concerns the whole player, and has no cell and no values."""

    player_id: str
    kind: Literal["put", "delete", "expiry", "erasure", "snapshot"]
    family: str | None
    qualifier: str | None
    old_value: Any
    has_old_value: bool
    """Distinguishes a cell that held None from one that was absent."""
    new_value: Any
    """The value of a put or a snapshot."""
    expires_ms: int | None
    version: int
    seq: int


@dataclass(frozen=True, slots=True)
class ChangeBatch:
    """Changes of a watch, and the cursor that resumes after them. An empty batch only reports progress."""

    changes: list[Change]
    cursor: str
    caught_up: bool
    """The snapshot, if any, and all changes from before the call of `watch` have been delivered."""


@dataclass(frozen=True, slots=True)
class Appended:
    """The result of an append. `duplicate` means that an earlier call or attempt used the same key."""

    stored: int
    duplicate: bool


@dataclass(frozen=True, slots=True)
class Aliased:
    """The result of an alias."""

    player_id: str
    """The player who receives the events. It differs from `to_id` if that id is an alias itself."""
    created: bool
    """False if an earlier call or attempt created the alias."""
    pending: bool
    """Some events have not moved yet. They follow in the background."""


@dataclass(frozen=True, slots=True)
class Committed:
    """The result of a transaction. `duplicate` means that an earlier call or attempt with the same key applied it."""

    version: int
    """The version of every cell that the transaction wrote."""
    results: list[list[Any]]
    """For each write, the new value after each of its mutations. None for a delete or a merge patch."""
    duplicate: bool


@dataclass(frozen=True, slots=True)
class Cell:
    """One version of a cell."""

    family: str
    qualifier: str
    value: Any
    version: int
    expires_ms: int | None


def _cells_of(row: Any) -> list[Cell]:
    """Returns the cells of a row in a response, which has either `cells`, or `state` and `versions`."""
    if "versions" not in row:
        return [
            Cell(cell["family"], cell["qualifier"], cell["value"], int(cell["version"]), cell.get("expires_ms"))
            for cell in row["cells"]
        ]
    cells = []
    versions = iter(row["versions"].split(","))
    for family, values in row["state"].items():
        for qualifier, value in values.items():
            version, _, expires_ms = next(versions).partition("@")
            cells.append(Cell(family, qualifier, value, int(version), int(expires_ms) if expires_ms else None))
    return cells


class _LazyCells:
    """Builds a row's `cells` at their first use, because most callers read only `state`.

    A row from a response has its JSON in `_wire`, whose values are decoded, and its slot `cells` is unset until then.
    """

    __slots__ = ("_wire",)

    # A type checker would accept any attribute of a class with this method.
    if not TYPE_CHECKING:

        def __getattr__(self, name):
            if name != "cells":
                raise AttributeError(f"{type(self).__name__!r} object has no attribute {name!r}", name=name, obj=self)
            cells = _cells_of(self._wire)
            object.__setattr__(self, "cells", cells)
            return cells


@dataclass(frozen=True, slots=True)
class Player(_LazyCells):
    """A player's state. An unknown player has no cells."""

    player_id: str
    state: dict[str, dict[str, Any]]
    """The newest values, by family and qualifier."""
    cells: list[Cell]
    version: int | None
    """The row's version, or 0 if it is absent. None after a partial read without `with_row_version`."""
    cursor: str | None = None
    """Continues a read with a `limit`. None after the last page."""

    def get(self, family: str, qualifier: str, default: Any = None) -> Any:
        """Returns a cell's value, or `default` if the cell is absent."""
        return self.state.get(family, {}).get(qualifier, default)


class IndexColumn(NamedTuple):
    """An indexed cell, or the member at `path` in its JSON object.

    Without a qualifier, each cell of the family has its own entry.
    """

    family: str
    qualifier: str | None = None
    path: Sequence[str] = ()


@dataclass(frozen=True, slots=True)
class IndexStatus:
    """An index on state. Queries fail until it is `ready`."""

    name: str
    columns: list[IndexColumn]
    unique: bool
    ignore_case: bool
    id_prefix: str
    ready: bool
    duplicates: list[list[tuple[str, str | None]]]
    """Examples of equal values that keep a unique index from becoming ready, each as player ids and qualifiers."""


@dataclass(frozen=True, slots=True)
class IndexEntry(_LazyCells):
    """A row that an index has found, with its indexed cells and those of the requested families."""

    player_id: str
    qualifier: str | None
    """The matching cell, in an index on each cell of a family."""
    state: dict[str, dict[str, Any]]
    cells: list[Cell]

    def get(self, family: str, qualifier: str, default: Any = None) -> Any:
        """Returns a cell's value, or `default` if the cell is absent or was not requested."""
        return self.state.get(family, {}).get(qualifier, default)


@dataclass(frozen=True, slots=True)
class IndexPage:
    """Entries of an index at one instant. `cursor` continues the same query, and is None after the last page."""

    entries: list[IndexEntry]
    cursor: str | None

    def __iter__(self) -> Iterator[IndexEntry]:
        return iter(self.entries)

    def __len__(self) -> int:
        return len(self.entries)


@dataclass(frozen=True, slots=True)
class PropertyIndexStatus:
    """An index on an event property. The counts are sums over all replicas."""

    property: str
    ready: bool
    segments: int
    segments_indexed: int
    bytes: int


@dataclass(frozen=True, slots=True)
class EntityKind:
    """A kind of rows that are not players. Their ids start with `prefix`, and `name` is their SQL table."""

    name: str
    prefix: str


@dataclass(frozen=True, slots=True)
class PlayerToken:
    """A credential for one player's game client, which passes `token` as its API key."""

    token: str = field(repr=False)
    expires_ms: int
    anonymous_id: str | None
    """None if none was requested, or if that id has state, has aliases or belongs to another player."""


@dataclass(frozen=True, slots=True)
class JobStatus:
    """A job's progress. `selected` is the sum of the six counts of rows that follow it."""

    name: str
    state: Literal["selecting", "running", "paused", "completed", "cancelled", "failed"]
    dry_run: bool
    selected: int
    changed: int
    unchanged: int
    skipped: int
    rejected: int
    erased: int
    remaining: int
    error: str | None


@dataclass(frozen=True, slots=True)
class JobRejection:
    """A row that a job could not change. Only a row of the table `state` has a family and a qualifier."""

    player_id: str
    family: str | None
    qualifier: str | None
    reason: str


@dataclass(frozen=True, slots=True)
class LeaderboardStatus:
    """A leaderboard's definition, in which unused fields are None. Reads wait until it is `ready`."""

    name: str
    family: str
    qualifier: str | None
    mode: str
    order: str
    period: str | None
    season_start_ms: int | None
    season_length_ms: int | None
    periods_retained: int | None
    partition_family: str | None
    partition_qualifier: str | None
    partition_by_qualifier: bool
    metadata_family: str | None
    metadata_qualifier: str | None
    end_events: bool
    ready: bool


@dataclass(frozen=True, slots=True)
class Entry:
    """A player's place on a leaderboard. Ranks start at 1."""

    rank: int
    player_id: str
    score: int | float
    achieved_ms: int
    partition: str | None = None
    metadata: Any = None
    """The value of the leaderboard's metadata cell when the score counted."""


@dataclass(frozen=True, slots=True)
class Ranking:
    """Leaderboard entries, best first. `total` counts all ranked players of the period."""

    entries: list[Entry]
    total: int
    period_start_ms: int | None
    period_end_ms: int | None
    cursor: str | None = None
    """Continues `page`. None after the last page."""
    finalized: bool | None = None
    """Whether the period's end event is stored. None if the leaderboard has no end events."""

    def __iter__(self) -> Iterator[Entry]:
        return iter(self.entries)

    def __len__(self) -> int:
        return len(self.entries)

    def to_pandas(self) -> "pandas.DataFrame":
        """Returns the columns `rank`, `player_id`, `score` and `achieved`, and any `partition` and `metadata`."""
        extra = [name for name in ("partition", "metadata") if any(getattr(entry, name) is not None for entry in self)]
        rows = [
            [entry.rank, entry.player_id, entry.score, _instant(entry.achieved_ms)]
            + [getattr(entry, name) for name in extra]
            for entry in self
        ]
        names = ["rank", "player_id", "score", "achieved", *extra]
        return frame(names, rows, ["bigint", "text", "double precision", _INSTANT])


@dataclass(frozen=True, slots=True)
class Column:
    """A column of a SQL result. `type` is PostgreSQL's name of its type."""

    name: str
    type: str


@dataclass(frozen=True, slots=True)
class Table:
    """A SQL result. Iterating over it yields the rows."""

    columns: list[Column]
    rows: list[tuple[Any, ...]]

    def __iter__(self) -> Iterator[tuple[Any, ...]]:
        return iter(self.rows)

    def __len__(self) -> int:
        return len(self.rows)

    def to_pandas(self) -> "pandas.DataFrame":
        """Returns the result as a frame."""
        return frame([column.name for column in self.columns], self.rows, [column.type for column in self.columns])


def events_frame(events: Sequence[StoredEvent]) -> pandas.DataFrame:
    """Returns a frame with a column per property. A property whose name is taken gets the prefix `prop.`."""
    names = ["player_id", "event_type", "event_time", "ingest_time", "shard", "seq"]
    properties = list(dict.fromkeys(name for event in events for name in event.properties))
    rows = [
        [event.player_id, event.event_type, _instant(event.event_time_ms), _instant(event.ingest_time_ms)]
        + [event.shard, event.seq]
        + [event.properties.get(name) for name in properties]
        for event in events
    ]
    for name in properties:
        while name in names:
            name = f"prop.{name}"
        names.append(name)
    return frame(names, rows, ["text", "text", _INSTANT, _INSTANT, "bigint", "bigint"])


def _instant(time_ms: int) -> datetime:
    return datetime(1970, 1, 1, tzinfo=UTC) + timedelta(milliseconds=time_ms)
