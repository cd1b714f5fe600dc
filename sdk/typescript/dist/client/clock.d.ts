/**
 * The client clock: the device's clock plus an offset that cancels changes of the device's clock.
 *
 * The node corrects a wrong clock only if its error is the same when an event is recorded and when it is sent.
 */
import { ClockJumps } from "./clock-jumps.js";
export declare class Clock {
    #private;
    /** The smaller steps forward, which the offset does not cancel. */
    readonly jumps: ClockJumps;
    /** Starts at `floorMs` or later. `onOffset` stores each offset that differs from `storedMs`. */
    constructor(device: () => number, storedMs: number, floorMs: number, onOffset: (offsetMs: number) => void);
    get offsetMs(): number;
    /** Returns whole Unix milliseconds. */
    now(): number;
}
