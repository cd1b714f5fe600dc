/**
 * The forward jumps of the client clock in one visit.
 *
 * A jump is either sleep or a change of the device's clock. Only a change alters the clock's error, which the node's
 * responses reveal. Events from before a change are then moved by it, so that the node's correction restores them.
 */
/** The node ignores a smaller error of the clock. */
export const JUMP_MS_MIN = 60_000;
/** A measured error includes the latency of its request. */
const TOLERANCE_MS = 30_000;
const JUMPS_MAX = 16;
export class ClockJumps {
    #unexplained = [];
    #changes = [];
    #errorMs;
    /** No event may be sent before {@link measure} has explained a jump. */
    get needsNodeTime() {
        return this.#unexplained.length > 0;
    }
    add(fromMs, sizeMs) {
        this.#unexplained = [...this.#unexplained, { atMs: fromMs + TOLERANCE_MS, sizeMs }].slice(-JUMPS_MAX);
    }
    /** Notes the node's time at a request. Without that time, all jumps count as sleep. */
    measure(sentAtMs, nodeMs) {
        if (this.#unexplained.some(({ atMs }) => atMs > sentAtMs))
            return;
        const errorMs = nodeMs === undefined ? undefined : sentAtMs - nodeMs;
        let changeMs = errorMs === undefined ? 0 : this.#changeOf(errorMs);
        for (const { atMs, sizeMs } of this.#unexplained.splice(0).reverse()) {
            if (changeMs <= TOLERANCE_MS)
                break;
            const change = { atMs, sizeMs: changeMs > sizeMs - TOLERANCE_MS ? sizeMs : changeMs };
            this.#changes = [...this.#changes, change].slice(-JUMPS_MAX);
            changeMs -= sizeMs;
        }
        this.#errorMs = errorMs;
    }
    /** Gives an event's JSON the time that it would have if the clock had always had its present error. */
    correct(line) {
        if (this.#changes.length === 0)
            return line;
        // The id and the type come first, and their quotes are escaped, so the first match is the event's own member.
        return line.replace(/,"event_time_ms":(\d+)/, (_, digits) => {
            const later = this.#changes.filter(({ atMs }) => Number(digits) < atMs);
            return `,"event_time_ms":${later.reduce((timeMs, { sizeMs }) => timeMs + sizeMs, Number(digits))}`;
        });
    }
    #changeOf(errorMs) {
        if (this.#errorMs !== undefined)
            return errorMs - this.#errorMs;
        // Without an earlier measurement, only an error as large as the jumps shows that the clock was right before.
        const totalMs = this.#unexplained.reduce((sum, { sizeMs }) => sum + sizeMs, 0);
        return Math.abs(errorMs - totalMs) < TOLERANCE_MS ? totalMs : 0;
    }
}
