// Repeats a request without overloading the cluster.

/** The pause after a request is at least this multiple of its duration. */
const BACKOFF = 10;
const RETRY_MS_MAX = 60_000;
/** Browsers open six connections to a host, so slow queries must leave some for the others. */
const EXPENSIVE_MAX = 2;

const running = new Set<Promise<void>>();

export interface Schedule {
  /** The minimum pause between requests. */
  everyMs: number;
  /** The maximum pause, for requests that are slow during an outage but never costly. */
  pauseMsMax?: number;
  /** Waits for one of the slots for expensive requests. */
  expensive?: boolean;
}

export function pauseMs({ everyMs, pauseMsMax = Infinity }: Schedule, durationMs: number, succeeded: boolean): number {
  const retryMs = succeeded ? Infinity : Math.max(RETRY_MS_MAX, durationMs);
  return Math.max(everyMs, Math.min(BACKOFF * durationMs, pauseMsMax, retryMs));
}

export const sleep = (ms: number): Promise<void> => new Promise((resolve) => setTimeout(resolve, ms));

/** Calls `attempt`, which returns whether it succeeded, until the signal is aborted. Pauses while the tab is hidden. */
export async function poll(attempt: () => Promise<boolean>, schedule: Schedule, signal: AbortSignal): Promise<void> {
  while (!signal.aborted) {
    if (document.hidden) {
      await new Promise((resolve) => document.addEventListener("visibilitychange", resolve, { once: true }));
    } else if (schedule.expensive && running.size >= EXPENSIVE_MAX) {
      await Promise.race(running);
    } else {
      const startedMs = performance.now();
      const outcome = attempt();
      if (schedule.expensive) {
        const slot: Promise<void> = outcome.then(() => void running.delete(slot));
        running.add(slot);
      }
      const succeeded = await outcome;
      await sleep(pauseMs(schedule, performance.now() - startedMs, succeeded));
    }
  }
}
