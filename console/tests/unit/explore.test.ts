import assert from "node:assert/strict";
import { test } from "node:test";
import type { Catalog } from "../../src/explore/catalog";
import { conditions, Incomplete } from "../../src/explore/conditions";
import {
  ANY_EVENT,
  NEW_ANALYSES,
  NEW_EXPLORATION,
  NEW_FILTER,
  NEW_SERIES,
  OPERATORS,
  toExploration,
  type Analysis,
  type Experiment,
  type Exploration,
  type Filter,
  type Retention,
  type Step,
  type Trend,
} from "../../src/explore/exploration";
import { toStatement } from "../../src/explore/statement";
import { parseTime } from "../../src/values/time";

const HOSTILE = `\\'"); DROP VIEW v; -- $$ /*\n`;

const catalog: Catalog = {
  events: [
    { name: "os", type: "text" },
    { name: "price", type: "bigint" },
    { name: "won", type: "boolean" },
    { name: HOSTILE, type: "text" },
  ],
  cells: [
    { name: "stats:level", type: "bigint" },
    { name: HOSTILE, type: "text" },
  ],
  entityPrefixes: ["guild:"],
  settings: { zone: "UTC", dimensions: [{ name: "country", sql: "(upper(geo))" }], activitySql: "(NOT tester)" },
};
const tokyo: Catalog = { ...catalog, settings: { ...catalog.settings, zone: "Asia/Tokyo" } };
// From a Wednesday to a Tuesday.
const range = { fromMs: parseTime("2026-03-04"), toMs: parseTime("2026-03-10 12:35") };

const filter = (field: string, operator: Filter["operator"], value = ""): Filter => ({ field, operator, value });
const step = (type: string, ...filters: Filter[]): Step => ({ type, filters });
const trend: Trend = { kind: "Trend", series: [NEW_SERIES], unit: "day", bars: false };
const retention: Retention = {
  kind: "Retention",
  start: step("install"),
  returning: ANY_EVENT,
  unit: "week",
  periods: "2",
  unbounded: false,
  newOnly: false,
};
const experiment: Experiment = {
  kind: "Experiment",
  exposure: step("offer"),
  field: "event:os",
  variants: [
    { value: "a", weight: "90" },
    { value: "b", weight: "10" },
  ],
  metrics: [
    { ...step("buy"), aggregate: "Conversion", field: "" },
    { ...step("buy"), aggregate: "Sum", field: "event:price" },
    { ...ANY_EVENT, aggregate: "Events", field: "" },
  ],
  within: "1 day",
};

const generate = (analysis: Analysis, rest: Partial<Exploration> = {}, fields = catalog) =>
  toStatement({ ...NEW_EXPLORATION, ...rest, analysis }, fields, range);

function statement(...args: Parameters<typeof generate>): string {
  const generated = generate(...args);
  if (generated instanceof Incomplete) throw generated;
  return generated;
}

function contains(generated: string, ...parts: string[]) {
  for (const part of parts) assert(generated.includes(part), `${part}\nis not in\n${generated}`);
}

test("a filter's constant has the type of its field", () => {
  const cases: [Filter, string][] = [
    [filter("event:os", "is", "5"), `"os" = '5'`],
    [filter("event:os", "<", "m"), `"os" < 'm'`],
    [filter("event:price", ">=", " -1.5 "), `"price" >= -1.5`],
    [filter("event:price", "is", "9007199254740993"), `"price" = 9007199254740993`],
    [filter("event:won", "is not", "true"), `("won" IS DISTINCT FROM true)`],
    [filter("event:price", "contains", "9%"), `strpos(CAST("price" AS text), '9%') > 0`],
    [filter("dimension:country", "is not set"), "(upper(geo)) IS NULL"],
    [filter("cell:stats:level", "is set"), `"stats:level" IS NOT NULL`],
  ];
  for (const [given, expected] of cases) assert.deepEqual(conditions([NEW_FILTER, given], catalog), [expected]);
});

test("a trend covers whole intervals of the game's zone, and selects each series' events", () => {
  const series: Trend["series"] = [
    { ...step("login"), aggregate: "Events", field: "" },
    { ...step("buy", filter("event:os", "is", "ios")), aggregate: "Average", field: "event:price" },
  ];
  assert.equal(
    statement({ ...trend, series, unit: "week" }, { activityOnly: true }, tokyo),
    [
      "SELECT date_trunc('week', CAST(event_time AS timestamptz) AT TIME ZONE 'Asia/Tokyo') AS time,",
      `  count(*) FILTER (WHERE event_type = 'login') AS "Events: login",`,
      `  avg("price") FILTER (WHERE event_type = 'buy' AND "os" = 'ios') AS "Average of price: buy (os is ios)"`,
      "FROM events",
      "WHERE event_time >= (TIMESTAMP '2026-03-02 00:00:00' AT TIME ZONE 'Asia/Tokyo') AND " +
        "event_time < (TIMESTAMP '2026-03-16 00:00:00' AT TIME ZONE 'Asia/Tokyo')",
      `  AND (event_type = 'login' OR event_type = 'buy' AND "os" = 'ios')`,
      "  AND (NOT tester)",
      "GROUP BY 1 ORDER BY 1",
    ].join("\n"),
  );
  contains(statement({ ...trend, series: [NEW_SERIES, NEW_SERIES] }), `"Events: any event",`, `"Events: any event #2"`);
});

test("a trend joins each cell once, and counts no entity as a player", () => {
  const level = "cell:stats:level";
  contains(
    statement(
      { ...trend, series: [{ ...NEW_SERIES, aggregate: "Players" }] },
      { breakdown: level, filters: [filter(level, ">", "3")] },
    ),
    `LEFT JOIN (SELECT player_id, "stats:level" AS "${level}" FROM players) AS cells USING (player_id)`,
    `AND cells."${level}" > 3`,
    `CAST(cells."${level}" AS text) AS breakdown`,
    "count(DISTINCT player_id) FILTER (WHERE player_id !~ '^guild:|^anonymous-",
    "group_rank <= 8",
  );
});

test("groups are ranked by the first measure, and only sums are combined without the events", () => {
  const series = (aggregate: "Sum" | "Average"): Trend["series"] => [{ ...ANY_EVENT, aggregate, field: "event:price" }];
  const byOs = (analysis: Analysis) => statement(analysis, { breakdown: "event:os" });
  const scans = (analysis: Analysis) => byOs(analysis).match(/FROM events/g)?.length;
  contains(byOs({ ...trend, series: series("Sum") }), `sum("price"), 0) AS value`, "sum(value) OVER", "'(other)'");
  contains(byOs({ kind: "Totals", series: [...series("Average"), NEW_SERIES] }), `avg("price") AS value`, "<= 50");
  assert.equal(scans({ ...trend, series: series("Sum") }), 1);
  assert.equal(scans({ ...trend, series: series("Average") }), 2);
});

test("a funnel applies filters on events to its first step, and those on cells to the player", () => {
  const analysis: Analysis = { kind: "Funnel", steps: [step("login"), step("buy")], within: "1 day" };
  const filters = [filter("event:os", "is", "ios"), filter("cell:stats:level", "<", "9")];
  assert.equal(
    statement(analysis, { filters }),
    `SELECT breakdown, step, name, players, conversion, step_conversion, median_step_seconds
FROM analyze_funnel(
  steps => ARRAY[event_type = 'login' AND "os" = 'ios', event_type = 'buy'],
  names => ARRAY['login', 'buy'],
  within => '1 day',
  from_time => TIMESTAMPTZ '2026-03-04 00:00:00Z',
  to_time => TIMESTAMPTZ '2026-03-10 12:35:00Z',
  player_filter => "stats:level" < 9)
ORDER BY step`,
  );
  contains(statement(analysis, { breakdown: "dimension:country" }), "  breakdown => (upper(geo)))");
  contains(statement(analysis, { breakdown: "cell:stats:level" }), `  player_breakdown => "stats:level")`);
});

test("retention selects whole cohorts, and follows them beyond the range", () => {
  const cohorts = "WHERE cohort >= DATE '2026-03-02' AND cohort < DATE '2026-03-16'";
  contains(
    statement(retention),
    "start_event => event_type = 'install',\n  return_event => true,\n  period => 'week',\n  periods => 2,",
    "from_time => TIMESTAMPTZ '2026-03-02 00:00:00Z',\n  to_time => TIMESTAMPTZ '2026-03-30 00:00:00Z')",
    cohorts,
  );
  const open = statement({ ...retention, newOnly: true, unbounded: true }, {}, tokyo);
  contains(open, "time_zone => 'Asia/Tokyo',\n  bounded => false)", cohorts);
  assert.doesNotMatch(open, /from_time|to_time/);
});

test("an experiment lists its variants, their planned shares and its metrics", () => {
  contains(
    statement(experiment),
    `exposure => event_type = 'offer',\n  variant => "os",`,
    "variants => ARRAY['a', 'b'],\n  weights => ARRAY[90, 10],",
    `ARRAY[bool_or(event_type = 'buy'), sum("price") FILTER (WHERE event_type = 'buy'), count(*)]`,
    "names => ARRAY['Conversion: buy', 'Sum of price: buy', 'Events: any event']",
  );
});

test("the user's text appears only inside strings and quoted names", () => {
  const on = (field: string) => OPERATORS.map((operator) => filter(`${field}:${HOSTILE}`, operator, HOSTILE));
  const event = step(HOSTILE, ...on("event"));
  const variants = ["a", "b"].map((suffix) => ({ value: HOSTILE + suffix, weight: "1" }));
  const analyses: Analysis[] = [
    { ...trend, series: [{ ...NEW_SERIES, ...event }] },
    { kind: "Totals", series: [{ ...NEW_SERIES, ...event }, NEW_SERIES] },
    { kind: "Funnel", steps: [event, event], within: "" },
    { ...retention, start: event, returning: event },
    { ...experiment, exposure: event, field: `event:${HOSTILE}`, variants },
  ];
  for (const analysis of analyses) {
    for (const breakdown of ["", `event:${HOSTILE}`, `cell:${HOSTILE}`]) {
      const generated = statement(analysis, { breakdown, filters: [...on("event"), ...on("cell")] });
      contains(generated, `'${HOSTILE.replace("'", "''")}'`);
      assert.doesNotMatch(generated.replace(/"[^"]*"|'[^']*'/g, ""), /DROP|['"\\;$]|--/);
    }
  }
});

test("an exploration that cannot run says what to change", () => {
  const sum = (field: string): Trend => ({ ...trend, series: [{ ...NEW_SERIES, aggregate: "Sum", field }] });
  const year = { fromMs: parseTime("2025-01-01"), toMs: parseTime("2026-01-01") };
  const cases: [string | Incomplete, RegExp][] = [
    [generate(trend, { filters: [filter("event:price", "is", "1 OR true")] }), /number for “price”/],
    [generate(trend, { filters: [filter("event:won", "is", "yes")] }), /true or false/],
    [generate(trend, { breakdown: "event:gone" }), /no property.*“gone”/],
    [generate({ ...trend, series: [NEW_SERIES, NEW_SERIES] }, { breakdown: "event:os" }), /one series/],
    [generate(sum("")), /Choose a property/],
    [generate(sum("event:os")), /not numeric/],
    [generate(sum("cell:stats:level")), /The cell/],
    [generate({ ...retention, periods: "1) --" }), /1 to 90 periods/],
    [generate({ ...experiment, variants: experiment.variants.map(({ value }) => ({ value, weight: "x" })) }), /share/],
    [generate(NEW_ANALYSES.Experiment), /names the variant/],
    [toStatement({ ...NEW_EXPLORATION, analysis: { ...trend, unit: "hour" } }, catalog, year), /longer interval/],
  ];
  for (const [generated, message] of cases) {
    assert(generated instanceof Incomplete, String(generated));
    assert.match(generated.message, message);
  }
});

test("a link's exploration is validated", () => {
  for (const analysis of [...Object.values(NEW_ANALYSES), retention, experiment]) {
    const exploration = { ...NEW_EXPLORATION, analysis };
    assert.deepEqual(toExploration(JSON.parse(JSON.stringify(exploration))), exploration);
  }
  const invalid = [
    null,
    { ...NEW_EXPLORATION, analysis: { ...trend, unit: "day', 1) --" } },
    { ...NEW_EXPLORATION, analysis: { ...trend, series: Array(9).fill(NEW_SERIES) } },
    { ...NEW_EXPLORATION, analysis: { ...experiment, within: "forever" } },
    { ...NEW_EXPLORATION, filters: [{ field: "event:os", operator: "= 1 OR", value: "" }] },
    { ...NEW_EXPLORATION, breakdown: 1 },
  ];
  for (const source of invalid) assert.throws(() => toExploration(source), /invalid value/);
});
