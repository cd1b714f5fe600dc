import assert from "node:assert/strict";
import { test } from "node:test";

import { connect, OutcomeUnknown, PermissionDenied, Unauthenticated } from "galoo";
import { tlsFetch } from "galoo/node";

import { drop, failure, mock, ok } from "./mock.js";

const event = { playerId: "ann", eventType: "e" };

test("a denial has its own class and is not retried", async (t) => {
  for (const [kind, reply] of [
    [Unauthenticated, failure(401, "unauthenticated")],
    [PermissionDenied, failure(403, "permission_denied")],
    [PermissionDenied, ok("<html>", 403)],
  ] as const) {
    const { game, requests } = await mock(t, reply);
    await assert.rejects(game({ user: { name: "ann", password: "p:é" } }).append(event), kind);
    assert.deepEqual(requests.map(({ headers }) => headers.authorization), ["Basic YW5uOnA6w6k="]);
  }
});

test("a denial does not settle an earlier attempt", async (t) => {
  const { game } = await mock(t, drop, failure(401, "unauthenticated"));
  await assert.rejects(game().append(event), OutcomeUnknown);
});

test("credentials leave the machine only with TLS or an opt-in", () => {
  const user = { name: "ann", password: "hush" };
  // connect sends no request.
  for (const credentials of [{ apiKey: "hush" }, { user }, { sqlUser: user }]) {
    const options = { game: "g", ...credentials };
    for (const address of ["http://db.example", "127.0.0.1.example:1", "http://[2001:db8::1]:1"]) {
      assert.throws(() => connect(["localhost:1", address], options), /without TLS/);
      connect(address, { ...options, allowPlaintextCredentials: true });
    }
    connect(["https://db.example", "localhost:1", "127.0.0.2:1", "[::1]:1"], options);
  }
});

test("TLS to a plaintext node fails at once, with a hint", async (t) => {
  const { address, game } = await mock(t, ok({}));
  for (const fetch of [undefined, tlsFetch({})]) {
    const client = connect(address.replace("http:", "https:"), { game: "g", fetch });
    await assert.rejects(client.append(event), { code: "unavailable", message: /accepts only http/ });
  }
  await assert.rejects(game({ fetch: tlsFetch({}) }).append(event), { code: "invalid_argument" });
  assert.throws(() => tlsFetch({ ca: "ca.crt" }), { code: "invalid_argument" });
});
