/** Plain HTTP through the global `fetch`, `tlsFetch` and their replacements. */

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { promisify } from "node:util";
import { Worker } from "node:worker_threads";

import { connect, type Game, OutcomeUnknown } from "galoo";
import { tlsFetch } from "galoo/node";

import { bodyOf, certificate, hang, type Mock, mock, mockTls, ok, open, type Received, type Reply } from "./mock.js";
import { serve, until } from "./mock.js";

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

/** Returns a module that runs `body` with a client named `game`. */
function program({ address }: Mock, body: string): string {
  const fetch = address.startsWith("https:") ? `tlsFetch({ ca: ${JSON.stringify(certificate())} })` : "undefined";
  return `const { connect } = await import("${new URL("../src/index.node.js", import.meta.url).href}");
    const { tlsFetch } = await import("${new URL("../src/node.js", import.meta.url).href}");
    const game = connect("${address}", { game: "g", fetch: ${fetch} });
    ${body}`;
}

async function run(source: string, variables: NodeJS.ProcessEnv = {}): Promise<string> {
  const flags = ["--input-type=module", "--eval", source];
  const env = { ...process.env, ...variables };
  return (await promisify(execFile)(process.execPath, flags, { env, timeout: 60_000 })).stdout.trim();
}

for (const [scheme, listen] of [["http", mock], ["https", mockTls]] as const) {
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

  test(`${scheme}: large requests and responses of concurrent calls stay apart`, async (t) => {
    const client = (await listen(t, echo)).game();
    await Promise.all(["a", "é", "玩", "😀"].map((character) => assertReads(client, character.repeat(200_000))));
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

  test(`${scheme}: a call keeps the process alive, and an idle connection does not`, async (t) => {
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

test("NODE_EXTRA_CA_CERTS applies", async (t) => {
  const server = await mockTls(t, echo);
  const directory = mkdtempSync(join(tmpdir(), "galoo-"));
  t.after(() => rmSync(directory, { recursive: true }));
  const file = join(directory, "ca.crt");
  writeFileSync(file, certificate());
  await run(program(server, `await connect("${server.address}", { game: "g" }).get("a");`), {
    NODE_EXTRA_CA_CERTS: file,
  });
  assert.equal(server.requests.length, 1);
});

