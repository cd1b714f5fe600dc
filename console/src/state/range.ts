// The time range that a page shows.
import { sql } from "../api/game";
import { text } from "../values/json";
import { parseTime, PRESETS, resolveRange, type Range } from "../values/time";
import { usePoll, type Loaded } from "./requests";

export interface Period {
  choice: string;
  /** Changes when data that was loaded for an earlier range must be discarded. */
  key: string;
  range: Range;
  /** The server's time. The browser's clock may be wrong. */
  nowMs: number;
  /** The time of the newest event that is not in the future, or else of any event. Undefined in an empty game. */
  latestMs?: number;
  /** The preset would have no events if it ended now, so it ends at `latestMs`. */
  isShifted: boolean;
}

/** Resolves a choice of range. `stalenessMs` returns the snapshot age that each query accepts; the default is none. */
export function usePeriod(game: string, choice: string, stalenessMs?: () => number | undefined): Loaded<Period> {
  return usePoll(choice, async (signal) => {
    const newest = async (condition: string): Promise<number[] | undefined> => {
      const statement = `SELECT event_time, now() FROM events ${condition} ORDER BY event_time DESC LIMIT 1`;
      return (await sql(game, statement, signal, stalenessMs?.())).rows[0]?.map((value) => parseTime(text(value)));
    };
    const [latestMs, nowMs = Date.now()] = (await newest("WHERE event_time <= now()")) ?? (await newest("")) ?? [];
    const range = resolveRange(choice, nowMs);
    if (!range)
      throw new Error("The time range is invalid. It must start before it ends, and cover at most ten years.");
    const isShifted =
      PRESETS.has(choice) && latestMs !== undefined && (latestMs < range.fromMs || latestMs >= range.toMs);
    const shifted = isShifted ? resolveRange(choice, latestMs) : undefined;
    return { choice, key: `${choice} ${String(isShifted)}`, range: shifted ?? range, nowMs, latestMs, isShifted };
  });
}
