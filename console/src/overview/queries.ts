// The statements behind the overview. docs/analytics/console.md gives their definitions.
import type { Period } from "../state/range";
import { wholePeriods } from "../values/calendar";
import { largestOverTime, rankGroups } from "../values/groups";
import { isPlayer, type Dimension, type Settings } from "../values/metrics";
import { within } from "../values/sql";
import { bucketWidthMs, dayText, floorTo, HOUR_MS, MINUTE_MS, type Range } from "../values/time";
import { andFilters, type Segment } from "./segment";

export const RETENTION_DAYS = [1, 3, 7, 14, 28];

/** With the combined rest, these rows fill a panel without scrolling. */
const ITEMS_MAX = 9;
const PLAYERS = "count(DISTINCT player_id)";

/** Everything besides the time that decides what the overview counts. */
export interface Scope {
  settings: Settings;
  segment: Segment;
  entityPrefixes: string[];
  /** The game metrics have the views `daily_segments` and `cohort_segments`. Those of earlier releases may not. */
  hasSegments: boolean;
  /** The game metrics have the view `metric_minutes`. */
  hasMinutes: boolean;
}

/** The view of minutes has no dimensions, so a filter needs the raw events. */
const readsMinutes = ({ hasMinutes, segment }: Scope): boolean => hasMinutes && segment.filters.length === 0;

/** Returns the condition that a local day overlaps a range of wall-clock times. */
function days(column: string, range: Range): string {
  const { fromMs, toMs } = wholePeriods(range, "day");
  return `${column} >= '${dayText(fromMs)}' AND ${column} < '${dayText(toMs)}'`;
}

/** Selects the rows of a view of segments. */
const ofSegment = (column: string, range: Range, { segment }: Scope): string =>
  days(column, range) + andFilters(segment, "segments");

const isActivePlayer = ({ entityPrefixes, settings: { activitySql } }: Scope): string =>
  isPlayer(entityPrefixes) + (activitySql ? ` AND ${activitySql}` : "");

const toUtc = ({ range, offsetMs }: Period): Range => ({
  fromMs: range.fromMs - offsetMs,
  toMs: range.toMs - offsetMs,
});

/** `filter` is empty or starts with AND. */
function overTime(aggregate: string, name: string, range: Range, filter: string, widthMs: number): string {
  return `SELECT time_bucket_gapfill('${widthMs / MINUTE_MS} minutes', event_time) AS time,
  coalesce(${aggregate}, 0) AS ${name}
FROM events WHERE ${within("event_time", range)}${filter}
GROUP BY 1 ORDER BY 1`;
}

/** Sums a column of `metric_minutes`. */
function ofMinutes(column: string, range: Range, widthMs: number): string {
  return `SELECT time_bucket_gapfill('${widthMs / MINUTE_MS} minutes', minute) AS time,
  coalesce(sum(${column}), 0) AS ${column}
FROM metric_minutes WHERE ${within("minute", range)}
GROUP BY 1 ORDER BY 1`;
}

/** Returns the range in UTC. A local midnight may lie inside a bucket, so the range grows to whole past buckets. */
function bucketed(period: Period): Range {
  const widthMs = bucketWidthMs(period.range);
  const { fromMs, toMs } = toUtc(period);
  const isPast = period.range.toMs <= period.nowMs && !period.isShifted;
  return { fromMs: floorTo(fromMs, widthMs), toMs: isPast ? floorTo(toMs - 1, widthMs) + widthMs : toMs };
}

export function events(period: Period, scope: Scope): string {
  const { segment } = scope;
  const widthMs = bucketWidthMs(period.range);
  if (readsMinutes(scope) && !segment.breakdown) return ofMinutes("events", bucketed(period), widthMs);
  const filter = andFilters(segment, "events");
  if (!segment.breakdown) return overTime("count(*)", "events", bucketed(period), filter, widthMs);
  const grouped = `SELECT time_bucket_gapfill('${widthMs / MINUTE_MS} minutes', event_time) AS time,
  ${segment.breakdown.sql} AS breakdown, coalesce(count(*), 0) AS events
FROM events WHERE ${within("event_time", bucketed(period))}${filter}
GROUP BY 1, 2`;
  return largestOverTime(grouped, "time", "events");
}

export const players = (period: Period, scope: Scope): string =>
  overTime(PLAYERS, "players", bucketed(period), ` AND ${isActivePlayer(scope)}`, bucketWidthMs(period.range));

/** Counts the players with an event in each minute of the range's last hour. */
export function concurrent(period: Period, scope: Scope): string {
  const range = toUtc(period);
  const nowMs = period.nowMs - period.offsetMs;
  const toMs = range.fromMs <= nowMs ? Math.min(range.toMs, floorTo(nowMs, MINUTE_MS) + MINUTE_MS) : range.toMs;
  const lastHour = { fromMs: Math.max(range.fromMs, toMs - HOUR_MS), toMs };
  if (readsMinutes(scope)) return ofMinutes("players", lastHour, MINUTE_MS);
  const filter = ` AND ${isActivePlayer(scope)}${andFilters(scope.segment, "events")}`;
  return overTime(PLAYERS, "players", lastHour, filter, MINUTE_MS);
}

export const online = (scope: Scope): string =>
  readsMinutes(scope)
    ? `SELECT coalesce(sum(players_of_5_minutes), 0) AS players FROM metric_minutes
WHERE minute > now() - interval '1 minute' AND minute <= now()`
    : `SELECT ${PLAYERS} FILTER (WHERE ${isActivePlayer(scope)}) AS players, count(*) AS events FROM events
WHERE event_time > now() - interval '5 minutes' AND event_time <= now()${andFilters(scope.segment, "events")}`;

export const active = (range: Range, scope: Scope): string =>
  scope.hasSegments
    ? `SELECT day, sum(players) AS daily, sum(players_of_30_days) AS monthly, sum(new_players) AS new
FROM daily_segments WHERE ${ofSegment("day", range, scope)}
GROUP BY 1 ORDER BY 1`
    : `SELECT day, players AS daily, players_of_30_days AS monthly, new_players AS new
FROM daily_players WHERE ${days("day", range)} ORDER BY day`;

export const revenue = (range: Range, scope: Scope): string =>
  scope.hasSegments
    ? `SELECT day, sum(revenue) AS revenue, sum(players) AS players, sum(payers) AS payers,
  sum(unconverted) AS unconverted
FROM daily_segments WHERE ${ofSegment("day", range, scope)}
GROUP BY 1 ORDER BY 1`
    : `SELECT day, revenue, players, payers FROM daily_revenue WHERE ${days("day", range)} ORDER BY day`;

export const sessions = (range: Range): string =>
  `SELECT day, sessions, seconds / 3600 AS hours FROM daily_sessions WHERE ${days("day", range)} ORDER BY day`;

/** Sums a column of `daily_segments` per day and value of a dimension. */
export function byDimension(column: string, dimension: Dimension, range: Range, scope: Scope): string {
  const grouped = `SELECT day, ${dimension} AS breakdown, sum(${column}) AS ${column}
FROM daily_segments WHERE ${ofSegment("day", range, scope)}
GROUP BY 1, 2`;
  return largestOverTime(grouped, "day", column);
}

/** Returns a row per cohort, or with a breakdown the average of each group. */
export function retention(range: Range, scope: Scope): string {
  const names = RETENTION_DAYS.map((day) => `day_${day}`).join(", ");
  if (!scope.hasSegments) {
    return `SELECT cohort, players, ${names}\nFROM retention WHERE ${days("cohort", range)} ORDER BY cohort`;
  }
  const shares = RETENTION_DAYS.map(
    (day) => `100.0 * sum(retained_${day}) / sum(players) FILTER (WHERE retained_${day} IS NOT NULL) AS day_${day}`,
  );
  const columns = `sum(players) AS new_players,\n  ${shares.join(",\n  ")}`;
  const cohorts = `FROM cohort_segments WHERE ${ofSegment("cohort", range, scope)}`;
  const { breakdown } = scope.segment;
  if (!breakdown) return `SELECT cohort, ${columns}\n${cohorts}\nGROUP BY 1 ORDER BY 1`;
  return `${rankGroups(`SELECT ${breakdown.name} AS breakdown, * ${cohorts}`, "players")}
SELECT label AS breakdown, ${columns}
FROM ranked GROUP BY 1 ORDER BY min(group_rank)`;
}

export function items(range: Range): string {
  const grouped = `SELECT item AS breakdown, sum(revenue) AS revenue FROM item_revenue
WHERE ${days("day", range)} GROUP BY 1`;
  return `${rankGroups(grouped, "revenue", ITEMS_MAX)}
SELECT label AS item, sum(revenue) AS revenue FROM ranked GROUP BY 1 ORDER BY min(group_rank)`;
}

export const dimensionValues = ({ range }: Period, dimension: Dimension): string =>
  `SELECT ${dimension} FROM daily_segments WHERE ${days("day", range)}
GROUP BY 1 ORDER BY sum(players) DESC, 1 LIMIT 300`;

export const FUNNEL = "SELECT event_type, players FROM funnel ORDER BY step";
export const LEVELS = "SELECT level, starts, fails, completions, completed FROM levels ORDER BY level LIMIT 1000";
export const BEST_SCORES = "SELECT rank, player_id, score FROM leaderboard ORDER BY rank, player_id LIMIT 10";
