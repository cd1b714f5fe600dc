/** The entry point: a client for one game. */
import { alias } from "./aliases.js";
import { EventBuffer } from "./buffer.js";
import { trackChanges, untrackChanges, watch } from "./changes.js";
import { declareEntityKind, dropEntityKind, entityKinds } from "./entities.js";
import { append, scan } from "./events.js";
import { declareIndex, dropIndex, Index, indexes } from "./indexes.js";
import { Job, jobs, startJob } from "./jobs.js";
import { declareLeaderboard, dropLeaderboard, leaderboards } from "./leaderboard-definitions.js";
import { Leaderboard } from "./leaderboard.js";
import { issueToken, revokeTokens } from "./player-tokens.js";
import { read } from "./players.js";
import { declarePropertyIndex, dropPropertyIndex, propertyIndexes } from "./property-indexes.js";
import { sql } from "./sql.js";
import { subscribe } from "./subscription.js";
import { Transaction } from "./transactions.js";
import { Transport } from "./transport.js";
import { update } from "./update.js";
/**
 * Returns a client for one game, given the HTTP addresses of one or more nodes. Sends no request.
 *
 * ```ts
 * const game = connect(["http://a:7480", "http://b:7480"], { game: "arena" });
 * ```
 */
export function connect(addresses, options) {
    return new Game(new Transport(typeof addresses === "string" ? [addresses] : addresses, options));
}
/** A client for one game. Calls may run concurrently. Only buffers, subscriptions and watches need to be closed. */
export class Game {
    #transport;
    /** @internal */
    constructor(transport) {
        this.#transport = transport;
    }
    /** Stores up to 10,000 events exactly once. Throws `AppendFailed` if the server refuses some of them. */
    append(events, options = {}) {
        return append(this.#transport, [events].flat(), options);
    }
    /** Returns a new buffer that sends events in the background. */
    buffer(options = {}) {
        return new EventBuffer(this.#transport, options);
    }
    /** Iterates over stored events, and fetches pages as needed. */
    scan(options = {}) {
        return scan(this.#transport, options);
    }
    /** Follows the game's events. The subscription delivers every event that is stored after this call resolves. */
    subscribe(options = {}) {
        return subscribe(this.#transport, options);
    }
    /** Follows the changes of tracked families. The watch delivers every change that is made after this call resolves. */
    watch(options = {}) {
        return watch(this.#transport, options);
    }
    /** Logs the changes of a family from now on, so that `watch` can follow them. Safe to repeat. */
    trackChanges(family, options = {}) {
        return trackChanges(this.#transport, family, options);
    }
    /** Stops logging the changes of a family. Safe to repeat. */
    untrackChanges(family, options = {}) {
        return untrackChanges(this.#transport, family, options);
    }
    /**
     * Moves the past and future events of `fromId`, such as an anonymous id, to the player `toId`. Safe to repeat.
     *
     * Throws `Rejected` with the code `alias_refused` if `fromId` has state, has aliases, is an alias of another player,
     * or would become its own alias.
     */
    alias(fromId, toId, options = {}) {
        return alias(this.#transport, fromId, toId, options);
    }
    /** Reads a player's state. */
    async get(playerId, options = {}) {
        const [player] = await read(this.#transport, [playerId], options);
        return player;
    }
    /** Reads up to 1,000 players at one instant, in the order of the ids. */
    getMany(playerIds, options = {}) {
        return read(this.#transport, playerIds, options);
    }
    /** Returns an empty transaction. Nothing is sent before its commit. */
    transaction() {
        return new Transaction(this.#transport);
    }
    /**
     * Reads up to 256 players, calls `decide`, and commits its writes if none of those players has changed. Otherwise
     * starts again, so `decide` must have no other side effects. Returns the value of the last call of `decide`.
     */
    update(playerIds, decide, options = {}) {
        return update(this.#transport, playerIds, decide, options);
    }
    /** Returns a handle for a declared index on state. */
    index(name) {
        return new Index(this.#transport, name);
    }
    /**
     * Creates an index on state unless it exists, and waits until it is ready. Safe to repeat.
     *
     * Throws `already_exists` if the name has another definition, and `failed_precondition` while existing rows violate a
     * unique index. That index stays declared, and becomes ready once the duplicates are gone.
     */
    declareIndex(name, definition, options = {}) {
        return declareIndex(this.#transport, name, definition, options);
    }
    /** Lists the indexes on state. */
    indexes(options = {}) {
        return indexes(this.#transport, options);
    }
    /** Drops an index on state. Returns false if it does not exist. */
    dropIndex(name, options = {}) {
        return dropIndex(this.#transport, name, options);
    }
    /** Indexes an event property for scans and SQL, and waits until the index is ready. Safe to repeat. */
    declarePropertyIndex(property, options = {}) {
        return declarePropertyIndex(this.#transport, property, options);
    }
    /** Lists the indexes on event properties. */
    propertyIndexes(options = {}) {
        return propertyIndexes(this.#transport, options);
    }
    /** Drops the index on an event property. Returns false if it does not exist. */
    dropPropertyIndex(property, options = {}) {
        return dropPropertyIndex(this.#transport, property, options);
    }
    /** Declares that the rows with an id prefix are not players, and gives them a SQL table. Safe to repeat. */
    declareEntityKind(name, options = {}) {
        return declareEntityKind(this.#transport, name, options);
    }
    /** Lists the kinds of entities. */
    entityKinds(options = {}) {
        return entityKinds(this.#transport, options);
    }
    /** Drops a kind of entities, but not its rows. Returns false if it does not exist. */
    dropEntityKind(name, options = {}) {
        return dropEntityKind(this.#transport, name, options);
    }
    /** Returns a handle for a declared leaderboard. */
    leaderboard(name) {
        return new Leaderboard(this.#transport, name);
    }
    /**
     * Creates a leaderboard unless it exists, and waits until it is ready. Safe to repeat.
     *
     * Throws `already_exists` if the name has another definition.
     */
    declareLeaderboard(name, definition, options = {}) {
        return declareLeaderboard(this.#transport, name, definition, options);
    }
    /** Lists the leaderboards. */
    leaderboards(options = {}) {
        return leaderboards(this.#transport, options);
    }
    /** Drops a leaderboard and its entries. Returns false if it does not exist. */
    dropLeaderboard(name, options = {}) {
        return dropLeaderboard(this.#transport, name, options);
    }
    /** Issues a short-lived token with which a game client reaches only this player. Needs a backend key. */
    issueToken(playerId, options = {}) {
        return issueToken(this.#transport, playerId, options);
    }
    /** Ends the tokens that have been issued for a player, within five seconds. */
    revokeTokens(playerId, options = {}) {
        return revokeTokens(this.#transport, playerId, options);
    }
    /**
     * Starts an `UPDATE`, `INSERT` or `DELETE` of player state as a job, which changes each selected row exactly once.
     *
     * Safe to repeat: this returns the existing job. Another statement or parameter fails with SQLSTATE 42710. Throws
     * `already_exists` if only one of the two is a dry run.
     */
    startJob(name, statement, parameters = [], options = {}) {
        return startJob(this.#transport, name, statement, parameters, options);
    }
    /** Returns a handle for an existing job. */
    job(name) {
        return new Job(this.#transport, name);
    }
    /** Lists the jobs, oldest first. */
    jobs(options = {}) {
        return jobs(this.#transport, options);
    }
    /** Runs a SQL statement with the parameters `$1`, `$2` and so on. A `Date` is sent in UTC. */
    sql(query, parameters = [], 
    // The compatibility check compares types by name, so the released type stays in the signature.
    options = {}) {
        return sql(this.#transport, query, parameters, options);
    }
}
