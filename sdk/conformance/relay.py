"""A TCP relay between one driver and the cluster, which makes the moment of a failure deterministic.

The driver gets one relay port per node. At first all ports lead to the victim, so the SDK uses the victim whichever
address it picks. The relay forwards responses until `should_hold` accepts one, and withholds all later ones. The
driver's work therefore cannot finish before the victim is killed. After `release`, the port that was in use still leads
to the dead victim, and the other ports lead to the survivors.
"""

import contextlib
import socket
import threading
from collections.abc import Callable
from typing import Self


class Relay:
    """`nodes` are the nodes' ports, and `victim` is an index into them."""

    def __init__(self, nodes: list[int], victim: int, should_hold: Callable[[bytes], bool]) -> None:
        self._nodes = nodes
        self._victim = victim
        self._should_hold = should_hold
        self._listeners = [socket.create_server(("127.0.0.1", 0)) for _ in nodes]
        self.ports: list[int] = [listener.getsockname()[1] for listener in self._listeners]
        # The node that each port stands for.
        self._targets = list(nodes)
        self._deciding = threading.Lock()
        self._released = threading.Event()
        self.held: int | None = None
        """The index of the port on which the victim's response was withheld."""
        self.survivor_bytes = 0
        """The number of response bytes from other nodes."""
        self.error: Exception | None = None
        for index in range(len(nodes)):
            threading.Thread(target=self._accept, args=(index,), daemon=True).start()

    def release(self) -> None:
        """Discards the withheld responses and closes their connections. Call this after the kill."""
        if self.held is not None:
            self._targets[self.held], self._targets[self._victim] = self._nodes[self._victim], self._nodes[self.held]
        self._released.set()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._released.set()
        for listener in self._listeners:
            listener.shutdown(socket.SHUT_RDWR)
            listener.close()

    def _accept(self, index: int) -> None:
        with contextlib.suppress(OSError):
            while True:
                client, _ = self._listeners[index].accept()
                threading.Thread(target=self._serve, args=(index, client), daemon=True).start()

    def _serve(self, index: int, client: socket.socket) -> None:
        is_before_kill = not self._released.is_set()
        port = self._nodes[self._victim] if is_before_kill else self._targets[index]
        with client, contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", port)) as server:
            for end in (client, server):
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            threading.Thread(target=self._forward_requests, args=(client, server), daemon=True).start()
            try:
                while chunk := server.recv(1 << 16):
                    if not is_before_kill:
                        self.survivor_bytes += len(chunk)
                    elif self._holds(index, chunk):
                        self._released.wait()
                        break
                    client.sendall(self._translate(chunk))
            finally:
                client.shutdown(socket.SHUT_RDWR)

    def _forward_requests(self, client: socket.socket, server: socket.socket) -> None:
        with contextlib.suppress(OSError):
            while chunk := client.recv(1 << 16):
                server.sendall(chunk)
            server.shutdown(socket.SHUT_WR)

    def _holds(self, index: int, chunk: bytes) -> bool:
        with self._deciding:
            try:
                if self.held is None and self._should_hold(chunk):
                    self.held = index
            except Exception as error:
                self.error = error
            return self.held is not None

    def _translate(self, chunk: bytes) -> bytes:
        # The Rust client learns the nodes' addresses from the cluster, and would bypass the relay. All these ports have
        # five digits, so the messages keep their lengths.
        for target, port in zip(self._targets, self.ports, strict=True):
            chunk = chunk.replace(b"127.0.0.1:%d" % target, b"127.0.0.1:%d" % port)
        return chunk
