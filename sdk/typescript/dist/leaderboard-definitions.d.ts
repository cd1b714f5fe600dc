/** Declares, lists and drops leaderboards. */
import { type DeclareOptions } from "./declarations.js";
import { type CallOptions, type Transport } from "./transport.js";
/** The rules of a leaderboard. By default it keeps each player's best score for all time, highest first. */
export interface LeaderboardDefinition {
    /** The family of the score's cell. */
    readonly family: string;
    /** The qualifier of the score's cell. Required, unless `partitionByQualifier` is set. */
    readonly qualifier?: string | undefined;
    readonly mode?: "best" | "latest" | "sum" | undefined;
    readonly order?: "desc" | "asc" | undefined;
    readonly period?: "daily" | "weekly" | "monthly" | "season" | undefined;
    /** The start of a season, in Unix milliseconds. */
    readonly seasonStartMs?: number | undefined;
    readonly seasonLengthMs?: number | undefined;
    /** Default: 10. */
    readonly periodsRetained?: number | undefined;
    /** With `partitionQualifier`, the cell whose value is the player's partition, such as a country. */
    readonly partitionFamily?: string | undefined;
    readonly partitionQualifier?: string | undefined;
    /** Each cell of `family` is the score in the partition that its qualifier names, such as a song. */
    readonly partitionByQualifier?: boolean | undefined;
    /** The family of the cell whose value is stored with an entry. */
    readonly metadataFamily?: string | undefined;
    /** Default: the qualifier of the score. */
    readonly metadataQualifier?: string | undefined;
    /** Stores one `LEADERBOARD_PERIOD_ENDED` event when a period has ended. */
    readonly endEvents?: boolean | undefined;
}
/** A declared leaderboard. The fields that it does not use are absent. */
export interface LeaderboardStatus extends LeaderboardDefinition {
    readonly name: string;
    /** Reads wait until the leaderboard is ready. */
    readonly ready: boolean;
}
/** Implements `Game.declareLeaderboard`. */
export declare function declareLeaderboard(transport: Transport, name: string, definition: LeaderboardDefinition, options: DeclareOptions): Promise<LeaderboardStatus>;
/** Implements `Game.leaderboards`. */
export declare function leaderboards(transport: Transport, options: CallOptions): Promise<LeaderboardStatus[]>;
/** Implements `Game.dropLeaderboard`. */
export declare function dropLeaderboard(transport: Transport, name: string, options: CallOptions): Promise<boolean>;
