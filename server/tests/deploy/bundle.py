"""Collects debug bundles from a secure cluster that was given secrets and player data, with and without a quorum.

Usage: bundle.py GALOO
"""

import base64
import json
import tarfile
from dataclasses import replace

from compose import NODES, Compose
from machines import Network, isolate, wait_for

REPORTS = ["config.txt", "log.txt", "metrics.txt", "readiness.txt", "status.txt", "topology.txt"]
# Every planted value contains this word.
PLANTED = "planted"
WEBHOOK_SECRET = base64.b64encode(b"a-webhook-secret-of-32-bytes-abc").decode()
# Nothing listens on this port of the private network.
WEBHOOK = "http://127.0.0.1:9/hooks/planted-path"
VARIABLES = {
    "AWS_ACCESS_KEY_ID": "planted-key-id",
    "AWS_SECRET_ACCESS_KEY": "planted-secret-key",
    "AWS_SESSION_TOKEN": "planted-session",
    "AWS_ENDPOINT": "http://127.0.0.1:9",
    "GALOO_WEBHOOK_ALLOW": WEBHOOK,
    "GALOO_LOG": "info,galoo=debug",
}


def collect(cluster: Compose, name: str) -> tuple[dict, dict[str, str]]:
    """Returns the manifest and all files of a new bundle."""
    path = cluster.network.scratch / f"{name}.tar.gz"
    summary = json.loads(cluster.galoo("debug", "bundle", "--out", str(path), "--json"))
    assert path.stat().st_mode & 0o077 == 0
    with tarfile.open(path) as archive:
        files = {file.name.removeprefix("galoo-bundle/"): archive.extractfile(file).read().decode() for file in archive}
    manifest = json.loads(files["manifest.json"])
    assert (manifest["nodes"], manifest["not_collected"]) == (summary["nodes"], summary["not_collected"])
    return manifest, files


def plant(network: Network, cluster: Compose) -> list[str]:
    """Makes the nodes handle secrets and player data, also in failing requests. Returns the secrets."""
    cluster.galoo("game", "create", "rpg", "--shards", "2")
    cluster.galoo("user", "set", "admin", stdin="planted-password")
    cluster.galoo("user", "grant", "admin", "operator")
    key = json.loads(cluster.galoo("key", "create", "rpg", "--scope", "ingest", "--json"))

    def sql(statement: str, user: str = "admin", password: str = "planted-password") -> int:
        program = cluster.cli("sql", "--game", "rpg", "--user", user, "-c", statement)
        return network.run(replace(program, environment=program.environment | {"GALOO_PASSWORD": password})).returncode

    # The audit log shows this name, so the full log has a planted value.
    assert sql("CREATE USER planted_name PASSWORD 'planted-in-sql'") == 0
    sink = f"CREATE SINK hook TO WEBHOOK '{WEBHOOK}?token=planted-token' WITH (secret = 'whsec_{WEBHOOK_SECRET}')"
    assert sql(sink) == 0
    cluster.galoo("append", "--game", "rpg", "planted-player", "login", "--properties", '{"mail": "planted-mail"}')
    cluster.galoo("put", "--game", "rpg", "planted-player", "bag:note", "planted-value")
    assert sql("SELECT player_id::int FROM events") != 0
    assert sql("SELECT 1", user="planted-user", password="planted-wrong") != 0
    wait_for("a failed delivery", lambda: '"error":"' in cluster.galoo("sink", "list", "--game", "rpg", "--json"))
    private_keys = [network.volume("certs") / "node.key", cluster.certificates / "operator.key"]
    return [
        PLANTED,
        WEBHOOK_SECRET,
        key["key"],
        "SCRAM-SHA",
        *(key.read_text().split("\n")[1] for key in private_keys),
    ]


def test(network: Network) -> None:
    cluster = Compose(network, lambda name: VARIABLES)
    network.output(cluster.program("certs"))
    network.start("galoo-1", cluster.program("galoo-1"))
    wait_for("the first node", lambda: "galoo waiting" in (network.scratch / "galoo-1.log").read_text())
    manifest, files = collect(cluster, "uninitialized")
    assert files["unidentified/readiness.txt"].startswith("uninitialized"), files
    assert "unidentified/status.txt" in [missing["item"] for missing in manifest["not_collected"]], manifest
    network.stop("galoo-1")

    cluster.up()
    secrets = plant(network, cluster)
    manifest, files = collect(cluster, "healthy")
    assert manifest["not_collected"] == [], manifest
    assert files.keys() == {"manifest.json"} | {f"n{node}/{report}" for node in [1, 2, 3] for report in REPORTS}
    for report, expected in zip(
        REPORTS, ["127.0.0.1:9/***", " INFO ", "# HELP", "ready", "rpg", NODES[2]], strict=True
    ):
        assert expected in files[f"n2/{report}"], files[f"n2/{report}"]
    # The test can only find a leak if the full log has something to leak.
    assert any(PLANTED in (network.scratch / f"{name}.log").read_text() for name in NODES)
    for name, text in files.items():
        leaks = [line for line in text.splitlines() if any(secret in line for secret in secrets)]
        assert not leaks, f"{name}: {leaks}"

    before = (network.scratch / "healthy.tar.gz").read_bytes()
    assert network.run(cluster.cli("debug", "bundle", "--out", str(network.scratch / "healthy.tar.gz"))).returncode == 3
    assert (network.scratch / "healthy.tar.gz").read_bytes() == before
    denied = cluster.cli("debug", "bundle", "--out", str(network.scratch / "denied.tar.gz"), "--user", "ann")
    denied = replace(denied, environment=denied.environment | {"GALOO_PASSWORD": "planted-in-sql"})
    assert network.run(denied).returncode == 3 and not (network.scratch / "denied.tar.gz").exists()

    network.stop("galoo-1", "galoo-2", kill=True)
    wait_for("the loss of the quorum", lambda: not cluster.is_healthy("galoo-3"))
    manifest, files = collect(cluster, "no-quorum")
    assert [missing["item"] for missing in manifest["not_collected"]] == ["n1", "n2"], manifest
    assert files["n3/readiness.txt"].startswith("no_quorum") and "reachable: false" in files["n3/status.txt"], files


if __name__ == "__main__":
    isolate(test)
