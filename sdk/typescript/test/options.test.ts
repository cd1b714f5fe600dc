import assert from "node:assert/strict";
import { test } from "node:test";

import { committed, mock, ok } from "./mock.js";

test("a misspelled field is refused before anything is sent", async (t) => {
  const { game, requests } = await mock(t, committed);
  const client = game();
  const write = client.transaction().player("ann");
  const calls: (() => unknown)[] = [
    () => client.scan("ann" as never).next(),
    () => client.scan({ player_id: "ann" } as never).next(),
    () => client.get("ann", { as_of_ms: 1 } as never),
    () => client.append({ playerId: "ann", eventType: "e", level: 3 } as never),
    () => client.append({ playerId: "ann", eventType: "e" }, "order-1" as never),
    () => client.buffer().add({ playerId: "ann", eventType: "e", event_id: "1" } as never),
    () => client.transaction().commit({ idempotencyKey: "order-1" } as never),
    () => client.update(["ann"], () => 0, { key: "order-1" } as never),
    () => client.subscribe("1.1-1" as never),
    () => client.leaderboard("l").top(1, { at: 1 } as never),
    () => client.leaderboard("l").top(1, { including: { player_id: "ann", version: "1" } } as never),
    () => client.leaderboard("l").top(1, { including: "1" } as never),
    () => write.increment("f", "q", -1, { min: 0 } as never),
    () => write.put("f", "q", 1, { ttl: 1 } as never),
    () => write.append("f", "q", 1, { keep: 1 } as never),
    () => write.requireWithin("f", "q", { floor: 0 } as never),
    () => write.event("e", {}, { time: 1 } as never),
  ];
  for (const call of calls) {
    const expected = { code: "invalid_argument", message: /unknown field|must be an object/ };
    await assert.rejects(Promise.resolve().then(call), expected, String(call));
  }
  assert.equal(requests.length, 0);
});

test("a Date parameter is sent in UTC", async (t) => {
  const { game, requests } = await mock(t, ok({ columns: [], rows: [] }));
  await game().sql("q", [new Date("2026-01-02T03:00+09:00")]);
  assert.equal(requests[0]?.body, '{"query":"q","parameters":["2026-01-01T18:00:00.000Z"]}');
  await assert.rejects(game().sql("q", [new Date(NaN)]), { code: "invalid_argument" });
});
