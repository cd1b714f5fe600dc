/** The entry point: a client for one game. */
import { type Aliased } from "./aliases.js";
import { type BufferOptions, EventBuffer } from "./buffer.js";
import { type TrackOptions, type Watch, type WatchOptions } from "./changes.js";
import type { DeclareOptions } from "./declarations.js";
import { type EntityKind, type EntityKindOptions } from "./entities.js";
import { type Appended, type GameEvent, type ScanOptions, type StoredEvent } from "./events.js";
import { Index, type IndexDefinition, type IndexStatus } from "./indexes.js";
import { Job, type JobOptions, type JobStatus } from "./jobs.js";
import type { LeaderboardDefinition, LeaderboardStatus } from "./leaderboard-definitions.js";
import { Leaderboard } from "./leaderboard.js";
import { type PlayerToken, type TokenOptions } from "./player-tokens.js";
import { type Player, type Players, type ReadOptions } from "./players.js";
import type { PropertyIndexStatus } from "./property-indexes.js";
import { type SqlOptions, type SqlResult } from "./sql.js";
import { type SubscribeOptions, type Subscription } from "./subscription.js";
import { Transaction, type Writes } from "./transactions.js";
import { type CallOptions, type ConnectOptions, type WriteOptions } from "./transport.js";
import { type UpdateOptions } from "./update.js";
import type { Value } from "./values.js";
/**
 * Returns a client for one game, given the HTTP addresses of one or more nodes. Sends no request.
 *
 * ```ts
 * const game = connect(["http://a:7480", "http://b:7480"], { game: "arena" });
 * ```
 */
export declare function connect(addresses: string | readonly string[], options: ConnectOptions): Game;
/** A client for one game. Calls may run concurrently. Only buffers, subscriptions and watches need to be closed. */
export declare class Game {
    #private;
    /** Stores up to 10,000 events exactly once. Throws `AppendFailed` if the server refuses some of them. */
    append(events: GameEvent | readonly GameEvent[], options?: WriteOptions): Promise<Appended>;
    /** Returns a new buffer that sends events in the background. */
    buffer(options?: BufferOptions): EventBuffer;
    /** Iterates over stored events, and fetches pages as needed. */
    scan(options?: ScanOptions): AsyncGenerator<StoredEvent, void>;
    /** Follows the game's events. The subscription delivers every event that is stored after this call resolves. */
    subscribe(options?: SubscribeOptions): Promise<Subscription>;
    /** Follows the changes of tracked families. The watch delivers every change that is made after this call resolves. */
    watch(options?: WatchOptions): Promise<Watch>;
    /** Logs the changes of a family from now on, so that `watch` can follow them. Safe to repeat. */
    trackChanges(family: string, options?: TrackOptions): Promise<void>;
    /** Stops logging the changes of a family. Safe to repeat. */
    untrackChanges(family: string, options?: CallOptions): Promise<void>;
    /**
     * Moves the past and future events of `fromId`, such as an anonymous id, to the player `toId`. Safe to repeat.
     *
     * Throws `Rejected` with the code `alias_refused` if `fromId` has state, has aliases, is an alias of another player,
     * or would become its own alias.
     */
    alias(fromId: string, toId: string, options?: CallOptions): Promise<Aliased>;
    /** Reads a player's state. */
    get(playerId: string, options?: ReadOptions): Promise<Player>;
    /** Reads up to 1,000 players at one instant, in the order of the ids. */
    getMany<const Ids extends readonly string[]>(playerIds: Ids, options?: ReadOptions): Promise<Players<Ids>>;
    /** Returns an empty transaction. Nothing is sent before its commit. */
    transaction(): Transaction;
    /**
     * Reads up to 256 players, calls `decide`, and commits its writes if none of those players has changed. Otherwise
     * starts again, so `decide` must have no other side effects. Returns the value of the last call of `decide`.
     */
    update<const Ids extends readonly string[], T>(playerIds: Ids, decide: (players: Players<Ids>, tx: Writes) => T | Promise<T>, options?: UpdateOptions): Promise<T>;
    /** Returns a handle for a declared index on state. */
    index(name: string): Index;
    /**
     * Creates an index on state unless it exists, and waits until it is ready. Safe to repeat.
     *
     * Throws `already_exists` if the name has another definition, and `failed_precondition` while existing rows violate a
     * unique index. That index stays declared, and becomes ready once the duplicates are gone.
     */
    declareIndex(name: string, definition: IndexDefinition, options?: DeclareOptions): Promise<IndexStatus>;
    /** Lists the indexes on state. */
    indexes(options?: CallOptions): Promise<IndexStatus[]>;
    /** Drops an index on state. Returns false if it does not exist. */
    dropIndex(name: string, options?: CallOptions): Promise<boolean>;
    /** Indexes an event property for scans and SQL, and waits until the index is ready. Safe to repeat. */
    declarePropertyIndex(property: string, options?: DeclareOptions): Promise<PropertyIndexStatus>;
    /** Lists the indexes on event properties. */
    propertyIndexes(options?: CallOptions): Promise<PropertyIndexStatus[]>;
    /** Drops the index on an event property. Returns false if it does not exist. */
    dropPropertyIndex(property: string, options?: CallOptions): Promise<boolean>;
    /** Declares that the rows with an id prefix are not players, and gives them a SQL table. Safe to repeat. */
    declareEntityKind(name: string, options?: EntityKindOptions): Promise<EntityKind>;
    /** Lists the kinds of entities. */
    entityKinds(options?: CallOptions): Promise<EntityKind[]>;
    /** Drops a kind of entities, but not its rows. Returns false if it does not exist. */
    dropEntityKind(name: string, options?: CallOptions): Promise<boolean>;
    /** Returns a handle for a declared leaderboard. */
    leaderboard(name: string): Leaderboard;
    /**
     * Creates a leaderboard unless it exists, and waits until it is ready. Safe to repeat.
     *
     * Throws `already_exists` if the name has another definition.
     */
    declareLeaderboard(name: string, definition: LeaderboardDefinition, options?: DeclareOptions): Promise<LeaderboardStatus>;
    /** Lists the leaderboards. */
    leaderboards(options?: CallOptions): Promise<LeaderboardStatus[]>;
    /** Drops a leaderboard and its entries. Returns false if it does not exist. */
    dropLeaderboard(name: string, options?: CallOptions): Promise<boolean>;
    /** Issues a short-lived token with which a game client reaches only this player. Needs a backend key. */
    issueToken(playerId: string, options?: TokenOptions): Promise<PlayerToken>;
    /** Ends the tokens that have been issued for a player, within five seconds. */
    revokeTokens(playerId: string, options?: CallOptions): Promise<void>;
    /**
     * Starts an `UPDATE`, `INSERT` or `DELETE` of player state as a job, which changes each selected row exactly once.
     *
     * Safe to repeat: this returns the existing job. Another statement or parameter fails with SQLSTATE 42710. Throws
     * `already_exists` if only one of the two is a dry run.
     */
    startJob(name: string, statement: string, parameters?: readonly (Value | Date)[], options?: JobOptions): Promise<Job>;
    /** Returns a handle for an existing job. */
    job(name: string): Job;
    /** Lists the jobs, oldest first. */
    jobs(options?: CallOptions): Promise<JobStatus[]>;
    /** Runs a SQL statement with the parameters `$1`, `$2` and so on. A `Date` is sent in UTC. */
    sql(query: string, parameters?: readonly (Value | Date)[], options?: CallOptions | SqlOptions): Promise<SqlResult>;
}
