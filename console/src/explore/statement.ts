// Generates the statement of an exploration. docs/analytics/console.md gives the definitions.
import { periodStart, periodStarts, wholePeriods } from "../values/calendar";
import { GROUPS_MAX, largestOverTime, rankGroups } from "../values/groups";
import { isPlayer } from "../values/metrics";
import { identifier, instant, isNumeric, literal, localEventTime } from "../values/sql";
import { dayText, type Range } from "../values/time";
import type { Catalog } from "./catalog";
import {
  conditions,
  constant,
  describeStep,
  eventField,
  field,
  fieldName,
  Incomplete,
  isCell,
  matches,
  numberConstant,
  type Scope,
} from "./conditions";
import {
  hasOperand,
  PERIODS_MAX,
  TOTALS_MAX,
  type Experiment,
  type Exploration,
  type FieldId,
  type Funnel,
  type Metric,
  type Retention,
  type Series,
  type Totals,
  type Trend,
} from "./exploration";

/** With nine groups, this stays below a chart's limit on rows. */
const POINTS_MAX = 2200;

/** The named arguments of a table function. One without a value is omitted. */
type Arguments = Record<string, string | false | undefined>;

export const duringRange = ({ fromMs, toMs }: Range, { settings: { zone } }: Catalog): string =>
  `event_time >= ${instant(fromMs, zone)} AND event_time < ${instant(toMs, zone)}`;

const array = (items: string[]): string => `ARRAY[${items.join(", ")}]`;
const filtered = (call: string, condition: string): string =>
  condition === "true" ? call : `${call} FILTER (WHERE ${condition})`;

function operand(id: FieldId, scope: Scope): string {
  const column = eventField(id, scope);
  if (!isNumeric(column)) throw new Incomplete(`The property “${column.name}” is not numeric.`);
  return column.sql;
}

/** Names each measure. Equal names get a number, because they become the names of columns. */
function measureNames(measures: (Series | Metric)[]): string[] {
  const names = measures.map((measure) => {
    const of = hasOperand(measure.aggregate) ? ` of ${fieldName(measure.field)}` : "";
    return `${measure.aggregate}${of}: ${describeStep(measure)}`;
  });
  return names.map((name, index) => (names.indexOf(name) < index ? `${name} #${index + 1}` : name));
}

function seriesValue(series: Series, condition: string, scope: Scope): string {
  const ofPlayers = [condition, isPlayer(scope.entityPrefixes)].filter((part) => part !== "true").join(" AND ");
  const players = filtered("count(DISTINCT player_id)", ofPlayers);
  switch (series.aggregate) {
    case "Events":
      return filtered("count(*)", condition);
    case "Players":
      return players;
    case "Events per player":
      return `CAST(${filtered("count(*)", ofPlayers)} AS float8) / nullif(${players}, 0)`;
    case "Sum":
      return `coalesce(${filtered(`sum(${operand(series.field, scope)})`, condition)}, 0)`;
    case "Average":
      return filtered(`avg(${operand(series.field, scope)})`, condition);
    case "Maximum":
      return filtered(`max(${operand(series.field, scope)})`, condition);
  }
}

/** The parts of a statement that aggregates events. */
interface Selection {
  /** The aggregate of each series. */
  values: string[];
  /** The same, with their names. */
  columns: string[];
  from: string;
  where: string;
  /** The breakdown's value as text, or empty. */
  group: string;
}

function select(series: Series[], exploration: Exploration, catalog: Catalog, range: Range): Selection {
  const { filters, breakdown, activityOnly } = exploration;
  if (!series.length) throw new Incomplete("Add a series.");

  // Only the cells in use are joined, under new names, so that no cell hides a property in a dimension's expression.
  const cells = [...new Set([breakdown, ...filters.map((filter) => filter.field)].filter(isCell))];
  const selected = cells.map((id) => `${field(id, catalog).sql} AS ${identifier(id)}`);
  const join = cells.length
    ? ` LEFT JOIN (SELECT player_id, ${selected.join(", ")} FROM players) AS cells USING (player_id)`
    : "";
  const scope = { ...catalog, isJoined: cells.length > 0 };

  // A single series needs no FILTER clause, because the WHERE clause selects its events.
  const selections = series.map((each) => matches(each, scope));
  const values = series.map((each) => seriesValue(each, series.length > 1 ? matches(each, scope) : "true", scope));
  const where = [
    duringRange(range, catalog),
    !selections.includes("true") && `(${selections.join(" OR ")})`,
    ...conditions(filters, scope),
    activityOnly && catalog.settings.activitySql,
  ];
  return {
    values,
    columns: measureNames(series).map((name, index) => `${values[index] ?? ""} AS ${identifier(name)}`),
    from: `FROM events${join}`,
    where: `WHERE ${where.filter(Boolean).join("\n  AND ")}`,
    group: breakdown && `CAST(${field(breakdown, scope).sql} AS text)`,
  };
}

/**
 * Returns a statement that selects `columns`, in which `"group:label"` is the group, ranked by the first series.
 *
 * It reads the events twice, because the players or the average of the smaller groups are not the sum of their own.
 */
function byRankedGroup(selection: Selection, columns: string[], keys: string, groupsMax: number): string {
  const { values, from, where, group } = selection;
  const totals = `SELECT ${group} AS breakdown, ${values[0] ?? ""} AS value\n${from}\n${where}\nGROUP BY 1`;
  return `${rankGroups(totals, "value", groupsMax)}
SELECT ${columns.join(",\n  ")}
${from}
JOIN (SELECT breakdown AS "group:value", label AS "group:label", group_rank AS "group:rank" FROM ranked) AS ranks
  ON (${group} IS NOT DISTINCT FROM "group:value")
${where}
GROUP BY ${keys}`;
}

function trend({ series, unit }: Trend, exploration: Exploration, catalog: Catalog, range: Range): string {
  if (exploration.breakdown && series.length > 1) throw new Incomplete("A breakdown needs a trend with one series.");
  if (periodStarts(range, unit).length > POINTS_MAX) {
    throw new Incomplete(`The range has more than ${POINTS_MAX} ${unit}s. Choose a longer interval.`);
  }
  const selection = select(series, exploration, catalog, wholePeriods(range, unit));
  const { values, columns, from, where, group } = selection;

  const { zone } = catalog.settings;
  const local = zone === "UTC" ? "event_time" : localEventTime(zone);
  const time = `date_trunc(${literal(unit)}, ${local}) AS time`;
  if (!group) return `SELECT ${[time, ...columns].join(",\n  ")}\n${from}\n${where}\nGROUP BY 1 ORDER BY 1`;

  const value = `${values.join()} AS value`;
  if (series.every(({ aggregate }) => aggregate === "Events" || aggregate === "Sum")) {
    const grouped = `SELECT ${time}, ${group} AS breakdown,\n  ${value}\n${from}\n${where}\nGROUP BY 1, 2`;
    return largestOverTime(grouped, "time", "value");
  }
  const grouped = byRankedGroup(selection, [time, '"group:label" AS breakdown', value], "1, 2", GROUPS_MAX);
  return `${grouped} ORDER BY 1, min("group:rank")`;
}

function totals({ series }: Totals, exploration: Exploration, catalog: Catalog, range: Range): string {
  const selection = select(series, exploration, catalog, range);
  const { columns, from, where, group } = selection;
  if (!group) return `SELECT ${["'All' AS breakdown", ...columns].join(",\n  ")}\n${from}\n${where}`;
  const grouped = byRankedGroup(selection, ['"group:label" AS breakdown', ...columns], "1", TOTALS_MAX);
  return `${grouped} ORDER BY min("group:rank")`;
}

/** Returns the filters on events. They apply to the entry event, because later events often lack the property. */
function entryConditions({ filters }: Exploration, catalog: Catalog): string[] {
  const ofEvents = filters.filter((filter) => !isCell(filter.field));
  return conditions(ofEvents, catalog);
}

/** Returns a call of a table function with its own arguments and those that all of them have. */
function call(name: string, own: Arguments, exploration: Exploration, catalog: Catalog): string {
  const { filters, breakdown, activityOnly } = exploration;
  const ofCells = filters.filter((filter) => isCell(filter.field));
  const all: Arguments = {
    ...own,
    filter: activityOnly && catalog.settings.activitySql,
    player_filter: conditions(ofCells, catalog).join(" AND "),
    [isCell(breakdown) ? "player_breakdown" : "breakdown"]: breakdown && field(breakdown, catalog).sql,
  };
  const given = Object.entries(all).flatMap(([argument, value]) => (value ? `  ${argument} => ${value}` : []));
  return `${name}(\n${given.join(",\n")})`;
}

function funnel({ steps, within }: Funnel, exploration: Exploration, catalog: Catalog, range: Range): string {
  if (!steps.length) throw new Incomplete("Add a step.");
  const entry = entryConditions(exploration, catalog);
  const own = {
    steps: array(steps.map((step, index) => matches(step, catalog, index ? [] : entry))),
    names: array(steps.map((step) => literal(describeStep(step)))),
    within: within && literal(within),
    from_time: instant(range.fromMs, catalog.settings.zone),
    to_time: instant(range.toMs, catalog.settings.zone),
  };
  const columns = "breakdown, step, name, players, conversion, step_conversion, median_step_seconds";
  const query = `SELECT ${columns}\nFROM ${call("analyze_funnel", own, exploration, catalog)}`;
  if (!exploration.breakdown) return `${query}\nORDER BY step`;

  // Medians cannot be combined, so the smaller groups have none.
  const share = (base: string): string =>
    `coalesce(CAST(sum(players) AS float8) / nullif(${base} OVER (PARTITION BY label ORDER BY step), 0), 0)`;
  return `${rankGroups(query, "CASE WHEN step = 1 THEN players END")}
SELECT label AS breakdown, step, name, sum(players) AS players,
  ${share("first_value(sum(players))")} AS conversion,
  ${share("lag(sum(players), 1, sum(players))")} AS step_conversion,
  CASE WHEN count(*) = 1 THEN min(median_step_seconds) END AS median_step_seconds
FROM ranked GROUP BY 1, 2, 3 ORDER BY min(group_rank), step`;
}

function retention(analysis: Retention, exploration: Exploration, catalog: Catalog, range: Range): string {
  const { start, returning, unit, unbounded, newOnly } = analysis;
  const periods = /^\d+$/.test(analysis.periods) ? Number(analysis.periods) : 0;
  if (periods < 1 || periods > PERIODS_MAX) throw new Incomplete(`Enter 1 to ${PERIODS_MAX} periods.`);

  // The range selects whole cohorts. Their returns may come after it.
  const { fromMs, toMs } = wholePeriods(range, unit);
  const own = {
    start_event: matches(start, catalog, entryConditions(exploration, catalog)),
    return_event: matches(returning, catalog),
    period: literal(unit),
    periods: String(periods),
    time_zone: literal(catalog.settings.zone),
    bounded: unbounded && "false",
    from_time: !newOnly && instant(fromMs, catalog.settings.zone),
    to_time: !unbounded && instant(periodStart(toMs, unit, periods), catalog.settings.zone),
  };
  const columns = "breakdown, cohort, period, cohort_size, players, is_complete";
  const query = `SELECT ${columns}\nFROM ${call("analyze_retention", own, exploration, catalog)}
WHERE cohort >= DATE ${literal(dayText(fromMs))} AND cohort < DATE ${literal(dayText(toMs))}`;
  if (!exploration.breakdown) return `${query}\nORDER BY cohort, period`;
  return `${rankGroups(query, "CASE WHEN period = 0 THEN cohort_size END")}
SELECT label AS breakdown, cohort, period, sum(cohort_size) AS cohort_size, sum(players) AS players, is_complete
FROM ranked GROUP BY 1, 2, 3, 6 ORDER BY least(min(group_rank), ${GROUPS_MAX + 1}), cohort, period`;
}

function metricValue(metric: Metric, catalog: Catalog): string {
  const condition = matches(metric, catalog);
  if (metric.aggregate === "Conversion") return `bool_or(${condition})`;
  return filtered(metric.aggregate === "Sum" ? `sum(${operand(metric.field, catalog)})` : "count(*)", condition);
}

function experiment(analysis: Experiment, exploration: Exploration, catalog: Catalog, range: Range): string {
  const { exposure, variants, metrics, within } = analysis;
  if (!analysis.field) throw new Incomplete("Choose the property that names the variant.");
  if (variants.length < 2 || variants.some(({ value }) => !value)) {
    throw new Incomplete("Enter the value of each variant. An experiment needs at least two.");
  }
  if (!metrics.length) throw new Incomplete("Add a metric.");
  const variant = eventField(analysis.field, catalog);
  const own = {
    exposure: matches(exposure, catalog, entryConditions(exploration, catalog)),
    variant: variant.sql,
    variants: array(variants.map(({ value }) => constant(value, variant))),
    weights: array(variants.map(({ weight }) => numberConstant(weight, "each planned share"))),
    metrics: array(metrics.map((metric) => metricValue(metric, catalog))),
    names: array(measureNames(metrics).map(literal)),
    within: within && literal(within),
    from_time: instant(range.fromMs, catalog.settings.zone),
    to_time: instant(range.toMs, catalog.settings.zone),
  };
  const columns = `breakdown, metric, variant, is_control, players, mixed_players, mean,
  difference, difference_low, difference_high, lift, p_value, sample_ratio_p_value`;
  const query = `SELECT ${columns}\nFROM ${call("analyze_experiment", own, exploration, catalog)}`;
  if (!exploration.breakdown) return query;
  return `${rankGroups(query, "players")}
SELECT ${columns}
FROM ranked WHERE group_rank <= ${GROUPS_MAX} ORDER BY group_rank, metric, is_control DESC, variant`;
}

/** Returns the statement for a range of wall-clock times, or the reason why there is none yet. */
export function toStatement(exploration: Exploration, catalog: Catalog, range: Range): string | Incomplete {
  const { analysis } = exploration;
  try {
    switch (analysis.kind) {
      case "Trend":
        return trend(analysis, exploration, catalog, range);
      case "Totals":
        return totals(analysis, exploration, catalog, range);
      case "Funnel":
        return funnel(analysis, exploration, catalog, range);
      case "Retention":
        return retention(analysis, exploration, catalog, range);
      case "Experiment":
        return experiment(analysis, exploration, catalog, range);
    }
  } catch (error) {
    if (error instanceof Incomplete) return error;
    throw error;
  }
}

/** Lists the event types of a range, from the most frequent. */
export const eventTypes = (range: Range, catalog: Catalog): string =>
  `SELECT event_type FROM events WHERE ${duringRange(range, catalog)} GROUP BY 1 ORDER BY count(*) DESC, 1 LIMIT 500`;

/** Lists frequent values of a field. They are only suggestions, so it reads a sample. */
export function sampleValues(id: FieldId, range: Range, catalog: Catalog): string {
  const { sql } = field(id, catalog);
  const source = isCell(id) ? "players WHERE" : `events WHERE ${duringRange(range, catalog)} AND`;
  const sample = `SELECT CAST(${sql} AS text) AS value FROM ${source} ${sql} IS NOT NULL LIMIT 10000`;
  return `SELECT value FROM (${sample}) AS sample GROUP BY 1 ORDER BY count(*) DESC, 1 LIMIT 50`;
}
