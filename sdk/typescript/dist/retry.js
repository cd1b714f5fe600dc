/** The building blocks of retries: backoff, cancellable delays and idempotency keys. */
/** Exponential backoff with jitter. */
export class Backoff {
    #maxMs;
    #ceilingMs;
    constructor(firstMs, maxMs) {
        this.#ceilingMs = firstMs;
        this.#maxMs = maxMs;
    }
    /** Returns the next delay, which is at least the delay that the server requested. */
    nextMs(requestedMs = 0) {
        const delayMs = requestedMs + this.#ceilingMs * (0.25 + 0.75 * Math.random());
        this.#ceilingMs = Math.min(2 * this.#ceilingMs, this.#maxMs);
        return delayMs;
    }
}
/** Resolves after `ms` milliseconds, or as soon as `signal` aborts. */
export function sleep(ms, signal) {
    return new Promise((resolve) => {
        const finish = () => {
            clearTimeout(timer);
            signal?.removeEventListener("abort", finish);
            resolve();
        };
        const timer = setTimeout(finish, signal?.aborted ? 0 : Math.min(ms, 2 ** 31 - 1));
        signal?.addEventListener("abort", finish);
    });
}
/** Returns 32 hexadecimal digits with at least 122 random bits. */
export function randomKey() {
    // The faster `randomUUID` does not exist on pages served over plain HTTP.
    const uuid = crypto.randomUUID?.();
    if (uuid)
        return uuid.replaceAll("-", "");
    return Array.from(crypto.getRandomValues(new Uint8Array(16)), (byte) => byte.toString(16).padStart(2, "0")).join("");
}
