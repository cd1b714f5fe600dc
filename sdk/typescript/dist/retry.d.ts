/** The building blocks of retries: backoff, cancellable delays and idempotency keys. */
/** Exponential backoff with jitter. */
export declare class Backoff {
    #private;
    constructor(firstMs: number, maxMs: number);
    /** Returns the next delay, which is at least the delay that the server requested. */
    nextMs(requestedMs?: number): number;
}
/** Resolves after `ms` milliseconds, or as soon as `signal` aborts. */
export declare function sleep(ms: number, signal?: AbortSignal): Promise<void>;
/** Returns 32 hexadecimal digits with at least 122 random bits. */
export declare function randomKey(): string;
