"""The environment of a feature fixture: secure nodes with every listener, and the receiver of their webhooks.

The stored state names a webhook URL, peer addresses and directories. They stay valid, and reach nothing else, wherever
and whenever the fixture is opened:
- Each kind of fixture has a loopback address of its own. The receiver's port is the lock on that whole address, so no
  node starts, and no webhook is allowed, unless this process is the receiver.
- Directories are below `/proc/self/cwd`, which is the deployment's directory in each node.
- Certificates are not part of a fixture. Each site creates new ones. The key of its encrypted objects is.
"""

import base64
import contextlib
import errno
import hmac
import http.server
import json
import ssl
import subprocess
import sys
import threading
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from nodes import Deployment, Node, execute, free_address, json_lines, require, wait_until

# By number of nodes. Recorded fixtures contain these addresses, so they must not change.
HOSTS = {1: "127.71.77.1", 3: "127.71.77.3"}
WEBHOOK_PORT = 9_999
WEBHOOK_KEY = b"the signing key of the fixtures"
WEBHOOK_SECRET = "whsec_" + base64.b64encode(WEBHOOK_KEY).decode()

HERE = "/proc/self/cwd"
REPOSITORY = f"{HERE}/backups"
KEY_FILE = "galoo.keys"


@dataclass
class Inbox:
    """The webhook requests that have arrived."""

    # The bodies by path and `webhook-id`, so a repeated request counts once. An invalid signature replaces the body.
    messages: dict[str, dict[str, Any]] = field(default_factory=dict)
    # The latest value of the custom header `X-Team`, by path.
    teams: dict[str, str | None] = field(default_factory=dict)
    # The paths that respond with 503.
    failing: set[str] = field(default_factory=set)


def start_receiver(host: str, inbox: Inbox) -> http.server.HTTPServer:
    """Starts the webhook receiver, after waiting for any other process that uses the address."""

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            size = int(self.headers["content-length"])
            body, message_id = self.rfile.read(size), self.headers["webhook-id"]
            if len(body) < size:
                return
            signed = f"{message_id}.{self.headers['webhook-timestamp']}.".encode() + body
            signature = "v1," + base64.b64encode(hmac.digest(WEBHOOK_KEY, signed, "sha256")).decode()
            is_signed = self.headers["webhook-signature"] == signature
            message = json.loads(body) if is_signed else {"type": "invalid signature", "data": {}}
            inbox.teams[self.path] = self.headers["x-team"]
            inbox.messages.setdefault(self.path, {})[message_id] = message
            self.send_response(503 if self.path in inbox.failing else 204)
            self.end_headers()

        def log_message(self, format: str, *arguments: Any) -> None:
            pass

    servers = []

    def bind() -> bool:
        try:
            servers.append(http.server.ThreadingHTTPServer((host, WEBHOOK_PORT), Handler))
        except OSError as error:
            if error.errno != errno.EADDRINUSE:
                raise
        return bool(servers)

    wait_until(f"{host}:{WEBHOOK_PORT} is free", bind)
    threading.Thread(target=servers[0].serve_forever, args=[0.05], daemon=True).start()
    return servers[0]


@dataclass
class Site:
    """What the deployments of one recording or replay share. Only one of them runs at a time."""

    binary: Path
    host: str
    ports: Iterator[int]
    certificates: Path
    inbox: Inbox

    @property
    def webhook_origin(self) -> str:
        return f"http://{self.host}:{WEBHOOK_PORT}"

    def new_address(self) -> str:
        return free_address(self.host, self.ports)


@contextlib.contextmanager
def open_site(binary: Path, node_count: int, scratch: Path, first_port: int) -> Iterator[Site]:
    """Takes the address of the fixtures with `node_count` nodes. Nodes get ports from `first_port` on."""
    host, inbox, certificates = HOSTS[node_count], Inbox(), scratch / "certificates"
    created = execute(binary, ["cert", "init", "--certs-dir", str(certificates), "--hosts", host])
    require(created.returncode == 0, f"galoo cert init: {created.stderr}")
    with start_receiver(host, inbox) as receiver:
        try:
            yield Site(binary, host, iter(range(first_port, first_port + 1_000)), certificates, inbox)
        finally:
            receiver.shutdown()


class SecureDeployment(Deployment):
    """Nodes in secure mode with Kafka and Redis listeners. Client commands use the operator certificate.

    The nodes encrypt their backups and cold segments if the directory has a KEY_FILE.
    """

    def __init__(self, site: Site, directory: Path, node_count: int) -> None:
        super().__init__(site.binary, directory, node_count, site.new_address)
        self.site = site
        self.variables["GALOO_CERTS_DIR"] = str(site.certificates)
        if (self.directory / KEY_FILE).exists():
            self.variables["GALOO_ENCRYPTION_KEY_FILE"] = str(self.directory / KEY_FILE)
        self.tls = ssl.create_default_context(cafile=site.certificates / "ca.crt")
        self.kafka = [site.new_address() for _ in self.nodes]
        self.redis = [site.new_address() for _ in self.nodes]

    def __exit__(self, *exception: object) -> None:
        self.kill()
        if exception[0] is not None:
            for log in sorted(self.directory.glob("node?.log")):
                print(f"--- the end of {log.name}:\n{log.read_text()[-3000:]}", file=sys.stderr)

    def _spawn(self, node: Node, command: list[str]) -> subprocess.Popen[bytes]:
        index = self.nodes.index(node)
        listeners = ["--kafka", self.kafka[index], "--redis", self.redis[index]]
        return super()._spawn(node, [*command, *listeners, "--webhook-allow", self.site.webhook_origin])

    def launch(self) -> None:
        """Starts the nodes with the deployment's `galoo.toml`."""
        self.start(self.directory / "galoo.toml")

    def debug(self, node: Node, *arguments: str) -> list[Any]:
        """Runs a subcommand of `galoo debug` on a stopped node. The command must succeed."""
        command = ["debug", *arguments, str(node.data), "--json"]
        result = execute(self.binary, command, variables=self.variables, directory=self.directory)
        require(result.returncode == 0, f"galoo {' '.join(command)}: {result.stdout}{result.stderr}")
        return json_lines(result.stdout)

    def stored_rows(self, shards: list[str], families: list[str]) -> list[Any]:
        """Returns the decoded rows that the stopped last node has in some of RocksDB's column families."""
        selections = [["--shard", shard, "--family", family] for shard in shards for family in families]
        return [row for words in selections for row in self.debug(self.nodes[-1], "rows", *words, "--limit", "1000000")]
