/**
 * A resumable stream of server-sent events, which subscriptions and watches share.
 *
 * The cursor advances only with complete messages, and every reconnection starts from it, so nothing is lost or
 * repeated. The stream is read only while the consumer waits for a batch, which is the backpressure.
 */
import { GalooError, invalid, positive } from "./errors.js";
import { checkList } from "./options.js";
import { Backoff, sleep } from "./retry.js";
import { readMessages } from "./sse.js";
import { decodeError } from "./transport.js";
/** Returns the query parameters that select `values`, which the caller has passed as `option`. */
export function filter(parameter, option, values) {
    if (values === undefined)
        return [];
    checkList(option, values);
    // The server cannot tell an empty list from an absent one, and would deliver everything.
    if (values.length === 0)
        throw invalid(`${option} is empty; omit it to select all`);
    return values.map((value) => {
        if (typeof value !== "string" || /\p{Surrogate}/u.test(value)) {
            throw invalid(`${option} must contain only strings that UTF-8 can encode`);
        }
        return `${parameter}=${encodeURIComponent(value)}`;
    });
}
/** Batches for `for await`, across connections. Leaving the loop closes the stream. */
export class Follower {
    #transport;
    #feed;
    #options;
    #idleTimeoutMs;
    #closed = new AbortController();
    #batches = this.#run();
    #cursor;
    #stream;
    /** @internal */
    constructor(transport, feed, options) {
        this.#transport = transport;
        this.#feed = feed;
        this.#options = options;
        this.#idleTimeoutMs = positive("idleTimeoutMs", options.idleTimeoutMs ?? 45_000);
        this.#cursor = options.cursor ?? "";
        if (!/^[ -~]*$/.test(this.#cursor))
            throw invalid("the cursor is not from a subscription or a watch");
        if (options.signal?.aborted)
            this.close();
        else
            options.signal?.addEventListener("abort", this.close);
    }
    /** @internal */
    async open() {
        try {
            await this.#connect();
        }
        catch (error) {
            this.close();
            throw error;
        }
        return this;
    }
    /** The position after the last batch that the iterator returned, or the start before the first batch. */
    get cursor() {
        return this.#cursor;
    }
    /** Closes the connection and ends the iteration, also while it waits. */
    close = () => {
        this.#closed.abort();
        this.#stream?.connection.abort();
        this.#options.signal?.removeEventListener("abort", this.close);
    };
    [Symbol.asyncIterator]() {
        return this.#batches;
    }
    async *#run() {
        const { signal } = this.#closed;
        let backoff = new Backoff(20, 1_000);
        try {
            for (;;) {
                const stream = this.#stream ?? (await this.#connect());
                const isFirst = stream.first !== undefined;
                const next = await this.#next(stream);
                if (next instanceof GalooError) {
                    if (signal.aborted)
                        return;
                    if (!next.retryable)
                        throw next;
                    stream.connection.abort();
                    this.#stream = undefined;
                    this.#transport.failOver();
                    await sleep(backoff.nextMs(next.retryAfterMs), signal);
                }
                else {
                    // A node sends the first message even if it cannot reach a shard, so that one is no sign of recovery.
                    if (!isFirst)
                        backoff = new Backoff(20, 1_000);
                    if (next !== undefined)
                        yield next;
                }
            }
        }
        catch (error) {
            if (!signal.aborted)
                throw error;
        }
        finally {
            this.close();
        }
    }
    /** Connects and waits for the first message, which fixes the position. */
    async #connect() {
        const { signal } = this.#closed;
        const { path, filters, from, events } = this.#feed;
        const query = (this.#cursor ? filters : [`from=${from}`, ...filters]).join("&");
        const headers = { Accept: "text/event-stream", ...(this.#cursor ? { "Last-Event-ID": this.#cursor } : {}) };
        const request = { path: query ? `${path}?${query}` : path, headers };
        this.#stream = await this.#transport.send(request, { ...this.#options, signal }, async (response, connection) => {
            const messages = readMessages(response, connection, this.#idleTimeoutMs);
            const { done, value: first } = await messages.next();
            if (!done && first.event === "failed")
                throw this.#failure(first);
            if (done || first.event !== events[0] || !first.id)
                throw new TypeError("the stream began without a position");
            this.#cursor = first.id;
            return { connection, messages, first };
        });
        if (signal.aborted)
            this.#stream.connection.abort();
        return this.#stream;
    }
    /** Reads one message. Returns its batch, if any, or the error that ended the stream. */
    async #next(stream) {
        const message = stream.first ?? (await receive(stream));
        stream.first = undefined;
        if (message instanceof GalooError)
            return message;
        if (!message || this.#closed.signal.aborted) {
            return new GalooError("unavailable", "the stream ended", { retryable: true });
        }
        const { event, id } = message;
        try {
            if (event === "failed")
                return this.#failure(message);
            if (!this.#feed.events.includes(event))
                return undefined;
            if (!id)
                throw new TypeError("no cursor");
            const batch = this.#feed.decode(message, id);
            this.#cursor = id;
            return batch;
        }
        catch (cause) {
            return new GalooError("internal", `the stream sent an invalid "${event}" message`, { cause });
        }
    }
    #failure({ data }) {
        return decodeError(this.#transport.parse(data).error);
    }
}
/** Returns the next message, or undefined if the connection has ended or is broken. */
async function receive({ messages }) {
    try {
        const next = await messages.next();
        return next.done ? undefined : next.value;
    }
    catch (error) {
        return error instanceof GalooError ? error : undefined;
    }
}
