import assert from "node:assert/strict";
import { test } from "node:test";
import { axisOver, fences } from "../../src/live/density";
import { matcher } from "../../src/live/filter";
import { alterPolicy } from "../../src/manage/statements";
import { decodeDashboard, decodeQuery, encodeDashboard, encodeQuery } from "../../src/sql/formats";
import { decode, encode, toDocuments, type FileQuery } from "../../src/sql/query-file";
import { pauseMs } from "../../src/state/poll";
import { Exact } from "../../src/values/json";

test("property filters compare numbers exactly", () => {
  const properties = { id: new Exact("9007199254740993"), hp: new Exact("10.0"), map: "keep", build: "1.10.0" };
  const event = { player_id: "ann", event_type: "death", event_time_ms: new Exact("0"), properties };
  const matching = ["", "id > 9007199254740992", "hp = 10", "hp >= 9", "map = 'keep'", "map != cave", "kee"];
  matching.push("build >= 1.9.0", "build != 1.010.0");
  const others = [
    "build < 1.9.0",
    "id = 9007199254740992",
    "hp < 9",
    "hp < x",
    "absent != 1",
    "constructor != 1",
    "cave",
  ];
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

test("a map's fences leave room around most events, and need a scale", () => {
  assert.deepEqual(fences(0, 100), [-151.5, 252.5]);
  // Approximate percentiles cannot tell close values apart far from the origin.
  assert.deepEqual(fences(1e6, 1e6), [960_000, 1_040_000]);
  assert.deepEqual([fences(0, 0), fences(-1e308, 1e308)], [undefined, undefined]);
});

test("slow requests back off in proportion, and failures are retried sooner", () => {
  assert.deepEqual(
    [10, 2000, 30_000].map((ms) => pauseMs({ everyMs: 3000 }, ms, true)),
    [3000, 20_000, 300_000],
  );
  assert.equal(pauseMs({ everyMs: 3000 }, 30_000, false), 60_000);
});

const query: FileQuery = { name: "a", statement: "SELECT 1", view: "Bar", pinned: true };

test("a file of saved queries has a stable, validated format", () => {
  const golden = '{"version":1,"queries":[{"name":"a","statement":"SELECT 1","view":"Bar","pinned":true}]}';
  assert.equal(encode([query]), golden);
  assert.deepEqual(decode(golden), [query]);
  for (const bad of ["null", golden.replace("1", "2"), golden.replace("Bar", "Pie")]) {
    assert.throws(() => decode(bad), /format version 1/);
  }
});

test("stored queries and dashboards have stable, validated formats", () => {
  const goldens = [
    '{"format":1,"statement":"SELECT 1","view":"Line"}',
    '{"format":1,"exploration":{"analysis":{"kind":"Funnel","steps":[{"type":"a","filters":[]}],"within":"1 day"},' +
      '"filters":[{"field":"event:os","operator":"is","value":"ios"}],' +
      '"breakdown":"","activityOnly":false},"range":"7d"}',
  ];
  for (const golden of goldens) assert.equal(JSON.stringify(encodeQuery(decodeQuery(JSON.parse(golden)))), golden);
  assert.equal(JSON.stringify(encodeDashboard(["a", "b", "a"])), '{"format":1,"queries":["a","b"]}');
  assert.deepEqual(decodeDashboard({ format: 1, queries: ["a"] }), ["a"]);
  assert.throws(() => decodeDashboard({ format: 2, queries: [] }), /format version 1/);
  assert.throws(() => decodeDashboard({ format: 1, queries: [1] }), /invalid value/);
  assert.throws(() => decodeQuery({ format: 1, statement: "SELECT 1", view: "Pie" }), /invalid value/);
  assert.throws(() => encodeDashboard(Array.from({ length: 201 }, (_, index) => String(index))), /200/);
});

test("a statement without the flag keeps the type timestamp, in a document and through a file", () => {
  const statement = { statement: "SELECT 1", view: "Bar" };
  const plain = '{"format":1,"statement":"SELECT 1","view":"Bar"}';
  const zoned = '{"format":1,"statement":"SELECT 1","view":"Bar","zonedTimes":true}';
  assert.deepEqual(decodeQuery(JSON.parse(plain)), { ...statement, hasPlainTimes: true });
  assert.deepEqual(decodeQuery(JSON.parse(zoned)), { ...statement, hasPlainTimes: false });
  assert.equal(JSON.stringify(encodeQuery(decodeQuery(JSON.parse(zoned)))), zoned);
  assert.throws(() => decodeQuery({ format: 1, ...statement, zonedTimes: "no" }), /invalid value/);

  const file = encode([query, { ...query, zonedTimes: true }]);
  const bodies = toDocuments(decode(file)).map(({ draft }) => JSON.stringify(draft.body));
  assert.deepEqual(bodies.slice(0, 2), [plain, zoned]);
  assert.throws(() => decode(file.replace('"zonedTimes":true', '"zonedTimes":"no"')), /format version 1/);
});

test("saving the ingest policy sets only the changed actions", () => {
  const old = { on_violation: "warn", on_unknown_type: "default", on_bad_time: "quarantine" };
  assert.equal(alterPolicy(old, old), undefined);
  assert.equal(alterPolicy(old, { ...old, on_unknown_type: "allow" }), "ALTER INGEST SET (on_unknown_type = allow)");
});

test("an import overwrites no statement, can be repeated, and keeps the pins", () => {
  const [first, second, dashboard] = toDocuments([query, { ...query, statement: "SELECT 2", pinned: false }]);
  assert(first && second && first.id !== second.id);
  assert.deepEqual(toDocuments([{ ...query, pinned: false }]), [first]);
  assert.deepEqual(dashboard?.draft.body, { format: 1, queries: [first.id] });
  assert.equal(toDocuments([{ ...query, name: `a\n${"電".repeat(98)}` }])[0]?.draft.title, `a ${"電".repeat(66)}`);
});
