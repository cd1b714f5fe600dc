/**
 * A resumable stream of server-sent events, which subscriptions and watches share.
 *
 * The cursor advances only with complete messages, and every reconnection starts from it, so nothing is lost or
 * repeated. The stream is read only while the consumer waits for a batch, which is the backpressure.
 */
import { type Message } from "./sse.js";
import { type CallOptions } from "./transport.js";
/** Options of a subscription or a watch. The time limits apply to each reconnection, and `signal` closes it. */
export interface FollowOptions extends CallOptions {
    /** The cursor of the last batch that was processed. It must come from a call with the same filters. */
    readonly cursor?: string | undefined;
    /** Reconnects after this long without messages or keep-alives, which come every 10 s. Default: 45,000. */
    readonly idleTimeoutMs?: number | undefined;
}
/** The route and the messages of one kind of stream. */
export interface Feed<Batch> {
    readonly path: string;
    /** The query parameters of the filters, from {@link filter}. */
    readonly filters: readonly string[];
    /** The query parameter `from`, which applies if there is no cursor. */
    readonly from: string;
    /** The names of the messages that have a cursor. Each connection begins with an empty one of the first name. */
    readonly events: readonly [string, ...string[]];
    /** Returns the batch of such a message, or undefined if the consumer does not need it. */
    decode(message: Message, cursor: string): Batch | undefined;
}
/** Returns the query parameters that select `values`, which the caller has passed as `option`. */
export declare function filter(parameter: string, option: string, values: readonly string[] | undefined): string[];
/** Batches for `for await`, across connections. Leaving the loop closes the stream. */
export declare class Follower<Batch> implements AsyncIterable<Batch> {
    #private;
    /** The position after the last batch that the iterator returned, or the start before the first batch. */
    get cursor(): string;
    /** Closes the connection and ends the iteration, also while it waits. */
    readonly close: () => void;
    [Symbol.asyncIterator](): AsyncIterator<Batch, void>;
}
