import assert from "node:assert/strict";
import { test } from "node:test";

import { type CommitOptions, connect, type Game, OutcomeUnknown, Rejected } from "galoo";
import { tlsFetch } from "galoo/node";

import { parseRoute, RANGES_MAX, Router } from "../src/routing.js";
import { tokenOf } from "../src/token.js";
import { certificate, committed, drop, failure, hang, type Mock, mock, mockTls, ok, type Reply } from "./mock.js";
import { stored, until } from "./mock.js";

// The token of the player "b" is in the lower half, and that of "a" in the upper half.
const LOWER = "0000000000000000-7fffffffffffffff";
const UPPER = "8000000000000000-ffffffffffffffff";

function header(node: number, leader: number, tokens = "0000000000000000-ffffffffffffffff"): string {
  return `node=${node}; leader=${leader}; tokens=${tokens}`;
}

test("tokens match the reference", () => {
  const text = "player-0123456789".repeat(15);
  // The reference implementation's hashes of the prefixes of the text, by length.
  const tokens = {
    1: 0xbe20e5191d449b87n, 2: 0xc0fda925c9d464d4n, 3: 0x8620b58c846b51f9n, 4: 0x17ea519a18ce339bn,
    5: 0x5293ed76abbd6b09n, 8: 0x1bc2170c07add1c8n, 9: 0xe416348e0b00308fn, 12: 0x86d078111eafcae7n,
    16: 0x4425aa8e28784fdcn, 17: 0x7ea98bb6a24f754an, 32: 0x0fe249d4cb950a61n, 33: 0x2852fbf907b504ben,
    64: 0x14124c4065828b17n, 65: 0x0bc090613e0ce3a0n, 96: 0xb359235b3d291c56n, 97: 0x06c3022a09da9833n,
    128: 0xd07265e4749d695bn, 129: 0xe88bbf0e0e8b10cen, 143: 0x1d6d843e247f80b6n, 144: 0x002afd64fdd49679n,
    239: 0x95d141b078fd0913n, 240: 0x8ff0c02d3a4f1f08n,
  };
  for (const [length, token] of Object.entries(tokens)) assert.equal(tokenOf(text.slice(0, Number(length))), token);
  assert.equal(tokenOf("玩家🎮"), 0x0ab4e5e09d24f641n);
  for (const id of ["", text.slice(0, 241), "é".repeat(121)]) assert.equal(tokenOf(id), undefined);
});

test("unknown fields and malformed headers are ignored", () => {
  const route = { node: 2n, leader: 3n, first: 0n, last: 2n ** 63n - 1n };
  assert.deepEqual(parseRoute(`zone=a=b;tokens=${LOWER}; leader=3; node=2`), route);
  for (const malformed of [
    "",
    "node=1; leader=2",
    header(1, -2),
    header(1, 2, "0-f"),
    header(1, 2, "8000000000000000-7fffffffffffffff"),
    `${header(1, 2)}; flag`,
  ]) {
    assert.equal(parseRoute(malformed), undefined, malformed);
  }
});

/** Returns a router for which address i is node i + 1, and node 2 leads all tokens. */
function learnedRouter(): Router {
  const router = new Router(3);
  for (const index of [0, 1, 2]) router.record(index, header(index + 1, 2), 0, false);
  return router;
}

/** Returns the addresses for requests of the player "a" at these times, if address 0 is preferred. */
function choices(router: Router, ...timesMs: number[]): (number | undefined)[] {
  return timesMs.map((nowMs) => router.choose("a", 0, nowMs));
}

test("a range replaces those that it overlaps", () => {
  const router = learnedRouter();
  for (const [route, ...expected] of [
    [header(1, 3, UPPER), 2, undefined],
    [header(1, 2, LOWER), 2, 1],
    [header(1, 3), 2, 2],
    [header(1, 2, "e6c632b61e964e1f-e6c632b61e964e1f"), 1, undefined],
  ] as const) {
    router.record(0, route, 0, false);
    assert.deepEqual([router.choose("a", 0, 0), router.choose("b", 0, 0)], expected);
  }
});

test("the table is emptied at its limit", () => {
  const router = learnedRouter();
  router.record(0, header(1, 2, UPPER), 0, false);
  for (let token = 0; token < RANGES_MAX; token++) {
    assert.equal(router.choose("a", 0, 0), 1);
    const hex = token.toString(16).padStart(16, "0");
    router.record(0, header(1, 2, `${hex}-${hex}`), 0, false);
  }
  assert.equal(router.choose("a", 0, 0), undefined);
});

test("the backoff grows until a success", () => {
  const router = learnedRouter();
  let nowMs = 0;
  for (const seconds of [5, 10, 20, 40, 80, 160, 300, 300]) {
    router.record(1, "", nowMs, true);
    // Concurrent attempts, and other nodes that still name the leader, change nothing.
    router.record(1, "", nowMs, true);
    router.record(1, header(2, 2), nowMs, false);
    router.record(0, header(1, 2), nowMs, false);
    nowMs += 1_000 * seconds;
    assert.deepEqual(choices(router, nowMs - 1, nowMs, nowMs), [undefined, 1, undefined]);
  }
  router.record(1, header(2, 2), nowMs, false);
  assert.deepEqual(choices(router, nowMs, nowMs), [1, 1]);
  router.record(1, "", nowMs, true);
  assert.deepEqual(choices(router, nowMs + 5_000), [1]);
});

test("a silent address gets no further requests", () => {
  const router = learnedRouter();
  assert.deepEqual(choices(router, 0, 999, 1_000), [1, 1, undefined]);
  router.record(1, header(2, 2), 2_000, false);
  assert.deepEqual(choices(router, 2_000), [1]);
});

test("an unknown leader is sought again when node ids expire", () => {
  const router = learnedRouter();
  router.record(0, header(1, 4), 0, false);
  assert.deepEqual(choices(router, 59_999, 60_000, 60_000, 60_000), [undefined, 1, 2, undefined]);
  router.record(2, header(4, 4), 60_000, false);
  assert.deepEqual(choices(router, 60_000), [2]);
});

const accepted: Reply = (response, request) => {
  if (request.url.endsWith("/events")) return stored(response, request);
  if (request.url.endsWith("/transactions")) return committed(response, request);
  const { player_ids: ids } = JSON.parse(request.body) as { player_ids: string[] };
  return ok({ players: ids.map((id) => ({ player_id: id, state: {}, cells: [] })) })(response, request);
};

/** Adds the header of a node to a reply. Node 2 leads all tokens. */
function asNode(node: number, reply = accepted): Reply {
  return (response, request) => reply(response.setHeader("Galoo-Route", header(node, 2)), request);
}

function connectAll(...nodes: Mock[]): Game {
  return connect(nodes.map(({ address }) => address), { game: "g" });
}

function counts(...nodes: Mock[]): number[] {
  return nodes.map(({ requests }) => requests.length);
}

function write(game: Game, playerIds = ["a"], options?: CommitOptions): Promise<unknown> {
  const tx = game.transaction();
  for (const playerId of playerIds) tx.player(playerId).increment("f", "q", 1);
  return tx.commit(options);
}

test("transactions and single-player requests go to the leader", async (t) => {
  const nodes = [await mock(t, asNode(1)), await mock(t, asNode(3)), await mock(t, asNode(2))];
  const game = connectAll(...nodes);
  for (let i = 0; i < 3; i++) await write(game);
  assert.deepEqual(counts(...nodes), [1, 1, 1]);

  const event = { playerId: "a", eventType: "t" };
  await write(game, ["a", "a"]);
  await write(game, ["a", "x".repeat(241)]);
  await game.get("a");
  await game.append([event, event]);
  const buffer = game.buffer();
  buffer.add(event);
  await buffer.close();
  assert.deepEqual(counts(...nodes), [1, 1, 6]);

  await write(game, ["x".repeat(241), "a"]);
  await game.getMany(["a", "b"]);
  await game.append([event, { ...event, playerId: "b" }]);
  await write(game, ["x".repeat(241)]);
  assert.deepEqual(counts(...nodes), [5, 1, 6]);
});

test("a rejection is final and teaches the route", async (t) => {
  const conflict = failure(409, "cell_conflict");
  const nodes = [await mock(t, asNode(1, conflict)), await mock(t, asNode(2, conflict))];
  const game = connectAll(...nodes);
  for (let i = 0; i < 3; i++) await assert.rejects(write(game), Rejected);
  assert.deepEqual(counts(...nodes), [1, 2]);
});

test("a failed routed attempt is repeated on the preferred address", async (t) => {
  for (const reply of [drop, failure(503, "unavailable"), ok("<html>", 404), failure(401, "unauthenticated")]) {
    const preferred = await mock(t, asNode(1));
    const leader = await mock(t, reply);
    const other = await mock(t, asNode(3));
    const game = connectAll(preferred, leader, other);
    for (let i = 0; i < 5; i++) await write(game);
    assert.equal(leader.requests[0]?.key, preferred.requests[1]?.key);
    assert.deepEqual(counts(preferred, leader, other), [4, 1, 1]);
  }
});

test("a hanging leader leaves time for the preferred address", async (t) => {
  const leader = await mock(t, asNode(2), hang);
  const game = connectAll(await mock(t, asNode(1)), leader);
  for (let i = 0; i < 5; i++) await write(game, ["a"], { deadlineMs: 2_000 });
  assert.equal(leader.requests.length, 2);
});

test("a leader that hangs until calls are cancelled is avoided", async (t) => {
  const leader = await mock(t, asNode(2), hang);
  const game = connectAll(await mock(t, asNode(1)), leader);
  for (let i = 0; i < 2; i++) await write(game);
  for (const requests of [2, 3]) {
    const controller = new AbortController();
    const call = write(game, ["a"], { signal: controller.signal });
    await until(() => leader.requests.length === requests);
    controller.abort();
    await assert.rejects(call, OutcomeUnknown);
  }
  await write(game);
  assert.equal(leader.requests.length, 3);
});

test("a routed attempt keeps its ambiguity and its retry delay", async (t) => {
  let game = connectAll(await mock(t, asNode(1), failure(403, "permission_denied")), await mock(t, drop));
  await write(game);
  await assert.rejects(write(game), OutcomeUnknown);

  const throttled = await mock(t, failure(429, "resource_exhausted", { retry_after_ms: 100 }));
  game = connectAll(await mock(t, asNode(1)), throttled);
  const start = performance.now();
  for (let i = 0; i < 2; i++) await write(game);
  assert.ok(performance.now() - start >= 100);
});

test("an address without the header is not probed again at once", async (t) => {
  const older = await mock(t, committed);
  const game = connectAll(await mock(t, asNode(1)), older);
  for (let i = 0; i < 6; i++) await write(game);
  assert.equal(older.requests.length, 1);
});

test("load balancers cause no extra requests", async (t) => {
  let requests = 0;
  const anyNode: Reply = (response, request) => asNode((++requests % 3) + 1)(response, request);
  const game = connectAll(await mock(t, anyNode), await mock(t, anyNode));
  for (let i = 0; i < 12; i++) await write(game);
  assert.equal(requests, 12);
});

test("tlsFetch passes the header on, also when it is wrapped", async (t) => {
  const direct = tlsFetch({ ca: certificate() });
  for (const fetch of [direct, direct.bind(undefined)]) {
    const nodes = [await mockTls(t, asNode(1)), await mockTls(t, asNode(2))];
    const game = connect(nodes.map(({ address }) => address), { game: "g", fetch });
    for (let i = 0; i < 3; i++) await write(game);
    assert.deepEqual(counts(...nodes), [1, 2]);
  }
});
