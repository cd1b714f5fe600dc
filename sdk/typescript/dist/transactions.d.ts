/** Transactions: the builder and the commit. */
import { Encoded, type Float, type JsonObject } from "./json.js";
import type { Transport, WriteOptions } from "./transport.js";
import { type Integer, type Value } from "./values.js";
/** Options of a mutation that writes a cell. Each one, even an increment, replaces the cell's expiry by default. */
export interface CellOptions {
    /** The cell's time to live, or 0 for no expiry. Default: that of the family. */
    readonly ttlMs?: number | undefined;
    /** The cell's expiry time in Unix milliseconds, instead of `ttlMs`. A time in the past deletes the cell. */
    readonly expiresAtMs?: number | undefined;
    /** Keeps the expiry of an existing cell, so that the other options apply only to a new one. */
    readonly keepExpiry?: boolean | undefined;
}
/** Inclusive bounds on the result of an increment. A result outside them is rejected with `cell_conflict`. */
export interface IncrementOptions extends CellOptions {
    readonly floor?: Integer | undefined;
    readonly ceiling?: Integer | undefined;
    /** Stores the nearest bound instead of rejecting the transaction. */
    readonly clamp?: boolean | undefined;
}
/** Options of an append to a list. */
export interface ListOptions extends CellOptions {
    /** Drops the oldest elements beyond this length. */
    readonly maxElements?: number | undefined;
}
/** Exemptions from the game's conservation invariants. Prefer the lists, which leave the other invariants in force. */
export interface Exemptions {
    /** The transaction may increase all conserved sums. */
    readonly source?: boolean | undefined;
    /** The transaction may decrease all conserved sums. */
    readonly sink?: boolean | undefined;
    /** The names of the invariants whose sums the transaction may increase, instead of `source`. */
    readonly sources?: readonly string[] | undefined;
    /** The names of the invariants whose sums the transaction may decrease, instead of `sink`. */
    readonly sinks?: readonly string[] | undefined;
}
/** The fields of {@link Exemptions}. */
export declare const EXEMPTIONS: string[];
/** Options of `Transaction.commit`. */
export interface CommitOptions extends WriteOptions, Exemptions {
}
/** The result of a committed transaction. */
export interface Committed {
    /** The version of every cell that the transaction wrote. */
    readonly version: string;
    /** For each write, the new value after each of its mutations. Null for a delete or a merge patch. */
    readonly results: readonly {
        readonly playerId: string;
        readonly values: readonly Value[];
    }[];
    /** The idempotency key was used before, and this is its first result. */
    readonly duplicate: boolean;
}
interface PendingWrite {
    readonly player_id: string;
    preconditions?: Encoded[];
    mutations?: Encoded[];
    events?: Encoded[];
    /** The values of the puts by the index of their mutation. They are not sent, but replace the server's copies. */
    puts?: Map<number, Encoded>;
}
/** One player's part of a transaction. Preconditions see the state before the transaction; mutations apply in order. */
export declare class PlayerWrite {
    #private;
    /** Sets a cell. */
    put(family: string, qualifier: string, value: Value, options?: CellOptions): this;
    /** Adds to an integer cell. An absent cell counts as 0. */
    increment(family: string, qualifier: string, amount: Integer, options?: IncrementOptions): this;
    /** Keeps the smaller of the cell's number and `value`. An absent cell takes `value`. */
    min(family: string, qualifier: string, value: number | bigint | Float, options?: CellOptions): this;
    /** Keeps the larger of the cell's number and `value`. An absent cell takes `value`. */
    max(family: string, qualifier: string, value: number | bigint | Float, options?: CellOptions): this;
    /** Merges `patch` into the cell's JSON object, as in RFC 7396. Null removes a member, and undefined keeps it. */
    mergePatch(family: string, qualifier: string, patch: JsonObject, options?: CellOptions): this;
    /** Appends to a list. An absent cell counts as an empty list. */
    append(family: string, qualifier: string, element: Value, options?: ListOptions): this;
    /** Adds an element to a set. An absent cell counts as an empty set. */
    setAdd(family: string, qualifier: string, element: Value, options?: CellOptions): this;
    /** Removes an element from a set. */
    setRemove(family: string, qualifier: string, element: Value, options?: CellOptions): this;
    /** Deletes a cell. */
    delete(family: string, qualifier: string): this;
    /** Deletes every cell of a family. */
    deleteFamily(family: string): this;
    /** Deletes every cell of the player. */
    deleteRow(): this;
    /** Requires that a cell has this value. */
    requireEquals(family: string, qualifier: string, value: Value): this;
    /** Requires that a cell is an integer in an inclusive range. */
    requireWithin(family: string, qualifier: string, range: {
        readonly min?: Integer | undefined;
        readonly max?: Integer | undefined;
    }): this;
    /** Requires that a cell, or without arguments the whole row, is absent. */
    requireAbsent(...[family, qualifier]: [] | [family: string, qualifier: string]): this;
    /** Requires that a cell, or without arguments the whole row, exists. */
    requireExists(...[family, qualifier]: [] | [family: string, qualifier: string]): this;
    /** Requires that a cell, or without a cell the whole row, has this version. "0" means absent. */
    requireVersion(version: string, ...[family, qualifier]: [] | [family: string, qualifier: string]): this;
    /** Stores an event of the player if the transaction commits. The default time is the server's clock. */
    event(eventType: string, properties?: JsonObject, options?: {
        readonly eventTimeMs?: number | undefined;
    }): this;
}
/** The writes of a transaction. */
export declare class Writes {
    /** Adds a write for a player. A transaction has at most 2,048 writes to 256 players. A player may appear twice. */
    player(playerId: string): PlayerWrite;
}
/** Writes that commit together or not at all. Create one with `Game.transaction`. */
export declare class Transaction extends Writes {
    #private;
    /** Commits the writes exactly once. Throws `Rejected` if a precondition, bound, invariant or unique index fails. */
    commit(options?: CommitOptions): Promise<Committed>;
}
/** Returns the wire form of exemptions. An empty list is omitted, because an older server refuses the field. */
export declare function encodeExemptions({ source, sink, sources, sinks }: Exemptions): Exemptions;
/** Implements `Transaction.commit`. */
export declare function commit(transport: Transport, writes: readonly PendingWrite[], options: CommitOptions): Promise<Committed>;
export {};
