/** A page that closes, and the next visit, on one memory storage. The conformance suite covers real pages. */

import assert from "node:assert/strict";
import { test, type TestContext } from "node:test";

import { eventIdOf, linesOf } from "../src/client/batches.js";
import { Clock } from "../src/client/clock.js";
import { Delivery } from "../src/client/delivery.js";
import { applyChanges, type Change } from "../src/client/manifest.js";
import { settingsOf } from "../src/client/options.js";
import { Queue } from "../src/client/queue.js";
import { MemoryStorage } from "../src/client/storage.js";
import { failure, mock, type Received, results, until } from "./mock.js";

const HOUR_MS = 3_600_000;
const LINE = '{"player_id":"ann","event_type":"last","event_id":"s-1"}\n';
const EVENT = { kind: "event", playerId: "ann", timeMs: 1, line: LINE, bytes: LINE.length } as const;

// Node.js has no `onLine`.
Object.assign(navigator, { onLine: true });

class Disk extends MemoryStorage {
  override close(): void {
    // The segments remain for the next visit.
  }
}

/** Opens a page whose clock is `laterMs` ahead. */
async function visit(t: TestContext, url: string, storage: Disk, laterMs = 0) {
  const codes: string[] = [];
  const settings = settingsOf({ url, game: "g", ingestKey: "key", onError: ({ code }) => codes.push(code) });
  const queue = await Queue.open(settings, storage);
  const delivery = new Delivery(settings, queue, new Clock(() => Date.now() + laterMs, 0, 0, () => undefined));
  t.after(() => delivery.stop(0).then(() => queue.close()));
  return { queue, delivery, codes };
}

function eventIdsOf(requests: Received[]): string[][] {
  return requests.map(({ body }) => linesOf(body).map(eventIdOf));
}

for (const hours of [1, 24, 400 * 24]) {
  test(`the events of a failed closing request are sent by a visit after ${hours} h`, async (t) => {
    const { address, requests } = await mock(t, failure(503, "unavailable"), results("ok"));
    const storage = new Disk();
    const closing = await visit(t, address, storage);
    closing.queue.addEvent(EVENT);
    closing.queue.isLeaving = true;
    await until(() => requests.length === 1);
    await closing.queue.close();

    const next = await visit(t, address, storage, hours * HOUR_MS);
    next.delivery.start();
    await until(() => next.queue.pending === 0);
    assert.deepEqual(eventIdsOf(requests), [["s-1"], ["s-1"]]);
  });
}

test("a closing page sends its events although the previous request has failed", async (t) => {
  const { address, requests } = await mock(t, failure(503, "unavailable"), results("ok"));
  const { queue, delivery, codes } = await visit(t, address, new Disk());
  queue.addEvent(EVENT);
  delivery.start();
  await until(() => codes.includes("unavailable"));

  queue.isLeaving = true;
  await until(() => requests.length === 2);
  assert.deepEqual([eventIdsOf(requests), queue.pending], [[["s-1"], ["s-1"]], 1]);
});

test("the events that release 0.4.0 noted as handed off are sent, and its notes are deleted", async (t) => {
  const { address, requests } = await mock(t, results("ok"));
  const storage = new Disk();
  const handoff = { atMs: Date.now() - 48 * HOUR_MS, eventIds: ["s-1"] };
  await storage.update((manifest, chunks) => {
    // That release has its notes in the manifest, and among the changes that a closing page has spilled.
    const changes = [{ kind: "handoff", handoff } as unknown as Change, EVENT];
    applyChanges(manifest, chunks, { writer: "old", first: 0, changes });
    Object.assign(manifest, { handoffs: [handoff] });
  });

  const { queue, delivery } = await visit(t, address, storage);
  const hasNotes = "handoffs" in queue.manifest;
  delivery.start();
  await until(() => queue.pending === 0);
  assert.deepEqual([eventIdsOf(requests), hasNotes], [[["s-1"]], false]);
});
