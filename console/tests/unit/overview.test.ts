import assert from "node:assert/strict";
import { test } from "node:test";
import { change, dailyAverage, finishedDays, latest, previousDays, ratio, total } from "../../src/overview/figures";
import * as queries from "../../src/overview/queries";
import { andFilters, toParam, toSegment } from "../../src/overview/segment";
import type { Period } from "../../src/state/range";
import { periodStarts } from "../../src/values/calendar";
import { averageOf } from "../../src/values/cohorts";
import { assignColours } from "../../src/values/colours";
import { money } from "../../src/values/format";
import { Exact, type Json } from "../../src/values/json";
import { toSettings, type Settings } from "../../src/values/metrics";
import { dayText, HOUR_MS, parseTime } from "../../src/values/time";

const between = (from: string, to: string) => ({ fromMs: parseTime(from), toMs: parseTime(to) });
const day = (date: number, ...values: number[]): Json[] => [
  `2026-03-0${date}T00:00:00`,
  ...values.map((value) => new Exact(String(value))),
];

test("a trend compares the finished days with the same days of the previous period", () => {
  const range = between("2026-03-04", "2026-03-06 10:01");
  const nowMs = parseTime("2026-03-06 10:00");
  const earlier = [day(1, 10, 5), day(2, 30, 5), day(3, 1000, 5)];
  const rows = [day(4, 20, 10), day(5, 40, 10), day(6, 1, 1)];
  assert.deepEqual(previousDays(range), between("2026-03-01", "2026-03-04"));
  const figures = [total(1), dailyAverage(1), ratio(1, 2), latest(2)];
  assert.deepEqual(
    figures.map((figure) => change(figure, rows, earlier, range, nowMs)),
    [50, 50, -25, 100],
  );
  for (const figure of figures) {
    assert.equal(change(figure, rows, [], range, nowMs), undefined);
    assert.equal(change(figure, rows, earlier, between("2026-03-06 09:01", "2026-03-06 10:01"), nowMs), undefined);
  }
});

test("an average counts quiet days, but none before the first activity", () => {
  const days = finishedDays(between("2026-03-01", "2026-03-08"), parseTime("2026-03-07 12:00"));
  assert.equal(dailyAverage(1)([day(3, 8), day(5, 4), day(7, 100)], days), 3);
});

test("average retention weighs cohorts by size, and omits unfinished periods", () => {
  const done = (percent: number) => ({ percent, isComplete: true });
  const cohorts = [
    { label: "a", players: 300, periods: [done(10), done(4), { percent: 1, isComplete: false }] },
    { label: "b", players: 100, periods: [done(50), { percent: 90, isComplete: false }] },
  ];
  assert.deepEqual(averageOf("all", cohorts), { label: "all", players: 400, periods: [done(20), done(4), undefined] });
});

test("a series keeps its colour when others come, go or change places", () => {
  const names = ["ios", "android", "web", "DE", "FR", "US", "JP", "(none)"];
  const remembered = new Map<string, number>();
  const colours = assignColours(names, remembered);
  assert.equal(new Set(colours).size, 8);
  assert.equal(new Set(assignColours(["(other)", ...names], new Map())).size, 9);
  assert.deepEqual(assignColours(names.toReversed(), new Map()), colours.toReversed());
  assert.deepEqual(
    names.flatMap((name) => assignColours([name], remembered)),
    colours,
  );
  assert.deepEqual(assignColours(["AU", ...names.slice(1)], remembered).slice(1), colours.slice(1));
});

test("money has its currency", () => {
  assert.deepEqual(
    [money(1234.5, "USD"), money(0.0342, "EUR"), money(new Exact("-500"), "JPY"), money(7, "GEMS"), money(1234.5)],
    ["$1,234.50", "€0.0342", "-¥500", "7 GEMS", "1,234.5"],
  );
});

test("weeks start on Monday, and months on their first day", () => {
  const starts = (unit: "week" | "month", from: string, to: string) =>
    periodStarts(between(from, to), unit).map(dayText);
  assert.deepEqual(starts("week", "2026-03-01 23:00", "2026-03-09"), ["2026-02-23", "2026-03-02"]);
  assert.deepEqual(starts("month", "2025-12-31", "2026-02-02"), ["2025-12-01", "2026-01-01", "2026-02-01"]);
});

const settings: Settings = {
  zone: "Asia/Tokyo",
  dimensions: [
    { name: "country", sql: "(geo)" },
    { name: "platform", sql: "(os)" },
  ],
};

test("a segment has only defined dimensions, and quotes its values", () => {
  const segment = toSegment(
    { country: toParam(null), platform: toParam("none'"), build: "is:1", by: "1; --" },
    settings,
  );
  assert.equal(segment.breakdown, undefined);
  assert.equal(andFilters(segment, "segments"), " AND country IS NULL AND platform = 'none'''");
  assert.equal(andFilters(segment, "events"), " AND (geo) IS NULL AND (os) = 'none'''");
});

test("the overview reads local days from the metrics, and UTC times from the events", () => {
  const range = between("2026-03-04", "2026-03-06");
  const nowMs = parseTime("2026-04-01");
  const period: Period = {
    choice: "",
    key: "",
    zone: "Asia/Tokyo",
    offsetMs: 9 * HOUR_MS,
    range,
    nowMs,
    isShifted: false,
  };
  const scope = {
    settings,
    segment: toSegment({ platform: "is:ios" }, settings),
    entityPrefixes: [],
    hasSegments: true,
    hasMinutes: true,
  };
  assert.match(queries.active(range, scope), /day >= '2026-03-04' AND day < '2026-03-06' AND platform = 'ios'/);
  assert.match(
    queries.events(period, scope),
    /'2026-03-03 15:00:00.000Z' AND .* '2026-03-05 15:00:00.000Z' AND \(os\) =/,
  );
  assert.match(queries.concurrent(period, scope), /'2026-03-05 14:00:00.000Z' AND .* '2026-03-05 15:00:00.000Z'/);

  // Only statements without a filter can read the summary of minutes.
  for (const of of [scope, { ...scope, segment: toSegment({}, settings) }]) {
    for (const statement of [queries.online(of), queries.concurrent(period, of), queries.events(period, of)]) {
      assert.equal(statement.includes("FROM metric_minutes"), of !== scope, statement);
    }
  }
});

test("an expression of the game metrics is used only if it cannot write or swallow a quote", () => {
  const read = (sql: string) =>
    toSettings({ statement: "", columns: [{ name: "build_sql", type: "text" }], rows: [[sql]] }).dimensions;
  const safe = `CAST("update" || "a'b" ->> 'delete\\d--' AS TEXT)`;
  assert.deepEqual(read(safe), [{ name: "build", sql: `(${safe})` }]);
  for (const sql of [
    "1) INTO t",
    "pg_cancel_backend(1)",
    '"pg_cancel_backend" (1)',
    "'",
    "1 --",
    "E'\\'",
    "$$",
    "1; SELECT 1",
  ]) {
    assert.throws(() => read(sql), /only reads/, sql);
  }
});
