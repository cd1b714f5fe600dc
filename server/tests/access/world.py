"""A secure cluster with one identity per role, and the vocabulary of the access table."""

import base64
import contextlib
import os
import subprocess
from collections.abc import Callable
from dataclasses import dataclass

from galoo_nodes import Cluster, expect
from galoo_nodes import expect_equal as expect_equal
from galoo_nodes import wait_until as wait_until

# The game on which the roles are granted. It also stores the Redis keys.
GAME = "rpg"
OTHER_GAME = "other"
# Each role is also granted on the topics `rpg.*`. This one exists.
TOPIC = "rpg.events"
OTHER_TOPIC = "other.events"

# Who may run an operation. `other` has the backend role on another game and its topics, `roleless` is a user without
# grants, `wrong` has a wrong key, and `none` has no credentials.
NOBODY = frozenset()
OPERATE = frozenset({"operator"})
WRITE = DEFINE = OPERATE | {"backend"}
ANALYZE = WRITE | {"analyst"}
READ = ANALYZE | {"viewer"}
MONITOR = OPERATE | {"monitor"}
APPEND = WRITE | {"ingest"}
DESCRIBE = READ | APPEND
LOGIN = DESCRIBE | {"other", "roleless", "monitor"}
ANYONE = LOGIN | {"wrong", "none"}


class Denied(Exception):
    """The server refused an operation because of the credentials or the grants."""


@dataclass(frozen=True)
class Identity:
    """`kind` is user, key, certificate or none. For a key, `user` is "key" and `secret` is the key."""

    role: str
    kind: str
    user: str = ""
    secret: str = ""

    @property
    def authorization(self):
        """The value of the Authorization header, or None."""
        if self.kind == "user":
            return "Basic " + base64.b64encode(f"{self.user}:{self.secret}".encode()).decode()
        return f"Bearer {self.secret}" if self.kind == "key" else None

    def __str__(self):
        return f"{self.role} ({self.kind})"


@dataclass(frozen=True)
class Operation:
    """`run(identity)` raises Denied, or returns if the server let the operation through. Other exceptions fail."""

    protocol: str
    name: str
    allowed: frozenset
    run: Callable
    kinds: tuple = ("user", "key", "none")


class World(Cluster):
    """A secure cluster that serves every protocol. `ports[protocol]` belongs to the first node."""

    def __init__(self, binary, count):
        super().__init__(binary, count, listeners=("kafka", "redis", "ingest"))
        self.ports = self.nodes[0].ports
        # A destination for webhooks that are defined but never called.
        self.hook = f"http://127.0.0.1:{self.ports['http']}/hooks"
        self.certs = self.scratch / "certs"
        self.ca = str(self.certs / "ca.crt")
        subprocess.run([binary, "cert", "init", "--certs-dir", self.certs], check=True, capture_output=True)
        self.flags += ["--certs-dir", str(self.certs), "--redis-game", GAME, "--webhook-allow", self.hook]
        # `cli` acts as the operator.
        os.environ["GALOO_CERTS_DIR"] = str(self.certs)
        self.identities = []

    def user(self, name, role=None, game=GAME):
        """Creates a user with a role on a game and its topics."""
        password = f"password-of-{name}"
        command = [self.binary, "user", "set", name, "--addr", self.nodes[0].grpc]
        done = subprocess.run(command, input=password + "\n", capture_output=True, text=True)
        expect(done.returncode == 0, f"galoo user set: {done.stderr}")
        if role in MONITOR:
            self.cli("user", "grant", name, role)
        elif role:
            self.cli("user", "grant", name, role, "--game", game)
            self.cli("user", "grant", name, role, "--topics", f"{game}.*")
        return Identity((role or "roleless") if game == GAME else "other", "user", name, password)

    def key(self, role, game=GAME):
        """Creates an API key with a role on a game and its topics. Returns the identity and the key's id."""
        created = self.cli("key", "create", *([] if role in MONITOR else [game]), "--scope", role)
        if role not in MONITOR:
            self.cli("key", "grant", created["id"], role, "--topics", f"{game}.*")
        return Identity(role if game == GAME else "other", "key", "key", created["key"]), created["id"]

    def populate(self):
        for game, topic in [(GAME, TOPIC), (OTHER_GAME, OTHER_TOPIC)]:
            self.cli("game", "create", game, "--shards", "2")
            self.cli("topic", "create", topic)
            self.cli("append", "--game", game, "ann", "login")
        for role in ["ingest", "backend", "analyst", "viewer", "monitor", "operator"]:
            self.identities += [self.user(role, role), self.key(role)[0]]
        self.identities += [self.user("other", "backend", OTHER_GAME), self.key("backend", OTHER_GAME)[0]]
        # Wrong passwords are tested separately, because they are throttled.
        self.identities += [self.user("roleless"), Identity("wrong", "key", "key", "gk_" + "0" * 64)]
        self.identities += [Identity("none", "none"), Identity("operator", "certificate")]

    def identity(self, role, kind="user"):
        return next(identity for identity in self.identities if (identity.role, identity.kind) == (role, kind))

    def logs(self):
        return "".join(node.log() for node in self.nodes)


@contextlib.contextmanager
def running(binary, nodes=3):
    """Runs a populated secure cluster until the block ends."""
    with World(binary, nodes) as world:
        world.form()
        world.populate()
        yield world
