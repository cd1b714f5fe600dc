"""A minimal Redis client that keeps the wire type of every reply, and a real Redis server to compare with."""

import contextlib
import os
import pathlib
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from typing import Any, NamedTuple

WAIT_SECONDS_MAX = 120
CACHE = pathlib.Path(os.environ.get("GALOO_CACHE", pathlib.Path.home() / ".cache/galoo"))
PROGRAMS = pathlib.Path(os.environ.get("GALOO_REDIS_BIN", CACHE / "redis/bin"))


class Reply(NamedTuple):
    """A reply: its RESP type character, and its bytes, its elements, or `None` for a null."""

    kind: str
    value: Any

    def __repr__(self) -> str:
        return f"{self.kind}{repr(self.value).removeprefix('b')}"


class Connection:
    """A connection to `host:port`, or to a Unix socket if the address is a path."""

    def __init__(self, address: str) -> None:
        if address.startswith("/"):
            self.socket = socket.socket(socket.AF_UNIX)
            self.socket.settimeout(WAIT_SECONDS_MAX)
            self.socket.connect(address)
        else:
            self.socket = socket.create_connection(split(address), WAIT_SECONDS_MAX)
            self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.input = self.socket.makefile("rb")

    def close(self) -> None:
        self.input.close()
        self.socket.close()

    def call(self, *words: bytes) -> Reply:
        return self.pipeline([words])[0]

    def pipeline(self, commands: Sequence[Sequence[bytes]]) -> list[Reply]:
        """Sends all commands in one write, and then reads their replies."""
        self.socket.sendall(b"".join(map(encode, commands)))
        return [self.read() for _ in commands]

    def read(self) -> Reply:
        line = self.input.readline()
        if not line.endswith(b"\r\n"):
            raise ConnectionError(f"the server closed the connection after {line!r}")
        kind, text = chr(line[0]), line[1:-2]
        if kind == "_" or (kind in "$*" and text == b"-1"):
            return Reply(kind, None)
        if kind in "$=":
            return Reply(kind, self.input.read(int(text) + 2)[:-2])
        if kind in "*~%":
            return Reply(kind, [self.read() for _ in range(int(text) * (2 if kind == "%" else 1))])
        return Reply(kind, text)


def encode(words: Sequence[bytes]) -> bytes:
    return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(word), word) for word in words)


def split(address: str) -> tuple[str, int]:
    host, port = address.rsplit(":", 1)
    return host, int(port)


def expect_equal(actual: object, expected: object, subject: str = "result") -> None:
    if actual != expected:
        raise AssertionError(f"{subject}: got {actual!r:.2000}, expected {expected!r:.2000}")


def wait_until(condition: Callable[[], object], subject: str) -> None:
    deadline = time.monotonic() + WAIT_SECONDS_MAX
    while not condition():
        assert time.monotonic() < deadline, f"timed out waiting for {subject}"
        time.sleep(0.02)


@contextlib.contextmanager
def real_redis() -> Iterator[str]:
    """Runs an empty Redis server on a private Unix socket, and yields its path. It does not outlive this process."""
    with tempfile.TemporaryDirectory() as scratch:
        path = f"{scratch}/socket"
        command = ["setpriv", "--pdeathsig", "KILL", PROGRAMS / "redis-server", "--port", "0", "--unixsocket", path]
        with subprocess.Popen([*command, "--save", "", "--dir", scratch], stdout=subprocess.DEVNULL) as process:

            def is_listening() -> bool:
                assert process.poll() is None, "redis-server exited"
                with socket.socket(socket.AF_UNIX) as probe:
                    return probe.connect_ex(path) == 0

            try:
                wait_until(is_listening, "redis-server")
                yield path
            finally:
                process.kill()
