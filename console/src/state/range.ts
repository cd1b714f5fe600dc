// The time range that a page shows.
import { loadMetrics } from "../api/definitions";
import { sql } from "../api/game";
import { text } from "../values/json";
import { instant, literal, localEventTime, parameterCount, type Result } from "../values/sql";
import { parseTime, PRESETS, resolveRange, type Range } from "../values/time";
import { usePoll, type Loaded } from "./requests";

/** Its times are wall-clock times of `zone`, counted as if that zone were UTC. */
export interface Period {
  choice: string;
  /** Changes when data that was loaded for an earlier range must be discarded. */
  key: string;
  zone: string;
  /** The offset of the zone from UTC, now or else at `latestMs` if the range is shifted. */
  offsetMs: number;
  range: Range;
  /** The server's time. The browser's clock may be wrong. */
  nowMs: number;
  /** The time of the newest event that is not in the future, or else of any event. Undefined in an empty game. */
  latestMs?: number;
  /** The preset would have no events if it ended now, so it ends at `latestMs`. */
  isShifted: boolean;
}

export const DEFAULT_RANGE = "30d";

interface Options {
  /** The default is UTC. */
  zone?: string;
  /** Returns the snapshot age that each query accepts. The default is none. */
  stalenessMs?: () => number | undefined;
  everyMs?: number;
}

/** Resolves a choice of range. The server converts the times, so the browser need not know the zone. */
async function loadPeriod(game: string, choice: string, options: Options, signal: AbortSignal): Promise<Period> {
  const { zone = "UTC", stalenessMs } = options;
  const newest = async (condition: string): Promise<number[] | undefined> => {
    const statement = `SELECT ${localEventTime(zone)} AS latest, now() AT TIME ZONE ${literal(zone)} AS local_now,
        event_time, now() FROM (SELECT event_time FROM events ${condition} ORDER BY event_time DESC LIMIT 1) AS newest`;
    return (await sql(game, statement, signal, stalenessMs?.())).rows[0]?.map((value) => parseTime(text(value)));
  };
  const [latestMs, nowMs = Date.now(), utcLatestMs = 0, utcNowMs = nowMs] =
    (await newest("WHERE event_time <= now()")) ?? (await newest("")) ?? [];
  const range = resolveRange(choice, nowMs);
  if (!range) throw new Error("The time range is invalid. It must start before it ends, and cover at most ten years.");
  const isShifted =
    PRESETS.has(choice) && latestMs !== undefined && (latestMs < range.fromMs || latestMs >= range.toMs);
  const shifted = isShifted ? resolveRange(choice, latestMs) : undefined;
  const offsetMs = isShifted ? latestMs - utcLatestMs : nowMs - utcNowMs;
  const key = `${choice} ${zone} ${String(isShifted)}`;
  return { choice, key, zone, offsetMs, range: shifted ?? range, nowMs, latestMs, isShifted };
}

export function usePeriod(game: string, choice: string, options: Options = {}): Loaded<Period> {
  const { zone = "UTC", everyMs = 3000 } = options;
  return usePoll(`${choice} ${zone}`, (signal) => loadPeriod(game, choice, options, signal), { everyMs });
}

/** Runs a user's statement. If it takes a range, `$1` and `$2` are the range's start and end in UTC. */
export async function sqlInRange(
  game: string,
  { statement, hasPlainTimes }: { statement: string; hasPlainTimes: boolean },
  choice: string,
  signal: AbortSignal,
): Promise<Result> {
  const count = parameterCount(statement);
  if (!count) return sql(game, statement, signal, undefined, { hasPlainTimes });
  const { zone } = (await loadMetrics(game, signal)).settings;
  const { fromMs, toMs } = (await loadPeriod(game, choice, { zone }, signal)).range;
  // The bounds have no `Z`, so that a statement that reads them as text keeps its result.
  const utc = (ms: number): string => `${instant(ms, zone)} AT TIME ZONE 'UTC'`;
  const [bounds = []] = (await sql(game, `SELECT ${utc(fromMs)} AS a, ${utc(toMs)} AS b`, signal)).rows;
  return sql(game, statement, signal, undefined, { parameters: bounds.slice(0, count).map(text), hasPlainTimes });
}
