/** The changes of player state: tracking a family, and watching it. */
import { Follower, type FollowOptions } from "./follower.js";
import type { CallOptions, Transport } from "./transport.js";
import { type Value } from "./values.js";
/** Options of `Game.trackChanges`. */
export interface TrackOptions extends CallOptions {
    /** The time for which changes are kept, from 1 second to 100 years. Default: 1 day. */
    readonly retentionMs?: number | undefined;
}
/** Options of `Game.watch`. The node applies the filters, and an empty one is an error. */
export interface WatchOptions extends FollowOptions {
    /**
     * The start, if there is no cursor: the next change, the current cells and all their later changes, or the oldest
     * retained change. Default: "now".
     */
    readonly from?: "now" | "snapshot" | "start" | undefined;
    /** Up to 1,000 players. Default: all. */
    readonly playerIds?: readonly string[] | undefined;
    /** Up to 100 tracked families. Default: all. */
    readonly families?: readonly string[] | undefined;
}
/** A change of a cell in a tracked family. */
export interface CellChange {
    /** A snapshot is the cell's current value, in a watch that starts with one. */
    readonly kind: "put" | "delete" | "expiry" | "snapshot";
    readonly playerId: string;
    readonly family: string;
    readonly qualifier: string;
    /** Undefined if the cell was absent, and in a snapshot. Null is a value. */
    readonly oldValue: Value | undefined;
    /** The value of a put or a snapshot. */
    readonly newValue: Value | undefined;
    /** The expiry time in Unix milliseconds, if the cell has one. */
    readonly expiresMs: number | undefined;
    /** The version of the write, as a decimal string. */
    readonly version: string;
    /** The change's sequence number in its shard. */
    readonly seq: number;
}
/** The notice that a player was forgotten. Discard all of their state. */
export interface Erasure {
    readonly kind: "erasure";
    readonly playerId: string;
    readonly version: string;
    readonly seq: number;
}
/** An item of a watch. Test `kind` to reach the cell and its values. */
export type Change = CellChange | Erasure;
/** Changes that arrived together. An empty batch only reports progress. */
export interface ChangeBatch {
    readonly changes: readonly Change[];
    /** The position after these changes. Persist it even if the batch is empty, because an old cursor expires. */
    readonly cursor: string;
    /** The snapshot, if any, and all changes from before the call of `watch` have been delivered. */
    readonly caughtUp: boolean;
}
/** State changes in batches, for `for await`. Leaving the loop closes the watch. */
export declare class Watch extends Follower<ChangeBatch> {
}
/** Implements `Game.watch`. */
export declare function watch(transport: Transport, options: WatchOptions): Promise<Watch>;
/** Implements `Game.trackChanges`. */
export declare function trackChanges(transport: Transport, family: string, options: TrackOptions): Promise<void>;
/** Implements `Game.untrackChanges`. */
export declare function untrackChanges(transport: Transport, family: string, options: CallOptions): Promise<void>;
