/**
 * The client clock: the device's clock plus an offset that cancels changes of the device's clock.
 *
 * The node corrects a wrong clock only if its error is the same when an event is recorded and when it is sent.
 */
import { ClockJumps, JUMP_MS_MIN } from "./clock-jumps.js";
/** A smaller step back is the jitter between two clocks, or a correction that does not matter. */
const BACKWARD_MS_MAX = 10_000;
/** A smaller step forward may be sleep, during which the monotonic clock can stand still. */
const FORWARD_MS_MAX = 30 * 86_400_000;
/** September 2001. The node rejects some times in 1970, because they look like seconds. */
const TIME_MS_MIN = 1e12;
export class Clock {
    /** The smaller steps forward, which the offset does not cancel. */
    jumps = new ClockJumps();
    #device;
    #onOffset;
    #offsetMs;
    #previousMs;
    #previousMonotonicMs = performance.now();
    /** Starts at `floorMs` or later. `onOffset` stores each offset that differs from `storedMs`. */
    constructor(device, storedMs, floorMs, onOffset) {
        this.#device = device;
        this.#onOffset = onOffset;
        const deviceMs = Math.floor(device());
        this.#previousMs = Math.max(deviceMs + storedMs, floorMs, TIME_MS_MIN);
        this.#offsetMs = this.#previousMs - deviceMs;
        if (this.#offsetMs !== storedMs)
            onOffset(this.#offsetMs);
    }
    get offsetMs() {
        return this.#offsetMs;
    }
    /** Returns whole Unix milliseconds. */
    now() {
        const monotonicMs = performance.now();
        const deviceMs = Math.floor(this.#device());
        const expectedMs = this.#previousMs + Math.floor(monotonicMs - this.#previousMonotonicMs);
        const stepMs = deviceMs + this.#offsetMs - expectedMs;
        if (stepMs < -BACKWARD_MS_MAX || stepMs > FORWARD_MS_MAX) {
            this.#offsetMs -= stepMs;
            this.#onOffset(this.#offsetMs);
        }
        else if (stepMs > JUMP_MS_MIN) {
            this.jumps.add(expectedMs, stepMs);
        }
        this.#previousMonotonicMs = monotonicMs;
        this.#previousMs = deviceMs + this.#offsetMs;
        return this.#previousMs;
    }
}
