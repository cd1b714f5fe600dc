import assert from "node:assert/strict";
import { test, type TestContext } from "node:test";

import type { FailedEvent, GameEvent } from "galoo";

import { drop, eventsOf, failure, hang, mock, type Received, results, stored, until } from "./mock.js";

const intervalMs = 3_600_000;
const event = (i: number, text?: string): GameEvent => ({ playerId: "p", eventType: "e", properties: { i, text } });
const numbers = (request: Received): number[] => eventsOf(request).map(({ properties }) => properties.i);

/** Makes the global scope look like a page. Returns a function that dispatches a window event. */
function fakePage(t: TestContext): (type: string) => void {
  const window = new EventTarget();
  const globals = { document: new EventTarget(), addEventListener: window.addEventListener.bind(window) };
  Object.assign(globalThis, globals);
  t.after(() => Object.keys(globals).map((name) => Reflect.deleteProperty(globalThis, name)));
  return (type) => window.dispatchEvent(new Event(type));
}

test("batches keep their order and content across retries, and close sends the rest", async (t) => {
  const { game, requests } = await mock(t, drop, stored);
  const buffer = game().buffer({ batchEventsMax: 2, intervalMs });
  for (const i of [0, 1, 2, 3, 4]) buffer.add(event(i));
  await until(() => buffer.pending === 1);
  await buffer.close();
  assert.deepEqual(requests.map(numbers), [[0, 1], [0, 1], [2, 3], [4]]);
  assert.equal(requests[0]?.body, requests[1]?.body);
  assert.equal(new Set(requests.map(({ key }) => key)).size, 3);
  assert.ok(requests.flatMap(eventsOf).every(({ event_time_ms: time }) => time !== undefined));
  assert.throws(() => buffer.add(event(5)), { code: "failed_precondition" });
});

test("the interval sends partial batches, and batches respect the byte limit", async (t) => {
  const { game, requests } = await mock(t, stored);
  const buffer = game().buffer({ intervalMs: 5, batchBytesMax: 1_000 });
  for (const i of [0, 1, 2]) buffer.add(event(i, "€".repeat(120)));
  await until(() => buffer.pending === 0);
  buffer.add(event(3));
  await until(() => buffer.pending === 0);
  assert.deepEqual(requests.map(numbers), [[0, 1], [2], [3]]);
});

test("a full buffer refuses events until it has drained", async (t) => {
  const { game } = await mock(t, stored);
  for (const limit of [{ eventsMax: 1 }, { bytesMax: 1 }]) {
    const buffer = game().buffer({ ...limit, intervalMs });
    buffer.add(event(0));
    assert.throws(() => buffer.add(event(1)), { code: "resource_exhausted" });
    await until(() => !buffer.isFull);
    buffer.add(event(1));
    await buffer.close();
  }
});

test("failed events reach the callback and the next flush", async (t) => {
  const { game } = await mock(t, results("ok", "invalid_argument"), stored);
  const failed: FailedEvent[] = [];
  const buffer = game().buffer({ intervalMs, onError: (failures) => failed.push(...failures) });
  for (const i of [0, 1]) buffer.add(event(i));
  const expected = { name: "FlushFailed", code: "invalid_argument", failed: 1 };
  await Promise.all([assert.rejects(buffer.flush(), expected), assert.rejects(buffer.flush(), expected)]);
  assert.deepEqual(
    failed.map((entry) => entry.event.properties?.i),
    [1],
  );
  buffer.add(event(2));
  await buffer.close();
});

test("close waits for one deadline, and reports every event that is not known to be stored", async (t) => {
  const last = failure(503, "unavailable", { retry_after_ms: 600_000 });
  const { game, requests } = await mock(t, results("ok", "unavailable"), last);
  const codes: string[] = [];
  const onError = (failures: readonly FailedEvent[]): number => codes.push(...failures.map(({ error }) => error.code));
  const buffer = game().buffer({ batchEventsMax: 2, onError });
  for (const i of [0, 1, 2, 3]) buffer.add(event(i));
  await assert.rejects(buffer.close(), { failed: 3 });
  assert.deepEqual(codes, ["outcome_unknown", "unavailable", "unavailable"]);
  assert.equal(requests.length, 2);
});

test("pagehide sends all undelivered events with keepalive, and a restored page repeats the keys", async (t) => {
  const dispatch = fakePage(t);
  let release: () => unknown = hang;
  const { game, requests } = await mock(t, (response, request) => (release = () => stored(response, request)), stored);
  const fetches = t.mock.method(globalThis, "fetch");
  const buffer = game().buffer({ batchEventsMax: 2, intervalMs });
  for (const i of [0, 1, 2]) buffer.add(event(i));
  await until(() => requests.length === 1);
  dispatch("pagehide");
  buffer.add(event(3));
  await Promise.resolve();
  assert.deepEqual(
    fetches.mock.calls.map((call) => call.arguments[1]?.keepalive),
    [undefined, true, true, true],
  );
  await until(() => requests.length === 4);
  dispatch("pageshow");
  release();
  await buffer.close();
  const distinct = new Map(requests.map((request) => [request.key, numbers(request)]));
  assert.deepEqual([...distinct.values()].flat().sort(), [0, 1, 2, 3]);
});

test("pagehide reports the events beyond the keepalive budget", async (t) => {
  const dispatch = fakePage(t);
  const { game, requests } = await mock(t, stored);
  const failed: FailedEvent[] = [];
  const buffer = game().buffer({ batchBytesMax: 1 << 20, intervalMs, onError: (events) => failed.push(...events) });
  for (const i of [0, 1, 2]) buffer.add(event(i, "x".repeat(25_000)));
  dispatch("pagehide");
  assert.deepEqual(
    failed.map((entry) => entry.event.properties?.i),
    [2],
  );
  await until(() => requests.length === 1);
  assert.deepEqual(requests.map(numbers), [[0, 1]]);
  await assert.rejects(buffer.close(), { code: "resource_exhausted", failed: 1 });
});
