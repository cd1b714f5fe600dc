/** The connection pools below the default transport and `tlsFetch`, and the cases that must bypass them. */

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { subscribe, unsubscribe } from "node:diagnostics_channel";
import { once } from "node:events";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import type { Socket } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { promisify } from "node:util";
import { Worker } from "node:worker_threads";
import { brotliCompressSync, deflateSync, gzipSync } from "node:zlib";

import { connect, type Game, OutcomeUnknown } from "galoo";
import { tlsFetch } from "galoo/node";

import { Pool } from "../src/pool.js";
import { bodyOf, certificate, hang, type Mock, mock, mockTls, ok, open, type Received, type Reply } from "./mock.js";
import { rows, serve, until } from "./mock.js";

const GLOBAL_DISPATCHER = Symbol.for("undici.globalDispatcher.2");

function playerOf(request: Received): string {
  return (bodyOf(request) as { player_ids: [string] }).player_ids[0];
}

function stateOf(playerId: string): string {
  return JSON.stringify({ players: [{ player_id: playerId, cells: [] }] });
}

const echo: Reply = (response, request) => response.end(stateOf(playerOf(request)));

async function assertReads(game: Game, playerId: string): Promise<void> {
  assert.equal((await game.get(playerId)).playerId, playerId);
}

function socketCount({ requests }: Mock): number {
  return new Set(requests.map(({ socket }) => socket)).size;
}

/** Returns a module that runs `body` with a client named `game`. */
function program({ address }: Mock, body: string): string {
  const fetch = address.startsWith("https:") ? `tlsFetch({ ca: ${JSON.stringify(certificate())} })` : "undefined";
  return `const { connect } = await import("${new URL("../src/index.js", import.meta.url).href}");
    const { tlsFetch } = await import("${new URL("../src/node.js", import.meta.url).href}");
    const game = connect("${address}", { game: "g", fetch: ${fetch} });
    ${body}`;
}

async function run(source: string, variables: NodeJS.ProcessEnv = {}): Promise<string> {
  const flags = ["--input-type=module", "--eval", source];
  const env = { ...process.env, ...variables };
  return (await promisify(execFile)(process.execPath, flags, { env, timeout: 60_000 })).stdout.trim();
}

/** Returns a complete response as it is on the wire. */
function raw(playerId: string, headers = ""): string {
  return `HTTP/1.1 200 OK\r\n${headers}Content-Length: ${stateOf(playerId).length}\r\n\r\n${stateOf(playerId)}`;
}

/** Returns for each request whether it came from the global `fetch`, which adds this header. */
function usedFetch({ requests }: Mock): boolean[] {
  return requests.map(({ headers }) => "sec-fetch-mode" in headers);
}

for (const [scheme, listen] of [["http", mock], ["https", mockTls]] as const) {
  test(`${scheme}: calls reuse connections, and create no web streams`, async (t) => {
    const server = await listen(t, echo);
    const game = server.game();
    const readers = t.mock.method(ReadableStream.prototype, "getReader");
    for (let i = 0; i < 20; i++) await assertReads(game, `p${i}`);
    // A socket becomes free one turn of the event loop after its response.
    assert.ok(socketCount(server) <= 2);
    assert.equal(readers.mock.callCount(), 0);
  });

  test(`${scheme}: a cancelled or expired call closes its socket`, async (t) => {
    for (const reply of [hang, open('{"players":')]) {
      const { game, requests } = await listen(t, reply, reply, echo);
      const client = game();
      const controller = new AbortController();
      const cancelled = client.get("a", { signal: controller.signal });
      await until(() => requests.length === 1);
      controller.abort();
      await assert.rejects(cancelled, { code: "cancelled" });
      const expired = client.sql("delete from t", [], { attemptTimeoutMs: 1_000 });
      await assert.rejects(expired, { name: "OutcomeUnknown", message: /no response in 1000 ms/ });
      await until(() => requests.length === 2 && requests.every(({ socket }) => socket.destroyed));
      await assertReads(client, "b");
    }
  });

  test(`${scheme}: a call that is cancelled while it connects is never sent`, async (t) => {
    const { game, requests } = await listen(t, echo);
    const client = game();
    const controller = new AbortController();
    const cancelled = client.get("a", { signal: controller.signal });
    controller.abort();
    await assert.rejects(cancelled, { code: "cancelled" });
    await assertReads(client, "b");
    await assertReads(client, "c");
    assert.deepEqual(requests.map(playerOf), ["b", "c"]);
  });

  test(`${scheme}: among cancellations and late responses, each caller gets its own response`, async (t) => {
    const controllers = new Map<string, AbortController>();
    const { game } = await listen(t, (response, request) => {
      controllers.get(playerOf(request))?.abort();
      setTimeout(() => echo(response, request), request.body.length % 3);
    });
    const client = game();
    const caller = async (_: unknown, index: number): Promise<void> => {
      for (let i = 0; i < 12; i++) {
        const playerId = `p${index * i}-${index}-${i}`;
        const controller = new AbortController();
        if (i % 4 === 1) controllers.set(playerId, controller);
        const read = client.get(playerId, { signal: controller.signal });
        if (i % 4 === 1) await assert.rejects(read, { code: "cancelled" });
        else assert.equal((await read).playerId, playerId);
        // The socket may already serve another call.
        controller.abort();
      }
    };
    await Promise.all(Array.from({ length: 16 }, caller));
  });

  test(`${scheme}: a surplus response reaches no caller`, async (t) => {
    const together: Reply = (_, request) => request.socket.write(raw(playerOf(request)) + raw("surplus"));
    const apart: Reply = (_, request) => {
      request.socket.setNoDelay().write(raw(playerOf(request)));
      request.socket.write(raw("surplus"));
    };
    for (const reply of [together, apart]) {
      const client = (await listen(t, reply)).game();
      for (const playerId of ["a", "b", "c", "d"]) await assertReads(client, playerId);
    }
  });

  test(`${scheme}: bytes on an idle connection close it`, async (t) => {
    const { game, requests } = await listen(t, echo);
    const client = game();
    await assertReads(client, "a");
    requests[0]?.socket.write(raw("surplus"));
    await until(() => requests[0]?.socket.destroyed === true);
    await assertReads(client, "b");
  });

  test(`${scheme}: a proxy that closes after each response costs no attempt`, async (t) => {
    for (const notice of ["Connection: close\r\n", ""]) {
      const response = `HTTP/1.1 200 OK\r\n${notice}Content-Length: 24\r\n\r\n{"columns":[],"rows":[]}`;
      const server = await listen(t, (_, { socket }) => socket.end(response));
      const client = server.game();
      for (let i = 0; i < 5; i++) await client.sql("delete from t");
      assert.deepEqual([server.requests.length, socketCount(server)], [5, 5]);
    }
  });

  test(`${scheme}: a connection is not reused close to a proxy's Keep-Alive timeout`, async (t) => {
    const server = await listen(t, (_, { socket }) => socket.write(raw("a", "Keep-Alive: timeout=1\r\n")));
    const client = server.game();
    for (let i = 0; i < 4; i++) await assertReads(client, "a");
    assert.equal(socketCount(server), 4);
  });

  test(`${scheme}: an idle connection expires, and one with a slow call does not`, async (t) => {
    const respond: Reply = (_, request) => request.socket.write(raw(playerOf(request)));
    const { game, requests } = await listen(t, hang, respond);
    const client = game();
    const slow = assertReads(client, "slow");
    await until(() => requests.length === 1);
    await assertReads(client, "quick");
    await until(() => requests[1]?.socket.destroyed === true);
    requests[0]?.socket.write(raw("slow"));
    await slow;
    assert.equal(requests.length, 2);
  });

  test(`${scheme}: large requests and responses of concurrent calls stay apart`, async (t) => {
    const client = (await listen(t, echo)).game();
    await Promise.all(["a", "é", "玩", "😀"].map((character) => assertReads(client, character.repeat(200_000))));
  });

  test(`${scheme}: an idle connection that the server closed costs no attempt`, async (t) => {
    const { game, requests } = await listen(t, rows());
    const client = game();
    await client.sql("delete from t");
    const socket: Socket | undefined = requests[0]?.socket;
    assert.ok(socket);
    await once(socket.end(), "close");
    // This statement would not be retried.
    await client.sql("delete from t");
    assert.equal(requests.length, 2);
  });

  test(`${scheme}: a proxy may send hints, chunk, compress and close`, async (t) => {
    const text = Buffer.from('\ufeff{"columns":[],"rows":[["玩家"]]}');
    const encodings = Object.entries({
      identity: text,
      GZIP: gzipSync(text),
      deflate: deflateSync(text),
      br: brotliCompressSync(text),
      "deflate, gzip": gzipSync(deflateSync(text)),
    });
    const replies = encodings.map(([encoding, body]): Reply => (response) => {
      response.writeEarlyHints({ link: "</a>; rel=preload" });
      response.writeHead(200, { "Content-Encoding": encoding });
      for (const byte of body) response.write(Uint8Array.of(byte));
      response.end();
    });
    replies.push((_, { socket }) => socket.end(`HTTP/1.0 200 OK\r\n\r\n${text.toString()}`));
    const { game, requests } = await listen(t, ...replies);
    const client = game();
    while (requests.length < replies.length) assert.deepEqual((await client.sql("delete from t")).rows, [["玩家"]]);
  });

  test(`${scheme}: a truncated, corrupt or oversized body leaves a write's outcome unknown`, async (t) => {
    const gzipped = (body: Uint8Array): Reply => (response) =>
      response.writeHead(200, { "Content-Encoding": "gzip" }).end(body);
    const cases: [Reply, RegExp][] = [
      [(_, { socket }) => socket.end("HTTP/1.1 200 OK\r\nContent-Length: 99\r\n\r\n{"), /UND_ERR_SOCKET/],
      [gzipped(Buffer.from("not gzip")), /Z_DATA_ERROR/],
    ];
    // One pass of this slow case is enough.
    const huge = Buffer.concat(new Array<Buffer>(513).fill(gzipSync(Buffer.alloc(1 << 20))));
    if (scheme === "http") cases.push([gzipped(huge), /exceeds 536870912 bytes/]);
    for (const [reply, message] of cases) {
      await assert.rejects((await listen(t, reply)).game().sql("delete from t"), { name: "OutcomeUnknown", message });
    }
  });

  test(`${scheme}: worker threads call at the same time`, async (t) => {
    const server = await listen(t, echo);
    const exits = ["a", "b"].map((name) => {
      const body = `for (let i = 0; i < 20; i++) {
        if ((await game.get("${name}" + i)).playerId !== "${name}" + i) process.exit(1);
      }`;
      return once(new Worker(new URL(`data:text/javascript,${encodeURIComponent(program(server, body))}`)), "exit");
    });
    await assertReads(server.game(), "main");
    assert.deepEqual(await Promise.all(exits), [[0], [0]]);
  });

  test(`${scheme}: a call keeps the process alive, and an idle pool does not`, async (t) => {
    const server = await listen(t, (response, request) => {
      response.setHeader("Connection", "keep-alive").setHeader("Keep-Alive", "timeout=600");
      setTimeout(() => echo(response, request), 20);
    });
    const body = `for (const id of "abc") await game.get(id);
      setTimeout(() => console.log("still running"), 2_000).unref();
      console.log("done");`;
    assert.equal(await run(program(server, body)), "done");
  });
}

test("an untrusted certificate or a wrong host name fails at once, and sends nothing", async (t) => {
  const { game, requests } = await mockTls(t, echo);
  const misnamed = await serve(t, [echo], certificate("DNS:other.example"));
  await assertReads(game(), "trusted");
  for (const client of [game({ fetch: undefined }), game({ fetch: tlsFetch({}) }), misnamed.game()]) {
    await assert.rejects(client.sql("delete from t"), { code: "unavailable", message: /check the CA/ });
  }
  assert.deepEqual([requests.length, misnamed.requests.length], [1, 0]);
});

test("tlsFetch presents its client certificate, also when it is wrapped", async (t) => {
  const { game, requests } = await mockTls(t, echo);
  const fetch = tlsFetch({ ca: certificate(), cert: certificate(), key: certificate() });
  await assertReads(game({ fetch }), "direct");
  await assertReads(game({ fetch: (url, init) => fetch(url, init) }), "wrapped");
  await assertReads(game(), "anonymous");
  assert.deepEqual(requests.map(({ socket }): unknown => Reflect.get(socket, "authorized")), [true, true, false]);
});

test("an address may have a path, and a redirect is not followed", async (t) => {
  const { address, requests } = await mock(t, (response) => response.writeHead(307, { Location: "/other" }).end());
  await assert.rejects(connect(`${address}/a b/`, { game: "é" }).get("a"), { code: "failed_precondition" });
  assert.deepEqual(requests.map(({ url }) => url), ["/a%20b/v1/games/%C3%A9/read"]);
});

test("a proxy's Retry-After is honoured", async (t) => {
  const { game } = await mock(t, (response) => response.writeHead(429, { "Retry-After": "600" }).end());
  await assert.rejects(game().get("a"), { code: "resource_exhausted", retryAfterMs: 600_000 });
});

test("a line break in an argument adds no header", async (t) => {
  const { game, requests } = await mock(t, ok({}));
  const text = "a\r\nInjected: 1";
  const code = "invalid_argument";
  assert.throws(() => game({ apiKey: text }), { code });
  for (const key of [text, "a\n"]) {
    await assert.rejects(game().append({ playerId: "a", eventType: "e" }, { key }), { code });
  }
  await assert.rejects(game().subscribe({ cursor: text }), { code });
  await game({ game: text, user: { name: "a\r\nb", password: text } }).revokeTokens(text);
  assert.deepEqual(requests.map(({ headers }) => headers.injected), [undefined]);
});

test("a global fetch that is replaced before or after the import gets every call", async (t) => {
  const server = await mock(t, echo);
  const replace = `globalThis.fetch = async () => new Response(${JSON.stringify(stateOf("replaced"))});`;
  assert.equal(await run(replace + program(server, 'console.log((await game.get("a")).playerId)')), "replaced");

  const game = server.game();
  await assertReads(game, "before");
  const replaced = t.mock.method(globalThis, "fetch");
  await assertReads(game, "during");
  replaced.mock.restore();
  await assertReads(game, "after");
  assert.equal(replaced.mock.callCount(), 1);
});

test("a caller's own fetch gets the request, and a signal that a timeout aborts", async () => {
  const fetch = (url: string, { method, signal }: RequestInit): Promise<Response> => {
    assert.deepEqual([method, url], ["POST", "http://127.0.0.1:1/v1/games/g/sql"]);
    return new Promise((_, reject) => signal?.addEventListener("abort", reject));
  };
  const game = connect("127.0.0.1:1", { game: "g", fetch, attemptTimeoutMs: 10 });
  const isTimeout = (error: unknown): boolean => error instanceof OutcomeUnknown && error.message.includes("in 10 ms");
  await assert.rejects(game.sql("delete from t"), isTimeout);
});

test("the program's global dispatcher gets every call, except those of tlsFetch", async (t) => {
  const [plain, secure] = [await mock(t, echo), await mockTls(t, echo)];
  await (await fetch(plain.address, { method: "POST", body: '{"player_ids":["before"]}' })).text();
  const original = Reflect.get(globalThis, GLOBAL_DISPATCHER) as { dispatch: (...values: unknown[]) => unknown };
  const dispatch = t.mock.fn((...values: unknown[]) => original.dispatch(...values));
  Reflect.set(globalThis, GLOBAL_DISPATCHER, { dispatch });
  t.after(() => Reflect.set(globalThis, GLOBAL_DISPATCHER, original));
  await assertReads(plain.game(), "plain");
  await assertReads(secure.game(), "secure");
  assert.equal(dispatch.mock.callCount(), 1);
});

test("the pool replaces the default dispatcher, but not an Agent with options", async (t) => {
  const server = await mock(t, echo);
  const body = `await game.get("before fetch is loaded");
    new Response();
    await game.get("after fetch is loaded");
    const key = Symbol.for("undici.globalDispatcher.2");
    globalThis[key] = new globalThis[key].constructor({ connect: { timeout: 5_000 } });
    await game.get("with options");`;
  await run(program(server, body));
  assert.deepEqual(usedFetch(server), [false, false, true]);
});

test("a runtime whose dispatcher has another key sends every call through fetch", async (t) => {
  const server = await mock(t, echo);
  const body = `
    Object.defineProperty(process.versions, "undici", { value: "7.0.0" });
    await game.get("ann");`;
  await run(program(server, body));
  assert.deepEqual(usedFetch(server), [true]);
});

test("a tracer of fetch sees every call", async (t) => {
  const server = await mock(t, echo);
  const tracer = t.mock.fn();
  subscribe("undici:request:create", tracer);
  await assertReads(server.game(), "traced");
  unsubscribe("undici:request:create", tracer);
  await assertReads(server.game(), "untraced");
  assert.deepEqual([tracer.mock.callCount(), usedFetch(server)], [1, [true, false]]);
});

test("NODE_EXTRA_CA_CERTS applies", async (t) => {
  const server = await mockTls(t, echo);
  const directory = mkdtempSync(join(tmpdir(), "galoo-"));
  t.after(() => rmSync(directory, { recursive: true }));
  const file = join(directory, "ca.crt");
  writeFileSync(file, certificate());
  await run(program(server, `await connect("${server.address}", { game: "g" }).get("a");`), {
    NODE_EXTRA_CA_CERTS: file,
  });
  assert.deepEqual(usedFetch(server), [true]);
});

test("the pool sends no request whose path or header could end a line", async (t) => {
  const { address: origin } = await mock(t, ok({}));
  const request = { origin, path: "/", method: "GET", headers: {}, body: null };
  for (const text of ["a\r\nInjected: 1", "a\n", "a\0", "a\u010a"]) {
    assert.equal(new Pool().start({ ...request, path: `/${text}` }), undefined);
    assert.equal(new Pool().start({ ...request, headers: { Name: text } }), undefined);
  }
});
