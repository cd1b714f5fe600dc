"""Writes backups and the log archive from real clusters, and damages them.

Usage: repository.py GALOO (incremental | resume | archive | brief_shards | gap | s3)
"""

import contextlib
import json
import os
import random
import shutil
import socket
import subprocess
import tempfile
import time
from pathlib import Path

from galoo_nodes import NO_BALANCER, expect, expect_equal, reserve_ports, run_scenarios, running, spawn, wait_until
from galoo_nodes.backups import backups, verify
from galoo_nodes.metrics import metric

EXIT_FAILED, EXIT_REFUSED = 1, 3
SLOWEST = ["--bytes-per-second", str(128 << 10)]


def load(cluster, game, kib):
    """Imports events with about `kib` KiB of incompressible data."""
    path = cluster.scratch / f"{random.getrandbits(64)}.ndjson"
    event = {"event_type": "noise", "event_time": 1_777_629_600_000}
    events = ({**event, "player_id": f"p{n}", "noise": random.randbytes(1024).hex()} for n in range(kib))
    path.write_text("".join(json.dumps(event) + "\n" for event in events))
    cluster.cli("import", "--game", game, str(path))


def status(cluster):
    return cluster.cli("backup", "status")


def files(directory):
    return sorted(path for path in directory.rglob("[!.]*") if path.is_file())


def coordinator(cluster):
    wait_until(lambda: status(cluster)["coordinator"], "a report of the coordinator")
    node_id = status(cluster)["coordinator"]
    return next(node for node in cluster.nodes if node.id == node_id)


def wait_for_archive(cluster, location):
    """Waits until the newest backup can be restored to the present."""
    now_ms = time.time() * 1000
    # An idle cluster extends its archive only once a minute.
    cluster.cli("append", "--game", "rpg", "ann", "tick")

    def is_covered():
        return any(one["restorable_until_ms"] >= now_ms for one in backups(cluster, location))

    wait_until(is_covered, "the archive to reach the present")


def incremental(binary):
    with running(binary, 3) as cluster:
        repository = cluster.scratch / "backups"
        create = ["backup", "create", "--to", str(repository)]
        cluster.cli("game", "create", "rpg", "--shards", "4", "--groups", "2")
        load(cluster, "rpg", 2000)
        cluster.cli("compact", "--game", "rpg")
        cluster.refused(EXIT_REFUSED, "absolute directory", "backup", "create", "--to", "relative")
        cluster.refused(EXIT_REFUSED, "no backup repository", "backup", "list", "--from", str(repository))
        expect(not repository.exists(), "a listing created the directory")
        # Each node has its own working directory, so this path is a different directory for each.
        cluster.refused(EXIT_REFUSED, "shared mount", "backup", "create", "--to", "/proc/self/cwd/backups")

        first = cluster.cli(*create)
        expect(first["bytes_new"] == first["bytes"] > 2000 << 10, f"the first backup: {first}")
        cluster.cli("put", "--game", "rpg", "secret-player", "bag:gold", "1")
        second = cluster.cli(*create)
        expect(second["bytes_new"] < second["bytes"] / 20, f"the second backup: {second}")
        listed = [(one["id"], one["games"]) for one in backups(cluster, repository)]
        expect_equal(listed, [(first["id"], ["rpg"]), (second["id"], ["rpg"])], "the backups")
        name, seconds = "galoo_backup_last_success_timestamp_seconds", second["time_ms"] / 1000
        wait_until(lambda: all(metric(node, name) == seconds for node in cluster.nodes), "the gauge on every node")

        # An erasure reaches a repository without a schedule, also after an outage.
        repository.rename(cluster.scratch / "away")
        receipt = cluster.cli("forget", "--game", "rpg", "secret-player")
        expect(any(place["place"] == "backups" for place in receipt["places"]), f"the receipt: {receipt}")
        wait_until(lambda: status(cluster)["erasures_error"], "the failed delivery of an erasure")
        (cluster.scratch / "away").rename(repository)
        wait_until(lambda: status(cluster)["repositories"][0]["erasures_pending"] == 0, "the erasure")
        (journal,) = files(repository / "erasures")
        verify(cluster, repository)

        flipped, removed = sorted(files(repository / "objects"), key=lambda path: path.stat().st_size)[-2:]
        for path in [flipped, journal]:
            content = bytearray(path.read_bytes())
            content[len(content) // 2] ^= 1
            path.write_bytes(content)
        removed.unlink()
        said = cluster.refused(EXIT_FAILED, "files: 3", "backup", "verify", "--from", str(repository))
        for problem in [f"{flipped.name} is damaged", f"{journal.name} is damaged", f"{removed.name} is missing"]:
            expect(problem in said, said)
        journal.unlink()
        # A backup waits for the running one, which takes two seconds.
        full = cluster.cli(*create, "--full", "--detach", "--bytes-per-second", str(1 << 20))
        expect(cluster.cli(*create)["id"] > full["id"], "the waiting backup did not run")
        cluster.cli("backup", "verify", "--from", str(repository), "--backup", str(full["id"]))
        expect_equal(cluster.cli("backup", "release", str(repository))["repositories"], [], "the repositories")

        with running(binary, 1) as other:
            other.refused(EXIT_REFUSED, "holds the backups of cluster", *create)
            expect_equal(len(backups(other, repository)), 4, "the backups that another cluster lists")


def resume(binary):
    with running(binary, 3) as cluster:
        repository = cluster.scratch / "backups"
        cluster.cli("game", "create", "rpg", "--shards", "4")
        load(cluster, "rpg", 2500)
        cluster.cli("compact", "--game", "rpg")
        create = ["backup", "create", "--to", str(repository), "--detach", *SLOWEST]
        cluster.cli(*create)
        cluster.refused(EXIT_REFUSED, "is running", *create)
        cluster.cli("backup", "cancel")
        expect_equal(status(cluster)["failures"], 1, "the failures")

        job = cluster.cli(*create)
        directory = repository / "objects" / f"{job['id']:020}"
        wait_until(lambda: status(cluster)["running"]["groups_done"] >= 2, "the first shard")
        uploaded = {path: path.stat().st_ino for path in files(directory)}
        killed = coordinator(cluster)
        cluster.kill(killed)
        cluster.restart(killed)
        first, second, third, _ = (f"s{shard['shard']}" for shard in cluster.shards("rpg"))
        cluster.cli("shard", "split", first)
        cluster.cli("shard", "merge", second, "--into", third)
        expect(status(cluster)["running"], "the backup ended before the shards changed")
        while status(cluster)["running"]:
            cluster.cli("append", "--game", "rpg", f"p{random.getrandbits(16)}", "tick")
            time.sleep(0.1)
        expect_equal([one["id"] for one in backups(cluster, repository)], [job["id"]], "the backups")
        expect_equal({path: path.stat().st_ino for path in uploaded}, uploaded, "the objects of the first attempt")
        expect_equal(status(cluster)["failures"], 0, "the failures")
        verify(cluster, repository)


def archive(binary):
    with running(binary, 3) as cluster:
        repository = cluster.scratch / "backups"
        schedule = ["backup", "schedule", "--to", str(repository), "--every", "1h"]
        cluster.cli("game", "create", "rpg", "--shards", "3")
        cluster.cli(*schedule, "--keep", "1d")
        wait_until(lambda: backups(cluster, repository), "the first backup")

        # No change of the Raft groups, and no change of the coordinator, interrupts the archive.
        first, second, third = (f"s{shard['shard']}" for shard in cluster.shards("rpg"))
        cluster.cli("shard", "split", first)
        cluster.cli("shard", "merge", second, "--into", third)
        load(cluster, "rpg", 100)
        cluster.cli("game", "create", "brief", "--shards", "2")
        load(cluster, "brief", 500)
        cluster.cli("game", "drop", "brief")
        cluster.kill(coordinator(cluster))
        wait_for_archive(cluster, repository)
        (chain,) = (repository / "archive").iterdir()
        expect(sum(path.stat().st_size for path in files(chain)) > 600 << 10, "the archive lacks events")
        expect_equal(len(backups(cluster, repository)), 1, "the number of backups")
        verify(cluster, repository)

        piece = files(chain)[-2]
        piece.rename(cluster.scratch / "piece")
        missing = f"archive/{chain.name}/{piece.name} is missing"
        cluster.refused(EXIT_FAILED, missing, "backup", "verify", "--from", str(repository))
        expect_equal(cluster.cli("backup", "list", "--from", str(repository))["problems"], [missing], "the problems")
        (cluster.scratch / "piece").rename(piece)

        # Retention leaves only what the newest backup needs.
        before = {*files(repository / "objects"), *files(chain)[:-1]}
        newest = cluster.cli("backup", "create", "--to", str(repository), "--full")
        cluster.cli(*schedule, "--keep", "1s")
        wait_until(lambda: not any(path.exists() for path in before), "retention")
        expect_equal([one["id"] for one in backups(cluster, repository)], [newest["id"]], "the backups")
        verify(cluster, repository)
        expect_equal(cluster.cli("backup", "schedule", "--off")["schedule"], None, "the schedule")


def brief_shards(binary):
    with running(binary, 1) as cluster:
        repository = cluster.scratch / "backups"
        cluster.cli("game", "create", "rpg", "--shards", "1")
        cluster.cli("backup", "schedule", "--to", str(repository), "--every", "1h", "--keep", "1d")
        wait_until(lambda: backups(cluster, repository), "the first backup")
        parent = f"s{cluster.shards('rpg')[0]['shard']}"

        # Some of these splits are planned during one round of the archive, and merged before the next.
        for _ in range(12):
            cluster.cli("shard", "split", parent)
            child = max(shard["shard"] for shard in cluster.shards("rpg"))
            cluster.cli("shard", "merge", f"s{child}", "--into", parent)
        wait_for_archive(cluster, repository)
        expect_equal(len(backups(cluster, repository)), 1, "the number of backups")
        verify(cluster, repository)


def gap(binary):
    with running(binary, 1, config=NO_BALANCER + "[storage]\nlog_bytes = 1048576\n") as cluster:
        repository, away = cluster.scratch / "backups", cluster.scratch / "away"
        cluster.cli("game", "create", "rpg", "--shards", "1")
        cluster.cli("backup", "schedule", "--to", str(repository), "--every", "1h", "--keep", "1d")
        wait_until(lambda: backups(cluster, repository), "the first backup")
        truncated = f'galoo_log_cut_index{{group="{cluster.shards("rpg")[0]["shard"]}"}}'

        def load_during_outage(kib):
            """Returns an index that the archive has not passed."""
            repository.rename(away)
            applied = cluster.shards("rpg")[0]["applied"]
            load(cluster, "rpg", kib)
            wait_until(lambda: status(cluster)["schedule"]["archive_error"], "the archive to fail")
            expect(not repository.exists(), "the archive wrote to an unmounted directory")
            return applied

        # The log grows beyond its size for the archive, which then catches up.
        load_during_outage(1000)
        away.rename(repository)
        wait_for_archive(cluster, repository)
        expect_equal(len(backups(cluster, repository)), 1, "the number of backups")

        archived = load_during_outage(200)

        def load_until_truncated():
            # The log measures its size in files, and a large write fills only one, so this takes many small writes.
            load(cluster, "rpg", 200)
            return metric(cluster.nodes[0], truncated) > archived

        wait_until(load_until_truncated, "the log to be truncated")
        away.rename(repository)
        wait_for_archive(cluster, repository)
        old, new = backups(cluster, repository)
        expect(old["restorable_until_ms"] < new["time_ms"], f"the gap is not listed: {old}, {new}")
        verify(cluster, repository)


def s3(binary):
    with contextlib.ExitStack() as stack:
        scratch = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        identity = {"name": "g", "credentials": [{"accessKey": "key", "secretKey": "secret"}], "actions": ["Admin"]}
        (scratch / "s3.json").write_text(json.dumps({"identities": [identity]}))
        flags = [f"{server}.port{kind}" for server in ["master", "volume", "filer", "s3"] for kind in ["", ".grpc"]]
        ports = dict(zip(flags, reserve_ports(stack, 8), strict=True))
        command = [shutil.which(os.environ.get("GALOO_WEED", "weed")), "server", "-ip=127.0.0.1", "-ip.bind=127.0.0.1"]
        command += ["-s3", "-master.volumeSizeLimitMB=32", f"-dir={scratch}", f"-s3.config={scratch / 's3.json'}"]
        log = stack.enter_context(open(scratch / "log", "wb"))
        store = spawn([*command, *(f"-{flag}={port}" for flag, port in ports.items())], subprocess.DEVNULL, log, log)
        stack.enter_context(store)
        stack.callback(store.kill)

        def has_bucket():
            with contextlib.suppress(OSError):
                socket.create_connection(("127.0.0.1", ports["s3.port"])).close()
                # A directory below the filer's `/buckets` is an S3 bucket.
                with socket.create_connection(("127.0.0.1", ports["filer.port"])) as filer:
                    filer.sendall(b"POST /buckets/games/ HTTP/1.0\r\nContent-Length: 0\r\n\r\n")
                    return filer.makefile().readline().split()[1:2] in (["201"], ["409"])

        wait_until(has_bucket, "the store to start")
        for name in [name for name in os.environ if name.startswith("AWS_")]:
            del os.environ[name]
        os.environ.update(AWS_ENDPOINT=f"http://127.0.0.1:{ports['s3.port']}", AWS_ALLOW_HTTP="true")
        os.environ.update(AWS_ACCESS_KEY_ID="key", AWS_SECRET_ACCESS_KEY="secret")
        with running(binary, 3) as cluster:
            location = "s3://games/some/prefix"
            schedule = ["backup", "schedule", "--to", location, "--every", "1h"]
            cluster.cli("game", "create", "rpg", "--shards", "1")
            # The segment has more than one part.
            load(cluster, "rpg", 6000)
            cluster.cli("compact", "--game", "rpg")
            cluster.cli(*schedule, "--keep", "1d")
            wait_until(lambda: status(cluster)["last_success_ms"], "the first backup")
            cluster.cli("forget", "--game", "rpg", "ann")
            second = cluster.cli("backup", "create", "--to", location)
            expect(second["bytes_new"] < second["bytes"] / 20, f"the second backup: {second}")
            cluster.kill(coordinator(cluster))
            cluster.cli(*schedule, "--keep", "1s")
            wait_for_archive(cluster, location)
            wait_until(lambda: [one["id"] for one in backups(cluster, location)] == [second["id"]], "retention")
            verify(cluster, location)
            cluster.cli("backup", "restore", "--from", location, "--game", "rpg", "--as", "copy")
            totals = "SELECT count(*), count(DISTINCT noise), max(noise) FROM events"
            copy, original = (cluster.cli("sql", "--game", game, "-c", totals) for game in ["copy", "rpg"])
            expect_equal(copy, original, "the restored events")


if __name__ == "__main__":
    run_scenarios(incremental, resume, archive, brief_shards, gap, s3)
