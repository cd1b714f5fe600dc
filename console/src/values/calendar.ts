// Calendar periods. Times are wall-clock times of one zone, counted in milliseconds as if that zone were UTC.
import { DAY_MS, floorTo, HOUR_MS, type Range } from "./time";

export const UNITS = ["hour", "day", "week", "month"] as const;
export type Unit = (typeof UNITS)[number];

const WIDTHS_MS = { hour: HOUR_MS, day: DAY_MS, week: 7 * DAY_MS };
/** 1970-01-05 was a Monday. */
const MONDAY_MS = 4 * DAY_MS;

/** Returns the start of the period that contains `ms`, or of the one `later` periods after it. */
export function periodStart(ms: number, unit: Unit, later = 0): number {
  if (unit !== "month") return floorTo(ms - MONDAY_MS, WIDTHS_MS[unit]) + MONDAY_MS + later * WIDTHS_MS[unit];
  const date = new Date(floorTo(ms, DAY_MS));
  return date.setUTCMonth(date.getUTCMonth() + later, 1);
}

/** Widens a range to whole periods. */
export const wholePeriods = ({ fromMs, toMs }: Range, unit: Unit): Range => ({
  fromMs: periodStart(fromMs, unit),
  toMs: periodStart(toMs - 1, unit, 1),
});

/** Returns the start of each period that overlaps a range. */
export function periodStarts({ fromMs, toMs }: Range, unit: Unit): number[] {
  const starts = [];
  for (let ms = periodStart(fromMs, unit); ms < toMs; ms = periodStart(ms, unit, 1)) starts.push(ms);
  return starts;
}
