/** The game client on its memory storage. The conformance suite covers IndexedDB, tabs and restarts in Chromium. */

import assert from "node:assert/strict";
import { test, type TestContext } from "node:test";

import { type ClientError, type ClientOptions, float, type JsonObject, openClient } from "galoo/client";

import { failure, hang, mock, ok, type Received, type Reply, results, routesOf, until } from "./mock.js";

interface Line {
  player_id: string;
  event_type: string;
  event_time_ms: number;
  event_id: string;
  properties: Record<string, unknown>;
}

function linesOf(request: Received | undefined): Line[] {
  const lines = request?.url.endsWith("/events") ? request.body.trimEnd().split("\n") : [];
  return lines.map((line) => JSON.parse(line) as Line);
}

const accepted: Reply = (response, request) => {
  const codes = linesOf(request).map(() => "ok");
  (request.url.endsWith("/alias") ? ok({ player_id: "ann" }) : results(...codes))(response, request);
};

/** Opens a client whose first batch has its `login` and the events that the test records at once. */
async function start(t: TestContext, options: Partial<ClientOptions>, ...replies: Reply[]) {
  const { address, requests } = await mock(t, ...replies);
  const errors: ClientError[] = [];
  const onError = (error: ClientError): unknown => error.code === "storage" || errors.push(error);
  const client = await openClient({ url: address, game: "g", ingestKey: "key", onError, ...options });
  t.after(() => client.close());
  void client.flush();
  const summary = (): string[] => errors.map(({ code, events }) => `${code} ${events}`);
  return { client, requests, errors, summary, sent: () => requests.flatMap(linesOf) };
}

test("invalid options are refused with their names", async () => {
  const cases: [object, RegExp][] = [
    [{ game: "My game" }, /game is "My game"/],
    [{ url: undefined }, /url must be a valid string/],
    [{ url: "ftp://127.0.0.1" }, /must be like http/],
    [{ ingestKey: "a b" }, /ingestKey must be visible ASCII/],
    [{ build: "" }, /build has 0 bytes/],
    [{ sendIntervalMs: 99 }, /sendIntervalMs is 99/],
    [{ queueBytesMax: 1 << 10 }, /queueBytesMax is 1024/],
    [{ onError: "log" }, /onError must be a function/],
    [{ apiKey: "key" }, /unknown field apiKey/],
  ];
  for (const [options, message] of cases) {
    const opening = openClient({ url: "http://127.0.0.1", game: "g", ...options });
    await assert.rejects(opening, { code: "invalid_argument", message });
  }
});

test("a runtime without IndexedDB is reported, and the events are still delivered", async (t) => {
  const codes: string[] = [];
  const { client, sent } = await start(t, { onError: ({ code }) => codes.push(code) }, accepted);
  await client.close();
  assert.deepEqual([codes, sent().map((line) => line.event_type)], [["storage"], ["login", "logout"]]);
  assert.equal(client.record("late"), false);
});

test("an event is copied when it is recorded, and keeps the types of its numbers", async (t) => {
  const { client, requests } = await start(t, { build: "7", locale: "de" }, accepted);
  const properties = { big: 2n ** 63n - 1n, ratio: float(1), list: [1], build: "own", locale: undefined };
  client.record("e", properties);
  properties.list.push(2);
  await client.close();

  const own = '"big":9223372036854775807,"ratio":1.0,"list":\\[1\\],"build":"own"';
  const automatic = '"session_id":"[0-9a-f]{32}","platform":"web","locale":"de"';
  assert.match(requests.map(({ body }) => body).join(""), new RegExp(`"properties":\\{${own},${automatic}\\}\\}\\n`));
});

test("values that JSON cannot represent are reported instead of thrown", async (t) => {
  const { client, summary } = await start(t, {}, accepted);
  const cyclic: Record<string, unknown> = {};
  cyclic.self = cyclic;
  const invalid = [{ x: new Date() }, { x: "\ud800" }, cyclic, [], null, "text"];
  for (const properties of invalid) assert.equal(client.record("e", properties as JsonObject), false);
  assert.deepEqual(summary(), invalid.map(() => "invalid_argument 1"));
});

test("a full buffer refuses events, and an error handler that records does not recurse", async (t) => {
  let reports = 0;
  const onError = ({ code }: ClientError): void => {
    if (code !== "queue_full") return;
    reports += 1;
    client.record("galoo_failed");
  };
  const { client } = await start(t, { onError }, accepted);
  await client.flush();
  const outcomes = Array.from({ length: 10_002 }, () => client.record("e"));
  assert.deepEqual([outcomes.indexOf(false), reports], [10_000, 2]);
  await client.flush();
  assert.equal(client.record("e"), true);
});

const KEPT: [string, Reply][] = [
  ["an unknown outcome that is not marked retryable", results("outcome_unknown")],
  ["too few results", results()],
  ["a result of null", ok({ results: [null] })],
  ["a body of null", ok("null")],
  ["a proxy's 400", ok("Bad Request", 400)],
  ["a 500", failure(500, "internal")],
  ["a redirect", (response, { url }) => response.writeHead(307, { location: `${url}/moved` }).end()],
];
for (const [name, reply] of KEPT) {
  test(`a batch is sent again unchanged after ${name}`, async (t) => {
    const { client, requests, summary } = await start(t, {}, reply, accepted);
    await until(() => summary().length > 0);
    client.record("later");
    client.resume();
    await until(() => client.pending === 0);

    assert.deepEqual(routesOf(requests), ["POST events", "POST events", "POST events"]);
    assert.equal(requests[1]?.body, requests[0]?.body);
    assert.deepEqual(summary(), ["unavailable 0"]);
  });
}

test("a batch that Galoo refuses as a whole is dropped and reported", async (t) => {
  const { client, requests, summary } = await start(t, {}, failure(413, "too_large"), accepted);
  await until(() => summary().length > 0);
  assert.deepEqual([summary(), client.pending, requests.length], [["rejected 1"], 0, 1]);
});

test("a refused merge is reported and not repeated", async (t) => {
  const refuse: Reply = (response, request) =>
    (request.url.endsWith("/alias") ? failure(409, "alias_refused") : accepted)(response, request);
  const { client, requests, summary } = await start(t, {}, refuse);
  client.login("ann", "token");
  await until(() => summary().length > 0);
  await client.close();
  assert.deepEqual(summary(), ["rejected 0"]);
  assert.equal(routesOf(requests).filter((route) => route.endsWith("/alias")).length, 1);
});

test("a 401 does not discard a token that was replaced during the request", async (t) => {
  let requested = 0;
  const expire: Reply = (response, request) => {
    client.setToken("ann", "fresh");
    failure(401, "unauthenticated")(response, request);
  };
  const options = { ingestKey: undefined, onTokenNeeded: () => (requested += 1) };
  const { client, requests } = await start(t, options, expire, accepted);
  client.login("ann", "old");
  await until(() => requests.length === 3);
  const credentials = requests.map(({ headers }) => headers.authorization);
  assert.deepEqual([credentials, requested], [["Bearer old", "Bearer fresh", "Bearer fresh"], 0]);
});

test("a player without a token is not sent with the ingest key, and the game is asked once", async (t) => {
  const requested: unknown[] = [];
  const { client, sent } = await start(t, { onTokenNeeded: (...ids) => requested.push(ids) }, accepted);
  const { anonymousId } = client;
  client.login("ann");
  client.record("e");
  await client.flush();
  await client.close();
  assert.deepEqual(requested, [["ann", anonymousId]]);
  assert.deepEqual(sent().map((line) => line.player_id), [anonymousId]);
});

test("the first event of another id is later than the previous one, even if the clock stands still", async (t) => {
  const nowMs = Date.now();
  const { client, sent } = await start(t, { clock: () => nowMs }, accepted);
  client.record("anonymous");
  client.login("ann");
  client.record("first");
  client.record("second");
  await until(() => client.pending === 0);
  assert.deepEqual(sent().map((line) => line.event_time_ms - nowMs), [0, 0, 1, 1]);
});

test("an opt-out cancels the request in flight, and an opt-in sends nothing from before it", async (t) => {
  const { client, requests, summary } = await start(t, {}, hang, accepted);
  client.login("ann", "token");
  await until(() => requests.length === 1);
  client.record("secret");
  void client.optOut();
  assert.deepEqual([client.pending, client.playerId, client.anonymousId], [0, undefined, undefined]);
  client.optIn();
  await client.close();

  const later = requests.slice(1).flatMap(linesOf).map((line) => [line.player_id, line.event_type]);
  assert.deepEqual(later, [[client.anonymousId, "login"], [client.anonymousId, "logout"]]);
  assert.deepEqual(summary(), []);
});

test("close gives up on a node that does not respond", async (t) => {
  const { client, summary } = await start(t, {}, hang);
  await client.close();
  assert.deepEqual([client.pending, summary()], [2, []]);
});
