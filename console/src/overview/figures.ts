// The figures of the overview's tiles, and their change against the previous period.
//
// They are computed from rows that start with a day and are sorted by it. A day without a row had no activity.
import { wholePeriods } from "../values/calendar";
import { approximate, text, type Json } from "../values/json";
import { DAY_MS, floorTo, parseTime, type Range } from "../values/time";

/** Computes a figure over whole days. Returns NaN if it has no value. */
export type Figure = (rows: Json[][], days: Range) => number;

const dayOf = ([day]: Json[]): number => parseTime(text(day));
const during = (rows: Json[][], { fromMs, toMs }: Range): Json[][] =>
  rows.filter((row) => dayOf(row) >= fromMs && dayOf(row) < toMs);

export const total =
  (column: number): Figure =>
  (rows, days) =>
    during(rows, days).reduce((sum, row) => sum + (approximate(row[column]) ?? 0), 0);

export const ratio =
  (dividend: number, divisor: number): Figure =>
  (rows, days) =>
    total(dividend)(rows, days) / (total(divisor)(rows, days) || NaN);

/** The value of the last day that has a row. */
export const latest =
  (column: number): Figure =>
  (rows, days) =>
    approximate(during(rows, days).at(-1)?.[column]) ?? NaN;

/** The average per day. The days before the first row do not count, because the game may not have existed. */
export const dailyAverage =
  (column: number): Figure =>
  (rows, days) => {
    const fromMs = Math.max(days.fromMs, rows[0] ? dayOf(rows[0]) : Infinity);
    return fromMs < days.toMs ? total(column)(rows, days) / ((days.toMs - fromMs) / DAY_MS) : NaN;
  };

/** Returns the days of a range that are over. The result may be empty. */
export function finishedDays(range: Range, nowMs: number): Range {
  const { fromMs, toMs } = wholePeriods(range, "day");
  return { fromMs, toMs: Math.max(fromMs, Math.min(toMs, floorTo(nowMs, DAY_MS))) };
}

/** Returns as many days as a range has, just before it. */
export function previousDays(range: Range): Range {
  const { fromMs, toMs } = wholePeriods(range, "day");
  return { fromMs: 2 * fromMs - toMs, toMs: fromMs };
}

/**
 * Returns the change in percent, or undefined if there is nothing to compare with.
 *
 * Today would always look like a decline, so it is left out, as is its counterpart in the previous period.
 */
export function change(
  figure: Figure,
  rows: Json[][],
  earlier: Json[][],
  range: Range,
  nowMs: number,
): number | undefined {
  const days = finishedDays(range, nowMs);
  const { fromMs } = previousDays(range);
  const all = [...earlier, ...rows];
  const before = figure(all, { fromMs, toMs: fromMs + days.toMs - days.fromMs });
  const percent = (100 * (figure(all, days) - before)) / Math.abs(before);
  return Number.isFinite(percent) ? percent : undefined;
}
