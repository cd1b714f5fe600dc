/** Reads of a leaderboard. Scores are submitted by writing the leaderboard's cell. */

import { invalid } from "./errors.js";
import { Float, type JsonValue, stringifyJson } from "./json.js";
import { checkFields, checkOptions } from "./options.js";
import { type CallOptions, pathSegment, type Transport } from "./transport.js";

/** A player's position on a leaderboard. */
export interface Entry {
  /** Starts at 1. No two entries have the same rank. */
  readonly rank: number;
  readonly playerId: string;
  /** A bigint only for an integer from 2^53 in magnitude. */
  readonly score: number | bigint;
  /** The time at which the player reached the score, in Unix milliseconds. */
  readonly achievedMs: number;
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
}

/** A committed write to a player. */
export interface IncludedWrite {
  readonly playerId: string;
  /** The version that the commit returned. */
  readonly version: string;
}

/** Options of every leaderboard read. */
export interface RankingOptions extends CallOptions {
  /** Reads the period that contains this time, in Unix milliseconds. Default: the current period. */
  readonly atMs?: number | undefined;
  /** Accepts a snapshot of up to this age in milliseconds, at most 60,000. Default: 0, which reads a new one. */
  readonly maxStalenessMs?: number | undefined;
  /** With `maxStalenessMs`, accepts only a snapshot that contains this write. */
  readonly including?: IncludedWrite | undefined;
}

interface WireRanking {
  entries: { rank: number; player_id: string; score: number | bigint | Float; achieved_ms: number }[];
  total: number;
  period_start_ms: number | null;
  period_end_ms: number | null;
}

/** A leaderboard of the game. Get one with `Game.leaderboard`. */
export class Leaderboard {
  readonly #transport: Transport;
  readonly #path: string;

  /** @internal */
  constructor(transport: Transport, name: string) {
    this.#transport = transport;
    this.#path = `leaderboards/${pathSegment("leaderboard", name)}/query`;
  }

  /** Returns the best `limit` entries (at most 1,000), after skipping `offset`. */
  top(limit = 10, options: RankingOptions & { readonly offset?: number | undefined } = {}): Promise<Ranking> {
    return this.#query({ top: { limit, offset: options.offset } }, options);
  }

  /** Returns a player's entry, or undefined if the player has no score. */
  async rank(playerId: string, options: RankingOptions = {}): Promise<Entry | undefined> {
    return (await this.around(playerId, { ...options, before: 0, after: 0 })).entries[0];
  }

  /** Returns a player's entry and its neighbours (default 5, at most 100 each), or none if the player has no score. */
  around(
    playerId: string,
    options: RankingOptions & { readonly before?: number | undefined; readonly after?: number | undefined } = {},
  ): Promise<Ranking> {
    const { before = 5, after = 5 } = options;
    return this.#query({ around: { player_id: playerId, before, after } }, options);
  }

  /** Ranks 1 to 1,000 players among themselves. Players without a score are omitted. */
  among(playerIds: readonly string[], options: RankingOptions = {}): Promise<Ranking> {
    return this.#query({ among: playerIds }, options);
  }

  async #query(query: Record<string, JsonValue>, options: RankingOptions): Promise<Ranking> {
    checkOptions(options, "atMs", "maxStalenessMs", "including", "offset", "before", "after");
    // Older servers reject unknown fields, so an option that is not set stays undefined and is omitted.
    const body = stringifyJson({
      ...query,
      at_ms: options.atMs,
      max_staleness_ms: options.maxStalenessMs,
      includes: options.including === undefined ? undefined : encodeWrite(options.including),
    });
    return this.#transport.json({ path: this.#path, body }, options, (wire: WireRanking) => ({
      entries: wire.entries.map(({ rank, player_id: playerId, score, achieved_ms: achievedMs }) => ({
        rank,
        playerId,
        score: score instanceof Float ? score.value : score,
        achievedMs,
      })),
      total: wire.total,
      periodStartMs: wire.period_start_ms ?? undefined,
      periodEndMs: wire.period_end_ms ?? undefined,
    }));
  }
}

function encodeWrite(write: IncludedWrite): JsonValue {
  checkFields("including", write, ["playerId", "version"]);
  // A version exceeds 2^53, so a number has already been rounded.
  if (typeof write.version !== "string") throw invalid("including.version must be the string that a commit returned");
  return { player_id: write.playerId, version: write.version };
}
