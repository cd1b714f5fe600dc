/** The entries of a leaderboard. Scores are submitted by writing the leaderboard's cell. */
import { type CallOptions } from "./transport.js";
import { type Integer, type Value } from "./values.js";
/** The type of an end event. Its properties are `leaderboard_name`, `leaderboard_start_ms` and `leaderboard_end_ms`. */
export declare const LEADERBOARD_PERIOD_ENDED = "galoo.leaderboard_period_ended";
/** A player's position on a leaderboard. */
export interface Entry {
    /** Starts at 1. No two entries of a partition have the same rank. */
    readonly rank: number;
    readonly playerId: string;
    /** A bigint only for an integer from 2^53 in magnitude. */
    readonly score: number | bigint;
    /** The time at which the player reached the score, in Unix milliseconds. */
    readonly achievedMs: number;
    /** Only on a partitioned leaderboard. */
    readonly partition?: string;
    /** The value of the leaderboard's metadata cell when the score counted, if there was one. */
    readonly metadata?: Value;
}
/** Entries of a leaderboard at one instant. */
export interface Ranking {
    /** Best first. */
    readonly entries: readonly Entry[];
    /** The number of players on the leaderboard in this period. */
    readonly total: number;
    /** The period `[start, end)` in Unix milliseconds. Undefined if the leaderboard has no periods. */
    readonly periodStartMs: number | undefined;
    readonly periodEndMs: number | undefined;
    /** Continues `page`. Absent after the last page. */
    readonly cursor?: string;
    /** Whether the period's end event is stored. Only on a leaderboard with end events. */
    readonly finalized?: boolean;
}
/** A committed write to a player. */
export interface IncludedWrite {
    readonly playerId: string;
    /** The version that the commit returned. */
    readonly version: string;
}
/** Selects a period and a partition of a leaderboard. */
export interface LeaderboardScope extends CallOptions {
    /** Selects the period that contains this time, in Unix milliseconds. Default: the current period. */
    readonly atMs?: number | undefined;
    /**
     * Required on a partitioned leaderboard. Without it, `page` and `remove` cover all partitions, and if a cell holds
     * the partition, `rank` and `around` read that of their player.
     */
    readonly partition?: string | Integer | undefined;
}
/** Options of `Leaderboard.remove`. */
export interface RemoveOptions extends LeaderboardScope {
    /** Removes the player from every retained period, instead of one. */
    readonly allPeriods?: boolean | undefined;
}
/** Options of every leaderboard read. */
export interface RankingOptions extends LeaderboardScope {
    /** Accepts a snapshot of up to this age in milliseconds, at most 60,000. Default: 0, which reads a new one. */
    readonly maxStalenessMs?: number | undefined;
    /** With `maxStalenessMs`, accepts only a snapshot that contains this write. */
    readonly including?: IncludedWrite | undefined;
}
/** Options of `Leaderboard.page`. */
export interface PageOptions extends RankingOptions {
    /** The cursor of the previous page. */
    readonly cursor?: string | undefined;
}
/** A leaderboard of the game. Get one with `Game.leaderboard`. */
export declare class Leaderboard {
    #private;
    /** Returns the best `limit` entries (at most 1,000), after skipping `offset`. */
    top(limit?: number, options?: RankingOptions & {
        readonly offset?: number | undefined;
    }): Promise<Ranking>;
    /** Returns a player's entry, or undefined if the player has no score. */
    rank(playerId: string, options?: RankingOptions): Promise<Entry | undefined>;
    /** Returns a player's entry and its neighbours (default 5, at most 100 each), or none if the player has no score. */
    around(playerId: string, options?: RankingOptions & {
        readonly before?: number | undefined;
        readonly after?: number | undefined;
    }): Promise<Ranking>;
    /** Ranks 1 to 1,000 players among themselves. Players without a score are omitted. */
    among(playerIds: readonly string[], options?: RankingOptions): Promise<Ranking>;
    /** Returns up to `limit` entries (at most 1,000). Following the cursors gives all entries of the period. */
    page(limit?: number, options?: PageOptions): Promise<Ranking>;
    /** Removes a player's entries, and returns their number. A retry may count none, if its first attempt succeeded. */
    remove(playerId: string, options?: RemoveOptions): Promise<number>;
}
