/** The sessions of one tab, which give the game's events their ids, times and automatic properties. */
import type { JsonObject } from "../json.js";
import type { Clock } from "./clock.js";
import { type Settings } from "./options.js";
import type { Queue } from "./queue.js";
export declare class Sessions {
    #private;
    /** While the page is hidden, only events keep a session open. */
    isPaused: boolean;
    /** A session's start has been released, and no delivery has been started for it. */
    isDeliveryDue: boolean;
    constructor(settings: Settings, queue: Queue, clock: Clock);
    /** Whether a session's `login` waits in memory, because a player may log in next. */
    get isStartHeld(): boolean;
    /** Starts a session if none is open. */
    start(): void;
    /** Buffers a held `login` for the current id. */
    releaseStart(): void;
    /** Notes that the game is running, which keeps a session open. The client calls it every second. */
    tick(): void;
    /** Buffers an event if a session is open. `members` is the JSON of `properties` without its braces. */
    record(eventType: string, properties?: JsonObject, members?: string): boolean;
    end(): void;
    /** Ends the session without an event. */
    discard(): void;
}
