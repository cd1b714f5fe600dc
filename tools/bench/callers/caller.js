// The Node.js caller of sdks.py, which describes the command line and the output. NODE_PATH must lead to `pg`
// and `ws`.

import { readFileSync } from "node:fs";
import { createRequire } from "node:module";
import { createInterface } from "node:readline";
import { parseArgs } from "node:util";

import { connect } from "../../../sdk/typescript/dist/index.node.js";
import { tlsFetch } from "../../../sdk/typescript/dist/node.js";

const CELL_BYTES = 500;
const SELECT = "select value from cells where player = $1";
const UPSERT = "insert into cells values ($1, $2) on conflict (player) do update set value = excluded.value";

function openSdk(address) {
  const { GALOO_CA_CERT: caFile, GALOO_API_KEY: apiKey } = process.env;
  const fetch = caFile ? tlsFetch({ ca: readFileSync(caFile, "utf8") }) : undefined;
  const game = connect(address, { game: "bench", apiKey, fetch });
  return {
    read: async (player) => (await game.get(player)).get("profile", "data"),
    write(player, value) {
      const tx = game.transaction();
      tx.player(player).put("profile", "data", value);
      return tx.commit();
    },
  };
}

function openPg(connectionString, max) {
  // Unlike `import`, `require` searches NODE_PATH.
  const { Pool } = createRequire(import.meta.url)("pg");
  const pool = new Pool({ connectionString, max, idleTimeoutMillis: 0, allowExitOnIdle: true });
  // A statement with a name is prepared once per connection.
  return {
    read: async (player) => (await pool.query({ name: "read", text: SELECT, values: [player] })).rows[0].value,
    write: (player, value) => pool.query({ name: "write", text: UPSERT, values: [player, value] }),
  };
}

const names = ["system", "addresses", "workload", "payloads", "clients", "players"];
const args = parseArgs({ options: Object.fromEntries(names.map((name) => [name, { type: "string" }])) }).values;
const clients = Number(args.clients);
const players = Number(args.players);
const text = readFileSync(args.payloads, "utf8");
const store = args.system === "postgres" ? openPg(args.addresses, clients) : openSdk(args.addresses);

async function client(endMs, latenciesMs) {
  for (let beganMs; (beganMs = performance.now()) < endMs; ) {
    const player = `p${Math.floor(Math.random() * players)}`;
    if (args.workload === "write") {
      const offset = Math.floor(Math.random() * (text.length - CELL_BYTES));
      await store.write(player, `${player}:${offset}:${text.slice(offset, offset + CELL_BYTES)}`);
    } else {
      const value = await store.read(player);
      if (!value.startsWith(`${player}:`)) throw new Error(`the cell of ${player} is ${value.slice(0, 60)}`);
    }
    const endedMs = performance.now();
    if (endedMs < endMs) latenciesMs.push(endedMs - beganMs);
  }
}

for await (const line of createInterface({ input: process.stdin })) {
  const endMs = performance.now() + 1e3 * Number(line);
  const latenciesMs = [];
  await Promise.all(Array.from({ length: clients }, () => client(endMs, latenciesMs)));
  const sorted = Float64Array.from(latenciesMs).sort();
  const at = (share) => sorted[Math.floor((sorted.length - 1) * share)] ?? 0;
  console.log(JSON.stringify({ calls: sorted.length, p50_ms: at(0.5), p99_ms: at(0.99) }));
}
