/** The entries of a leaderboard. Scores are submitted by writing the leaderboard's cell. */
import { invalid } from "./errors.js";
import { Float, stringifyJson } from "./json.js";
import { checkFields, checkOptions, unlessFalse } from "./options.js";
import { IDEMPOTENT, pathSegment } from "./transport.js";
import { decodeValue } from "./values.js";
/** The type of an end event. Its properties are `leaderboard_name`, `leaderboard_start_ms` and `leaderboard_end_ms`. */
export const LEADERBOARD_PERIOD_ENDED = "galoo.leaderboard_period_ended";
const RANKING_OPTIONS = ["atMs", "partition", "maxStalenessMs", "including"];
/** A leaderboard of the game. Get one with `Game.leaderboard`. */
export class Leaderboard {
    #transport;
    #path;
    /** @internal */
    constructor(transport, name) {
        this.#transport = transport;
        this.#path = `leaderboards/${pathSegment("leaderboard", name)}`;
    }
    /** Returns the best `limit` entries (at most 1,000), after skipping `offset`. */
    top(limit = 10, options = {}) {
        return this.#query({ top: { limit, offset: options.offset } }, options);
    }
    /** Returns a player's entry, or undefined if the player has no score. */
    async rank(playerId, options = {}) {
        return (await this.around(playerId, { ...options, before: 0, after: 0 })).entries[0];
    }
    /** Returns a player's entry and its neighbours (default 5, at most 100 each), or none if the player has no score. */
    around(playerId, options = {}) {
        const { before = 5, after = 5 } = options;
        return this.#query({ around: { player_id: playerId, before, after } }, options);
    }
    /** Ranks 1 to 1,000 players among themselves. Players without a score are omitted. */
    among(playerIds, options = {}) {
        return this.#query({ among: playerIds }, options);
    }
    /** Returns up to `limit` entries (at most 1,000). Following the cursors gives all entries of the period. */
    async page(limit = 1_000, options = {}) {
        checkOptions(options, ...RANKING_OPTIONS, "cursor");
        const { cursor, ...others } = options;
        return this.#query({ page: { limit, cursor } }, others);
    }
    /** Removes a player's entries, and returns their number. A retry may count none, if its first attempt succeeded. */
    async remove(playerId, options = {}) {
        checkOptions(options, "atMs", "partition", "allPeriods");
        const allPeriods = unlessFalse(options.allPeriods);
        const body = stringifyJson({ player_id: playerId, ...encodeScope(options), all_periods: allPeriods });
        const request = { path: `${this.#path}/remove`, body, write: IDEMPOTENT };
        return this.#transport.json(request, options, (wire) => wire.removed);
    }
    async #query(query, options) {
        checkOptions(options, ...RANKING_OPTIONS, "offset", "before", "after");
        // Older servers reject unknown fields, so an option that is not set stays undefined and is omitted.
        const body = stringifyJson({
            ...query,
            ...encodeScope(options),
            max_staleness_ms: options.maxStalenessMs,
            includes: options.including === undefined ? undefined : encodeWrite(options.including),
        });
        const request = { path: `${this.#path}/query`, body, isPoint: query.page === undefined };
        return this.#transport.json(request, options, decodeRanking);
    }
}
function encodeScope({ atMs, partition }) {
    const isNumeric = typeof partition === "number" || typeof partition === "bigint";
    return { at_ms: atMs, partition: isNumeric ? String(partition) : partition };
}
function decodeEntry(wire) {
    const { rank, player_id: playerId, score, achieved_ms: achievedMs, partition, metadata } = wire;
    return {
        rank,
        playerId,
        score: score instanceof Float ? score.value : score,
        achievedMs,
        ...(partition === undefined ? {} : { partition }),
        ...(metadata === undefined ? {} : { metadata: decodeValue(metadata) }),
    };
}
function decodeRanking(wire) {
    const { next_cursor: cursor, finalized } = wire;
    return {
        entries: wire.entries.map(decodeEntry),
        total: wire.total,
        periodStartMs: wire.period_start_ms ?? undefined,
        periodEndMs: wire.period_end_ms ?? undefined,
        ...(cursor ? { cursor } : {}),
        ...(finalized === undefined ? {} : { finalized }),
    };
}
function encodeWrite(write) {
    checkFields("including", write, ["playerId", "version"]);
    // A version exceeds 2^53, so a number has already been rounded.
    if (typeof write.version !== "string")
        throw invalid("including.version must be the string that a commit returned");
    return { player_id: write.playerId, version: write.version };
}
