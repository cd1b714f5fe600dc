import assert from "node:assert/strict";
import { test } from "node:test";

import { Float, float, Json, parseJson, stringifyJson, type Value } from "galoo";

import { decodeValue, encodeValue } from "../src/values.js";

test("values round-trip through their wire form", () => {
  const cases: [Value, string][] = [
    [null, "null"],
    [false, "false"],
    [2 ** 53 - 1, "9007199254740991"],
    [2n ** 53n, "9007199254740992"],
    [-(2n ** 63n), "-9223372036854775808"],
    [2 ** 53, "9007199254740992.0"],
    [1e300, "1e+300"],
    [0.1, "0.1"],
    [NaN, '{"$float":"NaN"}'],
    [-Infinity, '{"$float":"-Infinity"}'],
    ['"\\\n😀\\', '"\\"\\\\\\n😀\\\\"'],
    [new Uint8Array([0, 255]), '{"$bytes":"AP8="}'],
    [new Json(null), '{"$json":null}'],
    [{ $bytes: "x" }, '{"$json":{"$bytes":"x"}}'],
    [[{ $float: "NaN" }, 2n ** 70n], '[{"$float":"NaN"},1180591620717411303424]'],
    [{ ["__proto__"]: { a: [] } }, '{"__proto__":{"a":[]}}'],
  ];
  for (const [value, wire] of cases) {
    assert.equal(encodeValue(value).text, wire);
    assert.deepEqual(decodeValue(parseJson(wire)), value);
  }
});

test("whole floats stay floats on request", () => {
  assert.equal(stringifyJson([1, -0, float(1), float(-0), float(1e21), { a: undefined }]), "[1,0,1.0,-0.0,1e+21,{}]");
  assert.deepEqual(parseJson("[1.0, 1e2]"), [1, 100]);
  assert.ok(parseJson("1.0", { exactFloats: true }) instanceof Float);
  assert.equal(stringifyJson(parseJson("[1,1.0,1.5,-0.0]", { exactFloats: true })), "[1,1.0,1.5,-0.0]");
});

test("values that would change silently are refused", () => {
  const cycle: unknown[] = [];
  cycle.push(cycle);
  const nested = [NaN, float(Infinity), undefined, new Uint8Array(1), new Map(), new Date(), new Json(1), () => 1];
  for (const value of [2n ** 63n, "\ud800", undefined, cycle, ...nested.map((element) => [element])]) {
    assert.throws(() => encodeValue(value as Value), { code: "invalid_argument" });
  }
});

test("long integers and the depth limit hold at every position of a document", () => {
  assert.deepEqual(parseJson('{"a": [ 9007199254740993 ], "b": -9007199254740992}'), {
    a: [9007199254740993n],
    b: -9007199254740992n,
  });
  assert.equal(parseJson("9".repeat(400)), 10n ** 400n - 1n);
  assert.deepEqual(parseJson('["[12345678901234567890]",1e400,-0]'), ["[12345678901234567890]", Infinity, -0]);
  assert.deepEqual(parseJson("[1E2]", { exactFloats: true }), [float(100)]);
  const nested = (depth: number): string => `${"[".repeat(depth)}1${"]".repeat(depth)}`;
  parseJson(nested(160));
  assert.throws(() => parseJson(nested(161)), /nested more than 160/);
});

test("every character is written as JSON.stringify writes it", () => {
  for (let code = 0; code < 256; code++) {
    const text = `a${String.fromCharCode(code)}`;
    assert.equal(stringifyJson({ [text]: text }), JSON.stringify({ [text]: text }));
  }
});

test("invalid JSON is refused", () => {
  for (const text of ["", "[1,]", "[1", '{"a" 1}', "{a:1}", '"a', '"\\', "01", "1 2", "nul", "[".repeat(100_000)]) {
    assert.throws(() => parseJson(text), SyntaxError, text.slice(0, 10));
  }
});
