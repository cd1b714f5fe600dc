// Times and time ranges. All times are Unix milliseconds, and are shown in UTC.

export const MINUTE_MS = 60_000;
export const HOUR_MS = 60 * MINUTE_MS;
export const DAY_MS = 24 * HOUR_MS;

/** The times `[fromMs, toMs)`. */
export interface Range {
  fromMs: number;
  toMs: number;
}

export const PRESETS = new Map([
  ["1h", HOUR_MS],
  ["24h", DAY_MS],
  ["7d", 7 * DAY_MS],
  ["30d", 30 * DAY_MS],
  ["90d", 90 * DAY_MS],
]);

export const floorTo = (ms: number, widthMs: number): number => Math.floor(ms / widthMs) * widthMs;

/** Formats a time as `2026-03-01 12:00:00.000`, or as a number if it is beyond the calendar. */
export function timeText(ms: number | bigint): string {
  const date = new Date(Number(ms));
  return Number.isNaN(date.getTime()) ? String(ms) : date.toISOString().replace("T", " ").slice(0, -1);
}

export const dayText = (ms: number): string => timeText(ms).slice(0, 10);
export const secondText = (ms: number | bigint): string => timeText(ms).slice(0, 19);

/** Parses a UTC date with an optional time. Returns NaN for any other text, including February 30. */
export function parseTime(source: string): number {
  const [, day, time = "00:00"] = /^(\d{4}-\d\d-\d\d)(?:[T ](\d\d:\d\d(?::\d\d(?:\.\d+)?)?)Z?)?$/.exec(source) ?? [];
  const ms = Date.parse(`${day ?? ""}T${time}Z`);
  return dayText(ms) === day ? ms : NaN;
}

export function duration(ms: number | bigint): string {
  const units = [
    [DAY_MS, "d"],
    [HOUR_MS, "h"],
    [MINUTE_MS, "min"],
    [1000, "s"],
  ] as const;
  const unit = units.find(([size]) => ms >= size);
  return unit ? `${Number((Number(ms) / unit[0]).toFixed(1))} ${unit[1]}` : `${Math.round(Number(ms))} ms`;
}

/** Returns the narrowest round bucket width that divides a range into about 200 buckets at most. */
export function bucketWidthMs({ fromMs, toMs }: Range): number {
  const minimum = (toMs - fromMs) / 200;
  return [MINUTE_MS, 15 * MINUTE_MS, HOUR_MS, 6 * HOUR_MS].find((width) => width >= minimum) ?? DAY_MS;
}

/**
 * Resolves a preset such as `7d`, or the inclusive days `2026-03-01..2026-03-07`. A preset ends with the minute of
 * `endMs`, and starts at a bucket boundary. Returns undefined for an invalid choice or one of over 3,660 days.
 */
export function resolveRange(choice: string, endMs: number): Range | undefined {
  const lengthMs = PRESETS.get(choice);
  if (lengthMs) {
    const stepMs = lengthMs > DAY_MS ? DAY_MS : bucketWidthMs({ fromMs: 0, toMs: lengthMs });
    return { fromMs: floorTo(endMs, stepMs) + stepMs - lengthMs, toMs: floorTo(endMs, MINUTE_MS) + MINUTE_MS };
  }
  const [fromMs = NaN, lastMs = NaN] = choice.split("..").map((day) => floorTo(parseTime(day), DAY_MS));
  return fromMs <= lastMs && lastMs - fromMs < 3660 * DAY_MS ? { fromMs, toMs: lastMs + DAY_MS } : undefined;
}
