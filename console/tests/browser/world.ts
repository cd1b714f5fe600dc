// The cluster that the tests share, with the synthetic game "rpg".
import { once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { killNodes, startCluster } from "./nodes";

export const HOSTILE = `=<img src=x onerror=alert(1)>'"\\/../?#&%é`;

const DAY_MS = 86_400_000;
const todayMs = Math.floor(Date.now() / DAY_MS) * DAY_MS;

export const daysAgo = (days: number) => new Date(todayMs - days * DAY_MS).toISOString().slice(0, 10);

function* history() {
  for (let player = 0; player < 60; player++) {
    for (let age = 10 - (player % 7); age > 0; age -= 1 + (player % 3)) {
      let time = todayMs - (age - 1) * DAY_MS - (player + 1) * 20_000;
      const event = (event_type: string, properties = {}) => ({
        player_id: player ? `p${player}` : HOSTILE,
        event_type,
        event_time_ms: time++,
        properties,
      });
      const level = 1 + (age % 3);
      yield event("login");
      if (player % 5 === 4) continue;
      yield event("level_start", { level, x: 0, y: 0 });
      yield player % 4
        ? event("level_complete", { level, score: player * age })
        : event("level_fail", { level, x: 9, y: player % 8 ? 0 : 9 });
      if (player % 6 === 0) yield event("purchase", { item: player ? "sword" : HOSTILE, price: 199 + player * age });
    }
  }
}

process.on("exit", killNodes);
for (const signal of ["SIGINT", "SIGTERM"]) process.on(signal, () => process.exit(1));

const receiver = createServer((_request, response) => response.end()).listen(0, "127.0.0.1");
await once(receiver, "listening");
receiver.unref();

export const webhook = `http://127.0.0.1:${(receiver.address() as AddressInfo).port}/hook`;
export const nodes = await startCluster(webhook);
export const [node] = nodes;

await node.cli("game create rpg --shards 2");
await node.append("rpg", [...history()]);
await node.sql(
  "rpg",
  `CREATE GAME METRICS WITH (price = 'price', item = 'item', level = 'level', score = 'score',
    funnel = 'login, level_start, purchase')`,
);
await node.cli("leaderboard create rpg arena --cell scores:arena");
await node.cli("put --game rpg p1 scores:arena 5");
await node.cli("put --game rpg", HOSTILE, "scores:arena", "9007199254740993");
