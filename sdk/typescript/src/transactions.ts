/** Transactions: the builder, the commit, and the optimistic read-decide-commit loop. */

import { GalooError, positive, Rejected } from "./errors.js";
import { encodeEvent } from "./events.js";
import { Encoded, type JsonObject, type JsonValue, stringifyJson } from "./json.js";
import { checkFields, checkOptions } from "./options.js";
import { type Players, read } from "./players.js";
import { Backoff, randomKey, sleep } from "./retry.js";
import { onlyPlayer } from "./routing.js";
import type { CallOptions, Transport, WriteOptions } from "./transport.js";
import { decodeValue, encodeValue, type Integer, type Value } from "./values.js";

/** Options of a mutation that writes a cell. */
export interface CellOptions {
  /** The cell's time to live. */
  readonly ttlMs?: number | undefined;
}

/** Inclusive bounds on the result of an increment. A result outside them is rejected with `cell_conflict`. */
export interface IncrementOptions extends CellOptions {
  readonly floor?: Integer | undefined;
  readonly ceiling?: Integer | undefined;
}

/** Options of an append to a list. */
export interface ListOptions extends CellOptions {
  /** Drops the oldest elements beyond this length. */
  readonly maxElements?: number | undefined;
}

/** Exemptions from the game's conservation invariants. A purchase sets both. */
export interface Exemptions {
  /** The transaction may increase conserved sums. */
  readonly source?: boolean | undefined;
  /** The transaction may decrease conserved sums. */
  readonly sink?: boolean | undefined;
}

/** Options of `Transaction.commit`. */
export interface CommitOptions extends WriteOptions, Exemptions {}

/** Options of `Game.update`. The time limits apply to each read and each commit. */
export interface UpdateOptions extends CallOptions, Exemptions {
  /** The maximum number of decisions, after which a conflict fails with `aborted`. Default: 100. */
  readonly attemptsMax?: number | undefined;
}

/** The result of a committed transaction. */
export interface Committed {
  /** The version of every cell that the transaction wrote. */
  readonly version: string;
  /** For each write, the new value after each of its mutations. Null for deletes. */
  readonly results: readonly { readonly playerId: string; readonly values: readonly Value[] }[];
  /** The idempotency key was used before, and this is its first result. */
  readonly duplicate: boolean;
}

interface WireWrite {
  readonly player_id: string;
  preconditions?: Encoded[];
  mutations?: Encoded[];
  events?: Encoded[];
}

interface WireCommitted {
  version: string;
  results: { player_id: string; values: JsonValue[] }[];
  duplicate: boolean;
}

/** One player's part of a transaction. Preconditions see the state before the transaction; mutations apply in order. */
export class PlayerWrite {
  readonly #wire: WireWrite;

  /** @internal */
  constructor(wire: WireWrite) {
    this.#wire = wire;
  }

  /** Sets a cell. */
  put(family: string, qualifier: string, value: Value, options: CellOptions = {}): this {
    return this.#write("put", family, qualifier, value, options);
  }

  /** Adds to an integer cell. An absent cell counts as 0. */
  increment(family: string, qualifier: string, amount: Integer, options: IncrementOptions = {}): this {
    checkFields("the options", options, ["floor", "ceiling", "ttlMs"]);
    const { floor, ceiling, ttlMs } = options;
    const value = encodeValue(amount);
    return this.#mutate({ op: "increment", family, qualifier, value, floor, ceiling, ttl_ms: ttlMs });
  }

  /** Appends to a list. An absent cell counts as an empty list. */
  append(family: string, qualifier: string, element: Value, options: ListOptions = {}): this {
    checkFields("the options", options, ["maxElements", "ttlMs"]);
    const { maxElements, ttlMs } = options;
    const value = encodeValue(element);
    return this.#mutate({ op: "append", family, qualifier, value, max_elements: maxElements, ttl_ms: ttlMs });
  }

  /** Adds an element to a set. An absent cell counts as an empty set. */
  setAdd(family: string, qualifier: string, element: Value, options: CellOptions = {}): this {
    return this.#write("set_add", family, qualifier, element, options);
  }

  /** Removes an element from a set. */
  setRemove(family: string, qualifier: string, element: Value, options: CellOptions = {}): this {
    return this.#write("set_remove", family, qualifier, element, options);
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

  /** Stores an event of the player if the transaction commits. The default time is the server's clock. */
  event(eventType: string, properties?: JsonObject, options: { readonly eventTimeMs?: number | undefined } = {}): this {
    checkFields("the options", options, ["eventTimeMs"]);
    const event = encodeEvent({ eventType, properties, eventTimeMs: options.eventTimeMs });
    (this.#wire.events ??= []).push(event);
    return this;
  }

  #write(op: string, family: string, qualifier: string, value: Value, options: CellOptions): this {
    checkFields("the options", options, ["ttlMs"]);
    return this.#mutate({ op, family, qualifier, value: encodeValue(value), ttl_ms: options.ttlMs });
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
  readonly wire: WireWrite[] = [];

  /** Adds a write for a player. A transaction has at most 256 writes to 64 players, and a player may appear twice. */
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

  /** Commits the writes exactly once. Throws `Rejected` if a precondition, a bound or an invariant fails. */
  commit(options: CommitOptions = {}): Promise<Committed> {
    return commit(this.#transport, this.wire, options);
  }
}

async function commit(transport: Transport, writes: readonly WireWrite[], options: CommitOptions): Promise<Committed> {
  checkOptions(options, "key", "source", "sink");
  const body = stringifyJson({ writes, source: options.source, sink: options.sink });
  const playerId = onlyPlayer(writes.map((write) => write.player_id));
  const request = { path: "transactions", body, write: { key: options.key ?? randomKey() }, playerId };
  return transport.json(request, options, ({ version, results, duplicate }: WireCommitted) => ({
    version,
    results: results.map((result) => ({ playerId: result.player_id, values: result.values.map(decodeValue) })),
    duplicate,
  }));
}

/** Implements `Game.update`. */
export async function update<const Ids extends readonly string[], T>(
  transport: Transport,
  playerIds: Ids,
  decide: (players: Players<Ids>, tx: Writes) => T | Promise<T>,
  options: UpdateOptions,
): Promise<T> {
  checkOptions(options, "attemptsMax", "source", "sink");
  const attemptsMax = positive("attemptsMax", options.attemptsMax ?? 100);
  const { deadlineMs, attemptTimeoutMs, signal, source, sink } = options;
  const limits = { deadlineMs, attemptTimeoutMs, signal };
  const backoff = new Backoff(10, 500);
  for (let attempt = 1; ; attempt++) {
    const players = await read(transport, playerIds, limits);
    const guards = new Writes();
    for (const { playerId, version } of players) {
      if (version === undefined) throw new GalooError("internal", `the read of player ${playerId} has no row version`);
      guards.player(playerId).requireVersion(version);
    }
    const writes = new Writes();
    const decision = await decide(players, writes);
    const changes = writes.wire.filter((write) => write.preconditions ?? write.mutations ?? write.events);
    // The read was at one instant, so a decision without writes needs no validation.
    if (changes.length === 0) return decision;
    try {
      // The guards come first, so that a stale read is retried even if it also breaks a precondition of the caller.
      await commit(transport, [...guards.wire, ...changes], { ...limits, source, sink });
      return decision;
    } catch (error) {
      if (!(error instanceof Rejected) || error.write === undefined) throw error;
      const change = changes[error.write - guards.wire.length];
      if (change || error.code !== "precondition_failed") {
        throw Object.assign(error, { write: change && writes.wire.indexOf(change) });
      }
      if (attempt === attemptsMax) {
        const message = `the players changed in each of ${attemptsMax} attempts; use increments or raise attemptsMax`;
        throw new GalooError("aborted", message, { retryable: true, cause: error });
      }
    }
    await sleep(backoff.nextMs(), signal);
  }
}
