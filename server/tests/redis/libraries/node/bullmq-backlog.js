// The BullMQ adapter of ../../backlogs.py, which describes the commands.
//
// Usage: bullmq-backlog.js COMMAND ADDRESS [JOBS BYTES ID_BYTES]

import { randomBytes } from "node:crypto";
import { appendFileSync } from "node:fs";
import { Queue, Worker } from "bullmq";
import { Redis } from "ioredis";

const QUEUE = "mail";
const BATCH_JOBS_MAX = 1000;
const BATCH_BYTES_MAX = 1_000_000;

const [command, address, ...sizes] = process.argv.slice(2);
// The tag puts all keys of the queue into one row.
const options = { prefix: "{jobs}", connection: new Redis(`redis://${address}`, { maxRetriesPerRequest: null }) };

// BullMQ retries after most errors of the server, which would hide them.
function strict(emitter) {
  return emitter.on("error", (error) => {
    console.error(error);
    process.exit(1);
  });
}

async function withQueue(action) {
  const queue = strict(new Queue(QUEUE, { ...options, defaultJobOptions: { removeOnComplete: true } }));
  await action(queue);
  await queue.close();
  await options.connection.quit();
}

async function enqueue(jobs, jobBytes, idBytes) {
  const payload = () => randomBytes(jobBytes).toString("base64").slice(0, jobBytes);
  // BullMQ refuses a custom id that is an integer.
  const padded = (id) => `job-${id}`.padEnd(idBytes, "-");
  const opts = (id) => (idBytes ? { jobId: padded(id), deduplication: { id: padded(id) } } : {});
  const job = (id) => ({ name: "record", data: { id, payload: payload() }, opts: opts(id) });
  const batchJobs = Math.min(BATCH_JOBS_MAX, Math.ceil(BATCH_BYTES_MAX / jobBytes));
  await withQueue(async (queue) => {
    for (let first = 0; first < jobs; first += batchJobs) {
      await queue.addBulk(Array.from({ length: Math.min(batchJobs, jobs - first) }, (_, index) => job(first + index)));
    }
  });
}

async function count() {
  await withQueue(async (queue) => {
    const { waiting, ...others } = await queue.getJobCounts();
    console.log(`${waiting} ${Object.values(others).reduce((a, b) => a + b)}`);
  });
}

function work() {
  const record = async ({ data }) => appendFileSync("finished", `${data.id} ${data.payload.length}\n`);
  strict(new Worker(QUEUE, record, { ...options, concurrency: 16 }));
}

await { enqueue, count, work }[command](...sizes.map(Number));
