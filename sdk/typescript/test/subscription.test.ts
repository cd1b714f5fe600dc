import assert from "node:assert/strict";
import { once } from "node:events";
import { test } from "node:test";

import { readMessages } from "../src/sse.js";
import { failure, mock, ok, open, routesOf } from "./mock.js";

const position = (id: string): string => `event: position\nid: ${id}\ndata: {}\n\n`;
const events = (seq: number): string => `event: events\nid: c${seq}\ndata: {"events":[{"seq":${seq}}]}\n\n`;
const failed = (code: string, retryable: boolean): string =>
  `event: failed\ndata: ${JSON.stringify({ error: { code, message: code, retryable } })}\n\n`;

const changes = (id: string, caughtUp: boolean, ...list: object[]): string =>
  `event: changes\nid: ${id}\ndata: ${JSON.stringify({ changes: list, cursor: id, caught_up: caughtUp })}\n\n`;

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

test("a subscription repeats its filters when it reconnects", async (t) => {
  const { game, requests } = await mock(t, ok(position("c0") + position("c1")), open(position("c1") + events(2)));
  const subscription = await game().subscribe({ playerIds: ["a &+", "b"], eventTypes: ["é"] });
  for await (const { cursor } of subscription) if (cursor === "c2") break;
  const filters = "player_id=a%20%26%2B&player_id=b&type=%C3%A9";
  assert.deepEqual(routesOf(requests), [`GET events/stream?from=now&${filters}`, `GET events/stream?${filters}`]);
  assert.equal(requests[1]?.headers["last-event-id"], "c1");
});

test("a watch delivers every complete message, and stays caught up across connections", async (t) => {
  const origin = { player_id: "ann", expires_ms: null, version: "18446744073709551615", seq: 1 };
  const put = { ...origin, kind: "put", family: "f", qualifier: "q", old_value: null, new_value: { $bytes: "AA==" } };
  const erasure = { ...origin, kind: "erasure" };
  const snapshot = { ...put, kind: "snapshot", old_value: undefined, new_value: null, expires_ms: 5 };
  const { game, requests } = await mock(
    t,
    ok(changes("c0", false) + changes("c1", true, snapshot) + changes("cut", true, put).slice(0, -1)),
    open(changes("c1", false) + changes("c2", false, put, erasure) + failed("out_of_range", false)),
  );
  const watch = await game().watch({ from: "snapshot", playerIds: ["ann"], families: ["f"] });
  assert.equal(watch.cursor, "c0");
  const batches: unknown[] = [];
  await assert.rejects(async () => {
    for await (const batch of watch) batches.push(batch);
  }, { code: "out_of_range" });

  const change = { playerId: "ann", version: origin.version, seq: 1 };
  const ofCell = { ...change, family: "f", qualifier: "q" };
  const first = { ...ofCell, kind: "snapshot", oldValue: undefined, newValue: null, expiresMs: 5 };
  const second = { ...ofCell, kind: "put", oldValue: null, newValue: new Uint8Array(1), expiresMs: undefined };
  assert.deepEqual(batches, [
    { changes: [], cursor: "c0", caughtUp: false },
    { changes: [first], cursor: "c1", caughtUp: true },
    { changes: [], cursor: "c1", caughtUp: true },
    { changes: [second, { ...change, kind: "erasure" }], cursor: "c2", caughtUp: true },
  ]);
  assert.equal(watch.cursor, "c2");
  const filters = "player_id=ann&family=f";
  assert.deepEqual(routesOf(requests), [`GET changes?from=snapshot&${filters}`, `GET changes?${filters}`]);
  assert.deepEqual(
    requests.map(({ headers }) => [headers.accept, headers["last-event-id"]]),
    [["text/event-stream", undefined], ["text/event-stream", "c1"]],
  );
});

test("a watch backs off while each connection fails after its first message", async (t) => {
  const { game, requests } = await mock(t, ok(changes("c0", false) + failed("unavailable", true)));
  // The longest delays, which are 20, 40, 80 and 160 ms.
  t.mock.method(Math, "random", () => 1);
  const start = performance.now();
  for await (const { changes } of await game().watch()) if (changes.length > 0 || requests.length === 5) break;
  assert.ok(performance.now() - start >= 290);
});

test("an invalid filter or start is refused before anything is sent", async (t) => {
  const { game, requests } = await mock(t, open(position("c0")));
  for (const playerIds of [[], "ann", [7], ["\ud800"]] as string[][]) {
    await assert.rejects(game().subscribe({ playerIds }), { code: "invalid_argument" });
    await assert.rejects(game().watch({ playerIds }), { code: "invalid_argument" });
  }
  await assert.rejects(game().watch({ from: "oldest" as never, cursor: "c0" }), { code: "invalid_argument" });
  assert.equal(requests.length, 0);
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
