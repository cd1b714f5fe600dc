"""Checks TLS between nodes, certificate rotation and the switch to secure mode, on clusters that it starts.

Usage: secure_cluster.py GALOO (membership | rotation | switch)
"""

import argparse
import contextlib
import http.client
import itertools
import json
import os
import shutil
import socket
import ssl
import subprocess
import threading
from pathlib import Path

import grpc

from galoo_nodes import WAIT_SECONDS_MAX, Cluster, expect, expect_equal, wait_until

GAME = "rpg"
RAFT_PREFACE = b"\x01galoo.raft.v1\n"


class TlsCluster(Cluster):
    """Three nodes and a spare one, each with its own security flags."""

    def __init__(self, binary):
        super().__init__(binary, 3)
        self.spare = self.new_node()
        self.certs = self.new_ca("certs")
        self.acknowledged, self.ids = [], itertools.count()

    def cert(self, *words):
        subprocess.run([self.binary, "cert", *words], check=True, stdout=subprocess.DEVNULL)

    def new_ca(self, name):
        self.cert("init", "--certs-dir", self.scratch / name)
        return self.scratch / name

    def configure(self, node, *flags):
        node.flags = list(map(str, flags))

    def form_secure(self):
        for node in self.nodes:
            self.cert("node", "--certs-dir", self.certs, "--out", node.directory / "certs")
            self.configure(node, "--certs-dir", node.directory / "certs")
        os.environ["GALOO_CERTS_DIR"] = str(self.certs)
        self.form()

    def form(self):
        super().form()
        self.cli("game", "create", GAME, "--shards", "2", "--replicas", "3")

    def write(self, node=None):
        player = f"p{next(self.ids)}"
        self.cli("append", "--game", GAME, player, "login", "--event-id", player, node=node)
        self.acknowledged.append(player)

    def check_writes(self):
        """Requires each acknowledged write exactly once, through every node, and equal replicas."""
        for node in self.nodes:
            self.write(node)
        for node in self.nodes:
            command = [self.binary, "scan", "--game", GAME, "--json", "--addr", node.grpc]
            lines = subprocess.check_output(command, text=True, timeout=WAIT_SECONDS_MAX).splitlines()
            expect_equal(sorted(json.loads(line)["player_id"] for line in lines), sorted(self.acknowledged), "events")
        self.check_replicas(GAME)


def wait_for_log(node, text):
    wait_until(lambda: text in node.log(), f"{node.directory.name} to log {text!r}")


def tls_context(trusted, certificate=None):
    """Trusts the CA in the directory `trusted`. `certificate` is the path of a certificate without its suffix."""
    context = ssl.create_default_context(cafile=trusted / "ca.crt")
    context.verify_flags |= ssl.VERIFY_X509_STRICT
    if certificate:
        context.load_cert_chain(f"{certificate}.crt", f"{certificate}.key")
    return context


def raft_greeting(node, context):
    """Returns the response to a Raft handshake that names no cluster, or the TLS error."""
    with socket.create_connection(("127.0.0.1", node.ports["grpc"]), WAIT_SECONDS_MAX) as plain:
        try:
            with context.wrap_socket(plain, server_hostname="galoo-node") if context else plain as stream:
                stream.sendall(RAFT_PREFACE + bytes(4))
                return stream.recv(4096)[4:].decode(errors="replace")
        except OSError as error:
            return f"TLS failed: {error}"


def admission(node, trusted=None, certificate=None):
    """Returns the error of a request to join, in plaintext unless a CA is trusted."""
    if trusted:
        pair = [Path(f"{certificate}.{suffix}").read_bytes() for suffix in ("key", "crt")] if certificate else []
        channel = grpc.secure_channel(node.grpc, grpc.ssl_channel_credentials((trusted / "ca.crt").read_bytes(), *pair))
    else:
        channel = grpc.insecure_channel(node.grpc)
    with channel:
        try:
            channel.unary_unary("/galoo.peer.v1.Peer/Admit")(b"", timeout=WAIT_SECONDS_MAX)
        except grpc.RpcError as error:
            return f"{error.code().name}: {error.details()}"
    raise AssertionError("the node was admitted")


def get(node, path, context=None):
    address = node.address("http")
    connection = (
        http.client.HTTPSConnection(address, context=context) if context else http.client.HTTPConnection(address)
    )
    with contextlib.closing(connection):
        connection.request("GET", path)
        response = connection.getresponse()
        return response.status, response.read().decode()


def expect_in(text, found):
    expect(text in found, f"{text!r} is not in {found!r}")


def membership(cluster):
    cluster.form_secure()
    first, spare, certs, foreign = cluster.nodes[0], cluster.spare, cluster.certs, cluster.new_ca("foreign")
    cluster.check_writes()

    # A client that stalls in its handshake delays no other.
    with socket.create_connection(("127.0.0.1", first.ports["http"])) as stalled:
        stalled.sendall(b"\x16\x03")
        expect_equal(get(first, "/healthz", tls_context(certs))[0], 200, "HTTPS")
    status, body = get(first, "/healthz")
    expect_equal(status, 400, "plaintext HTTP")
    expect_in("use https://", json.loads(body)["error"]["message"])

    for context in (None, tls_context(certs), tls_context(certs, certs / "operator")):
        expect_in("requires a node certificate", raft_greeting(first, context))
    expect_in("TLS failed", raft_greeting(first, tls_context(certs, foreign / "node")))
    wait_for_log(first, "not signed by a CA in ca.crt")
    # Only a node certificate reaches the check of the cluster id.
    expect_in("cluster", raft_greeting(first, tls_context(certs, certs / "node")))

    expect_in("UNAUTHENTICATED: this node runs in secure mode and requires TLS", admission(first))
    expect_in("UNAUTHENTICATED", admission(first, certs))
    expect_in("PERMISSION_DENIED", admission(first, certs, certs / "operator"))

    # This node trusts the cluster, but the cluster does not trust it.
    one_sided = shutil.copytree(foreign, cluster.scratch / "one_sided")
    (one_sided / "ca.crt").write_text((foreign / "ca.crt").read_text() + (certs / "ca.crt").read_text())
    for flags, logged in [
        ([], "requires TLS"),
        (["--certs-dir", foreign], "not signed by a CA in ca.crt"),
        (["--certs-dir", foreign, "--insecure"], "not signed by a CA in ca.crt"),
        (["--certs-dir", one_sided], "cannot identify a --join address"),
    ]:
        cluster.configure(spare, *flags)
        cluster.launch(spare)
        wait_for_log(spare, logged)
        cluster.kill(spare)
        shutil.rmtree(spare.directory)
    expect_equal(len(cluster.cli("node", "list")), 3, "nodes")

    cluster.configure(spare, "--certs-dir", certs)
    cluster.restart(spare)
    cluster.nodes.append(spare)
    spare.id = next(member["id"] for member in cluster.cli("node", "list") if member["grpc"] == spare.grpc)
    shard = cluster.shards(GAME)[0]["shard"]
    cluster.cli("shard", "move", f"s{shard}", "--from", f"n{first.id}", "--to", f"n{spare.id}")
    wait_until(lambda: first.id not in cluster.shards(GAME)[0]["voters"], "the replica to move")
    cluster.check_writes()
    # The first node now needs a peer for this query.
    rows = cluster.cli("sql", "--game", GAME, "-c", "SELECT count(DISTINCT player_id) AS n FROM events", node=first)
    expect_equal(rows, {"n": len(cluster.acknowledged)}, "players")


def rotation(cluster):
    cluster.form_secure()
    old, new = cluster.certs, cluster.new_ca("new")
    both = (old / "ca.crt").read_text() + (new / "ca.crt").read_text()
    for node in cluster.nodes:
        certs = node.directory / "certs"
        (certs / "ca.crt").write_text(both)
        expect_in("cluster", raft_greeting(node, tls_context(old, new / "node")))
    for node in cluster.nodes:
        certs = node.directory / "certs"
        shutil.copy(new / "node.crt", certs)
        # The previous certificate stays in use until its replacement has the right key.
        expect_equal(get(node, "/healthz", tls_context(old))[0], 200, "the old certificate")
        wait_for_log(node, "the key does not match")
        shutil.copy(new / "node.key", certs)
        expect_equal(get(node, "/healthz", tls_context(new))[0], 200, "the new certificate")
    os.environ["GALOO_CERTS_DIR"] = str(new)
    for node in cluster.nodes:
        shutil.copy(new / "ca.crt", node.directory / "certs")
        expect_in("TLS failed", raft_greeting(node, tls_context(new, old / "node")))
    cluster.check_writes()
    # The two other nodes must use their reloaded certificates to reconnect in both directions.
    cluster.kill(cluster.nodes[0])
    cluster.restart(cluster.nodes[0])
    cluster.check_writes()


@contextlib.contextmanager
def writing(cluster):
    """Writes in the background until the block ends."""
    stop, failures = threading.Event(), []

    def write():
        try:
            while not stop.wait(0.02):
                cluster.write()
        except Exception as failure:
            failures.append(failure)

    thread = threading.Thread(target=write, daemon=True)
    thread.start()
    try:
        yield
    finally:
        stop.set()
    thread.join()
    expect_equal(failures, [], "failed writes")


def roll(cluster, *flags):
    with writing(cluster):
        for node in cluster.nodes:
            cluster.stop(node)
            # The two other nodes are a quorum, also while their modes differ.
            for other in cluster.live_nodes():
                cluster.write(other)
            cluster.configure(node, *flags)
            cluster.restart(node)
            cluster.write(node)
    cluster.check_writes()


def switch(cluster):
    cluster.form()
    roll(cluster, "--certs-dir", cluster.certs, "--insecure")
    for node in cluster.nodes:
        wait_for_log(node, "INSECURE: TLS is offered but not required")
        expect_equal([get(node, "/healthz", tls)[0] for tls in (None, tls_context(cluster.certs))], [200, 200], "HTTP")
    os.environ["GALOO_CERTS_DIR"] = str(cluster.certs)
    roll(cluster, "--certs-dir", cluster.certs)
    expect_equal([get(node, "/healthz")[0] for node in cluster.nodes], [400] * 3, "plaintext HTTP")


def main():
    scenarios = {scenario.__name__: scenario for scenario in (membership, rotation, switch)}
    parser = argparse.ArgumentParser()
    parser.add_argument("binary")
    parser.add_argument("scenario", choices=scenarios)
    args = parser.parse_args()
    os.environ.pop("GALOO_CERTS_DIR", None)
    with TlsCluster(args.binary) as cluster:
        scenarios[args.scenario](cluster)


if __name__ == "__main__":
    main()
