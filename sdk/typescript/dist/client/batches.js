/** Divides queued events into batches that a proxy accepts. This file does no I/O. */
import { byteLength } from "./options.js";
/** A batch without events, whose response shows that the node can be reached, and its time. */
export const PROBE = { body: "\n", bytes: 1, events: 0 };
/** Splits NDJSON into lines without their line feeds. */
export function linesOf(text) {
    return text.split("\n").slice(0, -1);
}
export function eventIdOf(line) {
    // The event's own member precedes its properties.
    return /,"event_id":"([^"]*)"/.exec(line)?.[1] ?? "";
}
/** Returns the first events that fit in `bytesMax`, but at least one. After a jump of the clock, it returns a probe. */
export function nextBatch(lines, bytesMax, clock) {
    // Only a reading of the clock detects a jump.
    clock.now();
    if (clock.jumps.needsNodeTime)
        return PROBE;
    const batch = { body: "", bytes: 0, events: 0 };
    for (const line of lines) {
        const bytes = byteLength(line) + 1;
        if (batch.events > 0 && batch.bytes + bytes > bytesMax)
            break;
        batch.body += `${clock.jumps.correct(line)}\n`;
        batch.bytes += bytes;
        batch.events += 1;
    }
    return batch;
}
