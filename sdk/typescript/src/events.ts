/** Events: their types, appending batches and scanning. */

import { AppendFailed, type EventFailure, GalooError, OutcomeUnknown } from "./errors.js";
import { Encoded, type JsonObject, type JsonValue, stringifyJson } from "./json.js";
import { checkFields, checkOptions } from "./options.js";
import { randomKey } from "./retry.js";
import { onlyPlayer } from "./routing.js";
import {
  type ApiRequest,
  type CallOptions,
  decodeError,
  MaybeApplied,
  type Transport,
  type WireError,
  type WriteOptions,
} from "./transport.js";

/** An event to store. */
export interface GameEvent {
  readonly playerId: string;
  readonly eventType: string;
  /** Unix milliseconds. Default: the server's clock, or in a buffer the time of `add`. */
  readonly eventTimeMs?: number | undefined;
  readonly properties?: JsonObject | undefined;
  /** The server stores events of a player with the same id once, within the game's event id window. */
  readonly eventId?: string | undefined;
}

/** An event that a scan or a subscription returns. */
export interface StoredEvent {
  readonly playerId: string;
  readonly eventType: string;
  readonly eventTimeMs: number;
  readonly properties: JsonObject;
  readonly shard: number;
  /** The event's sequence number in its shard. */
  readonly seq: number;
  readonly ingestTimeMs: number;
}

/** The result of an append. */
export interface Appended {
  /** The number of events that are stored, by this call or by an earlier one with the same key. */
  readonly stored: number;
  /** The server had seen the idempotency key before. */
  readonly duplicate: boolean;
}

/** A condition on a property of an event. */
export type Condition = { readonly property: string } & (
  | { readonly op: "eq" | "ne" | "lt" | "le" | "gt" | "ge"; readonly value: JsonValue }
  | { readonly op: "in"; readonly value: readonly JsonValue[] }
  | { readonly op: "exists" | "absent" }
);

/** Selects the events of a scan. The time limits apply to each page. */
export interface ScanOptions extends CallOptions {
  /** Scans one player in time order. Default: the whole game, shard by shard. */
  readonly playerId?: string | undefined;
  /** The inclusive start of the event time range, in Unix milliseconds. */
  readonly fromMs?: number | undefined;
  /** The exclusive end of the event time range, in Unix milliseconds. */
  readonly toMs?: number | undefined;
  readonly eventTypes?: readonly string[] | undefined;
  /** Conditions that must all hold. */
  readonly where?: readonly Condition[] | undefined;
  /** The properties to return. Default: all. */
  readonly properties?: readonly string[] | undefined;
  readonly newestFirst?: boolean | undefined;
  /** The number of events per request, at most 10,000. Default: 1,000. */
  readonly pageSize?: number | undefined;
}

/** A stored event on the wire. */
export interface WireEvent {
  player_id: string;
  event_type: string;
  event_time_ms: number;
  properties: JsonObject;
  shard: number;
  seq: number;
  ingest_time_ms: number;
}

interface WireAppended {
  duplicate: boolean;
  results: { status: string; error?: WireError }[];
}

// The last three let a caller append an event that a scan returned.
const EVENT_FIELDS = ["playerId", "eventType", "eventTimeMs", "properties", "eventId", "shard", "seq", "ingestTimeMs"];

/** Returns the wire form of an event. */
export function encodeEvent(event: Omit<GameEvent, "playerId"> & { readonly playerId?: string }): Encoded {
  checkFields("an event", event, EVENT_FIELDS);
  return new Encoded({
    player_id: event.playerId,
    event_type: event.eventType,
    event_time_ms: event.eventTimeMs,
    properties: event.properties,
    event_id: event.eventId,
  });
}

/** Converts an event from the wire. */
export function decodeEvent(wire: WireEvent): StoredEvent {
  return {
    playerId: wire.player_id,
    eventType: wire.event_type,
    eventTimeMs: wire.event_time_ms,
    properties: wire.properties,
    shard: wire.shard,
    seq: wire.seq,
    ingestTimeMs: wire.ingest_time_ms,
  };
}

/** Returns the request that appends a batch. `playerIds` are the players of its events. */
export function batchRequest(events: readonly Encoded[], playerIds: readonly string[], key: string): ApiRequest {
  const body = stringifyJson({ events });
  return { path: "events", body, write: { key }, playerId: onlyPlayer(playerIds), isPoint: true };
}

/** The outcome of a batch. */
export interface Delivery {
  readonly duplicate: boolean;
  /** The events that are not known to be stored. */
  readonly failures: readonly EventFailure[];
  /** The error that ended the request. If undefined, the server gave a final result for every event. */
  readonly error: GalooError | undefined;
}

/** Sends a batch of `count` events until each has a final result or the request fails. Does not throw. */
export async function deliver(
  transport: Transport,
  request: ApiRequest,
  count: number,
  options: CallOptions,
): Promise<Delivery> {
  // The final results of all attempts: a later attempt may fail to reach a shard that an earlier one reached.
  const results = new Array<"ok" | GalooError | undefined>(count).fill(undefined);
  let duplicate = false;
  let error: GalooError | undefined;
  try {
    duplicate = await transport.json(request, options, (wire: WireAppended) => {
      if (wire.results.length !== count) throw new TypeError(`${wire.results.length} results for ${count} events`);
      let transient: GalooError | undefined;
      for (const [index, result] of wire.results.entries()) {
        const failure = result.error && decodeError(result.error);
        if (!failure) results[index] = "ok";
        else if (!failure.retryable && failure.code !== "outcome_unknown") results[index] ??= failure;
        else if (results[index] === undefined) transient ??= failure;
      }
      if (transient) throw new MaybeApplied(transient);
      return wire.duplicate;
    });
  } catch (failure) {
    error = failure as GalooError;
  }
  const failures = results.flatMap((result, index) => {
    const failure = result ?? error;
    return failure instanceof GalooError ? [{ index, error: failure }] : [];
  });
  return { duplicate, failures, error };
}

/** Implements `Game.append`. */
export async function append(
  transport: Transport,
  events: readonly GameEvent[],
  options: WriteOptions,
): Promise<Appended> {
  checkOptions(options, "key");
  const count = events.length;
  if (count === 0) return { stored: 0, duplicate: false };
  const key = options.key ?? randomKey();
  const request = batchRequest(events.map(encodeEvent), events.map((event) => event.playerId), key);
  const { duplicate, failures, error } = await deliver(transport, request, count, options);
  if (error) {
    // A plain error promises that nothing was written, which is false if an earlier attempt stored some events.
    const isPartial = failures.length < count && !(error instanceof OutcomeUnknown);
    throw isPartial ? new OutcomeUnknown(key, error) : error;
  }
  const [first, ...others] = failures;
  if (first) throw new AppendFailed(count - failures.length, [first, ...others]);
  return { stored: count, duplicate };
}

/** Implements `Game.scan`. */
export async function* scan(transport: Transport, options: ScanOptions): AsyncGenerator<StoredEvent, void> {
  checkOptions(options, "playerId", "fromMs", "toMs", "eventTypes", "where", "properties", "newestFirst", "pageSize");
  let cursor: string | undefined;
  do {
    const body = stringifyJson({
      player_id: options.playerId,
      from_ms: options.fromMs,
      to_ms: options.toMs,
      event_types: options.eventTypes,
      where: options.where,
      properties: options.properties,
      newest_first: options.newestFirst,
      limit: options.pageSize,
      cursor,
    });
    const page = await transport.json(
      { path: "scan", body },
      options,
      (wire: { events: WireEvent[]; cursor: string | null }) => ({ ...wire, events: wire.events.map(decodeEvent) }),
    );
    yield* page.events;
    cursor = page.cursor ?? undefined;
  } while (cursor !== undefined);
}
