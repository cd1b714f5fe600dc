"""Reads, transactions and the read-decide-commit loop on player state, as operations that do no I/O."""

from collections.abc import Callable, Iterable, Mapping
from functools import partial
from typing import Any, TypedDict

from ._errors import GalooError, Rejected
from ._models import Cell, Committed, Player
from ._protocol import Call, Endpoint, Operation, Sleep, backoff, idempotency_key
from ._routing import only_player
from ._values import copy_document, decode, dumps, enabled, loads, present, strings
from ._writes import Writes

# The client derives both parts from other data. An older server ignores the header and sends them.
_OMIT = {"Galoo-Omit": "state, put-values"}
# An older server ignores this header too, and sends `cells`.
COMPACT = {"Galoo-Compact": "1"}
_READ_HEADERS = _OMIT | COMPACT
_GUARDED_READ_HEADERS = _READ_HEADERS | {"Galoo-Guard": "1"}
# A row's maximum number of cells, so that only its size ends a page.
_PAGE_CELLS = 100_000
_WIRE_NAMES = {"from_qualifier": "from", "to_qualifier": "to"}
# Initialises a field of a frozen dataclass.
set_field = object.__setattr__


class Selection(TypedDict, total=False):
    """Selects cells of a row: a family, and in it one qualifier, a `prefix` or a range.

    The range includes `from_qualifier` and excludes `to_qualifier`. `limit` is the number of cells in a page, which
    also ends at 2 MiB. `reverse` starts with the last cell.
    """

    family: str
    qualifier: str
    prefix: str
    from_qualifier: str
    to_qualifier: str
    limit: int
    reverse: bool


class ReadOptions(Selection, total=False):
    """`versions` is the number of versions per cell. `cursor` is that of the same player's previous page."""

    as_of_ms: int
    versions: int
    cursor: str | None
    with_row_version: bool


def marks(source: bool, sink: bool, sources: Iterable[str], sinks: Iterable[str]) -> dict[str, Any]:
    """Returns the fields that let conserved sums change."""
    if sources == () and sinks == ():
        return {"source": source, "sink": sink}
    named = enabled(sources=strings("sources", sources), sinks=strings("sinks", sinks))
    return {"source": source, "sink": sink} | named


def _state_of_wire(cells: Any) -> dict[str, dict[str, Any]]:
    """Decodes the values of a response's cells in place, and returns the newest ones."""
    state: dict[str, dict[str, Any]] = {}
    for cell in cells:
        if type(cell["value"]) is dict:
            cell["value"] = decode(cell["value"])
        state.setdefault(cell["family"], {}).setdefault(cell["qualifier"], cell["value"])
    return state


def row_of[T](kind: type[T], fields: Any) -> T:
    """Returns a player or an index entry with its `player_id`, `state` and `cells`. The caller sets other fields."""
    if "versions" in fields:
        # The response keeps its own dictionaries, so that a change of `state` does not reach `cells`.
        state = {}
        for family, values in fields["state"].items():
            if dict in map(type, values.values()):
                values.update({name: decode(value) for name, value in values.items() if type(value) is dict})
            state[family] = values.copy()
    else:
        state = _state_of_wire(fields["cells"])

    row = object.__new__(kind)
    set_field(row, "player_id", fields["player_id"])
    set_field(row, "state", state)
    set_field(row, "_wire", fields)
    return row


def _players(body: bytes) -> list[Player]:
    players = []
    for fields in loads(body)["players"]:
        player = row_of(Player, fields)
        version = fields.get("version")
        set_field(player, "version", None if version is None else int(version))
        set_field(player, "cursor", fields.get("cursor"))
        players.append(player)
    return players


def state_of(cells: Iterable[Cell]) -> dict[str, dict[str, Any]]:
    """Returns the newest values by family and qualifier. A cell's newest version comes first in a response."""
    state: dict[str, dict[str, Any]] = {}
    for cell in cells:
        state.setdefault(cell.family, {}).setdefault(cell.qualifier, cell.value)
    return state


def commit(endpoint: Endpoint, writes: Writes, key: str | None, marked: dict[str, Any]) -> Operation[Committed]:
    """Commits a transaction."""
    sent = writes._writes

    def parse(body: bytes) -> Committed:
        document = loads(body)
        results = [fields["values"] for fields in document["results"]]
        for values, write in zip(results, sent, strict=False):
            mutations = write.get("mutations", ())
            for index, wire in enumerate(values):
                if wire is None and index < len(mutations) and mutations[index]["op"] == "put":
                    # The copy keeps the caller from changing the transaction through its result.
                    values[index] = decode(copy_document(mutations[index]["value"]))
                elif type(wire) is dict:
                    values[index] = decode(wire)
        return Committed(int(document["version"]), results, document["duplicate"])

    body = dumps({"writes": sent, **marked})
    player_id = sent[0]["player_id"] if sent else None
    slot = endpoint.slots.acquire() if key is None and endpoint.slots.is_enabled else None
    key = slot.next_key() if slot else idempotency_key(key)
    send = endpoint.send("POST", "/transactions", body, parse, key=key, slot=slot, headers=_OMIT, player_id=player_id)
    try:
        return (yield from send)
    finally:
        if slot:
            endpoint.slots.release(slot)


def read(
    endpoint: Endpoint, player_ids: Iterable[str], options: Mapping[str, object], with_guard: bool = False
) -> Operation[list[Player]]:
    """Reads players at one instant. `options` are `ReadOptions`."""
    ids = strings("player_ids", player_ids)
    if not ids:
        return []
    request: dict[str, object] = {"player_ids": ids}
    for name, value in options.items():
        # An older server refuses an unknown field even if it is false.
        if value is not None and value is not False:
            request[_WIRE_NAMES.get(name, name)] = value
    player_id = ids[0] if len(ids) == 1 else only_player(ids)
    body = dumps(request)
    headers = _GUARDED_READ_HEADERS if with_guard else _READ_HEADERS
    return (yield from endpoint.send("POST", "/read", body, _players, headers=headers, player_id=player_id))


def _read_in_pages(endpoint: Endpoint, player_id: str, selection: Mapping[str, object]) -> Operation[Player | None]:
    """Reads the selected cells of a row of any size. Returns None if the row changes between two pages."""
    options = {"limit": _PAGE_CELLS, **selection, "with_row_version": True}
    [page] = yield from read(endpoint, [player_id], options)
    if "limit" in selection:
        return page
    version = page.version
    cells = page.cells
    while page.cursor is not None:
        [page] = yield from read(endpoint, [player_id], options | {"cursor": page.cursor})
        if page.version != version:
            return None
        cells += page.cells
    return Player(player_id, state_of(cells), cells, version)


def _read_for_update(
    endpoint: Endpoint, ids: list[str], selection: Mapping[str, object], per_cell: bool
) -> Operation[tuple[list[Player] | None, bool]]:
    """Returns the players with their versions, or None after a conflict, and whether they are of one instant."""
    with_row_version = bool(selection) and not per_cell
    options = {**selection, "with_row_version": with_row_version}
    try:
        return (yield from read(endpoint, ids, options, with_guard=with_row_version)), True
    except GalooError as error:
        # The error has no code of its own.
        if "the response limit is" not in error.message:
            raise
        too_large = error

    players = []
    for player_id in ids:
        try:
            player = yield from _read_in_pages(endpoint, player_id, selection)
        except GalooError as error:
            # A server without pages refuses their fields, which would hide the cause.
            if error.code == "invalid_argument":
                raise too_large from error
            raise
        if player is None:
            return None, False
        players.append(player)
    return players, len(players) == 1


def _only_cell(selection: Selection) -> tuple[str, str]:
    """Returns the one selected cell. A family or a range could gain cells that no precondition covers."""
    given = {name for name, value in selection.items() if value is not None and value is not False}
    if given != {"family", "qualifier"} or not selection["family"] or not selection["qualifier"]:
        raise GalooError("per_cell needs a selection of exactly one cell: a family and a qualifier only")
    return selection["family"], selection["qualifier"]


def update(
    endpoint: Endpoint,
    player_ids: Iterable[str],
    decide: Callable[[dict[str, Player], Writes], Any],
    marked: dict[str, Any],
    attempts: int,
    selection: Selection,
    per_cell: bool,
) -> Operation[Any]:
    """Reads, decides and commits, until no row, or with `per_cell` no cell, that was read has changed in between."""
    if unknown := selection.keys() - Selection.__annotations__.keys():
        raise TypeError(f"update() got an unexpected keyword argument {min(unknown)!r}")
    cell = _only_cell(selection) if per_cell else None
    ids = list(dict.fromkeys(strings("player_ids", player_ids)))
    conflict = Rejected("a row changed while it was read in pages", code="precondition_failed")
    for attempt in range(max(attempts, 1)):
        if attempt > 0:
            yield Sleep(backoff(attempt - 1))
        players, is_snapshot = yield from _read_for_update(endpoint, ids, present(**selection), per_cell)
        if players is None:
            continue

        # The version checks come first, so that a stale read is reported before any rejection that it caused.
        writes = Writes()
        for player in players:
            if cell is not None:
                # The read returned only this cell. An absent or expired cell has version 0.
                writes.player(player.player_id).require_version(player.cells[0].version if player.cells else 0, *cell)
            elif guard := getattr(player, "_wire", {}).get("guard"):
                writes.player(player.player_id)._add("preconditions", {"op": "guard", "guard": guard})
            elif player.version is None:
                raise GalooError("the server returned no row version", code="internal")
            else:
                writes.player(player.player_id).require_version(player.version)
        result = yield Call(partial(decide, {player.player_id: player for player in players}, writes))
        # Only the checks prove that players who were read one after another had these states at the same time.
        if is_snapshot and len(writes._writes) == len(ids):
            return result

        try:
            yield from commit(endpoint, writes, None, marked)
        except Rejected as rejected:
            is_check = rejected.write is not None and rejected.write < len(ids)
            if rejected.write is not None:
                rejected.write = None if is_check else rejected.write - len(ids)
            if not is_check or rejected.code != "precondition_failed":
                raise
            conflict = rejected
        else:
            return result
    raise conflict
