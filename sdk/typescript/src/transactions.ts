/** Transactions: the builder and the commit. */

import { encodeEvent } from "./events.js";
import { Encoded, type Float, type JsonObject, type JsonValue, stringifyJson } from "./json.js";
import { checkFields, checkList, checkOptions, unlessFalse } from "./options.js";
import { OMIT_COPIES } from "./players.js";
import type { Transport, WriteOptions } from "./transport.js";
import { decodeValue, encodeValue, type Integer, type Value } from "./values.js";

/** Options of a mutation that writes a cell. Each one, even an increment, replaces the cell's expiry by default. */
export interface CellOptions {
  /** The cell's time to live, or 0 for no expiry. Default: that of the family. */
  readonly ttlMs?: number | undefined;
  /** The cell's expiry time in Unix milliseconds, instead of `ttlMs`. A time in the past deletes the cell. */
  readonly expiresAtMs?: number | undefined;
  /** Keeps the expiry of an existing cell, so that the other options apply only to a new one. */
  readonly keepExpiry?: boolean | undefined;
}

const CELL_OPTIONS = ["ttlMs", "expiresAtMs", "keepExpiry"];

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
export const EXEMPTIONS = ["source", "sink", "sources", "sinks"];

/** Options of `Transaction.commit`. */
export interface CommitOptions extends WriteOptions, Exemptions {}

/** The result of a committed transaction. */
export interface Committed {
  /** The version of every cell that the transaction wrote. */
  readonly version: string;
  /** For each write, the new value after each of its mutations. Null for a delete or a merge patch. */
  readonly results: readonly { readonly playerId: string; readonly values: readonly Value[] }[];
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

interface WireCommitted {
  version: string;
  results: { player_id: string; values: JsonValue[] }[];
  duplicate: boolean;
}

/** One player's part of a transaction. Preconditions see the state before the transaction; mutations apply in order. */
export class PlayerWrite {
  readonly #wire: PendingWrite;

  /** @internal */
  constructor(wire: PendingWrite) {
    this.#wire = wire;
  }

  /** Sets a cell. */
  put(family: string, qualifier: string, value: Value, options: CellOptions = {}): this {
    const encoded = encodeValue(value);
    const index = this.#wire.mutations?.length ?? 0;
    this.#write("put", family, qualifier, encoded, options);
    (this.#wire.puts ??= new Map()).set(index, encoded);
    return this;
  }

  /** Adds to an integer cell. An absent cell counts as 0. */
  increment(family: string, qualifier: string, amount: Integer, options: IncrementOptions = {}): this {
    checkFields("the options", options, ["floor", "ceiling", "clamp", ...CELL_OPTIONS]);
    const { floor, ceiling, clamp, ...expiry } = options;
    const bounds = { floor, ceiling, clamp: unlessFalse(clamp) };
    return this.#write("increment", family, qualifier, encodeValue(amount), expiry, bounds);
  }

  /** Keeps the smaller of the cell's number and `value`. An absent cell takes `value`. */
  min(family: string, qualifier: string, value: number | bigint | Float, options: CellOptions = {}): this {
    return this.#write("min", family, qualifier, encodeValue(value), options);
  }

  /** Keeps the larger of the cell's number and `value`. An absent cell takes `value`. */
  max(family: string, qualifier: string, value: number | bigint | Float, options: CellOptions = {}): this {
    return this.#write("max", family, qualifier, encodeValue(value), options);
  }

  /** Merges `patch` into the cell's JSON object, as in RFC 7396. Null removes a member, and undefined keeps it. */
  mergePatch(family: string, qualifier: string, patch: JsonObject, options: CellOptions = {}): this {
    return this.#write("merge_patch", family, qualifier, encodeValue(patch), options);
  }

  /** Appends to a list. An absent cell counts as an empty list. */
  append(family: string, qualifier: string, element: Value, options: ListOptions = {}): this {
    checkFields("the options", options, ["maxElements", ...CELL_OPTIONS]);
    const { maxElements, ...expiry } = options;
    return this.#write("append", family, qualifier, encodeValue(element), expiry, { max_elements: maxElements });
  }

  /** Adds an element to a set. An absent cell counts as an empty set. */
  setAdd(family: string, qualifier: string, element: Value, options: CellOptions = {}): this {
    return this.#write("set_add", family, qualifier, encodeValue(element), options);
  }

  /** Removes an element from a set. */
  setRemove(family: string, qualifier: string, element: Value, options: CellOptions = {}): this {
    return this.#write("set_remove", family, qualifier, encodeValue(element), options);
  }

  /** Deletes a cell. */
  delete(family: string, qualifier: string): this {
    return this.#mutate({ op: "delete", family, qualifier });
  }

  /** Deletes every cell of a family. */
  deleteFamily(family: string): this {
    return this.#mutate({ op: "delete_family", family });
  }

  /** Deletes every cell of the player. */
  deleteRow(): this {
    return this.#mutate({ op: "delete_row" });
  }

  /** Requires that a cell has this value. */
  requireEquals(family: string, qualifier: string, value: Value): this {
    return this.#require({ op: "equals", family, qualifier, value: encodeValue(value) });
  }

  /** Requires that a cell is an integer in an inclusive range. */
  requireWithin(
    family: string,
    qualifier: string,
    range: { readonly min?: Integer | undefined; readonly max?: Integer | undefined },
  ): this {
    checkFields("the range", range, ["min", "max"]);
    return this.#require({ op: "within", family, qualifier, min: range.min, max: range.max });
  }

  /** Requires that a cell, or without arguments the whole row, is absent. */
  requireAbsent(...[family, qualifier]: [] | [family: string, qualifier: string]): this {
    return this.#require({ op: "absent", family, qualifier });
  }

  /** Requires that a cell, or without arguments the whole row, exists. */
  requireExists(...[family, qualifier]: [] | [family: string, qualifier: string]): this {
    return this.#require({ op: "exists", family, qualifier });
  }

  /** Requires that a cell, or without a cell the whole row, has this version. "0" means absent. */
  requireVersion(version: string, ...[family, qualifier]: [] | [family: string, qualifier: string]): this {
    return this.#require({ op: "version", family, qualifier, version });
  }

  /** @internal Requires that the cells that were read with `guard` are unchanged. */
  requireGuard(guard: string): this {
    return this.#require({ op: "guard", guard });
  }

  /** Stores an event of the player if the transaction commits. The default time is the server's clock. */
  event(eventType: string, properties?: JsonObject, options: { readonly eventTimeMs?: number | undefined } = {}): this {
    checkFields("the options", options, ["eventTimeMs"]);
    const event = encodeEvent({ eventType, properties, eventTimeMs: options.eventTimeMs });
    (this.#wire.events ??= []).push(event);
    return this;
  }

  #write(op: string, family: string, qualifier: string, value: Encoded, options: CellOptions, fields = {}): this {
    checkFields("the options", options, CELL_OPTIONS);
    const { ttlMs, expiresAtMs, keepExpiry } = options;
    const expiry = { ttl_ms: ttlMs, expires_at_ms: expiresAtMs, keep_expiry: unlessFalse(keepExpiry) };
    return this.#mutate({ op, family, qualifier, value, ...fields, ...expiry });
  }

  #mutate(mutation: object): this {
    const encoded = new Encoded(mutation);
    (this.#wire.mutations ??= []).push(encoded);
    return this;
  }

  #require(precondition: object): this {
    const encoded = new Encoded(precondition);
    (this.#wire.preconditions ??= []).push(encoded);
    return this;
  }
}

/** The writes of a transaction. */
export class Writes {
  /** @internal */
  readonly wire: PendingWrite[] = [];

  /** Adds a write for a player. A transaction has at most 2,048 writes to 256 players. A player may appear twice. */
  player(playerId: string): PlayerWrite {
    const write = { player_id: playerId };
    this.wire.push(write);
    return new PlayerWrite(write);
  }
}

/** Writes that commit together or not at all. Create one with `Game.transaction`. */
export class Transaction extends Writes {
  readonly #transport: Transport;

  /** @internal */
  constructor(transport: Transport) {
    super();
    this.#transport = transport;
  }

  /** Commits the writes exactly once. Throws `Rejected` if a precondition, bound, invariant or unique index fails. */
  commit(options: CommitOptions = {}): Promise<Committed> {
    return commit(this.#transport, this.wire, options);
  }
}

/** Returns the wire form of exemptions. An empty list is omitted, because an older server refuses the field. */
export function encodeExemptions({ source, sink, sources, sinks }: Exemptions): Exemptions {
  const unlessEmpty = (option: string, names: readonly string[] | undefined): readonly string[] | undefined => {
    if (names !== undefined) checkList(option, names);
    return names?.length ? names : undefined;
  };
  return { source, sink, sources: unlessEmpty("sources", sources), sinks: unlessEmpty("sinks", sinks) };
}

/** Implements `Transaction.commit`. */
export async function commit(
  transport: Transport,
  writes: readonly PendingWrite[],
  options: CommitOptions,
): Promise<Committed> {
  checkOptions(options, "key", ...EXEMPTIONS);
  const sent = writes.map((write) => ({ ...write, puts: undefined }));
  const body = stringifyJson({ writes: sent, ...encodeExemptions(options) });
  const playerId = writes[0]?.player_id;
  // eslint-disable-next-line @typescript-eslint/no-unnecessary-condition -- Plain JavaScript may pass null for no key.
  const write = { key: options.key ?? undefined, needsKey: true };
  const request = { path: "transactions", body, headers: OMIT_COPIES, write, playerId, isPoint: true };

  // Parsing the sent text gives a put's result the same form as the server's copy, and shares nothing with the caller.
  const decodeResult = (wire: JsonValue, put: Encoded | undefined): Value =>
    decodeValue(wire === null && put ? (transport.parse(put.text) as JsonValue) : wire);
  return transport.json(request, options, ({ version, results, duplicate }: WireCommitted) => ({
    version,
    results: results.map((result, write) => ({
      playerId: result.player_id,
      values: result.values.map((wire, index) => decodeResult(wire, writes[write]?.puts?.get(index))),
    })),
    duplicate,
  }));
}
