import assert from "node:assert/strict";
import { once } from "node:events";
import { test } from "node:test";

import { readMessages } from "../src/sse.js";
import { failure, mock, ok, type Reply } from "./mock.js";

const position = (id: string): string => `event: position\nid: ${id}\ndata: {}\n\n`;
const events = (seq: number): string => `event: events\nid: c${seq}\ndata: {"events":[{"seq":${seq}}]}\n\n`;
const failed = (code: string, retryable: boolean): string =>
  `event: failed\ndata: ${JSON.stringify({ error: { code, message: code, retryable } })}\n\n`;

/** Sends `text` and keeps the connection open. */
function open(text: string): Reply {
  return (response) => response.write(text);
}

test("a subscription resumes from the last complete message after each kind of failure", async (t) => {
  const { game, requests } = await mock(
    t,
    ok(position("c0")),
    ok(position("c0") + events(1) + events(2).slice(0, -1)),
    failure(503, "unavailable"),
    open(position("c1") + events(2) + position("split") + failed("unavailable", true)),
    open(`${position("split")}: keep-alive\n\n${events(3)}`),
    open(position("c3") + events(4) + events(5)),
  );
  const subscription = await game().subscribe({ idleTimeoutMs: 500 });
  const seen = [];
  for await (const batch of subscription) {
    seen.push(...batch.events.map(({ seq }) => seq));
    if (batch.cursor === "c4") break;
  }
  assert.deepEqual(seen, [1, 2, 3, 4]);
  assert.equal(subscription.cursor, "c4");
  assert.equal(requests[0]?.url, "/v1/games/g/events/stream?from=now");
  assert.deepEqual(
    requests.map(({ headers }) => headers["last-event-id"]),
    [undefined, "c0", "c1", "c1", "split", "c3"],
  );
});

test("permanent errors and invalid messages end a subscription", async (t) => {
  for (const [text, code] of [
    [failed("out_of_range", false), "out_of_range"],
    ["event: events\nid: c1\ndata: {\n\n", "internal"],
  ] as const) {
    const subscription = await (await mock(t, open(position("c0") + text))).game().subscribe({ cursor: "c0" });
    await assert.rejects(subscription[Symbol.asyncIterator]().next(), { code });
    assert.equal(subscription.cursor, "c0");
  }
  await assert.rejects((await mock(t, failure(404, "not_found"))).game().subscribe(), { code: "not_found" });
});

test("close ends a waiting iteration and the connection", async (t) => {
  let closed: Promise<unknown> | undefined;
  const { game } = await mock(t, (response) => {
    closed = once(response, "close");
    response.write(position("c0"));
  });
  const subscription = await game().subscribe();
  const next = subscription[Symbol.asyncIterator]().next();
  subscription.close();
  assert.equal((await next).done, true);
  await closed;
});

test("messages survive any chunking", async () => {
  const bytes = new TextEncoder().encode(": hi\r\n\r\nevent: a\r\nid:1\r\ndata: é\u2028\r\ndata: 😀\r\n\r\ndata: cut\n");
  const body = new ReadableStream<Uint8Array>({
    start(controller) {
      for (const byte of bytes) controller.enqueue(Uint8Array.of(byte));
      controller.close();
    },
  });
  const messages = [];
  for await (const message of readMessages(new Response(body), new AbortController(), 60_000)) messages.push(message);
  assert.deepEqual(messages, [{ event: "a", id: "1", data: "é\u2028\n😀" }]);
});
