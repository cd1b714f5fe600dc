// Runs ioredis and node-redis against the address in the first argument, in RESP2 and RESP3. clients.py starts it.

import assert from "node:assert/strict";
import { Redis } from "ioredis";
import { createClient, WatchError } from "redis";

const url = `redis://${process.argv[2]}`;

async function ioredis(protocol) {
  const key = (name) => `ioredis${protocol}:${name}`;
  const [client, other] = [new Redis(url, { protocol }), new Redis(url, { protocol })];
  const binary = Buffer.from([0, 255, 13, 10]);
  assert.equal(await client.set(key("blob"), binary, "EX", 1000), "OK");
  assert.deepEqual(await other.getBuffer(key("blob")), binary);

  const pipeline = client.pipeline().hset(key("bag"), { gold: 5 }).hgetall(key("bag")).lpush(key("bag"), "x");
  const [added, bag, [wrongType]] = await pipeline.exec();
  assert.deepEqual([added[1], { ...bag[1] }], [1, { gold: "5" }]);
  assert.match(wrongType.message, /^WRONGTYPE/);

  const transaction = client.multi().incr(key("n")).zadd(key("board"), 1.5, "ann", 2, "bob");
  const results = await transaction.zrevrange(key("board"), 0, -1).exec();
  assert.deepEqual(results.map(([, result]) => result), [1, 2, ["bob", "ann"]]);
  await client.watch(key("n"));
  await other.incr(key("n"));
  assert.equal(await client.multi().set(key("n"), 0).exec(), null);

  const keys = (await client.scanStream({ match: key("*"), count: 100 }).toArray()).flat();
  assert.deepEqual(keys.sort(), ["bag", "blob", "board", "n"].map(key));
  await Promise.all([client.quit(), other.quit()]);
}

async function nodeRedis(RESP) {
  const key = (name) => `node${RESP}:${name}`;
  const [client, other] = await Promise.all([0, 1].map(() => createClient({ url, RESP }).connect()));
  // The client pipelines the commands of one tick.
  const counts = await Promise.all(Array.from({ length: 50 }, () => client.incr(key("n"))));
  assert.deepEqual(counts, Array.from({ length: 50 }, (_, i) => i + 1));

  const transaction = client.multi().hSet(key("bag"), { gold: 5 }).sAdd(key("guild"), ["ann"]);
  assert.deepEqual(await transaction.zAdd(key("board"), { score: 1.5, value: "ann" }).exec(), [1, 1, 1]);
  assert.deepEqual({ ...(await other.hGetAll(key("bag"))) }, { gold: "5" });
  assert.deepEqual(await other.sMembers(key("guild")), ["ann"]);
  assert.deepEqual(await other.zRangeWithScores(key("board"), 0, -1), [{ value: "ann", score: 1.5 }]);
  await client.watch(key("n"));
  await other.incr(key("n"));
  await assert.rejects(client.multi().set(key("n"), "0").exec(), WatchError);

  const keys = [];
  for await (const page of client.scanIterator({ MATCH: key("*"), COUNT: 100 })) keys.push(...page);
  assert.deepEqual(keys.sort(), ["bag", "board", "guild", "n"].map(key));
  await Promise.all([client.close(), other.close()]);
}

for (const protocol of [2, 3]) {
  await ioredis(protocol);
  await nodeRedis(protocol);
}
