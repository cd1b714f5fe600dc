/** The entries of a leaderboard. Scores are submitted by writing the leaderboard's cell. */

import { invalid } from "./errors.js";
import { Float, type JsonValue, stringifyJson } from "./json.js";
import { checkFields, checkOptions, unlessFalse } from "./options.js";
import { type CallOptions, IDEMPOTENT, pathSegment, type Transport } from "./transport.js";
import { decodeValue, type Integer, type Value } from "./values.js";

/** The type of an end event. Its properties are `leaderboard_name`, `leaderboard_start_ms` and `leaderboard_end_ms`. */
export const LEADERBOARD_PERIOD_ENDED = "galoo.leaderboard_period_ended";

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

interface WireEntry {
  rank: number;
  player_id: string;
  score: number | bigint | Float;
  achieved_ms: number;
  partition?: string;
  metadata?: JsonValue;
}

interface WireRanking {
  entries: WireEntry[];
  total: number;
  period_start_ms: number | null;
  period_end_ms: number | null;
  next_cursor?: string | null;
  finalized?: boolean;
}

const RANKING_OPTIONS = ["atMs", "partition", "maxStalenessMs", "including"];

/** A leaderboard of the game. Get one with `Game.leaderboard`. */
export class Leaderboard {
  readonly #transport: Transport;
  readonly #path: string;

  /** @internal */
  constructor(transport: Transport, name: string) {
    this.#transport = transport;
    this.#path = `leaderboards/${pathSegment("leaderboard", name)}`;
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

  /** Returns up to `limit` entries (at most 1,000). Following the cursors gives all entries of the period. */
  async page(limit = 1_000, options: PageOptions = {}): Promise<Ranking> {
    checkOptions(options, ...RANKING_OPTIONS, "cursor");
    const { cursor, ...others } = options;
    return this.#query({ page: { limit, cursor } }, others);
  }

  /** Removes a player's entries, and returns their number. A retry may count none, if its first attempt succeeded. */
  async remove(playerId: string, options: RemoveOptions = {}): Promise<number> {
    checkOptions(options, "atMs", "partition", "allPeriods");
    const allPeriods = unlessFalse(options.allPeriods);
    const body = stringifyJson({ player_id: playerId, ...encodeScope(options), all_periods: allPeriods });
    const request = { path: `${this.#path}/remove`, body, write: IDEMPOTENT };
    return this.#transport.json(request, options, (wire: { removed: number }) => wire.removed);
  }

  async #query(query: Record<string, JsonValue>, options: RankingOptions): Promise<Ranking> {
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

function encodeScope({ atMs, partition }: LeaderboardScope): Record<string, JsonValue | undefined> {
  const isNumeric = typeof partition === "number" || typeof partition === "bigint";
  return { at_ms: atMs, partition: isNumeric ? String(partition) : partition };
}

function decodeEntry(wire: WireEntry): Entry {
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

function decodeRanking(wire: WireRanking): Ranking {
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

function encodeWrite(write: IncludedWrite): JsonValue {
  checkFields("including", write, ["playerId", "version"]);
  // A version exceeds 2^53, so a number has already been rounded.
  if (typeof write.version !== "string") throw invalid("including.version must be the string that a commit returned");
  return { player_id: write.playerId, version: write.version };
}
