/**
 * The background event buffer.
 *
 * Events wait in a queue until they are sealed into a batch, whose body and key never change afterwards. One batch is
 * in flight at a time, which keeps the order. When a page is hidden, batches are also sent as keepalive requests.
 * They stay in the buffer, and their keys make it harmless that a restored page sends them again.
 */
import { FlushFailed, GalooError, OutcomeUnknown, positive } from "./errors.js";
import { batchRequest, deliver, encodeEvent } from "./events.js";
import { randomKey } from "./retry.js";
/** Browsers allow 64 KiB of keepalive bodies in flight. The remainder is left to the page's other beacons. */
const KEEPALIVE_BYTES_MAX = 60_000;
const ENVELOPE_BYTES = '{"events":[]}'.length;
const encoder = new TextEncoder();
/** Collects events and sends them in batches, in order. Create one with `Game.buffer`. */
export class EventBuffer {
    #transport;
    #intervalMs;
    #batchEventsMax;
    #batchBytesMax;
    #eventsMax;
    #bytesMax;
    #onError;
    #listeners = new AbortController();
    #queue = [];
    #queueBytes = 0;
    /** Sealed batches, oldest first. */
    #batches = [];
    /** The number of events that were ever added, and of those that were stored or reported as failed. */
    #added = 0;
    #settled = 0;
    #pendingBytes = 0;
    /** The first `#due` events are sent without waiting for their batch to fill. */
    #due = 0;
    #timer;
    /** Resolves when the batch in flight has settled. */
    #sending;
    #failure;
    #isClosed = false;
    /** The remaining keepalive budget, between `pagehide` and `pageshow`. */
    #keepaliveBytes;
    /** @internal */
    constructor(transport, options) {
        const isPage = typeof document !== "undefined" && typeof addEventListener === "function";
        const batchBytesMax = options.batchBytesMax ?? (isPage ? KEEPALIVE_BYTES_MAX / 2 : 1 << 20);
        this.#transport = transport;
        this.#intervalMs = positive("intervalMs", options.intervalMs ?? 1_000);
        this.#batchEventsMax = positive("batchEventsMax", options.batchEventsMax ?? 1_000, 10_000);
        this.#batchBytesMax = positive("batchBytesMax", batchBytesMax, 4 << 20);
        this.#eventsMax = positive("eventsMax", options.eventsMax ?? 100_000);
        this.#bytesMax = positive("bytesMax", options.bytesMax ?? 64 << 20);
        this.#onError = options.onError ?? logFailures;
        if (isPage)
            this.#watchPage();
    }
    /** The number of events that are neither stored nor reported as failed. */
    get pending() {
        return this.#added - this.#settled;
    }
    /** Whether {@link add} would throw for lack of capacity. Await {@link flush} to empty the buffer. */
    get isFull() {
        return this.pending >= this.#eventsMax || this.#pendingBytes >= this.#bytesMax;
    }
    /**
     * Queues an event, with the current time unless it has one.
     *
     * Throws `resource_exhausted` if the buffer is full, `failed_precondition` if it is closed, and `invalid_argument`
     * if JSON cannot represent the event.
     */
    add(event) {
        if (this.#isClosed)
            throw new GalooError("failed_precondition", "the event buffer is closed");
        if (this.isFull) {
            const limits = `limits: ${this.#eventsMax} events, ${this.#bytesMax} bytes`;
            const message = `the event buffer is full with ${this.pending} events (${limits}); await flush()`;
            throw new GalooError("resource_exhausted", message, { retryable: true });
        }
        // V8 is slow to add a property to a copy that was made by spreading.
        const stamped = Object.assign({}, event, { eventTimeMs: event.eventTimeMs ?? Date.now() });
        const encoded = encodeEvent(stamped);
        const bytes = utf8Length(encoded.text) + 1;
        this.#queue.push({ event: stamped, encoded, bytes });
        this.#queueBytes += bytes;
        this.#pendingBytes += bytes;
        this.#added++;
        if (this.#keepaliveBytes !== undefined) {
            // The caller is a later `pagehide` listener. Timers no longer fire, but microtasks run when it returns.
            queueMicrotask(() => {
                this.#handOff();
            });
            return;
        }
        this.#timer ??= setTimeout(() => {
            this.#sendAll();
        }, this.#intervalMs);
        this.#pump();
    }
    /** Waits until all events added so far have settled. Throws `FlushFailed` if any failed since the last flush. */
    async flush() {
        const target = this.#added;
        this.#sendAll();
        while (this.#settled < target && this.#sending)
            await this.#sending;
        const failure = this.#failure;
        if (!failure)
            return;
        // Cleared one microtask later, so that concurrent flushes all see the failure.
        await Promise.resolve();
        if (this.#failure === failure)
            this.#failure = undefined;
        throw new FlushFailed(failure.count, failure.first);
    }
    /** Refuses further events and flushes. If a batch reaches its deadline, the remaining events fail without retries. */
    async close() {
        this.#isClosed = true;
        try {
            await this.flush();
        }
        finally {
            this.#listeners.abort();
        }
    }
    #sendAll() {
        clearTimeout(this.#timer);
        this.#timer = undefined;
        this.#due = this.#added;
        this.#pump();
    }
    /** Starts the next batch, if none is in flight and one is full or due. */
    #pump() {
        if (this.#sending)
            return;
        const isFilled = this.#queue.length >= this.#batchEventsMax || this.#queueBytes >= this.#batchBytesMax;
        const isReady = isFilled || this.isFull || this.#settled < this.#due;
        const batch = this.#batches[0] ?? (isReady && this.#queue.length > 0 ? this.#seal(this.#batchBytesMax) : undefined);
        if (batch) {
            this.#sending = this.#send(batch);
        }
        else if (this.#queue.length === 0) {
            clearTimeout(this.#timer);
            this.#timer = undefined;
        }
    }
    /** Moves the oldest queued events, at least one, into a new batch. */
    #seal(bytesMax) {
        let count = 0;
        let bytes = ENVELOPE_BYTES;
        for (const entry of this.#queue) {
            if (count === this.#batchEventsMax || (count > 0 && bytes + entry.bytes > bytesMax))
                break;
            count++;
            bytes += entry.bytes;
        }
        const entries = this.#dequeue(count);
        const encoded = entries.map((entry) => entry.encoded);
        const playerIds = entries.map((entry) => entry.event.playerId);
        const batch = { entries, request: batchRequest(encoded, playerIds, randomKey()), bytes, isHandedOff: false };
        this.#batches.push(batch);
        return batch;
    }
    #dequeue(count) {
        const entries = this.#queue.splice(0, count);
        for (const entry of entries)
            this.#queueBytes -= entry.bytes;
        return entries;
    }
    async #send({ entries, request }) {
        const { failures, error } = await deliver(this.#transport, request, entries.length, {});
        this.#batches.shift();
        const errors = new Map(failures.map((failure) => [failure.index, failure.error]));
        this.#settle(entries, (index) => errors.get(index));
        if (this.#isClosed && error && (error.retryable || error instanceof OutcomeUnknown)) {
            const message = `the buffer was closed and an earlier batch failed: ${error.message}`;
            this.#dropQueue(new GalooError("unavailable", message, { retryable: true }));
        }
        this.#sending = undefined;
        this.#pump();
    }
    #dropQueue(error) {
        this.#settle(this.#dequeue(this.#queue.length), () => error);
    }
    /** Releases the capacity of `entries` and reports those that have an error. */
    #settle(entries, errorOf) {
        const failures = [];
        for (const [index, { event, bytes }] of entries.entries()) {
            this.#pendingBytes -= bytes;
            const error = errorOf(index);
            if (error)
                failures.push({ event, error });
        }
        this.#settled += entries.length;
        if (!failures[0])
            return;
        this.#failure ??= { count: 0, first: failures[0].error };
        this.#failure.count += failures.length;
        this.#report(failures);
    }
    #report(failures) {
        try {
            this.#onError(failures);
        }
        catch (error) {
            console.error("galoo: the event buffer's onError callback threw", error);
        }
    }
    #watchPage() {
        const { signal } = this.#listeners;
        const onHide = () => {
            this.#keepaliveBytes = KEEPALIVE_BYTES_MAX;
            this.#handOff();
        };
        const onShow = () => {
            this.#keepaliveBytes = undefined;
            for (const batch of this.#batches)
                batch.isHandedOff = false;
            this.#sendAll();
        };
        // Mobile browsers may discard a background page without `pagehide`.
        const onVisibilityChange = () => {
            if (document.visibilityState === "hidden" && this.#keepaliveBytes === undefined)
                this.#sendAll();
        };
        addEventListener("pagehide", onHide, { signal });
        addEventListener("pageshow", onShow, { signal });
        document.addEventListener("visibilitychange", onVisibilityChange, { signal });
    }
    /** Sends the undelivered events as keepalive requests, and reports those beyond the budget. Never waits. */
    #handOff() {
        let budget = this.#keepaliveBytes;
        if (budget === undefined)
            return;
        const message = `the page was hidden with more than ${KEEPALIVE_BYTES_MAX} bytes of undelivered events`;
        const overflow = new GalooError("resource_exhausted", message, { retryable: true });
        for (let index = 0;; index++) {
            let batch = this.#batches[index];
            if (!batch) {
                const [next] = this.#queue;
                if (!next || next.bytes + ENVELOPE_BYTES > budget)
                    break;
                batch = this.#seal(budget);
            }
            if (batch.isHandedOff)
                continue;
            batch.isHandedOff = true;
            if (batch.bytes <= budget) {
                budget -= batch.bytes;
                void this.#transport.sendKeepalive(batch.request);
            }
            else {
                const error = new OutcomeUnknown(batch.request.write?.key, overflow);
                this.#report(batch.entries.map(({ event }) => ({ event, error })));
            }
        }
        this.#keepaliveBytes = budget;
        this.#dropQueue(overflow);
    }
}
function utf8Length(text) {
    return /^[ -~]*$/.test(text) ? text.length : encoder.encode(text).length;
}
function logFailures(failures) {
    console.error(`galoo: ${failures.length} buffered events failed: ${failures[0]?.error.message ?? ""}`);
}
