"""The connection pool against servers and proxies that keep connections alive, and the framing of responses."""

import asyncio
import contextlib
import gzip
import json
import os
import queue
import signal
import socket
import socketserver
import ssl
import subprocess
import tempfile
import threading
import time
import unittest
import warnings
import zlib
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from http.client import parse_headers
from pathlib import Path
from typing import Any
from unittest import mock

import galoo
from galoo import _security
from galoo._http import Request, ResponseReader, TransportError, parse_address
from server import Case

WAIT_SECONDS = 30
OK = b"HTTP/1.1 200 OK\r\n"
CHUNKED = b"Transfer-Encoding: chunked\r\n\r\n"
POSITION = b"event: position\nid: c0\ndata: {}\n\n"
WRITE = "INSERT INTO t VALUES (1)"


def sized(body: bytes, headers: bytes = b"") -> bytes:
    return OK + headers + b"Content-Length: %d\r\n\r\n" % len(body) + body


def chunk(data: bytes) -> bytes:
    return b"%x\r\n%s\r\n" % (len(data), data)


def chunked(body: bytes, headers: bytes = b"", trailers: bytes = b"") -> bytes:
    return OK + headers + CHUNKED + chunk(body[:5]) + chunk(body[5:]) + b"0\r\n" + trailers + b"\r\n"


def document(name: str) -> bytes:
    """Returns a body that is valid for a read of the player `name`, and for a SQL statement."""
    return json.dumps({"players": [{"player_id": name, "cells": []}], "columns": [], "rows": []}).encode()


def echo(peer: socket.socket, name: str) -> None:
    peer.sendall(sized(document(name)))


Respond = Callable[[socket.socket, str], object]


class Server(socketserver.ThreadingTCPServer):
    """Calls `respond` with the socket and the player of each request, and leaves the connection open."""

    daemon_threads = True
    request_queue_size = 256

    def __init__(self, respond: Respond, tls: ssl.SSLContext | None) -> None:
        super().__init__(("127.0.0.1", 0), socketserver.BaseRequestHandler)
        self.respond = respond
        self.tls = tls
        self.url = f"{'https' if tls else 'http'}://127.0.0.1:{self.server_address[1]}"
        self.peers: list[socket.socket] = []
        self.names: list[str] = []
        self.ended: queue.Queue[socket.socket] = queue.Queue()

    def finish_request(self, request: Any, client_address: object) -> None:
        with contextlib.suppress(OSError):
            request.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            peer = self.tls.wrap_socket(request, server_side=True) if self.tls else request
            self.peers.append(peer)
            with contextlib.suppress(OSError), peer, peer.makefile("rb") as requests:
                while requests.readline():
                    body = requests.read(int(parse_headers(requests)["Content-Length"] or 0))
                    [name] = json.loads(body or "{}").get("player_ids", [""])
                    self.names.append(name)
                    self.respond(peer, name)
            self.ended.put(peer)


def hang_up(peer: socket.socket) -> None:
    socket.socket.shutdown(peer, socket.SHUT_RDWR)


class Connections(Case):
    server_tls: ssl.SSLContext | None = None

    def listen(self, respond: Respond = echo) -> Server:
        server = Server(respond, self.server_tls)
        threading.Thread(target=server.serve_forever, args=(0.005,), daemon=True).start()
        self.addCleanup(server.server_close)
        self.addCleanup(server.shutdown)
        return server

    def holding(self) -> tuple[Server, threading.Event]:
        """Returns a server that responds for players whose names start with `slow` only after the event is set."""
        resume = threading.Event()
        self.addCleanup(resume.set)
        return self.listen(lambda peer, name: (name.startswith("slow") and resume.wait(), echo(peer, name))), resume

    def start(self, function: Callable[..., Any], *arguments: object) -> asyncio.Future[Any]:
        if self.is_async:
            return asyncio.ensure_future(function(*arguments))
        executor = ThreadPoolExecutor(1)
        self.addCleanup(executor.shutdown, wait=False)
        return asyncio.wrap_future(executor.submit(function, *arguments))

    async def until(self, condition: Callable[[], object]) -> None:
        async with asyncio.timeout(WAIT_SECONDS):
            while not condition():
                await asyncio.sleep(0.002)

    async def reads(self, game: Any, *names: str) -> None:
        for name in names:
            self.assertEqual((await self.do(game.get, name)).player_id, name)

    async def test_a_connection_is_reused_until_it_expires_or_the_client_closes(self) -> None:
        server = self.listen()
        game = self.connect(server)
        await self.reads(game, "a", "b")
        with mock.patch("galoo._pool.IDLE_SECONDS_MAX", 0):
            await self.reads(game, "c")
        self.assertEqual(len(server.peers), 1)
        await self.reads(game, "d")
        await self.do(game.close)
        await self.until(lambda: server.ended.qsize() == 2)

    async def test_an_idle_connection_that_the_server_closed_costs_no_attempt(self) -> None:
        server = self.listen()
        game = self.connect(server)
        await self.reads(game, "a")
        for lets_loop_run in (False, True):
            hang_up(server.peers[-1])
            server.ended.get(timeout=WAIT_SECONDS)
            if lets_loop_run:
                await asyncio.sleep(0.01)
            # This statement is not repeated, so the closed connection would make its outcome unknown.
            await self.do(game.sql, WRITE)

    async def test_a_response_without_a_request_reaches_no_caller(self) -> None:
        for surplus in (sized(document("wrong")), b"HTTP/1.1 2", b"junk"):
            server = self.listen(lambda peer, name, surplus=surplus: peer.sendall(sized(document(name)) + surplus))
            await self.reads(self.connect(server), "a", "b")
            self.assertEqual((server.names, len(server.peers)), (["a", "b"], 2))

        server = self.listen()
        game = self.connect(server)
        await self.reads(game, "a")
        echo(server.peers[0], "wrong")
        await self.reads(game, "b")

    async def test_a_response_after_a_timeout_reaches_no_caller(self) -> None:
        server, resume = self.holding()
        game = self.connect(server, timeout=0.5)
        await self.fails(galoo.Unavailable, game.get, "slow")
        resume.set()
        await self.reads(game, "a", "b")

    async def test_a_call_has_its_own_deadline_on_a_reused_connection(self) -> None:
        for earlier_timeout in (0.3, 600):
            server, resume = self.holding()
            game = self.connect(server, timeout=earlier_timeout, attempt_timeout=600)
            await self.reads(game, "a")
            game._endpoint.timeout = 0.6
            began = time.monotonic()
            await self.fails(galoo.Unavailable, game.get, "slow")
            self.assertTrue(0.55 < time.monotonic() - began < 10)
            self.assertEqual(server.names, ["a", "slow"])
            resume.set()

    async def test_a_response_after_a_cancellation_reaches_no_caller(self) -> None:
        server, resume = self.holding()
        self.enterContext(mock.patch("galoo._pool.CONNECTIONS_MAX", 1))
        game = self.connect(server)
        if self.is_async:
            # The first call has sent its request, and the second waits for the connection.
            calls = [self.start(game.get, name) for name in ("slow", "queued")]
            await self.until(lambda: server.names)
            for call in calls:
                call.cancel()
            await asyncio.wait(calls)
        else:
            self.addCleanup(signal.signal, signal.SIGUSR1, signal.signal(signal.SIGUSR1, signal.default_int_handler))
            respond, caller = server.respond, threading.get_ident()
            server.respond = lambda *request: (signal.pthread_kill(caller, signal.SIGUSR1), respond(*request))
            self.assertRaises(KeyboardInterrupt, game.get, "slow")
            server.respond = respond
        resume.set()
        await self.reads(game, "a", "b")
        self.assertEqual(server.names, ["slow", "a", "b"])

    async def test_a_trickling_response_does_not_extend_the_attempt(self) -> None:
        def trickle(peer: socket.socket, _: str) -> None:
            peer.sendall(OK + CHUNKED)
            while True:
                peer.sendall(chunk(b" "))
                time.sleep(0.01)

        await self.fails(galoo.OutcomeUnknown, self.connect(self.listen(trickle), attempt_timeout=0.5).sql, WRITE)

    async def test_concurrent_callers_get_their_own_responses_within_the_limit(self) -> None:
        self.enterContext(mock.patch("galoo._pool.CONNECTIONS_MAX", 4))
        server = self.listen()
        game = self.connect(server)
        names = [f"p{i}" for i in range(400)]
        if self.is_async:
            players = await asyncio.gather(*map(game.get, names))
        else:
            with ThreadPoolExecutor(16) as threads:
                players = list(threads.map(game.get, names))
        self.assertEqual([player.player_id for player in players], names)
        self.assertLessEqual(len(server.peers), 4)

    async def test_a_full_pool_sends_nothing_until_a_subscription_ends(self) -> None:
        self.enterContext(mock.patch("galoo._pool.CONNECTIONS_MAX", 1))
        server = self.listen(lambda peer, _: peer.sendall(OK + CHUNKED + chunk(POSITION)))
        game = self.connect(server, timeout=0.5)
        subscription = await self.do(game.subscribe)
        server.respond = echo
        await self.fails(galoo.Unavailable, game.sql, WRITE)
        await self.do(subscription.close)
        await self.reads(game, "a")
        self.assertEqual(server.names, ["", "a"])

    async def test_an_idle_connection_yields_to_another_address(self) -> None:
        self.enterContext(mock.patch("galoo._pool.CONNECTIONS_MAX", 1))
        self.enterContext(mock.patch("galoo._pool.IDLE_SECONDS_MAX", 3600))
        busy = self.listen(lambda peer, _: peer.sendall(b"HTTP/1.1 503 Busy\r\nContent-Length: 0\r\n\r\n"))
        await self.reads(self.connect(busy, self.listen()), "a")
        await self.until(busy.ended.qsize)

    async def test_closing_the_client_ends_a_waiting_subscription(self) -> None:
        game = self.connect(self.listen(lambda peer, _: peer.sendall(OK + CHUNKED + chunk(POSITION))))
        waiting = self.start(anext if self.is_async else next, await self.do(game.subscribe), None)
        await asyncio.sleep(0.05)
        await self.do(game.close)
        self.assertIsNone(await asyncio.wait_for(waiting, WAIT_SECONDS))

    async def test_an_unread_subscription_applies_backpressure(self) -> None:
        def flood(peer: socket.socket, _: str) -> None:
            peer.sendall(OK + CHUNKED + chunk(POSITION))
            peer.settimeout(0.3)
            with contextlib.suppress(TimeoutError):
                for _ in range(2048):
                    peer.sendall(chunk(b":" + b"x" * 65_536 + b"\n"))
                is_blocked.put(False)
            is_blocked.put(True)

        is_blocked: queue.Queue[bool] = queue.Queue()
        subscription = await self.do(self.connect(self.listen(flood)).subscribe)
        await self.until(is_blocked.qsize)
        self.assertTrue(is_blocked.get())
        await self.do(subscription.close)

    async def test_a_proxy_may_chunk_compress_and_close(self) -> None:
        name = "".join(map(str, range(2000)))
        body = document(name) + b" " * 300_000
        for response, connections in (
            (chunked(body), 1),
            (chunked(gzip.compress(body), b"Content-Encoding: gzip\r\n"), 1),
            (sized(body, b"Connection: close\r\n"), 2),
        ):
            server = self.listen(lambda peer, _, response=response: peer.sendall(response))
            await self.reads(self.connect(server), name, name)
            self.assertEqual((len(server.names), len(server.peers)), (2, connections))

    async def test_a_truncated_response_leaves_the_outcome_unknown(self) -> None:
        for response in (sized(document("a") + b" ")[:-1], chunked(document("a"))[:-5], OK):
            server = self.listen(lambda peer, _, response=response: (peer.sendall(response), hang_up(peer)))
            await self.fails(galoo.OutcomeUnknown, self.connect(server).sql, WRITE)

    async def test_a_child_process_uses_its_own_connections(self) -> None:
        def child() -> None:
            async def use() -> None:
                await self.reads(game, "child")
                await self.do(game.close)

            try:
                signal.alarm(WAIT_SECONDS)
                asyncio.run(use())
                os._exit(0)
            finally:
                os._exit(1)

        self.enterContext(mock.patch("galoo._pool.IDLE_SECONDS_MAX", 3600))
        server = self.listen(lambda peer, name: echo(peer, name) if name else peer.sendall(OK + b"\r\n" + POSITION))
        game = self.connect(server, server)
        subscription = await self.do(game.subscribe)
        await self.reads(game, "a")
        # Another thread may be routing a call at the time of a fork. Python warns about such forks.
        with game._endpoint._router._lock, warnings.catch_warnings(action="ignore", category=DeprecationWarning):
            if (pid := os.fork()) == 0:
                child()
        self.assertEqual(os.waitpid(pid, 0)[1], 0)
        await self.reads(game, "b")
        server.peers[0].sendall(b'event: events\nid: c1\ndata: {"events":[]}\n\n')
        waiting = self.start(anext if self.is_async else next, subscription, None)
        await self.until(lambda: subscription.cursor == "c1")
        self.assertEqual((server.names, len(server.peers)), (["", "a", "child", "b"], 3))
        await self.do(subscription.close)
        await waiting


class AsyncConnections(Connections):
    is_async = True

    async def test_a_cancellation_at_any_step_frees_the_connection(self) -> None:
        self.enterContext(mock.patch("galoo._pool.CONNECTIONS_MAX", 1))
        game = self.connect(self.listen())
        for steps in range(20):
            calls = [self.start(game.get, "cancelled") for _ in range(2)]
            for call in calls:
                for _ in range(steps):
                    await asyncio.sleep(0)
                call.cancel()
            await self.reads(game, f"p{steps}")

    async def test_closing_the_client_fails_sent_and_queued_calls(self) -> None:
        self.enterContext(mock.patch("galoo._pool.CONNECTIONS_MAX", 1))
        server, _ = self.holding()
        game = self.connect(server)
        calls = [self.start(game.get, "slow") for _ in range(3)]
        await self.until(lambda: server.names)
        await game.close()
        errors = await asyncio.gather(*calls, return_exceptions=True)
        self.assertEqual([error.code for error in errors], ["failed_precondition"] * 3)

    async def test_another_event_loop_gets_its_own_connection(self) -> None:
        async def use() -> None:
            await self.reads(game, "b")
            await game.close()

        server = self.listen()
        game = self.connect(server)
        await self.reads(game, "a")
        await asyncio.to_thread(asyncio.run, use())
        await self.until(lambda: server.ended.qsize() == 2)


class TlsConnections(Connections):
    """Repeats the tests over TLS, with a server that requires a client certificate."""

    @classmethod
    def setUpClass(cls) -> None:
        directory = Path(cls.enterClassContext(tempfile.TemporaryDirectory()))
        cls.certificate, key = str(directory / "node.crt"), str(directory / "node.key")
        options = "-x509 -noenc -newkey ec -pkeyopt ec_paramgen_curve:P-256 -subj /CN=node"
        names = ["-addext", "subjectAltName=IP:127.0.0.1"]
        command = ["openssl", "req", *options.split(), *names, "-keyout", key, "-out", cls.certificate]
        subprocess.run(command, check=True, capture_output=True)
        cls.server_tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=cls.certificate)
        cls.server_tls.verify_mode = ssl.CERT_REQUIRED
        cls.client_tls = ssl.create_default_context(cafile=cls.certificate)
        for context in (cls.server_tls, cls.client_tls):
            context.load_cert_chain(cls.certificate, key)

    def connect(self, *servers: object, **options: Any) -> Any:
        return super().connect(*servers, **{"tls": self.client_tls} | options)

    async def test_a_wrong_certificate_fails_at_once(self) -> None:
        server = self.listen()
        for game in (self.connect(server, tls=None), self.connect(server.url.replace("127.0.0.1", "localhost"))):
            self.assertIn("check ca_file", (await self.fails(galoo.Unavailable, game.sql, WRITE)).message)
        self.assertEqual(server.names, [])

    async def test_each_source_of_trust(self) -> None:
        self.server_tls.verify_mode = ssl.CERT_NONE
        self.addCleanup(setattr, self.server_tls, "verify_mode", ssl.CERT_REQUIRED)
        server = self.listen()
        await self.reads(self.connect(server, tls=None, ca_file=self.certificate), "a")
        await self.reads(self.connect(server, tls=self.certificate), "a")

        _security._default_tls.cache_clear()
        self.addCleanup(_security._default_tls.cache_clear)
        with mock.patch.dict(os.environ, SSL_CERT_FILE=self.certificate):
            await self.reads(self.connect(server, tls=None), "a")


class AsyncTlsConnections(TlsConnections, AsyncConnections):
    pass


def splits(response: bytes) -> Iterator[list[bytes]]:
    yield [bytes([byte]) for byte in response]
    for position in range(1, len(response)):
        yield [response[:position], response[position:]]


class Messages(unittest.TestCase):
    def read(self, *pieces: bytes) -> ResponseReader:
        reader = ResponseReader()
        for piece in pieces:
            reader.feed(piece)
        return reader

    def test_a_response_may_be_split_at_any_byte(self) -> None:
        body = document("a")
        route = b"gAloo-Route: r\r\n"
        for response in (
            sized(body, route + b"Empty:\r\n"),
            chunked(body, route, trailers=b"Galoo-Route: trailer\r\n"),
            chunked(gzip.compress(body), route + b"Content-Encoding: GZIP\r\n"),
            sized(zlib.compress(body), route + b"Content-Encoding: deflate\r\n"),
            b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 103 Early Hints\r\nLink: x\r\n\r\n" + sized(body, route),
        ):
            for pieces in splits(response):
                reader = self.read(*pieces)
                result = reader.response()
                self.assertEqual((result.status, result.body, result.route, reader.keeps_alive), (200, body, "r", True))

    def test_a_body_without_a_length_ends_with_the_connection(self) -> None:
        reader = self.read(OK + b"\r\nab", b"c", b"")
        self.assertEqual((reader.response().body, reader.keeps_alive), (b"abc", False))

    def test_invalid_and_oversized_responses_fail(self) -> None:
        compressed = b"Content-Encoding: gzip\r\n"
        for pieces in (
            [b"SSH-2.0\r\n"],
            [b"HTTP/1.1 101 Switching\r\nConnection: upgrade\r\nUpgrade: x\r\n\r\n"],
            [sized(b"ab", b"Content-Length: 1\r\n")],
            [sized(b"not gzip", compressed)],
            [sized(b"x" * 1001)],
            [sized(gzip.compress(b"x" * 1001), compressed)],
            [OK + b"Long: ", *[b"x" * 65_536] * 2],
            [OK + CHUNKED + b"0\r\n", *[b"Trailer: x\r\n" * 6000] * 2],
        ):
            with mock.patch("galoo._http.BODY_BYTES_MAX", 1000):
                self.assertRaises(TransportError, self.read, *pieces)

    def test_an_interrupt_in_a_callback_reaches_the_caller(self) -> None:
        with mock.patch.object(ResponseReader, "on_header", side_effect=KeyboardInterrupt):
            self.assertRaises(KeyboardInterrupt, self.read, sized(b""))

    def test_a_value_cannot_add_a_line_to_a_request(self) -> None:
        address = parse_address("http://a")
        for text in ("s3cret\r\nOther: x", "s3cret\n", "s3cret\0", "s3cret\u0085"):
            for path, value in (("/", text), (f"/{text}", "v")):
                with self.assertRaises(galoo.GalooError) as caught:
                    Request("GET", address, path, {"Name": value}, b"", 1).encode()
                self.assertNotIn("s3cret", str(caught.exception))

    def test_addresses(self) -> None:
        for url, expected in (
            ("HTTP://Node:80/", ("http", "node", 80, "node", "")),
            ("https://[::1]:7480/a b/é%2F/", ("https", "::1", 7480, "[::1]:7480", "/a%20b/%C3%A9%2F")),
            ("https://faß.example/a/../b", ("https", "xn--fa-hia.example", 443, "xn--fa-hia.example", "/b")),
        ):
            self.assertEqual(parse_address(url), expected)
        for url in ("ftp://a", "http://", "http://a:b", "http://a\r\nb", "http://a?b", "http://1.1.1.256", "http://[a"):
            self.assertRaises(galoo.GalooError, parse_address, url)
