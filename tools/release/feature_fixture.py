"""Writes one feature fixture: crashed nodes with the data of feature_dataset.py and `features`, and their results.

The archive holds `node1`, `node2`, ..., `galoo.toml`, the cold store `cold`, the repository `backups`, their key, the
imported files, and a sink's files in `exports`. feature_replay.py documents the results file and replays it.
"""

import re
import secrets
import shlex
import sys
import time
from collections import Counter
from collections.abc import Iterable
from pathlib import Path
from typing import Any

import feature_dataset as dataset
import feature_replay
import features
import pending_transactions
from data_fixture import pack, render, unpack
from feature_client import Client
from feature_site import KEY_FILE, REPOSITORY, SecureDeployment, Site, open_site
from feature_steps import Step
from features.feature import Feature
from nodes import RecordingError, require, wait_until

FIRST_PORT = 10_000
CRASHES_MAX = 60

Check = dict[str, Any]


def without(value: Any, keys: tuple[str, ...]) -> Any:
    """Returns a JSON value without the given object keys, at any depth."""
    if isinstance(value, dict):
        return {key: without(item, keys) for key, item in value.items() if key not in keys}
    return [without(item, keys) for item in value] if isinstance(value, list) else value


def run(client: Client, steps: Iterable[Step], poll: bool = False) -> list[Check]:
    """Runs steps and returns their checks. Only a step that states a refusal may be refused."""
    checks = []
    for step in steps:
        result = client.check(step.request, step.expected, poll or step.waits)
        is_refused = isinstance(result, dict) and bool({"status", "exit_code", "sqlstate", "login"} & set(result))
        require(step.expected is not None or not is_refused, f"{step.request} failed: {result}")
        recorded = step.expected if step.is_partial else without(result, step.volatile)
        flags = {name: True for name, is_set in [("expires", step.expires), ("waits", step.waits)] if is_set}
        checks.append({"request": step.request, "result": recorded} | flags)
    return checks


def durable(checks: list[Check]) -> list[Check]:
    """Returns the checks that hold in a restore, which runs at the real time."""
    return [check for check in checks if "expires" not in check]


def describe(row: dict[str, Any]) -> str:
    """Returns a stored row as its kind, the sorted `NAME=VALUE` parts of its key, and its value."""
    return " ".join([row["kind"], *(f"{name}={part}" for name, part in sorted(row["key"].items())), row["value"]])


def distinct_ms() -> int:
    """Returns a time that is after all earlier writes and before all later ones."""
    time.sleep(0.01)
    now_ms = time.time_ns() // 1_000_000
    time.sleep(0.01)
    return now_ms


def cold_segments(deployment: SecureDeployment) -> list[int]:
    """Returns the number of cold segments of each node, or 0 while it has a local one."""
    directories = [node.data / "segments" for node in deployment.nodes]
    return [0 if any(path.glob("*/*.parquet")) else len(list(path.glob("*/*.cold"))) for path in directories]


class Recorder:
    """The stages of a recording, in order. Each adds to `expected`, which becomes the results file."""

    def __init__(self, site: Site, node_count: int, scratch: Path, archive: Path) -> None:
        self.site, self.node_count, self.scratch, self.archive = site, node_count, scratch, archive
        self.keys: dict[str, str] = {}
        self.expected: dict[str, Any] = {"nodes": node_count, "keys": self.keys}
        self.expected["compacted_games"] = ["rpg", *features.GAMES]
        self.features: list[Feature] = []
        self.producer_id, self.generation, self.member, self.incident = 0, 0, "", ""

    def define(self, original: SecureDeployment) -> None:
        """Creates the games, topics, users, keys and features, and moves the first events to cold storage."""
        client, key_ids = Client(original, self.keys), {}
        run(client, dataset.definitions(self.node_count))
        for user, password in dataset.PASSWORDS.items():
            original.galoo("user", "set", user, stdin=password + "\n")
        for name, arguments in dataset.KEYS.items():
            (key,) = original.galoo("key", "create", *shlex.split(arguments), "--name", name)
            self.keys[name], key_ids[name] = key["key"], str(key["id"])
        run(client, dataset.grants(key_ids) + dataset.COLD_WRITES)
        self.features = features.create(original, self.keys)
        for feature in self.features:
            run(client, feature.backed_up_writes())
        wait_until("all segments are cold", lambda: all(count >= 2 for count in cold_segments(original)))

    def back_up(self, original: SecureDeployment) -> None:
        """Takes the backup, and records the data at a later time that only the log archive has."""
        client = Client(original, self.keys)

        def backups() -> Any:
            return original.galoo("backup", "list", "--from", REPOSITORY)[0]["backups"]

        self.producer_id = client.run(["new_producer"])
        run(client, dataset.backed_up_writes(self.site.webhook_origin, self.producer_id))
        pending_transactions.open_accounts(client)
        self.generation, self.member = client.run(["join", "billing", "inbox", [0, 1]])
        client.check(["commit", "billing", self.generation, self.member, "inbox", 0, 3], 0, poll=False)
        client.check(["commit", "reports", -1, "", "inbox", 0, 2], 0, poll=False)
        run(client, dataset.BACKED_UP_READS, poll=True)
        self.incident = client.webhook("/sold_out")["notifications"][0]["data"]["incident"]
        run(client, [dataset.SCHEDULE])
        wait_until("the backup is complete", backups)

        run(client, dataset.archived_writes(self.producer_id))
        for feature in self.features:
            run(client, feature.archived_writes())
        run(client, dataset.ARCHIVED_READS, poll=True)
        checks = run(client, dataset.ARCHIVED_DATA + self.feature_reads(with_local=False))
        at_ms = distinct_ms()
        # The restore must omit this write. It also makes the archive advance, which an idle one does once a minute.
        run(client, [dataset.score("bob", score=350)])
        wait_until("the log is archived", lambda: backups()[0]["restorable_until_ms"] > at_ms)
        (backup,) = backups()
        require(backup["time_ms"] < at_ms, f"the backup is too new: {backup}")
        self.expected |= {"backup_id": backup["id"], "restore_at_ms": at_ms, "restored": durable(checks)}

    def crash(self, original: SecureDeployment) -> None:
        """Makes the last writes after a clean restart, and archives the nodes once a crash has left enough intents."""
        client = Client(original, self.keys)
        original.stop()
        original.launch()
        self.site.inbox.failing.add("/refunds")
        run(client, dataset.unflushed_writes(self.producer_id, self.generation, self.member))
        for feature in self.features:
            run(client, feature.unflushed_writes())
        reads = dataset.READS_BEFORE + dataset.journal_reads(self.expected["restore_at_ms"])
        self.expected["before"] = run(client, reads + self.feature_reads(with_local=True), poll=True)
        shards = pending_transactions.shard_ids(original)

        for attempt in range(CRASHES_MAX):
            pending_transactions.crash_during_transfers(original, self.keys)
            pack(original.directory, self.archive)
            with SecureDeployment(self.site, self.unpack(f"probe{attempt}"), self.node_count) as probe:
                if self.node_count == 1:
                    pending_transactions.flush_without_recovery(probe, self.keys)
                intents = pending_transactions.stored_intents(probe, shards)
            print(f"crash {attempt + 1} left {len(intents)} intents", file=sys.stderr)
            if {intent["committed"] for intent in intents} == {False, True}:
                self.expected |= {"cold_segments": cold_segments(original), "pending_intents": intents}
                require(all(self.expected["cold_segments"]), "a node has no cold segments")
                return
            original.launch()
        raise RecordingError(f"none of {CRASHES_MAX} crashes left both a committed and an uncommitted intent")

    def inspect(self) -> None:
        """Requires that the archive has each feature's kinds of rows in RocksDB, and only encrypted objects."""
        stopped = SecureDeployment(self.site, self.unpack("inspected"), self.node_count)
        shards = [str(shard["shard"]) for shard in stopped.debug(stopped.nodes[-1], "shards")]
        rows = stopped.stored_rows(shards, ["meta", "cells", "history", "producers", "rollups"])
        kinds = Counter("overflow cell" if row["key"].get("family", "").endswith("+") else row["kind"] for row in rows)
        missing = [kind for feature in self.features for kind in feature.row_kinds if kind not in kinds]
        require(not missing, f"the archive lacks rows of the kinds {missing}: {kinds}")
        texts = [describe(row) for row in rows]
        patterns = [pattern for feature in self.features for pattern in feature.row_patterns]
        unmatched = [pattern for pattern in patterns if not any(re.search(pattern, text) for text in texts)]
        require(not unmatched, f"the archive lacks rows that match {unmatched}")
        self.expected["stored_rows"] = dict(sorted(kinds.items()))

        # Only the markers of the two stores, which are at their top level, are not encrypted.
        for store, plain_magic in [("backups", b"GLBK"), ("cold", b"PAR1")]:
            objects = [path for path in (stopped.directory / store).glob("*/**/*") if path.is_file()]
            plain = [path for path in objects if path.read_bytes().startswith(plain_magic)]
            require(objects and not plain, f"{store} has {len(objects)} objects, and these are not encrypted: {plain}")

    def reopen(self) -> None:
        """Records how the release resolves the intents, and what it returns for further writes."""
        intents = self.expected["pending_intents"]
        self.site.inbox.failing.clear()
        self.site.inbox.messages.clear()
        with SecureDeployment(self.site, self.unpack("copy"), self.node_count) as copy:
            copy.launch()
            client = Client(copy, self.keys)
            counts = pending_transactions.transfer_counts(client)
            for intent in intents:
                is_applied = counts[intent["pair"]] == intent["transfer"]
                require(is_applied == intent["committed"], f"{intent} was resolved to {counts[intent['pair']]}")
            self.expected["resolved"] = run(client, [pending_transactions.balances(counts)])
            feature_replay.verify(copy, self.keys, self.expected["before"])

            writes = dataset.upgrade_writes(self.producer_id, self.generation, self.member)
            writes += pending_transactions.repeats(intents)
            writes += self.feature_writes(is_restored=False)
            self.expected["writes"] = run(client, writes)
            for intent in intents:
                counts[intent["pair"]] = intent["transfer"]
            reads = [*dataset.reads_after(self.incident), pending_transactions.balances(counts)]
            self.expected["after"] = run(client, reads + self.feature_reads(with_local=True), poll=True)

    def restore(self) -> None:
        """Records the results on a new node that restores the repository."""
        with feature_replay.restored_node(self.site, self.unpack("restore"), self.expected) as node:
            client = Client(node, self.keys)
            self.expected["restored"] += run(client, dataset.BACKUP_READS)
            feature_replay.verify(node, self.keys, self.expected["restored"])
            writes = dataset.RESTORED_WRITES + self.feature_writes(is_restored=True)
            self.expected["restored_writes"] = run(client, writes)
            reads = dataset.RESTORED_READS + self.feature_reads(with_local=False)
            self.expected["restored_after"] = durable(run(client, reads, poll=True))

    def feature_writes(self, is_restored: bool) -> list[Step]:
        writes = [step for feature in self.features for step in feature.new_writes(is_restored)]
        return writes + [step for feature in self.features for step in feature.effects(is_restored)]

    def feature_reads(self, with_local: bool) -> list[Step]:
        reads = [step for feature in self.features for step in feature.reads()]
        return reads + [step for feature in self.features if with_local for step in feature.local_reads()]

    def unpack(self, name: str) -> Path:
        return unpack(self.archive, self.scratch / name)


def record(binary: Path, node_count: int, scratch: Path, stem: Path) -> None:
    """Writes STEM.tar.gz and STEM.expected.json, and checks that the release itself passes the test."""
    scratch.mkdir(parents=True)
    with open_site(binary, node_count, scratch, FIRST_PORT) as site:
        recorder = Recorder(site, node_count, scratch, stem.with_suffix(".tar.gz"))
        directory = scratch / "original"
        directory.mkdir()
        (directory / "galoo.toml").write_text(dataset.CONFIG)
        (directory / KEY_FILE).write_text(secrets.token_hex(32) + "\n")
        with SecureDeployment(site, directory, node_count) as original:
            original.launch()
            recorder.define(original)
            recorder.back_up(original)
            recorder.crash(original)
        recorder.inspect()
        recorder.reopen()
        recorder.restore()
    stem.with_suffix(".expected.json").write_text(render(recorder.expected) + "\n", encoding="utf-8")
    feature_replay.replay(binary, stem)
