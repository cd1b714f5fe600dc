// BullMQ. Producers use the first node, workers the other two, and event listeners the last.

import assert from "node:assert/strict";
import { FlowProducer, Queue, QueueEvents, Worker } from "bullmq";
import { Redis } from "ioredis";
import { WAIT_MS_MAX, prefix, range, urls, waitUntil } from "./scenario.js";

const connections = urls.map((url) => new Redis(url, { maxRetriesPerRequest: null }));
const on = (node) => ({ connection: connections[node] });

// BullMQ retries after most errors of the server, which would hide them.
function strict(emitter) {
  return emitter.on("error", (error) => {
    console.error(error);
    process.exit(1);
  });
}

/** Runs a test on a new queue, and then obliterates the queue. */
async function withQueue(test) {
  const name = `${prefix}-${test.name}`;
  const [queue, events] = [
    strict(new Queue(name, on(0))),
    strict(new QueueEvents(name, { ...on(2), lastEventId: "0" })),
  ];
  const workers = [];
  const work = (node, processor, options) =>
    workers.push(strict(new Worker(name, processor, { ...on(node), ...options })));
  await test({ queue, events, work, result: (job) => job.waitUntilFinished(events, WAIT_MS_MAX) });

  await Promise.all([events, ...workers].map((client) => client.close()));
  await queue.obliterate();
  assert.deepEqual(await connections[1].keys(`bull:${name}:*`), []);
  await queue.close();
}

async function eachJobOnce({ queue, work }) {
  const processed = [];
  for (const node of [1, 2]) work(node, async (job) => void processed.push(job.data), { concurrency: 4 });
  await queue.addBulk(range(100).map((data) => ({ name: "reward", data })));
  await waitUntil(async () => (await queue.getCompletedCount()) === 100, "all jobs");
  processed.sort((a, b) => a - b);
  assert.deepEqual(processed, range(100));
  assert.equal((await queue.clean(0, 30, "completed")).length, 30);
}

async function delays({ queue, work, result }) {
  work(1, async () => Date.now());
  const late = await queue.add("season", {}, { delay: 1_000_000 });
  const soon = await queue.add("harvest", {}, { delay: 700 });
  assert.ok((await result(soon)) >= soon.timestamp + 700, "a delayed job ran early");
  assert.equal(await late.getState(), "delayed");
  await late.promote();
  await result(late);
}

async function retries({ queue, work, result }) {
  work(1, async (job) => {
    if (job.attemptsMade < 2) throw new Error("the store is unavailable");
    return job.attemptsMade;
  });
  const backoff = { type: "exponential", delay: 50 };
  assert.equal(await result(await queue.add("receipt", {}, { attempts: 3, backoff })), 2);
  const failed = await queue.add("receipt", {}, { attempts: 2, backoff });
  await assert.rejects(result(failed), /the store is unavailable/);
  assert.deepEqual(await queue.getJobCounts("completed", "failed"), { completed: 1, failed: 1 });
}

async function priorities({ queue, work }) {
  for (const [name, priority] of Object.entries({ e: 2_000_000, c: 5, a: 1, d: 5, b: 2 })) {
    await queue.add(name, {}, { priority });
  }
  const order = [];
  work(1, async (job) => void order.push(job.name));
  await waitUntil(() => order.length === 5, "all jobs");
  assert.deepEqual(order, ["a", "b", "c", "d", "e"]);
}

async function jobEvents({ queue, events, work }) {
  const seen = [];
  for (const type of ["added", "waiting", "duplicated", "active", "progress", "completed"]) {
    events.on(type, (event) => seen.push([type, event.jobId, event.data ?? event.returnvalue]));
  }
  for (const _ of range(2)) await queue.add("replay", {}, { jobId: "match" });
  work(1, async (job) => {
    await job.updateProgress({ percent: 50 });
    await job.log("rendered");
    return { winner: "ann" };
  });
  await waitUntil(() => seen.at(-1)?.[0] === "completed", "the last event");
  assert.deepEqual(seen, [
    ...["added", "waiting", "duplicated", "active"].map((type) => [type, "match", undefined]),
    ["progress", "match", { percent: 50 }],
    ["completed", "match", { winner: "ann" }],
  ]);
  assert.deepEqual((await queue.getJobLogs("match")).logs, ["rendered"]);
}

async function flows({ queue, work, result }) {
  const sum = async (job) => Object.values(await job.getChildrenValues()).reduce((a, b) => a + b, job.data.points);
  const round = (points, ...children) => ({ name: "round", queueName: queue.name, data: { points }, children });
  const producer = strict(new FlowProducer(on(0)));
  const { job } = await producer.add(round(1, round(2, round(4), round(8)), round(16, round(32), round(64))));
  assert.equal(await job.getState(), "waiting-children");
  for (const node of [1, 2]) work(node, sum);
  assert.equal(await result(job), 127);
  await producer.close();
}

// One script of `obliterate` deletes up to 1,000 jobs.
async function backlog({ queue }) {
  await queue.addBulk(range(1200).map((data) => ({ name: "mail", data })));
  assert.equal(await queue.getWaitingCount(), 1200);
}

for (const test of [eachJobOnce, delays, retries, priorities, jobEvents, flows, backlog]) await withQueue(test);

// One script pauses the queue, and one deletes all its jobs. Only keys with a tag can be so many.
const tagged = strict(new Queue(`${prefix}-drained`, { ...on(0), prefix: "{jobs}" }));
for (const _ of range(10)) await tagged.addBulk(range(1000).map((data) => ({ name: "mail", data })));
await tagged.pause();
await tagged.resume();
assert.equal(await tagged.getWaitingCount(), 10_000);
await tagged.drain();
assert.equal(await tagged.getWaitingCount(), 0);
await tagged.obliterate();
assert.deepEqual(await connections[1].keys(`{jobs}:${prefix}-drained:*`), []);
await tagged.close();

await Promise.all(connections.map((connection) => connection.quit()));
