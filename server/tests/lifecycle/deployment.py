"""A secure three-node cluster with a cold store and an encryption key, and the clients that the features use."""

import http.client
import time

from http_operations import tls
from world import Identity

from galoo_nodes import NO_BALANCER, WAIT_SECONDS_MAX, Cluster
from galoo_nodes.sdk import galoo

GAME = "rpg"
# It has the Redis keys, and the corrections, which rebuild all rollups of their game and could hide their faults.
SECOND_GAME = "arena"
GAMES = [GAME, SECOND_GAME]
PLAYERS = ["ann", "bob", "cid", "dee", "eve", "fay", "gus", "hal"]
FORGOTTEN = "eve"


class TransientError(Exception):
    """The server has asked for a retry, or has reported an unknown outcome."""


def repeat(attempt, errors):
    """Returns the result of the first attempt that raises none of `errors`."""
    deadline = time.monotonic() + WAIT_SECONDS_MAX
    while True:
        try:
            return attempt()
        except errors:
            if time.monotonic() > deadline:
                raise
        time.sleep(0.2)


def retry(attempt):
    """Repeats an idempotent operation after a lost connection or an unknown outcome, but not after a wrong result."""
    return repeat(attempt, (OSError, http.client.HTTPException, TransientError, galoo.OutcomeUnknown))


def eventually(check):
    """Repeats a check of background work until it passes."""
    repeat(check, AssertionError)


class Deployment(Cluster):
    """Every client starts at the first live node. `players` are those who have not been forgotten."""

    def __init__(self, binary, key_file, copies, receiver):
        super().__init__(binary, 3, listeners=("kafka", "redis"), is_secure=True)
        self.ca, self.receiver, self.players = str(self.ca_file), receiver, list(PLAYERS)
        self.cold, self.copies = self.scratch / "cold", copies
        self.config.write_text(f"""{NO_BALANCER}
            [query]
            copy_folder = '{self.copies}'
            [cold]
            location = '{self.cold}'
            after_ms = 0
        """)
        self.flags += ["--encryption-key-file", str(key_file), "--redis-game", SECOND_GAME]
        self.flags += ["--webhook-allow", f"http://127.0.0.1:{receiver.server_port}/allowed"]

    @property
    def ports(self):
        """The ports to which the clients of `tests/access` connect."""
        return self.live_nodes()[0].ports

    def connect(self, game=GAME, **credentials):
        """Returns an SDK client, which fails over by itself."""
        return galoo.connect(self.urls, game, tls=tls(self.ca), timeout=WAIT_SECONDS_MAX, **credentials)

    def log_in(self, key):
        """Opens `game` and `second_game` with an operator's key."""
        self.operator = Identity("operator", "key", "key", key)
        self.game, self.second_game = (self._resources.enter_context(self.connect(g, api_key=key)) for g in GAMES)
