/**
 * Delivery of the queue: the choice of the next request and its credential, the player tokens, and the backoff.
 *
 * The tabs take turns, with one request each. Without Web Locks, two may send the same segment, which the event ids
 * make harmless.
 */
import type { Clock } from "./clock.js";
import { type Settings } from "./options.js";
import type { Queue } from "./queue.js";
export declare class Delivery {
    #private;
    constructor(settings: Settings, queue: Queue, clock: Clock);
    /** Starts a delivery, now or after the running one. During a backoff, it starts when that ends. */
    start(): void;
    /** Ends a backoff and starts a delivery, because the network may be back. */
    restart(): void;
    setToken(playerId: string, text: string): void;
    /** Delivers until nothing is left, a request fails or the time is up. No request follows. */
    stop(timeoutMs: number): Promise<void>;
}
