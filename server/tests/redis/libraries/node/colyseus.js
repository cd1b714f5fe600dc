// Colyseus with RedisPresence and RedisDriver. Two server processes and an observer each use another node.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { createInterface } from "node:readline";
import { RedisDriver } from "@colyseus/redis-driver";
import { RedisPresence } from "@colyseus/redis-presence";
import { Client } from "@colyseus/sdk";
import { prefix, range, urls, waitUntil } from "./scenario.js";

async function start(url) {
  const stdio = ["ignore", "pipe", "inherit"];
  const child = spawn(process.execPath, ["colyseus-server.js", new URL(url).host, prefix], { stdio });
  for await (const line of createInterface(child.stdout)) {
    if (line.startsWith("{")) return { child, ...JSON.parse(line) };
    console.log(line);
  }
  assert.fail("a server exited");
}

async function join(server) {
  const room = await new Client(server.url).joinOrCreate(prefix);
  const received = [];
  room.onMessage("*", (type, message) => received.push(`${type}: ${message}`));
  return { room, received };
}

const servers = [await start(urls[0]), await start(urls[1])];
const [presence, driver] = [new RedisPresence(urls[2]), new RedisDriver(urls[2])];
const rooms = () => driver.query({ name: prefix });
const online = async () => (await presence.smembers(`${prefix}:online`)).sort();

// The players of a duel ask different servers, so one of them reserves its seat in the other process.
const players = [];
for (const duel of range(4)) {
  const pair = [await join(servers[0]), await join(servers[1])];
  assert.equal(pair[0].room.roomId, pair[1].room.roomId);
  pair[0].room.send("chat", duel);
  await waitUntil(() => pair[1].received.length > 0, "the opponent's message");
  players.push(...pair);
  // A new room goes to the process with the fewest, and a process reports its count at most once a second.
  const counted = async () => Object.values(await presence.hgetall("roomcount")).map((value) => parseInt(value));
  await waitUntil(async () => (await counted()).reduce((a, b) => a + b) > duel, "the count of rooms");
}
const hosts = (await rooms()).map((room) => room.processId).sort();
assert.deepEqual(hosts, servers.flatMap((server) => [server.processId, server.processId]).sort());
assert.deepEqual(await online(), players.map((player) => player.room.sessionId).sort());
assert.deepEqual(await presence.channels(`${prefix}:*`), [`${prefix}:news`]);

players[0].room.send("announce", "double XP");
await waitUntil(() => players.every((player) => player.received.length > 1), "the news in every room");
for (const [index, player] of players.entries()) {
  assert.deepEqual(player.received, [`chat: ${Math.floor(index / 2)}`, "news: double XP"]);
}

await Promise.all(players.map((player) => player.room.leave()));
await waitUntil(async () => (await rooms()).length + (await online()).length === 0, "the rooms to close");
for (const { child } of servers) {
  child.kill();
  assert.deepEqual(await once(child, "exit"), [0, null]);
}
process.exit(0);
