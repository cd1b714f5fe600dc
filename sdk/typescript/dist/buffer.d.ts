/**
 * The background event buffer.
 *
 * Events wait in a queue until they are sealed into a batch, whose body and key never change afterwards. One batch is
 * in flight at a time, which keeps the order. When a page is hidden, batches are also sent as keepalive requests.
 * They stay in the buffer, and their keys make it harmless that a restored page sends them again.
 */
import { GalooError } from "./errors.js";
import { type GameEvent } from "./events.js";
/** A buffered event that was not stored, or whose outcome is unknown. */
export interface FailedEvent {
    readonly event: GameEvent;
    readonly error: GalooError;
}
/** Options of an {@link EventBuffer}. */
export interface BufferOptions {
    /** The longest time that an event waits for its batch to fill. Default: 1,000. */
    readonly intervalMs?: number | undefined;
    /** The maximum number of events in a batch, at most 10,000. Default: 1,000. */
    readonly batchEventsMax?: number | undefined;
    /** The maximum JSON size of a batch of several events, at most 4 MiB. Default: 1 MiB, or 30,000 in a page. */
    readonly batchBytesMax?: number | undefined;
    /** The number of undelivered events at which the buffer is full. Default: 100,000. */
    readonly eventsMax?: number | undefined;
    /** The JSON size of the undelivered events at which the buffer is full. Default: 64 MiB. */
    readonly bytesMax?: number | undefined;
    /** Receives the failed events of each batch. Default: logs their number and first error to the console. */
    readonly onError?: ((failures: readonly FailedEvent[]) => void) | undefined;
}
/** Collects events and sends them in batches, in order. Create one with `Game.buffer`. */
export declare class EventBuffer {
    #private;
    /** The number of events that are neither stored nor reported as failed. */
    get pending(): number;
    /** Whether {@link add} would throw for lack of capacity. Await {@link flush} to empty the buffer. */
    get isFull(): boolean;
    /**
     * Queues an event, with the current time unless it has one.
     *
     * Throws `resource_exhausted` if the buffer is full, `failed_precondition` if it is closed, and `invalid_argument`
     * if JSON cannot represent the event.
     */
    add(event: GameEvent): void;
    /** Waits until all events added so far have settled. Throws `FlushFailed` if any failed since the last flush. */
    flush(): Promise<void>;
    /** Refuses further events and flushes. If a batch reaches its deadline, the remaining events fail without retries. */
    close(): Promise<void>;
}
