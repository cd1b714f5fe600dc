/**
 * The stored state of a game client, and the changes that tabs make to it. This file does no I/O.
 *
 * A tab never writes its own copy of the state. It applies its changes to the stored manifest in one transaction, so
 * tabs cannot overwrite each other. Changes are plain data, because a closing page leaves them to the next one.
 */
export declare const ANONYMOUS_PREFIX = "device-";
/** An anonymous id that is to become an alias of a player. */
export interface Merge {
    readonly anonymousId: string;
    readonly playerId: string;
}
/** The ids of a device. Without an anonymous id, the player has opted out. */
export interface Identity {
    readonly anonymousId?: string | undefined;
    readonly playerId?: string | undefined;
}
/** The events of one id that are sent as one batch. The storage has their lines, in chunks numbered from 0. */
export interface Segment {
    /** Random, so that it is not reused after the browser has cleared the storage. */
    readonly id: string;
    readonly playerId: string;
    events: number;
    bytes: number;
    chunks: number;
    newestMs: number;
    /** A tab has taken the segment for sending, so it must not grow. */
    isSealed: boolean;
}
/** Version 1 of the stored state. The version is in the name of the database. */
export interface Manifest {
    identity: Identity;
    /** The anonymous id while it has no events, so that a login needs no merge. */
    unusedId?: string;
    /** The game has passed a token on this device, in any visit. */
    hasTokens?: true;
    offsetMs: number;
    /** Oldest first, like the segments. */
    merges: Merge[];
    segments: Segment[];
    /** Written only by release 0.4.0, which omits the events listed here from its batches. Every write deletes it. */
    handoffs?: unknown;
    /** The number of changes that have been applied for each of the latest writers. */
    applied: [writer: string, changes: number][];
}
/** An event as a line of NDJSON. `bytes` includes its line feed. */
export interface EventChange {
    readonly kind: "event";
    readonly playerId: string;
    readonly timeMs: number;
    readonly line: string;
    readonly bytes: number;
}
/** A page of release 0.4.0 may also have left the kind "handoff", which has no effect. */
export type Change = EventChange | {
    readonly kind: "login";
    readonly anonymousId: string;
    readonly playerId: string;
} | {
    readonly kind: "logout" | "opt_in";
    readonly anonymousId: string;
} | {
    readonly kind: "opt_out" | "token";
} | {
    readonly kind: "offset";
    readonly offsetMs: number;
};
/** Consecutive changes of one writer. `first` is the number of its earlier changes. */
export interface ChangeList {
    readonly writer: string;
    readonly first: number;
    readonly changes: readonly Change[];
}
/** The lines of the segments, within a transaction of the storage. */
export interface Chunks {
    put(segmentId: string, index: number, text: string): void;
    delete(segmentId: string): void;
}
export declare function newAnonymousId(): string;
export declare function newManifest(): Manifest;
/** Returns the identity after a change. Only an opt-in ends an opt-out, of which the writer may not have known. */
export declare function identityAfter(identity: Identity, change: Change): Identity;
/** Applies the changes that have not been applied before. Returns each added chunk with the id of its segment. */
export declare function applyChanges(manifest: Manifest, chunks: Chunks, list: ChangeList): [string, string][];
/** Deletes the oldest segments until the others fit, and returns the number of deleted events. */
export declare function evict(manifest: Manifest, chunks: Chunks, bytesMax: number): number;
