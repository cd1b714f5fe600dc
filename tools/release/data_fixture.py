"""Writes one data fixture: an archive of crashed nodes' data directories, and the results that the release returns.

The archive holds `node1`, `node2`, ..., the configuration `galoo.toml` and the imported event files. The results file
holds the checks that pass on the archive (`before`), further `writes`, and the checks that pass after them (`after`).
server/tests/process/compat/fixtures.rs replays it.
"""

import json
import subprocess
import tarfile
import time
from pathlib import Path
from typing import Any

import dataset
from dataset import GAME
from nodes import Deployment, execute, json_lines, require, wait_until

CONNECTION = f"dbname={GAME} user={dataset.USER} password={dataset.PASSWORD}"
LOGIN = {"GALOO_USER": dataset.USER, "GALOO_PASSWORD": dataset.PASSWORD}

# Each replica removes erased players from its rollups in the background. Until then, they count too many events.
ROLLUP_EXCESS = (
    "SET galoo.rewrite = off; "
    "SELECT (SELECT sum(events) FROM hourly_1d) - (SELECT count(*) FROM events), "
    "(SELECT sum(sales) FROM spending) - (SELECT count(*) FROM events WHERE event_type = 'purchase')"
)

Check = dict[str, Any]


def populate(deployment: Deployment) -> None:
    """Writes the data set. The last writes follow a clean restart, so they are not flushed to RocksDB."""
    directory, galoo = deployment.directory, deployment.galoo

    def load(name: str) -> None:
        (report,) = galoo("import", "--game", GAME, str(directory / f"{name}.ndjson"), "--id-field", "id")
        require(report["events_stored"] == dataset.FILES[name], f"the import of {name} reported {report}")

    def shards() -> Any:
        return galoo("shard", "list")[0]

    def rollups_are_materialized(node: int) -> bool:
        (status,) = galoo("rollup", "list", "--game", GAME, node=node)
        return all(rollup["covered"] >= rollup["events"] for rollup in status["rollups"])

    for name in dataset.FILES:
        (directory / f"{name}.ndjson").write_text(dataset.events(name), encoding="utf-8")
    (directory / "galoo.toml").write_text(dataset.CONFIG)
    deployment.start(directory / "galoo.toml")
    galoo("game", "create", GAME, "--shards", "2", "--replicas", str(len(deployment.nodes)))
    galoo("game", "alter", GAME, "--event-id-window", "31d")
    galoo("user", "set", dataset.USER, "--operator", stdin=dataset.PASSWORD + "\n")
    deployment.variables |= LOGIN
    galoo("family", "set", "--game", GAME, "ranks", "--versions", "3", "--kind", "int")
    galoo("family", "set", "--game", GAME, "avatars", "--kind", "bytes")
    galoo("property", "declare", "--game", GAME, "level", "int")
    galoo("property", "index", "--game", GAME, "item")
    load("segments")
    for statement in dataset.SCHEMA:
        deployment.psql(CONNECTION, statement)
    for command in dataset.FLUSHED_STATE:
        galoo(*command)
    galoo("compact", "--game", GAME)
    wait_until("the rollups are materialized", lambda: all(map(rollups_are_materialized, range(len(deployment.nodes)))))
    galoo("forget", "--game", GAME, dataset.FORGOTTEN[0])
    galoo("compact", "--game", GAME)

    first, second = (str(shard["shard"]) for shard in shards())
    (split,) = galoo("shard", "split", first)
    galoo("shard", "merge", str(split["child"]), "--into", second)
    require(len({shard["group"] for shard in shards()}) == 2 < len(shards()), f"unexpected shards: {shards()}")

    deployment.psql(CONNECTION, dataset.ROLLUP_AFTER_SPLIT)
    load("sealed")
    # No client command shows whether a chunk is sealed. `inspect` checks it afterwards.
    time.sleep(2)
    wait_until("the rollups are materialized", lambda: all(map(rollups_are_materialized, range(len(deployment.nodes)))))
    load("open")

    deployment.stop()
    deployment.start(directory / "galoo.toml")
    load("unflushed")
    for command in dataset.UNFLUSHED_WRITES:
        galoo(*command)
    deployment.psql(CONNECTION, dataset.UNFLUSHED_VIEW)
    galoo("forget", "--game", GAME, dataset.FORGOTTEN[1])


def without(value: Any, keys: set[str]) -> Any:
    """Returns a JSON object without the given keys. Other values are returned unchanged."""
    return {key: item for key, item in value.items() if key not in keys} if isinstance(value, dict) else value


def read_results(deployment: Deployment, node: int = 0) -> list[Check]:
    """Runs every query and read command of the data set on one node, once its rollups reflect the erasures."""
    wait_until(
        "the rollups reflect the erasures", lambda: deployment.psql(CONNECTION, ROLLUP_EXCESS, node) == [["0"] * 2]
    )
    checks: list[Check] = [{"sql": sql, "rows": deployment.psql(CONNECTION, sql, node)} for sql in dataset.QUERIES]
    for command in dataset.READS:
        # Later writes get new cell versions in every replay, and sequence numbers depend on the order of batches.
        volatile = {"seq"} if "p01" in command else {"seq", "version"}
        output = deployment.galoo(*command, password=dataset.PASSWORD, node=node)
        checks.append({"args": command, "output": [without(value, volatile) for value in output]})
    return checks


def apply_writes(deployment: Deployment) -> list[Check]:
    """Applies the writes that follow an upgrade, and returns the reproducible part of their output."""
    checks = []
    for command in dataset.UPGRADE_WRITES:
        (output,) = deployment.galoo(*(word.replace("{dir}", str(deployment.directory)) for word in command))
        kept = {key: output[key] for key in ("events_stored", "duplicates", "value") if key in output}
        checks.append({"args": command, "output": [kept]})
    return checks


def verify(deployment: Deployment, expected: list[Check]) -> None:
    """Requires that every node returns the expected results and that the rollups match the events."""
    for node in range(len(deployment.nodes)):
        for wanted, found in zip(expected, read_results(deployment, node), strict=True):
            require(wanted == found, f"a result is not reproducible on node {node + 1}:\n{wanted}\n{found}")
    reports = [deployment.galoo("rollup", "verify", "--game", GAME, table)[0] for table in dataset.VERIFIED_ROLLUPS]
    require(any(report["events"] for report in reports), f"the verification compared no events: {reports}")


def inspect(binary: Path, data: Path) -> dict[str, int]:
    """Summarizes a stopped node with `galoo debug`, and requires that it holds every kind of event storage."""

    def debug(*arguments: str) -> list[Any]:
        result = execute(binary, ["debug", *arguments, str(data), "--json"])
        require(result.returncode == 0, f"galoo debug {' '.join(arguments)}: {result.stdout}{result.stderr}")
        return json_lines(result.stdout)

    shards = debug("shards")
    kinds = [[source["kind"] for source in debug("sources", "--shard", str(shard["shard"]))] for shard in shards]
    last_index = {group["group"]: group["last_index"] for group in debug("log") if not group["destroyed"]}
    summary = {
        "shard_format": max(shard["format"] for shard in shards),
        "segments": sum(shard.count("segment") for shard in kinds),
        "chunks": sum(shard.count("chunk") for shard in kinds),
        # A shard has at most one open chunk, so its other chunks are sealed.
        "sealed_chunks_min": sum(max(shard.count("chunk") - 1, 0) for shard in kinds),
        "flushed_events": sum(shard["events"] for shard in debug("checksum")),
        "unflushed_log_entries": sum(
            last_index[shard["shard"]] - shard["applied"] for shard in shards if shard["shard"] in last_index
        ),
    }
    require(all(summary.values()), f"{data.name} lacks a kind of data: {summary}")
    flushed_max = sum(dataset.FILES[name] for name in ("segments", "sealed", "open"))
    require(summary["flushed_events"] <= flushed_max, f"{data.name} has flushed the last writes: {summary}")
    return summary


def pack(directory: Path, archive: Path) -> None:
    """Archives a deployment without its diagnostic logs, caches and file owners. Hard links are preserved."""

    def clean(member: tarfile.TarInfo) -> tarfile.TarInfo | None:
        path = Path(member.name)
        if path.match("node?.log") or path.match("data/LOG*") or path.match("cold-cache/*"):
            return None
        member.uid, member.gid, member.uname, member.gname = 0, 0, "", ""
        return member

    with tarfile.open(archive, "w:gz") as tar:
        for path in sorted(directory.iterdir()):
            tar.add(path, path.name, filter=clean)


def unpack(archive: Path, directory: Path) -> Path:
    """Unpacks an archive into a new directory with the system's tar, as the tests do."""
    directory.mkdir()
    subprocess.run(["tar", "-xzf", archive, "-C", directory], check=True)
    return directory


def render(value: Any, indent: str = "") -> str:
    """Formats JSON with one result row per line, so that the file is readable and compact."""
    flat = json.dumps(value, ensure_ascii=False)
    inner = indent + "  "
    if isinstance(value, dict) and len(indent) <= 4 and len(flat) > 110:
        members = (f"{inner}{json.dumps(key)}: {render(item, inner)}" for key, item in value.items())
        return "{\n" + ",\n".join(members) + f"\n{indent}}}"
    if isinstance(value, list) and len(indent) <= 6 and len(flat) > 110:
        return "[\n" + ",\n".join(inner + render(item, inner) for item in value) + f"\n{indent}]"
    return flat


def record(binary: Path, node_count: int, scratch: Path, stem: Path) -> None:
    """Writes STEM.tar.gz and STEM.expected.json, after checking that the release itself passes the test."""
    archive = stem.with_suffix(".tar.gz")
    with Deployment(binary, scratch / "original", node_count) as original:
        populate(original)
        # A node flushes within seconds of an erasure, so the archive cannot wait for the results.
        with original.suspended():
            pack(original.directory, archive)
        before = read_results(original)

    inspected = unpack(archive, scratch / "inspected")
    contents = [inspect(binary, inspected / node.data.name) for node in original.nodes]

    # The copy gets new ports, like the nodes of the test.
    with Deployment(binary, unpack(archive, scratch / "copy"), node_count) as copy:
        copy.variables |= LOGIN
        copy.start(copy.directory / "galoo.toml")
        verify(copy, before)
        writes = apply_writes(copy)
        require(writes[0]["output"][0]["events_stored"] == 0, f"a repeated import stored events: {writes[0]}")
        after = read_results(copy)
        copy.kill()
        copy.start(copy.directory / "galoo.toml")
        verify(copy, after)
        copy.galoo("compact", "--game", GAME)
        verify(copy, after)

    expected = {
        "game": GAME,
        "user": dataset.USER,
        "password": dataset.PASSWORD,
        "forgotten_players": dataset.FORGOTTEN,
        "verified_rollups": dataset.VERIFIED_ROLLUPS,
        "nodes": contents,
        "before": before,
        "writes": writes,
        "after": after,
    }
    stem.with_suffix(".expected.json").write_text(render(expected) + "\n", encoding="utf-8")
