"""The event buffer and subscriptions."""

import asyncio
import json
import subprocess
import sys
import threading
from unittest import mock

import galoo
from server import DROP, Case, Stream, appended, error, stored

POSITION = "event: position\nid: c0\ndata: {}\n\n"


def accept(seen):
    return appended(*[None] * len(seen.json["events"]))


def numbers(server):
    return [[event["properties"]["i"] for event in seen.json["events"]] for seen in server.seen]


def frame(i):
    data = json.dumps({"events": [stored(i, text="a\u2028b")]}, ensure_ascii=False)
    return f"event: events\r\nid: c{i}\r\ndata: {data}\r\n\r\n"


class Streams(Case):
    async def add(self, buffer, count, **options):
        for i in range(count):
            await self.do(buffer.add, galoo.Event("a", "t", {"i": i}), **options)

    async def next(self, subscription):
        return await (anext(subscription, None) if self.is_async else asyncio.to_thread(next, subscription, None))

    async def test_closing_the_game_sends_all_batches_in_order(self):
        server = self.serve(DROP, accept)
        game = self.connect(server)
        buffer = game.buffer(batch_size=2, interval=3600)
        await self.add(buffer, 5)
        await self.do(game.close)
        self.assertEqual(numbers(server), [[0, 1], [0, 1], [2, 3], [4]])
        self.assertIn("event_time_ms", server.seen[0].json["events"][0])
        await self.fails(galoo.GalooError, self.add, buffer, 1)

    async def test_the_interval_sends_an_incomplete_batch(self):
        server = self.serve(accept)
        await self.add(self.connect(server).buffer(interval=0.01), 1)
        async with asyncio.timeout(30):
            while not server.seen:
                await asyncio.sleep(0.005)

    async def test_batches_stay_below_the_size_limit(self):
        server = self.serve(accept)
        buffer = self.connect(server).buffer(interval=3600)
        for i in range(5):
            await self.do(buffer.add, galoo.Event("a", "t", {"i": i, "text": "x" * 900_000}))
        await self.do(buffer.flush)
        self.assertEqual(numbers(server), [[0, 1], [2, 3], [4]])

    async def test_a_full_buffer_waits_and_then_refuses(self):
        resume = threading.Event()
        server = self.serve(lambda seen: resume.wait() and accept(seen))
        buffer = self.connect(server).buffer(capacity=2, interval=3600)
        self.addCleanup(resume.set)
        await self.fails(galoo.BufferFull, self.add, buffer, 3, timeout=0.05)
        resume.set()
        await self.add(buffer, 3)
        await self.do(buffer.close)
        self.assertEqual(numbers(server), [[0, 1], [0, 1], [2]])

    async def test_failed_events_reach_the_callback_and_one_flush(self):
        def on_error(event, error):
            failed.append((event.properties["i"], error.code))
            raise RuntimeError("a faulty callback must not stop the sender")

        failed = []
        server = self.serve(appended(None, error(400, "invalid_argument")), error(403, "permission_denied"), accept)
        buffer = self.connect(server).buffer(batch_size=2, interval=3600, on_error=on_error)
        with self.assertLogs("galoo"):
            await self.add(buffer, 5)
            self.assertEqual((await self.fails(galoo.EventsFailed, buffer.flush)).count, 3)
        self.assertEqual(failed, [(1, "invalid_argument"), (2, "permission_denied"), (3, "permission_denied")])
        await self.do(buffer.close)

    async def test_a_subscription_resumes_after_torn_failed_and_silent_streams(self):
        failed = f"event: failed\ndata: {json.dumps(error(503, 'unavailable', True)[1])}\n\n"
        server = self.serve(
            Stream(POSITION),
            Stream(": keep-alive\n\n" + frame(1) + frame(2)[:-2]),
            Stream(frame(2) + failed, hang=True),
            Stream(frame(3), hang=True),
            Stream(frame(4)),
            error(400, "out_of_range"),
        )
        with mock.patch("galoo._stream.SILENCE_SECONDS", 0.5):
            subscription = await self.do(self.connect(self.refusing(), server).subscribe)
            self.assertEqual(subscription.cursor, "c0")
            for i in range(1, 5):
                [event] = (await self.next(subscription)).events
                self.assertEqual((event.seq, event.properties, subscription.cursor), (i, {"text": "a\u2028b"}, f"c{i}"))
            self.assertEqual((await self.fails(galoo.GalooError, self.next, subscription)).code, "out_of_range")
        queries = [seen.path.partition("?")[2] for seen in server.seen]
        self.assertEqual(queries, ["from=now"] + [f"cursor=c{i}" for i in range(5)])

    async def test_a_subscription_gives_up_after_the_timeout(self):
        await self.fails(galoo.Unavailable, self.connect(self.refusing(), timeout=0.1).subscribe)

    async def test_close_ends_a_waiting_reader(self):
        subscription = await self.do(self.connect(self.serve(Stream(POSITION, hang=True))).subscribe)
        waiting = asyncio.create_task(self.next(subscription))
        await asyncio.sleep(0.05)
        await self.do(subscription.close)
        self.assertIsNone(await asyncio.wait_for(waiting, 10))


class AsyncStreams(Streams):
    is_async = True

    async def test_a_cancelled_wait_loses_no_batch(self):
        resume = threading.Event()
        server = self.serve(Stream(POSITION), lambda _: resume.wait() and Stream(frame(1), hang=True))
        subscription = await self.connect(server).subscribe()
        with self.assertRaises(TimeoutError):
            await asyncio.wait_for(anext(subscription), 0.05)
        resume.set()
        self.assertEqual((await anext(subscription)).cursor, "c1")


class Exit(Case):
    def test_an_open_buffer_is_flushed_at_exit(self):
        server = self.serve(accept)
        buffer = f"galoo.connect({server.url!r}, 'g').buffer(interval=3600)"
        program = f"import galoo; {buffer}.add(galoo.Event('a', 't', dict(i=0)))"
        subprocess.run([sys.executable, "-B", "-c", program], check=True, timeout=60)
        self.assertEqual(numbers(server), [[0]])
