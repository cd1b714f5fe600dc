/** Divides queued events into batches that a proxy accepts. This file does no I/O. */
import type { Clock } from "./clock.js";
/** The first events of a list, as NDJSON. */
export interface Batch {
    readonly body: string;
    readonly bytes: number;
    readonly events: number;
}
/** A batch without events, whose response shows that the node can be reached, and its time. */
export declare const PROBE: Batch;
/** Splits NDJSON into lines without their line feeds. */
export declare function linesOf(text: string): string[];
export declare function eventIdOf(line: string): string;
/** Returns the first events that fit in `bytesMax`, but at least one. After a jump of the clock, it returns a probe. */
export declare function nextBatch(lines: string[], bytesMax: number, clock: Clock): Batch;
