// The Node.js caller of breadth.py. calls.py describes the requests and the responses. NODE_PATH must lead to `pg`.

import { readFileSync } from "node:fs";
import { createRequire } from "node:module";
import { createInterface } from "node:readline";

import { connect } from "../../../sdk/typescript/dist/index.node.js";

// The columns, clients, pools and statement names, which last as long as the process.
const cache = new Map();

function cached(key, create) {
  if (!cache.has(key)) cache.set(key, create());
  return cache.get(key);
}

// Returns a function from the arguments to the one that a placeholder names, or else to the template itself.
function bound(template) {
  if (typeof template !== "string" || !/^\$\d$/.test(template)) return () => template;
  const index = Number(template[1]) - 1;
  return (args) => args[index];
}

const asList = (players) => (typeof players === "string" ? [players] : players);
const camelCase = (name) => name.replace(/_(.)/g, (_, letter) => letter.toUpperCase());
const subset = (options, names) =>
  Object.fromEntries(names.filter((name) => name in options).map((name) => [camelCase(name), options[name]]));

function boundStep(step) {
  const { op, family, qualifier } = step;
  const value = bound(step.value);
  if (op === "event") return (write, args) => write.event("jump", { height: value(args) });
  const method = camelCase(op);
  if (step.value === null) return (write) => write[method](family, qualifier);
  const options = subset(step, ["floor", "max_elements", "ttl_ms"]);
  return (write, args) => write[method](family, qualifier, value(args), options);
}

function commitCall(game, call) {
  const writes = call.writes.map(({ player, steps }) => [bound(player), steps.map(boundStep)]);
  return (args) => {
    const tx = game.transaction();
    for (const [players, steps] of writes) {
      for (const player of asList(players(args))) {
        const write = tx.player(player);
        for (const step of steps) step(write, args);
      }
    }
    return tx.commit();
  };
}

async function collect(events, limit) {
  const collected = [];
  for await (const event of events) {
    if (collected.push(event) === limit) break;
  }
  return collected;
}

function sdkCall(game, call) {
  const { family, qualifier, limit } = call;
  const player = bound(call.player);
  const value = bound(call.value);
  const options = subset(call, ["family", "qualifier", "prefix", "limit", "reverse", "per_cell"]);
  const board = game.leaderboard("scores");
  const decide = ([state], tx) => {
    const write = tx.player(state.playerId).put(family, qualifier, state.integer(family, qualifier) + 1);
    if (call.ttl_ms) write.put("buffs", "shield", 1, { ttlMs: call.ttl_ms });
  };
  const jumps = (args) =>
    asList(player(args)).map((playerId) => ({ playerId, eventType: "jump", properties: { height: value(args) } }));

  switch (call.verb) {
    case "get":
      if (call.as_of_ago_ms) return (args) => game.get(player(args), { asOfMs: Date.now() - call.as_of_ago_ms });
      return (args) => game.get(player(args), options);
    case "get_many":
      return (args) => game.getMany(player(args), options);
    case "find":
      return (args) => game.index(call.index).find([value(args)], { families: [family] });
    case "query":
      return (args) => game.index(call.index).query([value(args)], { families: [family] });
    case "top":
      return () => board.top(limit);
    case "rank":
      return (args) => board.rank(player(args));
    case "around":
      return (args) => board.around(player(args), { before: limit, after: limit });
    case "among":
      return (args) => board.among(player(args));
    case "scan":
      return (args) => collect(game.scan({ playerId: player(args), newestFirst: true, pageSize: limit }), limit);
    case "scan_where":
      return (args) => collect(game.scan({ where: [{ property: call.index, op: "eq", value: value(args) }] }));
    case "append":
      return async (args) => (await game.append(jumps(args))).stored;
    case "alias":
      return async (args) => (await game.alias(value(args), player(args))).playerId;
    case "commit":
      return commitCall(game, call);
    case "update":
      return (args) => game.update([player(args)], decide, options);
    default:
      throw new Error(`unknown verb ${call.verb}`);
  }
}

function sqlCall(pool, call) {
  // A statement with a name is prepared once per connection.
  const statements = call.statements.map(({ text, parameters }) => ({
    name: cached(text, () => `statement${cache.size}`),
    text,
    parameters: parameters.map(bound),
  }));
  return async (args) => {
    let result;
    for (const { name, text, parameters } of statements) {
      result = await pool.query({ name, text, values: parameters.map((value) => value(args)), rowMode: "array" });
    }
    return result.fields.length > 0 ? result.rows : result.rowCount;
  };
}

function callOf({ client, addresses, game, clients, call }) {
  if (client === "sdk") return sdkCall(cached(`${addresses}`, () => connect(addresses, { game })), call);
  if (client !== "sql") throw new Error(`unknown client ${client}`);
  // Unlike `import`, `require` searches NODE_PATH.
  const { Pool } = createRequire(import.meta.url)("pg");
  const options = { connectionString: addresses[0], max: clients, idleTimeoutMillis: 0, allowExitOnIdle: true };
  return sqlCall(cached(`${addresses} ${clients}`, () => new Pool(options)), call);
}

// Returns the members of an SDK's object that PostgreSQL also has.
function comparable(result) {
  if (Array.isArray(result)) return result.map(comparable);
  if (result?.entries) return comparable(result.entries);
  if (result?.rank) return [result.rank, result.playerId, result.score];
  if (result?.eventType) return [result.playerId, result.eventType, result.properties];
  if (!result?.cells) return result;
  return { id: result.playerId, cells: result.cells.map(({ qualifier, value }) => ({ qualifier, value })) };
}

async function respond(request) {
  if (request.rate) throw new Error("the Node.js caller has no open loop");
  const call = callOf(request);
  const columns = request.columns.map((path) => cached(path, () => JSON.parse(readFileSync(path, "utf8"))));
  let number = request.first;
  const next = () => {
    const current = number++;
    return call(columns.map((values) => values[current % values.length]));
  };

  if (request.count) {
    const results = [];
    while (results.length < request.count) results.push(comparable(await next()));
    return { results };
  }

  const latenciesMs = [];
  const startMs = performance.now();
  const client = async () => {
    do {
      const beganMs = performance.now();
      await next();
      latenciesMs.push(performance.now() - beganMs);
    } while (performance.now() < startMs + 1e3 * request.seconds);
  };
  // All clients must have ended before the next request, even after a failure.
  const failure = (await Promise.allSettled(Array.from({ length: request.clients }, client))).find((end) => end.reason);
  if (failure) throw failure.reason;
  const perSecond = (1e3 * latenciesMs.length) / (performance.now() - startMs);
  const sorted = Float64Array.from(latenciesMs).sort();
  const at = (share) => sorted[Math.floor((sorted.length - 1) * share)];
  return { calls: sorted.length, per_second: perSecond, p50_ms: at(0.5), p99_ms: at(0.99) };
}

for await (const line of createInterface({ input: process.stdin })) {
  console.log(JSON.stringify(await respond(JSON.parse(line)).catch((error) => ({ error: String(error) }))));
}
