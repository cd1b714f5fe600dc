import assert from "node:assert/strict";
import { test } from "node:test";
import { axisOver } from "../../src/live/density";
import { matcher } from "../../src/live/filter";
import { decode, encode, merge, type SavedQuery } from "../../src/sql/saved";
import { pauseMs } from "../../src/state/poll";
import { Exact } from "../../src/values/json";

test("property filters compare numbers exactly", () => {
  const properties = { id: new Exact("9007199254740993"), hp: new Exact("10.0"), map: "keep" };
  const event = { player_id: "ann", event_type: "death", event_time_ms: new Exact("0"), properties };
  const matching = ["", "id > 9007199254740992", "hp = 10", "hp >= 9", "map = 'keep'", "map != cave", "kee"];
  const others = ["id = 9007199254740992", "hp < 9", "hp < x", "absent != 1", "constructor != 1", "cave"];
  assert.deepEqual(
    [...matching, ...others].filter((property) => matcher({ types: "a, death", player: "an", property })(event)),
    matching,
  );
});

test("a map axis covers both extremes with a bounded number of cells", () => {
  for (const [min, max] of [
    [0, 0],
    [-512.5, 499],
    [0.001, 0.002],
    [0, 80],
    [-9e18, 9e18],
  ] as const) {
    const { first, width, cells } = axisOver(min, max, false);
    assert(first * width <= min && max < (first + cells) * width && cells <= 82, `${min} to ${max}`);
  }
  assert.deepEqual(axisOver(1, 5, true), { first: 1, width: 1, cells: 5 });
});

test("slow requests back off in proportion, and failures are retried sooner", () => {
  assert.deepEqual(
    [10, 2000, 30_000].map((ms) => pauseMs({ everyMs: 3000 }, ms, true)),
    [3000, 20_000, 300_000],
  );
  assert.equal(pauseMs({ everyMs: 3000 }, 30_000, false), 60_000);
});

const query: SavedQuery = { name: "a", statement: "SELECT 1", view: "Bar", pinned: true };

test("saved queries have a stable, validated format", () => {
  const golden = '{"version":1,"queries":[{"name":"a","statement":"SELECT 1","view":"Bar","pinned":true}]}';
  assert.equal(encode([query]), golden);
  assert.deepEqual(decode(golden), [query]);
  for (const bad of ["null", golden.replace("1", "2"), golden.replace("Bar", "Pie")]) {
    assert.throws(() => decode(bad), /format version 1/);
  }
  assert.throws(() => encode(Array<SavedQuery>(201).fill(query)), /200/);
});

test("an import overwrites no statement, and can be repeated", () => {
  const imported = [{ ...query, statement: "SELECT 2" }];
  assert.deepEqual(
    merge(merge([query], imported), imported).map(({ name }) => name),
    ["a", "a (imported)"],
  );
});
