/** The subscription to a game's events. */
import { type StoredEvent } from "./events.js";
import { Follower, type FollowOptions } from "./follower.js";
import type { Transport } from "./transport.js";
/** Options of `Game.subscribe`. The node applies the filters, and an empty one is an error. */
export interface SubscribeOptions extends FollowOptions {
    /** The start, if there is no cursor. Default: "now". */
    readonly from?: "start" | "now" | undefined;
    /** Up to 1,000 players. Default: all. */
    readonly playerIds?: readonly string[] | undefined;
    /** Up to 1,000 event types. Default: all. */
    readonly eventTypes?: readonly string[] | undefined;
}
/** Events that arrived together. */
export interface EventBatch {
    readonly events: readonly StoredEvent[];
    /** The position after these events. Persist it together with their effects. */
    readonly cursor: string;
}
/** The game's events in batches, for `for await`. Leaving the loop closes the subscription. */
export declare class Subscription extends Follower<EventBatch> {
    [Symbol.asyncIterator](): AsyncIterator<EventBatch, void>;
}
/** Implements `Game.subscribe`. */
export declare function subscribe(transport: Transport, options: SubscribeOptions): Promise<Subscription>;
