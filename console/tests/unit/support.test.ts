import assert from "node:assert/strict";
import { test } from "node:test";
import { durationInput, durationMs, indexColumns, optionalCount, optionalInteger } from "../../src/manage/input";
import { createEventType, toEventTypes, type Property } from "../../src/manage/statements";
import { fromDraft, toDraft, type Draft } from "../../src/players/draft";
import { lookups } from "../../src/players/lookup";

test("an edited value keeps its type and every digit", () => {
  const drafts: Draft[] = [
    { type: "int", source: "-9223372036854775808" },
    { type: "float", source: "1e+21" },
    { type: "string", source: " 7 " },
    { type: "bool", source: "false" },
    { type: "json", source: '{"b": 9007199254740993, "1": 1.0}' },
    { type: "bytes", source: "00ff" },
    { type: "null", source: "" },
  ];
  for (const draft of drafts) {
    const value = fromDraft(draft);
    assert(typeof value !== "string", draft.source);
    assert.deepEqual(toDraft(value), draft);
  }
});

test("text that is not of its type gets a message", () => {
  const invalid = {
    int: ["", "1.5", "0x10", "9223372036854775808"],
    float: ["", "1e999", "NaN"],
    bool: ["yes"],
    json: ["", "{a: 1}"],
    bytes: ["f", "zz"],
  };
  for (const [type, sources] of Object.entries(invalid))
    for (const source of sources) assert.equal(typeof fromDraft({ type, source } as Draft), "string", source);
});

test("a search tries each type that a term can have", () => {
  const queries = (terms: string[], isPrefix = false) =>
    lookups(terms, isPrefix).map(({ equals, prefix }) =>
      [...equals.map(({ kind }) => kind.case), prefix].join(" ").trim(),
    );
  assert.deepEqual(queries(["ann", ""]), ["string"]);
  assert.deepEqual(queries(["7", "true"]), ["string string", "string bool", "int string", "int bool"]);
  assert.deepEqual(queries(["1.5", "an", ""], true), ["string an", "float an"]);
  assert.deepEqual(queries(["123456789012345678901"]), ["string"]);
});

test("a duration is not changed by its form", () => {
  for (const ms of [0n, 1001n, 90_000n, 129_600_000n, 3_153_600_000_000n])
    assert.equal(durationMs("Retention", durationInput(ms)), ms);
  assert.equal(durationMs("Retention", " 30d "), 2_592_000_000n);
  for (const source of ["30", "0 d", "1.5 h", "1 m", "-1 d"])
    assert.throws(() => durationMs("Retention", source), /Retention must be/);
});

test("numbers and columns are parsed", () => {
  assert.deepEqual([optionalInteger("Floor", " "), optionalInteger("Floor", "0")], [undefined, 0n]);
  assert.throws(() => optionalInteger("Floor", "1e3"), /Floor must be/);
  assert.deepEqual([optionalCount("Shards", ""), optionalCount("Shards", "16")], [0, 16]);
  assert.throws(() => optionalCount("Shards", "0"), /Shards must be/);
  assert.deepEqual(indexColumns("a:b:c, offer/item/id"), [
    { family: "a", qualifier: "b:c", path: [] },
    { family: "offer", qualifier: "", path: ["item", "id"] },
  ]);
});

test("an event type is declared again as it was listed", () => {
  const types = toEventTypes([
    ["it's", "reject", "price", "bigint", true, "-1", null, null],
    ["it's", "reject", "shop", "text", false, null, null, `["a'b"]`],
    ["login", null, null, null, null, null, null, null],
  ]);
  assert.deepEqual(
    types.map((type) => createEventType(type, true)),
    [
      "CREATE OR REPLACE EVENT TYPE 'it''s' ('price' bigint NOT NULL MIN -1, " +
        "'shop' text IN ('a''b')) WITH (on_violation = reject)",
      "CREATE OR REPLACE EVENT TYPE 'login' WITH (on_violation = default)",
    ],
  );
});

test("the fields of a property cannot add SQL", () => {
  const valid: Property = { name: "p", type: "text", required: false, minimum: "", maximum: "", allowed: "" };
  for (const change of [{ minimum: "1), x text" }, { allowed: "1) --" }, { allowed: "[[1]]" }, { allowed: "[]" }]) {
    const type = { name: "t", onViolation: "warn", properties: [{ ...valid, ...change }] };
    assert.throws(() => createEventType(type, false), /of p must be/);
  }
});
