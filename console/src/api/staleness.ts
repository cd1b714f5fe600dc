// The age of the snapshots that the overview accepts.

const STALENESS_MS = 5000;

let lastWriteMs = -Infinity;

/** Records that a write from this tab has ended. A write that failed counts too, because it may have been applied. */
export function noteWrite(): void {
  lastWriteMs = performance.now();
}

/** Returns the overview's `max_staleness_ms`, or undefined while so old a snapshot could lack this tab's writes. */
export function overviewStalenessMs(nowMs = performance.now()): number | undefined {
  return nowMs - lastWriteMs > STALENESS_MS ? STALENESS_MS : undefined;
}
