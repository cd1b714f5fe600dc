"""A scripted HTTP server, and a test base class that runs each test with the blocking and the asyncio client."""

import asyncio
import gzip
import inspect
import json
import socket
import threading
import unittest
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import galoo

# Closes the connection after the request has been read.
DROP = object()
COMMITTED = {"version": "7", "results": [{"player_id": "a", "values": [1]}], "duplicate": False}


def error(status, code, retryable=False, **fields):
    return status, {"error": {"code": code, "message": "scripted", "retryable": retryable, **fields}}


def appended(*results):
    results = [{"status": "error"} | result[1] if result else {"status": "ok"} for result in results]
    return {"stored": sum(result["status"] == "ok" for result in results), "duplicate": False, "results": results}


def stored(i, **properties):
    fields = {"player_id": "a", "event_type": "t", "event_time_ms": i, "ingest_time_ms": i, "shard": 1, "seq": i}
    return fields | {"properties": properties}


@dataclass
class Seen:
    method: str
    path: str
    headers: object
    body: bytes

    @property
    def json(self):
        return json.loads(self.body)

    @property
    def key(self):
        return self.headers["Idempotency-Key"]


@dataclass
class Stream:
    """A response of server-sent events. If `hang`, the connection then stays open and silent."""

    text: str
    hang: bool = False


@dataclass
class Gzipped:
    """A compressed response."""

    body: bytes


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        sent = self.rfile.read(int(self.headers["Content-Length"] or 0))
        sent = gzip.decompress(sent) if self.headers["Content-Encoding"] == "gzip" else sent
        seen = Seen(self.command, self.path, self.headers, sent)
        self.server.seen.append(seen)
        script = self.server.script
        reply = script.pop(0) if len(script) > 1 else script[0]
        reply = reply(seen) if callable(reply) else reply
        if reply is DROP:
            return
        status, body = reply if isinstance(reply, tuple) else (200, reply)
        self.send_response(status)
        if status in (200, 409) and (route := self.server.route(seen)):
            self.send_header("Galoo-Route", route)
        if self.server.numbered_keys is not None:
            self.send_header("Galoo-Numbered-Keys", self.server.numbered_keys)
        if isinstance(body, Gzipped):
            self.send_header("Content-Encoding", "gzip")
        self.end_headers()
        if isinstance(body, Gzipped):
            self.wfile.write(body.body)
            return
        text = body.text if isinstance(body, Stream) else body if isinstance(body, str) else json.dumps(body)
        self.wfile.write(text.encode())
        if isinstance(body, Stream) and body.hang:
            self.server.ended.wait()

    do_GET = do_PUT = do_DELETE = do_POST

    def log_message(self, *_):
        pass


class Case(unittest.IsolatedAsyncioTestCase):
    """Tests await `self.do(call)`, which works for both clients. Subclasses that set `is_async` use asyncio."""

    is_async = False

    async def asyncSetUp(self):
        # Blocking calls would otherwise be reported as slow callbacks.
        asyncio.get_running_loop().set_debug(False)

    def serve(self, *script, route=lambda _: None, numbered_keys: str | None = None):
        """Starts a server that gives these replies in order, and then repeats the last one.

        `route` returns the `Galoo-Route` header for a request. `numbered_keys` is the `Galoo-Numbered-Keys` header.
        """
        server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        server.script, server.seen, server.ended = list(script), [], threading.Event()
        server.route = route
        server.numbered_keys = numbered_keys
        server.url = f"http://127.0.0.1:{server.server_port}"
        server.handle_error = lambda *_: None
        threading.Thread(target=server.serve_forever, args=(0.005,), daemon=True).start()
        for cleanup in (server.server_close, server.shutdown, server.ended.set):
            self.addCleanup(cleanup)
        return server

    def refusing(self):
        """Returns the URL of a port that is bound but does not listen."""
        reserved = self.enterContext(socket.socket())
        reserved.bind(("127.0.0.1", 0))
        return f"http://127.0.0.1:{reserved.getsockname()[1]}"

    def connect(self, *servers, **options):
        connect = galoo.connect_async if self.is_async else galoo.connect
        game = connect([getattr(server, "url", server) for server in servers], "g", **options)
        self.addAsyncCleanup(self.do, game.close)
        return game

    async def do(self, function, *arguments, **options):
        result = function(*arguments, **options)
        return await result if inspect.isawaitable(result) else result

    async def fails(self, kind, function, *arguments, **options):
        with self.assertRaises(galoo.GalooError) as caught:
            await self.do(function, *arguments, **options)
        self.assertIs(type(caught.exception), kind, caught.exception)
        return caught.exception
