/** Reads of player state. */

import { GalooError } from "./errors.js";
import { Float, type JsonValue, stringifyJson } from "./json.js";
import { checkOptions, unlessFalse } from "./options.js";
import { onlyPlayer } from "./routing.js";
import type { CallOptions, Transport } from "./transport.js";
import { decodeValue, type Value } from "./values.js";

/** Declines the parts of a response that the SDK derives from other data. An older server ignores it and sends them. */
export const OMIT_COPIES = { "Galoo-Omit": "state, put-values" };

/** The response to a larger read would delay the other replies of a call stream. */
const POINT_READ_PLAYERS_MAX = 100;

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

/** Selects cells of a row: a family, and in it one qualifier, a prefix or a range. */
export interface CellSelection {
  readonly family?: string | undefined;
  /** One cell of `family`. */
  readonly qualifier?: string | undefined;
  /** The cells of `family` whose qualifier starts with this text. */
  readonly prefix?: string | undefined;
  /** The inclusive start of a range of qualifiers in `family`. */
  readonly fromQualifier?: string | undefined;
  /** The exclusive end of a range of qualifiers in `family`. */
  readonly toQualifier?: string | undefined;
  /** Reads a page of at most this many cells, which also ends at 2 MiB. */
  readonly limit?: number | undefined;
  /** Starts with the last cell. */
  readonly reverse?: boolean | undefined;
}

/** The fields of a {@link CellSelection}. */
export const SELECTION = ["family", "qualifier", "prefix", "fromQualifier", "toQualifier", "limit", "reverse"] as const;

/** Selects the cells of a read. */
export interface ReadOptions extends CallOptions, CellSelection {
  /** Reads the state at this time, in Unix milliseconds. */
  readonly asOfMs?: number | undefined;
  /** The number of versions per cell in {@link Player.cells}. Default: 1. */
  readonly versions?: number | undefined;
  /** The cursor of the same player's previous page. */
  readonly cursor?: string | undefined;
  /** Returns {@link Player.version} even with a selection. */
  readonly withRowVersion?: boolean | undefined;
}

/** A cell on the wire. */
export interface WireCell {
  family: string;
  qualifier: string;
  value: JsonValue;
  version: string;
  expires_ms: number | null;
}

interface WirePlayer {
  player_id: string;
  version?: string | null;
  guard?: string;
  cells: WireCell[];
  cursor?: string | null;
}

/** Converts a cell from the wire. */
export function decodeCell({ family, qualifier, value, version, expires_ms: expiresMs }: WireCell): Cell {
  return { family, qualifier, value: decodeValue(value), version, expiresMs: expiresMs ?? undefined };
}

/** The cells of a row that a read or an index query has returned. */
export class Row {
  readonly playerId: string;
  /** The newest values, by family and qualifier. */
  readonly state: Readonly<Record<string, Readonly<Record<string, Value>>>>;
  readonly cells: readonly Cell[];

  /** @internal */
  constructor(playerId: string, cells: readonly Cell[]) {
    this.playerId = playerId;
    this.state = stateOf(cells);
    this.cells = cells;
  }

  /** Returns a cell's value, or undefined if the cell is absent. */
  get(family: string, qualifier: string): Value | undefined {
    const cells = Object.hasOwn(this.state, family) ? this.state[family] : undefined;
    return cells && Object.hasOwn(cells, qualifier) ? cells[qualifier] : undefined;
  }

  /** Returns a counter, or 0 if the cell is absent. Throws `out_of_range` unless the value is a safe whole number. */
  integer(family: string, qualifier: string): number {
    const value = this.get(family, qualifier);
    if (value === undefined) return 0;
    // The server counts a whole float as an integer too.
    const number = value instanceof Float ? value.value : value;
    if (typeof number === "number" && Number.isSafeInteger(number)) return number;
    const cell = `cell ${family}:${qualifier} of player ${this.playerId}`;
    throw new GalooError("out_of_range", `${cell} is not an integer below 2^53 in magnitude; read it with get()`);
  }
}

/** A player's state at one instant. An unknown player has no cells. */
export class Player extends Row {
  /** The version of the whole row, "0" if it is absent. Undefined after a partial read without `withRowVersion`. */
  readonly version: string | undefined;
  /** Continues a read with a `limit`. Undefined after the last page. */
  readonly cursor: string | undefined;
  readonly #guard: string | undefined;

  /** @internal */
  constructor(playerId: string, cells: readonly Cell[], version?: string, cursor?: string, guard?: string) {
    super(playerId, cells);
    this.version = version;
    this.cursor = cursor;
    this.#guard = guard;
  }

  /** @internal For the precondition that these cells are unchanged, if an update has read them. */
  get guard(): string | undefined {
    return this.#guard;
  }
}

function stateOf(cells: readonly Cell[]): Record<string, Record<string, Value>> {
  const state: Record<string, Record<string, Value>> = {};
  for (const { family, qualifier, value } of cells) {
    const values = (Object.hasOwn(state, family) ? state[family] : undefined) ?? addMember(state, family, {});
    // A cell's newest version comes first.
    if (!Object.hasOwn(values, qualifier)) addMember(values, qualifier, value);
  }
  return state;
}

/** Adds an ordinary member, even if it is named like an inherited one such as `__proto__`. Returns its value. */
function addMember<T>(object: Record<string, T>, name: string, value: T): T {
  if (!(name in object)) object[name] = value;
  else Object.defineProperty(object, name, { value, writable: true, enumerable: true, configurable: true });
  return value;
}

function decodePlayer({ player_id: playerId, cells, version, cursor, guard }: WirePlayer): Player {
  return new Player(playerId, cells.map(decodeCell), version ?? undefined, cursor ?? undefined, guard);
}

/** One player per id. A tuple of ids gives a tuple of players. */
export type Players<Ids extends readonly string[]> = { -readonly [Index in keyof Ids]: Player };

/** Implements `Game.getMany`. */
export async function read<const Ids extends readonly string[]>(
  transport: Transport,
  playerIds: Ids,
  options: ReadOptions,
  withGuard = false,
): Promise<Players<Ids>> {
  checkOptions(options, ...SELECTION, "asOfMs", "versions", "cursor", "withRowVersion");
  const count = playerIds.length;
  if (count === 0) return [] as Players<Ids>;
  const body = stringifyJson({
    player_ids: playerIds,
    family: options.family,
    qualifier: options.qualifier,
    prefix: options.prefix,
    from: options.fromQualifier,
    to: options.toQualifier,
    limit: options.limit,
    reverse: unlessFalse(options.reverse),
    cursor: options.cursor,
    as_of_ms: options.asOfMs,
    versions: options.versions,
    with_row_version: unlessFalse(options.withRowVersion),
  });
  const isPoint = count <= POINT_READ_PLAYERS_MAX;
  const headers = withGuard ? { ...OMIT_COPIES, "Galoo-Guard": "1" } : OMIT_COPIES;
  const request = { path: "read", body, headers, playerId: onlyPlayer(playerIds), isPoint };
  return transport.json(request, options, ({ players }: { players: WirePlayer[] }) => {
    if (players.length !== count) throw new TypeError(`${players.length} players for ${count} ids`);
    return players.map(decodePlayer) as Players<Ids>;
  });
}
