/** Call streams and numbered keys, against a server that has both the stream and plain HTTP. */

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { subscribe, unsubscribe } from "node:diagnostics_channel";
import type { IncomingHttpHeaders } from "node:http";
import { test, type TestContext } from "node:test";
import { setImmediate as nextTurn } from "node:timers/promises";
import { promisify } from "node:util";

import { type CommitOptions, connect, type Game, OutcomeUnknown, Rejected } from "galoo";
import { type WebSocket, WebSocketServer } from "ws";

import { CallFrame, MESSAGE_BYTES_MAX } from "../src/calls/frames.js";
import { IDLE_MS_MAX, QUEUED_CALLS_MAX, SILENCE_MS_MAX, WRITTEN_CALLS_MAX } from "../src/calls/stream.js";
import { FAILED_PAUSE_MS, REFUSED_PAUSE_MS } from "../src/calls/streams.js";
import { connect as connectInBrowser } from "../src/index.js";
import { hang, type Mock, mock, mockTls, ok, routesOf, until } from "./mock.js";

interface Call {
  socket: WebSocket;
  id: number;
  line: string;
  headers: Record<string, string | undefined>;
  body: string;
}

interface Node extends Mock {
  handshakes: IncomingHttpHeaders[];
  sockets: WebSocket[];
  messages: Call[][];
  calls: Call[];
  onCall: (call: Call) => void;
}

/** Returns a body that is a valid response to each point call. */
function resultOf(body: string): object {
  const { player_ids: ids = [], events = [] } = JSON.parse(body) as { player_ids?: string[]; events?: unknown[] };
  const players = ids.map((id) => ({ player_id: id, cells: [] }));
  return { players, version: "7", results: events.map(() => ({})), entries: [], columns: [], rows: [] };
}

function frameOf({ id, body }: Call, status = 200, result = resultOf(body), head = ""): Buffer {
  const text = Buffer.from(JSON.stringify(result));
  const prefix = Buffer.alloc(12);
  prefix.writeUInt32BE(id);
  prefix.writeUInt16BE(status, 4);
  prefix.writeUInt16BE(head.length, 6);
  prefix.writeUInt32BE(text.length, 8);
  return Buffer.concat([prefix, Buffer.from(head), text]);
}

const answer = (call: Call): void => call.socket.send(frameOf(call));
const refuse = (status: number, code: string) => (call: Call): void =>
  call.socket.send(frameOf(call, status, { error: { code, message: code } }));

function callsOf(socket: WebSocket, message: Buffer): Call[] {
  const calls = [];
  for (let at = 0; at < message.length; ) {
    const bodyAt = at + 10 + message.readUInt16BE(at + 4);
    const end = bodyAt + message.readUInt32BE(at + 6);
    const [line = "", ...lines] = message.toString("utf8", at + 10, bodyAt).split("\n");
    const headers = Object.fromEntries(lines.map((text) => text.split(": ") as [string, string]));
    calls.push({ socket, id: message.readUInt32BE(at), line, headers, body: message.toString("utf8", bodyAt, end) });
    at = end;
  }
  return calls;
}

async function listen(t: TestContext, serve = mock): Promise<Node> {
  const http = await serve(t, (response, request) => ok(resultOf(request.body))(response, request));
  const node: Node = { ...http, handshakes: [], sockets: [], messages: [], calls: [], onCall: answer };
  const server = http.server.removeAllListeners("upgrade");
  new WebSocketServer({ server, maxPayload: MESSAGE_BYTES_MAX }).on("connection", (socket, { url, headers }) => {
    node.handshakes.push({ ...headers, url });
    node.sockets.push(socket);
    socket.on("message", (message) => {
      const calls = callsOf(socket, message as Buffer);
      node.messages.push(calls);
      node.calls.push(...calls);
      for (const call of calls) node.onCall(call);
    });
  });
  t.after(() => node.sockets.forEach((socket) => socket.terminate()));
  return node;
}

/** Reads until a call has used a stream, and forgets those reads. */
async function warm(node: Node, game: Game = node.game()): Promise<Game> {
  node.onCall = answer;
  node.calls.length = 0;
  const deadline = Date.now() + 20_000;
  for (const before = node.messages.length; node.messages.length === before; await game.get("warm")) {
    assert.ok(Date.now() < deadline, "no call used a stream");
  }
  node.calls.length = node.messages.length = node.requests.length = 0;
  return game;
}

/** Returns a function that advances the monotonic clock. */
function clock(t: TestContext): (ms: number) => void {
  const now = performance.now.bind(performance);
  let offsetMs = 0;
  t.mock.method(performance, "now", () => now() + offsetMs);
  return (ms) => (offsetMs += ms);
}

function write(game: Game, options: CommitOptions = {}, value = "v"): Promise<unknown> {
  const tx = game.transaction();
  tx.player("a").put("f", "q", value);
  return tx.commit(options);
}

const keysOf = ({ calls }: Node): string[] => calls.map(({ headers }) => headers["idempotency-key"] ?? "");
const slotOf = (key = ""): string | undefined => /^galoo-slot:([\da-f]{32}):[1-9]\d*$/.exec(key)?.[1];
const isClosed = (socket: WebSocket | undefined): boolean => socket?.readyState === 3;

test("a call has these bytes", () => {
  const frame = new CallFrame(258, "POST /a", '"é"');
  const message = Buffer.alloc(frame.bytes);
  assert.equal(frame.write(message, 0), 21);
  assert.equal(message.toString("hex"), "00000102" + "0007" + "00000004" + "504f5354202f61" + "22c3a922");
});

for (const [scheme, serve] of [["http", mock], ["https", mockTls]] as const) {
  test(`${scheme}: point calls use one stream, and other requests plain HTTP`, async (t) => {
    const node = await listen(t, serve);
    const game = await warm(node, node.game({ apiKey: "k" }));
    assert.equal((await game.get("玩家")).playerId, "玩家");
    await write(game, { key: "mine" });
    await game.append({ playerId: "a", eventType: "e" });
    await game.leaderboard("a b").top();
    await game.index("i").query();
    await game.sql("select 1");
    await write(game, {}, "é".repeat(8 << 10));
    await game.getMany(new Array<string>(101).fill("a"));

    const paths = ["read", "transactions", "events", "leaderboards/a%20b/query", "indexes/i/query"];
    assert.deepEqual(node.calls.map(({ line }) => line), paths.map((path) => `POST /${path}`));
    assert.deepEqual(routesOf(node.requests), ["POST sql", "POST transactions", "POST read"]);
    const headers = { authorization: "Bearer k", "idempotency-key": "mine", "galoo-omit": "state, put-values" };
    assert.deepEqual(node.calls[1]?.headers, headers);
    assert.match(keysOf(node)[2] ?? "", /^[\da-f]{32}$/);
    const handshakes = node.handshakes.map((h) => [h.url, h.authorization, h["sec-websocket-protocol"], h.origin]);
    assert.deepEqual(handshakes, [["/v1/games/g/calls", "Bearer k", "galoo.calls.1", undefined]]);
  });
}

test("clients share a stream only if they have the same credentials", async (t) => {
  const node = await listen(t);
  for (const apiKey of ["a", "b", "a"]) await warm(node, node.game({ apiKey }));
  assert.deepEqual(node.handshakes.map(({ authorization }) => authorization), ["Bearer a", "Bearer b"]);
});

test("ready calls share a message, and replies come in any order", async (t) => {
  const node = await listen(t);
  const game = await warm(node);
  node.onCall = hang;
  const ids = Array.from({ length: 64 }, (_, index) => `p${index}`);
  const reads = Promise.all(ids.map((id) => game.get(id)));
  await until(() => node.calls.length === 64);
  node.sockets[0]?.send(Buffer.concat(node.calls.map((call) => frameOf(call)).reverse()));
  assert.deepEqual((await reads).map(({ playerId }) => playerId), ids);
  assert.equal(node.messages.length, 1);
});

test("a burst stays within the node's limits, and overflows to plain HTTP", async (t) => {
  const node = await listen(t);
  const game = await warm(node);
  await Promise.all(Array.from({ length: 40 }, () => write(game, {}, "x".repeat(16_000))));
  assert.deepEqual([node.messages.length, node.sockets.length], [3, 1]);

  await Promise.all(Array.from({ length: QUEUED_CALLS_MAX + 1 }, () => game.get("a")));
  assert.equal(Math.max(...node.messages.map((calls) => calls.length)), WRITTEN_CALLS_MAX);
  assert.equal(node.requests.length, 1);
});

test("a reply's head routes later calls and delays a retry", async (t) => {
  const nodes = [await listen(t), await listen(t)];
  for (const [index, node] of nodes.entries()) {
    await warm(node);
    const head = `galoo-route: node=${index}; leader=1; tokens=${"0".repeat(16)}-${"f".repeat(16)}`;
    node.onCall = (call) => call.socket.send(frameOf(call, 200, undefined, head));
  }
  const game = connect(nodes.map(({ address }) => address), { game: "g" });
  for (let i = 0; i < 4; i++) await write(game);
  assert.deepEqual(nodes.map(({ calls }) => calls.length), [1, 3]);

  for (const node of nodes) node.onCall = (call) => call.socket.send(frameOf(call, 429, {}, "a: b\nretry-after: 600"));
  await assert.rejects(game.get("a"), { code: "resource_exhausted", retryAfterMs: 600_000 });
});

test("after a refused handshake, calls use plain HTTP and random keys, and the next handshake waits", async (t) => {
  const advance = clock(t);
  const { server, game, requests } = await mock(t, ok(resultOf("{}")));
  let refusals = 0;
  server.on("upgrade", (_, socket) => socket.resume().on("close", () => refusals++));
  const client = game();
  await write(client);
  await until(() => refusals === 1);
  await write(client);
  advance(FAILED_PAUSE_MS);
  for (let i = 0; i < 10; i++) await write(client);
  assert.equal(refusals, 1);
  advance(REFUSED_PAUSE_MS);
  await write(client);
  await until(() => refusals === 2);
  for (const { key } of requests) assert.match(String(key), /^[\da-f]{32}$/);
});

test("after a broken stream, a write is repeated with its key, and its slot is retired", async (t) => {
  const node = await listen(t);
  const breaks: Node["onCall"][] = [
    ({ socket }) => socket.terminate(),
    ({ socket }) => socket.close(),
    ({ socket }) => socket.send("text"),
    (call) => call.socket.send(frameOf(call).subarray(0, 5)),
    (call) => call.socket.send(frameOf(call).subarray(0, 20)),
    (call) => answer({ ...call, id: call.id + 1 }),
  ];
  const game = node.game();
  const slots = new Set();
  for (const onCall of breaks) {
    await warm(node, game);
    node.onCall = onCall;
    await write(game);
    assert.deepEqual(node.requests.map(({ key }) => key), keysOf(node));
    slots.add(slotOf(keysOf(node)[0]));
  }
  assert.equal(slots.size, breaks.length);
});

test("only a call that was written has an unknown outcome", async (t) => {
  const node = await listen(t);
  const game = await warm(node);
  node.onCall = hang;
  const controller = new AbortController();
  const cancelled = write(game, { signal: controller.signal });
  controller.abort();
  await assert.rejects(cancelled, { name: "GalooError", code: "cancelled" });

  const writes = Array.from({ length: WRITTEN_CALLS_MAX + 1 }, () => write(game, { deadlineMs: 30_000 }));
  const outcomes = Promise.all(writes.map((done) => done.catch((error: unknown) => (error as Error).name)));
  await until(() => node.calls.length === WRITTEN_CALLS_MAX);
  node.server.removeAllListeners("upgrade").removeAllListeners("request");
  node.server.on("request", (_, response) => response.writeHead(403).end());
  node.sockets[0]?.terminate();
  const unknown = new Array<string>(WRITTEN_CALLS_MAX).fill("OutcomeUnknown");
  assert.deepEqual(await outcomes, [...unknown, "PermissionDenied"]);
});

test("a cancelled call harms no other, and the key of its unknown outcome can be repeated", async (t) => {
  const node = await listen(t);
  const game = await warm(node);
  node.onCall = hang;
  const controller = new AbortController();
  const cancelled = write(game, { signal: controller.signal }).catch((error: unknown) => error);
  const other = game.get("other");
  await until(() => node.calls.length === 2);
  controller.abort();
  const error = await cancelled;
  assert.ok(error instanceof OutcomeUnknown);
  node.calls.forEach((node.onCall = answer));
  assert.equal((await other).playerId, "other");

  await write(game);
  await write(game, { key: error.key });
  await write(game);
  const [first, , second, repeated, third] = keysOf(node);
  assert.deepEqual([first, repeated, slotOf(third)], [error.key, error.key, slotOf(second)]);
  assert.notEqual(slotOf(second), slotOf(first));
  assert.deepEqual([node.sockets.length, node.requests.length], [1, 0]);
});

test("a slot counts its writes, has one in flight, and survives only definite results", async (t) => {
  const node = await listen(t);
  const game = await warm(node);
  await write(game);
  node.onCall = refuse(409, "cell_conflict");
  await assert.rejects(write(game), Rejected);
  node.onCall = refuse(500, "internal");
  await assert.rejects(write(game), OutcomeUnknown);
  const slot = slotOf(keysOf(node)[0]) ?? "";
  assert.deepEqual(keysOf(node), [1, 2, 3].map((number) => `galoo-slot:${slot}:${number}`));

  node.onCall = answer;
  for (let i = 0; i < 3; i++) await Promise.all([write(game), write(game)]);
  assert.equal(new Set(keysOf(node).map(slotOf)).size, 3);
  assert.equal(new Set(keysOf(node)).size, 9);
});

test("a timeout replaces only a silent stream, whose other calls still get their replies", async (t) => {
  const node = await listen(t);
  const game = await warm(node);
  const limits = { deadlineMs: 500, attemptTimeoutMs: 500 };
  node.onCall = (call) => (call.body.includes("quick") ? answer(call) : undefined);
  await Promise.all([assert.rejects(game.get("slow", limits), { code: "unavailable" }), game.get("quick")]);

  const patient = game.get("patient");
  await assert.rejects(game.get("slow", limits), { message: /no response/ });
  const held = node.calls.filter(({ body }) => body.includes("patient"));
  assert.equal(node.sockets.length, 1);
  await warm(node, game);
  assert.equal(node.sockets.length, 2);
  held.forEach(answer);
  assert.equal((await patient).playerId, "patient");
  await until(() => isClosed(node.sockets[0]));
  assert.equal(node.requests.length, 0);
});

test("a cancellation after a long silence replaces the stream", async (t) => {
  const advance = clock(t);
  const node = await listen(t);
  const game = await warm(node);
  node.onCall = hang;
  const controller = new AbortController();
  const cancelled = game.get("a", { signal: controller.signal });
  await until(() => node.calls.length === 1);
  advance(SILENCE_MS_MAX);
  controller.abort();
  await assert.rejects(cancelled, { code: "cancelled" });
  await until(() => isClosed(node.sockets[0]));
});

test("an idle stream is closed, and one with a slow call is not", async (t) => {
  const advance = clock(t);
  const node = await listen(t);
  const game = await warm(node);
  node.onCall = hang;
  const slow = game.get("slow");
  await nextTurn();
  advance(IDLE_MS_MAX);
  const next = game.get("next");
  await until(() => node.calls.length === 2);
  node.calls.forEach(answer);
  await Promise.all([slow, next]);
  advance(IDLE_MS_MAX);
  await until(() => isClosed(node.sockets[0]));
  await warm(node, game);
});

test("a call keeps the process alive, and an idle stream does not", async (t) => {
  const node = await listen(t);
  node.onCall = (call) => setTimeout(() => call.socket.send(frameOf(call, 200, resultOf('{"player_ids":["s"]}'))), 50);
  const source = `const { connect } = await import("${import.meta.resolve("galoo")}");
    const game = connect("${node.address}", { game: "g" });
    while ((await game.get("a")).playerId !== "s");
    setTimeout(() => console.log("still running"), 2_000).unref();
    console.log("done");`;
  const flags = ["--input-type=module", "--eval", source];
  assert.equal((await promisify(execFile)(process.execPath, flags, { timeout: 60_000 })).stdout, "done\n");
});

test("browsers, replacements of fetch, dispatchers and tracers get plain HTTP", async (t) => {
  const node = await listen(t);
  const game = await warm(node);
  await connectInBrowser(node.address, { game: "g" }).get("a");
  await node.game({ fetch: (url, init) => fetch(url, init) }).get("a");

  const replaced = t.mock.method(globalThis, "fetch");
  await game.get("a");
  replaced.mock.restore();

  subscribe("undici:request:create", hang);
  await game.get("a");
  unsubscribe("undici:request:create", hang);

  const key = Symbol.for("undici.globalDispatcher.2");
  const original = Reflect.get(globalThis, key) as { constructor: new (options: object) => object };
  Reflect.set(globalThis, key, new original.constructor({ connect: { timeout: 5_000 } }));
  await game.get("a");
  Reflect.set(globalThis, key, original);

  await game.get("a");
  assert.deepEqual([node.requests.length, node.calls.length], [5, 1]);
});
