"""Compares the reference's tables of limits, HTTP routes and gRPC methods with their definitions.

tables.py GALOO limits routes methods
"""

import json
import re
from pathlib import Path
from urllib.request import urlopen

from galoo_nodes import expect, run_scenarios, running

ROOT = Path(__file__).resolve().parents[3]
DAY_MS = 86_400_000

# For each section of limits.md: the start of a row, and the constants of proto/src/limits.rs whose values it states.
LIMIT_ROWS = {
    "Cluster": {
        "Nodes": "NODES_MAX",
        "Games": "GAMES_MAX",
        "Game name": "GAME_NAME_BYTES_MAX",
        "Shards of a new game": "GAME_SHARDS_MAX",
        "Shards |": "SHARDS_MAX CLUSTER_SHARDS_MAX",
        "Shards per Raft group": "GROUP_SHARDS_MAX",
        "Replicas per shard": "REPLICAS_MAX",
        "Users": "USERS_MAX",
        "API keys": "API_KEYS_MAX GAME_API_KEYS_MAX",
        "Name, description": "DISPLAY_NAME_BYTES_MAX DESCRIPTION_BYTES_MAX PLAYER_PATH_BYTES_MAX",
    },
    "Events": {
        "Player id": "PLAYER_ID_BYTES_MAX EVENT_TYPE_BYTES_MAX PROPERTY_NAME_BYTES_MAX",
        "Event id |": "EVENT_ID_BYTES_MAX",
        "Event id window": "EVENT_ID_WINDOW_MS_MIN EVENT_ID_WINDOW_MS_MAX",
        "Event type and properties": "EVENT_BYTES_MAX",
        "Properties per event": "EVENT_PROPERTIES_MAX",
        "JSON nesting": "JSON_DEPTH_MAX",
        "Append batch": "BATCH_EVENTS_MAX BATCH_BYTES_MAX",
        "Properties that `SELECT *`": "PROPERTIES_MAX",
        "Names without a value": "REMOVED_NAMES_MAX",
        "Declared properties": "DECLARED_PROPERTIES_MAX",
        "[Indexed properties]": "PROPERTY_INDEXES_MAX",
        "Values that a SQL filter": "LOOKUP_VALUES_MAX",
        "Retention": "RETENTION_MS_MIN",
        "Iceberg tables": "PUBLISHED_TABLES_MAX",
        "Property conditions": "CONDITIONS_MAX CONDITION_VALUES_MAX",
        "Pending erasures": "ERASURES_MAX ERASURE_TIMES_MAX",
    },
    "Ingest policies": {
        "Event types": "INGEST_DEFINITIONS_MAX INGEST_POLICY_BYTES_MAX",
        "Allowed values": "ALLOWED_VALUES_MAX",
        "Name of an ingest rule": "INGEST_RULE_NAME_BYTES_MAX",
        "Properties of a quarantined": "QUARANTINED_BYTES_MAX",
    },
    "Entities and columns": {
        "Kinds": "ENTITY_KINDS_MAX",
        "Name of a kind": "ENTITY_PREFIX_BYTES_MAX",
        "Undeclared id prefixes": "ID_PREFIXES_MAX",
        "Cells that": "LISTED_CELLS_MAX",
    },
    "Aliases": {"Pairs": "ALIAS_PAIRS_MAX"},
    "Player state": {
        "Family name": "FAMILY_BYTES_MAX",
        "Declared families": "FAMILIES_MAX",
        "Qualifier": "QUALIFIER_BYTES_MAX",
        "Cell value": "CELL_BYTES_MAX",
        "List or set": "LIST_BYTES_MAX",
        "Versions per cell": "CELL_VERSIONS_MAX",
        "Time to live": "TTL_MS_MAX",
        "Invariants": "INVARIANTS_MAX INVARIANT_NAME_BYTES_MAX",
        "Page of a player's history": "HISTORY_PAGE_CHANGES_MAX HISTORY_PAGE_BYTES_MAX",
        "Rollback": "ROLLBACK_REASON_BYTES_MAX",
        "One player's state": "ROW_CELLS_MAX ROW_BYTES_MAX",
        "One change": "MUTATIONS_MAX",
        "One read": "PLAYERS_READ_MAX CELLS_READ_BYTES_MAX",
        "Page of a read": "CELLS_PAGE_BYTES_MAX",
        "Merge patch": "MERGE_PATCH_DEPTH_MAX",
    },
    "State changes and subscriptions": {"Players, event types": "SUBSCRIPTION_PLAYERS_MAX SUBSCRIPTION_TYPES_MAX"},
    "Transactions": {
        "One transaction": "TRANSACTION_PLAYERS_MAX TRANSACTION_WRITES_MAX",
        "Counters": "TRANSACTION_RESULT_BYTES_MAX",
        "Cells that": "TRANSACTION_REPLACED_BYTES_MAX",
        "Locked players": "LOCKS_MAX",
        "Idempotency key": "IDEMPOTENCY_KEY_BYTES_MAX",
    },
    "Producers": {
        "Producer id": "PRODUCER_ID_BYTES_MAX",
        "Batch numbers": "PRODUCER_WINDOW",
        "Producers per shard": "PRODUCERS_MAX",
        "Stored outcomes per producer": "PRODUCER_OUTCOME_BYTES_MAX",
        "Stored outcomes per shard": "OUTCOME_BYTES_MAX",
        "Named sources": "SOURCES_MAX",
        "Registration time": "CLOCKS_APART_MS_MAX",
    },
    "Import": {"Batches of an import": "UNDOABLE_BATCHES_MAX"},
    "Redis": {
        "Rows of a command": "REDIS_TRANSACTION_PLAYERS_MAX",
        "Data that a command": "REDIS_TRANSACTION_BYTES_MAX",
    },
    "gRPC requests": {"Message": "GRPC_MESSAGE_BYTES_MAX"},
    "Snapshot reads": {"[Maximum staleness]": "STALENESS_MS_MAX"},
    "Rollups and views": {
        "Rollups": "ROLLUPS_MAX",
        "Rollup versions": "ROLLUP_VERSIONS_MAX",
        "Rollup or view name": "ROLLUP_NAME_BYTES_MAX",
        "Grouping": "ROLLUP_COLUMNS_MAX",
        "Predicates": "ROLLUP_PREDICATES_MAX",
        "Tiers": "ROLLUP_TIERS_MAX",
        "`max_groups`": "ROLLUP_GROUPS_MAX",
        "Views": "VIEWS_MAX",
        "Schemas": "SCHEMAS_MAX",
        "Comments": "COMMENTS_BYTES_MAX",
        "View query": "VIEW_BYTES_MAX VIEW_PARTS_MAX",
    },
    "SQL": {
        "Lookup tables that": "LOOKUP_COMMIT_BYTES_MAX",
        "Lookup tables of a cluster": "LOOKUP_TOTAL_BYTES_MAX",
        "Lookup tables of a game": "LOOKUP_TABLES_MAX",
    },
}
# Dates, defaults and internal bounds, which the page does not state as numbers.
UNCHECKED_LIMITS = """EVENT_ID_WINDOW_MS_DEFAULT EVENT_TIME_MS_MIN EVENT_TIME_MS_END EVENT_TIME_UNSET EVICTIONS_MAX
    EXPIRES_AT_MS_MIN KEY_WINDOW_MS_DEFAULT PEER_MESSAGE_BYTES_MAX"""

BYTE_UNITS = {"": 1, " KiB": 1 << 10, " MiB": 1 << 20, " GiB": 1 << 30}
MS_UNITS = {" second": 1_000, " minute": 60_000, " day": DAY_MS, " year": 365 * DAY_MS}


def page(name):
    return (ROOT / "docs/reference" / name).read_text()


def states(row, name, expression):
    """Returns whether the row has the constant's value, in any unit that divides it."""
    expect(re.fullmatch(r"[\d_ <*]+", expression), f"{name} is not a product or a shift of numbers: {expression}")
    value = eval(expression)
    units = MS_UNITS if "_MS_" in name else BYTE_UNITS
    spellings = [f"{value // size:,}{unit}" for unit, size in units.items() if value % size == 0]
    return any(re.search(rf"(?<![\d,]){spelling}(?!,?\d| [KMG]iB)", row) for spelling in spellings)


def limits(_binary):
    source = (ROOT / "proto/src/limits.rs").read_text()
    constants = dict(re.findall(r"^pub const (\w+): \w+ = (.*);", source, re.MULTILINE))
    sections = dict(section.split("\n", 1) for section in page("limits.md").split("\n## "))

    unlisted = constants.keys() - UNCHECKED_LIMITS.split()
    for section, starts in LIMIT_ROWS.items():
        for start, names in starts.items():
            rows = [line for line in sections[section].splitlines() if line.startswith(f"| {start}")]
            expect(len(rows) == 1, f"{len(rows)} rows of {section} start with {start!r}")
            for name in names.split():
                expect(states(rows[0], name, constants[name]), f"{name} is {constants[name]}, but: {rows[0]}")
                unlisted.discard(name)
    expect(not unlisted, f"add to limits.md and to LIMIT_ROWS: {sorted(unlisted)}")


def routes(binary):
    """Compares paths, whatever the names of their parameters."""

    def pattern(path):
        return re.sub(r"\{\w+\}", "{}", path)

    prefix = "/v1/games/{game}"
    with running(binary, 1) as cluster, urlopen(f"{cluster.urls[0]}/v1/openapi.json") as response:
        paths = json.load(response)["paths"]
    real = {pattern(path.removeprefix(prefix)) for path in paths if path.startswith(prefix)}
    [table] = [block for block in page("http.md").split("\n\n") if block.startswith("| Route below")]
    documented = {pattern(path) for path in re.findall(r"`[A-Z]+ (/[^`]+)`", table)}
    expect(real == documented, f"not in http.md: {real - documented}; only there: {documented - real}")


def methods(_binary):
    """The page leaves most methods of the admin service to its protobuf file."""
    text = page("grpc.md")
    for service in ["data", "pipes", "access"]:
        names = re.findall(r"\brpc (\w+)", (ROOT / f"proto/proto/{service}.proto").read_text())
        missing = [name for name in names if f"`{name}`" not in text]
        expect(names and not missing, f"methods of {service}.proto that are not in grpc.md: {missing}")


if __name__ == "__main__":
    run_scenarios(limits, routes, methods)
