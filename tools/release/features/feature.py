"""The stages in which a kind of stored data is recorded, and the steps that most kinds use."""

from collections.abc import Iterable
from typing import Any

from feature_client import Client
from feature_site import SecureDeployment
from feature_steps import START_MS, Step

Steps = Iterable[Step]

HOUR_MS = 3_600_000


class Feature:
    """One kind of stored data. A stage that is a generator continues after its previous step has run.

    Reads are recorded as they first return, so an earlier step must wait for any background work. No result may
    depend on the date, unless its step `expires`.
    """

    # The kinds of rows, as `galoo debug rows` names them, that the archive must have in RocksDB.
    row_kinds: tuple[str, ...] = ()
    # Regular expressions, each of which must match one of those rows as `feature_fixture.describe` prints it.
    row_patterns: tuple[str, ...] = ()

    def __init__(self, original: SecureDeployment, keys: dict[str, str]) -> None:
        """The deployment and its client run only until the end of `unflushed_writes`."""
        self.original = original
        self.keys = keys
        self.client = Client(original, keys)

    def backed_up_writes(self) -> Steps:
        """Returns the definitions and the writes that the backup contains."""
        return ()

    def archived_writes(self) -> Steps:
        """Returns the writes that a restore replays from the log archive."""
        return ()

    def unflushed_writes(self) -> Steps:
        """Returns the writes that follow the restored time and the last clean restart."""
        return ()

    def new_writes(self, is_restored: bool) -> Steps:
        """Returns the writes and refusals on the opened nodes, or on the restored one, which lacks the last writes."""
        return ()

    def effects(self, is_restored: bool) -> Steps:
        """Returns the reads that wait for the background work of `new_writes`, once all features have written."""
        return ()

    def reads(self) -> Steps:
        """Returns the reads that run before and after `new_writes`, on the opened nodes and on the restored one."""
        return ()

    def local_reads(self) -> Steps:
        """Returns further reads, of the data that a restore does not bring back."""
        return ()


def saga(query: str, expected: Any = None, expires: bool = False, waits: bool = False) -> Step:
    return Step(["sql", "saga", query], expected, expires, waits=waits)


def lab(query: str, expected: Any = None, expires: bool = False, waits: bool = False) -> Step:
    return Step(["sql", "lab", query], expected, expires, waits=waits)


def query(game: str, statement: str, expected: Any = None, waits: bool = False) -> Step:
    return Step(["sql", game, statement], expected, waits=waits)


def start_paused_job(game: str, name: str, statement: str, options: str = "") -> Steps:
    """Starts a job of about a dozen rows, and pauses it between its first and its last row."""
    yield query(game, f"CREATE JOB {name} WITH (rows_per_second = 2{options}) AS {statement}", [])
    yield query(game, f"SELECT changed > 0 FROM galoo.jobs WHERE name = '{name}'", [[True]], waits=True)
    yield query(game, f"PAUSE JOB {name}", [])
    yield query(game, f"SELECT state, remaining > 2 FROM galoo.jobs WHERE name = '{name}'", [["paused", True]], True)


def change(cell: str, value: Any, op: str = "put", **options: Any) -> dict[str, Any]:
    """Returns a mutation of the cell FAMILY:QUALIFIER."""
    family, qualifier = cell.split(":")
    return {"op": op, "family": family, "qualifier": qualifier, "value": value, **options}


def write(player: str, *mutations: dict[str, Any], expected: Any = None, key: str = "operator") -> Step:
    """Changes one row of `saga`."""
    request = ["http", key, f"saga/players/{player}/mutate", {"mutations": mutations}]
    return Step(request, expected, volatile=("version",))


def write_all(values: dict[str, dict[str, Any]]) -> Step:
    """Puts cells of several rows of `saga` in one transaction."""
    return put_cells("saga", values)


def put_cells(game: str, values: dict[str, dict[str, Any]]) -> Step:
    """Puts cells of several rows in one transaction."""
    writes = [
        {"player_id": row, "mutations": [change(*cell) for cell in cells.items()]} for row, cells in values.items()
    ]
    request = ["http", "operator", f"{game}/transactions", {"writes": writes}]
    return Step(request, {"duplicate": False}, is_partial=True)


def event(player: str, event_type: str, hour: float, **properties: Any) -> dict[str, Any]:
    time_ms = START_MS + int(hour * HOUR_MS)
    return {"player_id": player, "event_type": event_type, "event_time_ms": time_ms, "properties": properties}


def append(game: str, *events: dict[str, Any], expected: Any = None) -> Step:
    request = ["http", "operator", f"{game}/events", events]
    return Step(request, expected or {"stored": len(events), "failed": 0}, is_partial=True)
