import assert from "node:assert/strict";
import { test } from "node:test";
import { sql } from "../../src/api/game";
import { overviewStalenessMs } from "../../src/api/staleness";

test("a query is stale only on request, and never soon after a write", async (t) => {
  const bodies: unknown[] = [];
  Object.defineProperty(globalThis, "sessionStorage", { value: { getItem: () => null }, configurable: true });
  t.mock.method(globalThis, "fetch", (_: string, { body }: { body: string }) => {
    bodies.push(JSON.parse(body));
    return body.includes("INSERT")
      ? Promise.reject(new Error("connection lost"))
      : Promise.resolve(Response.json({ columns: [], rows: [] }));
  });

  await sql("g", "SELECT 1");
  await sql("g", "SELECT 2", undefined, overviewStalenessMs());
  await assert.rejects(sql("g", "INSERT INTO t VALUES (1)"));
  await sql("g", "SELECT 3", undefined, overviewStalenessMs());
  assert.deepEqual(bodies, [
    { query: "SELECT 1" },
    { query: "SELECT 2", max_staleness_ms: 5000 },
    { query: "INSERT INTO t VALUES (1)" },
    { query: "SELECT 3" },
  ]);
  assert.equal(overviewStalenessMs(performance.now() + 5001), 5000);
});
