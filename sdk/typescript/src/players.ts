/** Reads of player state. */

import { GalooError } from "./errors.js";
import { type JsonValue, stringifyJson } from "./json.js";
import { checkOptions } from "./options.js";
import { onlyPlayer } from "./routing.js";
import type { CallOptions, Transport } from "./transport.js";
import { decodeValue, type Value } from "./values.js";

/** One version of a cell. */
export interface Cell {
  readonly family: string;
  readonly qualifier: string;
  readonly value: Value;
  /** The version of the write, as a decimal string. */
  readonly version: string;
  /** The expiry time in Unix milliseconds, if the cell has one. */
  readonly expiresMs: number | undefined;
}

/** Selects the cells of a read. */
export interface ReadOptions extends CallOptions {
  readonly family?: string | undefined;
  /** One cell of `family`. */
  readonly qualifier?: string | undefined;
  /** The cells of `family` whose qualifier starts with this text. */
  readonly prefix?: string | undefined;
  /** Reads the state at this time, in Unix milliseconds. */
  readonly asOfMs?: number | undefined;
  /** The number of versions per cell in {@link Player.cells}. Default: 1. */
  readonly versions?: number | undefined;
}

interface WirePlayer {
  player_id: string;
  version?: string | null;
  state: Record<string, Record<string, JsonValue>>;
  cells: { family: string; qualifier: string; value: JsonValue; version: string; expires_ms: number | null }[];
}

/** A player's state at one instant. An unknown player has no cells. */
export class Player {
  readonly playerId: string;
  /** The version of the whole row, "0" if it is absent. Undefined if the read had a filter or a time. */
  readonly version: string | undefined;
  /** The newest values, by family and qualifier. */
  readonly state: Readonly<Record<string, Readonly<Record<string, Value>>>>;
  readonly cells: readonly Cell[];

  /** @internal */
  constructor(wire: WirePlayer) {
    this.playerId = wire.player_id;
    this.version = wire.version ?? undefined;
    this.state = mapValues(wire.state, (family) => mapValues(family, decodeValue));
    this.cells = wire.cells.map(({ family, qualifier, value, version, expires_ms: expiresMs }) => ({
      family,
      qualifier,
      value: decodeValue(value),
      version,
      expiresMs: expiresMs ?? undefined,
    }));
  }

  /** Returns a cell's value, or undefined if the cell is absent. */
  get(family: string, qualifier: string): Value | undefined {
    const cells = Object.hasOwn(this.state, family) ? this.state[family] : undefined;
    return cells && Object.hasOwn(cells, qualifier) ? cells[qualifier] : undefined;
  }

  /** Returns a counter, or 0 if the cell is absent. Throws `out_of_range` unless the value is a safe integer. */
  integer(family: string, qualifier: string): number {
    const value = this.get(family, qualifier);
    if (value === undefined) return 0;
    if (typeof value === "number" && Number.isSafeInteger(value)) return value;
    const cell = `cell ${family}:${qualifier} of player ${this.playerId}`;
    throw new GalooError("out_of_range", `${cell} is not an integer below 2^53 in magnitude; read it with get()`);
  }
}

function mapValues<T, U>(record: Record<string, T>, convert: (value: T) => U): Record<string, U> {
  return Object.fromEntries(Object.entries(record).map(([name, value]) => [name, convert(value)]));
}

/** One player per id. A tuple of ids gives a tuple of players. */
export type Players<Ids extends readonly string[]> = { -readonly [Index in keyof Ids]: Player };

/** Implements `Game.getMany`. */
export async function read<const Ids extends readonly string[]>(
  transport: Transport,
  playerIds: Ids,
  options: ReadOptions,
): Promise<Players<Ids>> {
  checkOptions(options, "family", "qualifier", "prefix", "asOfMs", "versions");
  const count = playerIds.length;
  if (count === 0) return [] as Players<Ids>;
  const { family, qualifier, prefix, asOfMs, versions } = options;
  const body = stringifyJson({ player_ids: playerIds, family, qualifier, prefix, as_of_ms: asOfMs, versions });
  const request = { path: "read", body, playerId: onlyPlayer(playerIds) };
  return transport.json(request, options, ({ players }: { players: WirePlayer[] }) => {
    if (players.length !== count) throw new TypeError(`${players.length} players for ${count} ids`);
    return players.map((wire) => new Player(wire)) as Players<Ids>;
  });
}
