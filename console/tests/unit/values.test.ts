import assert from "node:assert/strict";
import { test } from "node:test";
import { toCsv } from "../../src/values/csv";
import { cureFor } from "../../src/values/cures";
import { bytes, number } from "../../src/values/format";
import { Exact, text, toJson } from "../../src/values/json";
import { toPlot } from "../../src/values/plot";
import { identifier, isReadOnly, literal, parameterCount } from "../../src/values/sql";
import { parseTime, resolveRange, secondText } from "../../src/values/time";

const result = (types: string[], rows: (string | number | null)[][]) => ({
  statement: "",
  columns: types.map((type, index) => ({ name: `c${index}`, type })),
  rows: rows.map((row) => row.map((value) => (typeof value === "number" ? new Exact(String(value)) : value))),
});

test("numbers keep their integer digits, and small ones do not become zero", () => {
  assert.equal(number(new Exact("9223372036854775807")), "9,223,372,036,854,775,807");
  assert.equal(number(new Exact("0.001234")), "0.0012");
  assert.equal(number(new Exact("1234.567")), "1,234.57");
  assert.equal(toJson({ digits: [new Exact("1.50"), '"'] }), '{"digits":[1.50,"\\""]}');
  assert.deepEqual([0n, 1023n, 1536n].map(bytes), ["0 B", "1023 B", "1.5 KiB"]);
});

test("CSV names its encoding, quotes text, disarms formulas and distinguishes null from empty", () => {
  const rows = [
    ["=1+1", -5],
    [" @x", null],
    ['a,"b"\n', ""],
    ["a;=b", "-1"],
  ];
  assert.equal(
    toCsv(result(["text", "text"], rows)),
    `\uFEFFc0,c1\r\n'=1+1,-5\r\n' @x,\r\n"a,""b""\n",""\r\n"a;=b",'-1\r\n`,
  );
});

test("a message's cure names its property", () => {
  const text = "it is text; run `galoo property declare --game GAME my price float` to read it as numbers";
  assert.deepEqual(cureFor(text)?.params, { tab: "Properties", declare: "my price", type: "float" });
  const mistyped = String.raw`rollup "r" reads 2 mistyped values of property "a'\"b" as null: expected bigint`;
  assert.match(cureFor(mistyped)?.params.query ?? "", /TRY_CAST\(properties->>'a''"b' AS bigint\) IS NULL/);
  assert.equal(cureFor('no event has property "prize" yet'), undefined);
});

test("only a parameter in a query's code counts", () => {
  const counts = {
    "SELECT 1 FROM events WHERE event_time >= $1 AND event_time < $2": 2,
    "SELECT '$2', \"$2\", a$2, $$ $2 $$, $x$ $2 $x$, E'\\' $2', $1 /* $2 */ -- $2": 1,
    "SELECT 'it''s $1'": 0,
    "DELETE FROM events WHERE event_time < $1": 0,
  };
  for (const [statement, count] of Object.entries(counts)) assert.equal(parameterCount(statement), count, statement);
});

test("quoting doubles the quote", () => {
  assert.equal(literal("a'b") + identifier('a"b'), `'a''b'"a""b"`);
});

test("only queries without side effects are read-only", () => {
  const reads = [
    "select 1",
    "-- it's new\n(SELECT last_update FROM t)",
    "/* a */ VALUES (1)",
    "WITH a AS (SELECT 'delete') SELECT * FROM a",
  ];
  const others = [
    "",
    "DROP VIEW v",
    "EXPLAIN ANALYZE DELETE FROM t",
    "SELECT * INTO t FROM events",
    "SELECT 1into t",
    "WITH a AS (SELECT 1) DELETE FROM t",
    'SELECT "pg_cancel_backend"(1)',
    "/* /* */ SELECT */ DROP VIEW v",
    "-- select\nDROP VIEW v",
    "SELECT $$'$$ INTO t --'",
    "SELECT E'\\'' INTO t --'",
    `SELECT 1 AS "'" INTO t --'`,
  ];
  assert.deepEqual([...reads, ...others].filter(isReadOnly), reads);
});

test("ranges start at a bucket boundary and include their last day", () => {
  const resolve = (choice: string) => {
    const range = resolveRange(choice, parseTime("2026-03-10 12:34:56"));
    return range && [range.fromMs, range.toMs].map(secondText);
  };
  assert.deepEqual(resolve("7d"), ["2026-03-04 00:00:00", "2026-03-10 12:35:00"]);
  assert.deepEqual(resolve("1h"), ["2026-03-10 11:35:00", "2026-03-10 12:35:00"]);
  assert.deepEqual(resolve("2026-01-01..2026-01-01"), ["2026-01-01 00:00:00", "2026-01-02 00:00:00"]);
  assert.deepEqual(
    ["x", "2026-02-30..2026-03-05", "2026-01-02..2026-01-01", "1900-01-01..2026-01-01"].filter(resolve),
    [],
  );
});

test("a plot sorts times and turns labels into series", () => {
  const plot = toPlot(
    result(
      ["date", "text", "bigint"],
      [
        ["2026-01-02", "a", 1],
        ["2026-01-01", "b", 2],
        ["2026-01-01", "a", 3],
      ],
    ),
  );
  assert(typeof plot !== "string");
  assert.deepEqual([plot.axis, ...plot.labels], ["time", "2026-01-01", "2026-01-02"]);
  assert.deepEqual(
    plot.series.map(({ name, values }) => name + text(values)),
    ["a[3,1]", "b[2,null]"],
  );
});

test("a plot fills the times without rows, and tells a null label from its text", () => {
  const rows = [
    ["2026-01-01T00:00:00", null, 1],
    ["2026-01-03T00:00:00", "null", 2],
  ];
  const gaps = { times: ["2026-01-01", "2026-01-02"].map(parseTime), isZeroWhenEmpty: (index: number) => index === 0 };
  const plot = toPlot(result(["timestamp", "text", "bigint"], rows), gaps);
  assert(typeof plot !== "string");
  assert.deepEqual(plot.labels, ["2026-01-01", "2026-01-02", "2026-01-03"]);
  assert.deepEqual(
    plot.series.map(({ name, values }) => name + text(values)),
    ["(none)[1,0,0]", "null[null,null,2]"],
  );
});

test("a plot is the same for timestamp and timestamptz", () => {
  const gaps = { times: ["2026-01-01T00:00", "2026-01-01T01:00"].map(parseTime), isZeroWhenEmpty: () => true };
  const plot = (type: string, suffix: string) =>
    toPlot(
      result(
        [type, "bigint"],
        ["00:00:00", "02:00:00.5"].map((time) => [`2026-01-01T${time}${suffix}`, 1]),
      ),
      gaps,
    );
  const zoned = plot("timestamp with time zone", "Z");
  assert(typeof zoned !== "string");
  assert.deepEqual(zoned.labels, ["2026-01-01", "2026-01-01 01:00:00", "2026-01-01 02:00:00.5"]);
  assert.deepEqual(zoned, plot("timestamp without time zone", ""));
});

test("a plot is refused instead of dropping rows", () => {
  assert.match(
    toPlot(
      result(
        ["text", "bigint"],
        [
          ["a", 1],
          ["a", 2],
        ],
      ),
    ) as string,
    /Several rows/,
  );
  const many = Array.from({ length: 9 }, (_, index) => ["a", `s${index}`, 1]);
  assert.match(toPlot(result(["text", "text", "bigint"], many)) as string, /9 series/);
});
