import assert from "node:assert/strict";
import { test } from "node:test";

import { applyChanges, type Change, type Chunks, type Manifest, newManifest } from "../src/client/manifest.js";

function event(playerId: string, line: string): Change {
  return { kind: "event", playerId, timeMs: 5, line, bytes: line.length };
}

function store(): { manifest: Manifest; texts: Map<string, string[]>; chunks: Chunks } {
  const texts = new Map<string, string[]>();
  const chunks: Chunks = {
    put: (id, index, text) => texts.set(id, [...(texts.get(id) ?? []).slice(0, index), text]),
    delete: (id) => texts.delete(id),
  };
  // A manifest of release 0.3.0 does not know whether its anonymous id has events.
  const manifest = newManifest();
  delete manifest.unusedId;
  return { manifest, texts, chunks };
}

test("the stored form of version 1 does not change", () => {
  const { manifest, texts, chunks } = store();
  const login: Change = { kind: "login", anonymousId: "d", playerId: "ann" };
  const changes: Change[] = [{ kind: "offset", offsetMs: -3 }, login, event("ann", "a\n"), event("ann", "b\n")];
  applyChanges(manifest, chunks, { writer: "w", first: 0, changes });

  const [id = ""] = texts.keys();
  assert.deepEqual(manifest, {
    identity: { anonymousId: "d", playerId: "ann" },
    offsetMs: -3,
    merges: [{ anonymousId: "d", playerId: "ann" }],
    segments: [{ id, playerId: "ann", events: 2, bytes: 4, chunks: 1, newestMs: 5, isSealed: false }],
    applied: [["w", 4]],
  });
  assert.deepEqual(texts.get(id), ["a\nb\n"]);
});

test("changes that were both written and spilled are applied once", () => {
  const { manifest, texts, chunks } = store();
  const login: Change = { kind: "login", anonymousId: "d", playerId: "ann" };
  const changes = [login, event("ann", "a"), event("ann", "b")];
  applyChanges(manifest, chunks, { writer: "w", first: 0, changes: changes.slice(0, 2) });
  applyChanges(manifest, chunks, { writer: "other", first: 0, changes: [{ kind: "logout", anonymousId: "e" }] });
  for (let repeat = 0; repeat < 2; repeat++) applyChanges(manifest, chunks, { writer: "w", first: 0, changes });

  assert.deepEqual([...texts.values()], [["a", "b"]]);
  assert.deepEqual(manifest.identity, { anonymousId: "e" });
});

test("a tab that does not know of an opt-out cannot store anything", () => {
  const { manifest, texts, chunks } = store();
  applyChanges(manifest, chunks, { writer: "w", first: 0, changes: [event("d", "a"), { kind: "opt_out" }] });
  const login: Change = { kind: "login", anonymousId: "d", playerId: "ann" };
  const changes: Change[] = [login, event("ann", "b"), { kind: "logout", anonymousId: "e" }];
  applyChanges(manifest, chunks, { writer: "other", first: 0, changes });
  assert.deepEqual([manifest.identity, manifest.merges, manifest.segments, texts.size], [{}, [], [], 0]);
});

test("a login adds no merge until an event of the anonymous id arrives, also from another tab", () => {
  const { manifest, chunks } = store();
  const login: Change = { kind: "login", anonymousId: "d", playerId: "ann" };
  applyChanges(manifest, chunks, { writer: "w", first: 0, changes: [{ kind: "logout", anonymousId: "d" }, login] });
  assert.equal(manifest.merges.length, 0);
  applyChanges(manifest, chunks, { writer: "other", first: 0, changes: [event("d", "a")] });
  assert.deepEqual(manifest.merges, [{ anonymousId: "d", playerId: "ann" }]);
});

test("only the newest merges and writers are kept", () => {
  const { manifest, chunks } = store();
  for (let i = 0; i < 40; i++) {
    const changes: Change[] = [{ kind: "login", anonymousId: `d${i}`, playerId: "ann" }];
    applyChanges(manifest, chunks, { writer: `w${i}`, first: 0, changes });
  }
  assert.deepEqual([manifest.merges.length, manifest.merges[0]?.anonymousId], [16, "d24"]);
  assert.deepEqual([manifest.applied.length, manifest.applied[0]], [32, ["w8", 1]]);
});
