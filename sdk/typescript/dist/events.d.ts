/** Events: their types, appending batches and scanning. */
import { type EventFailure, GalooError } from "./errors.js";
import { Encoded, type JsonObject, type JsonValue } from "./json.js";
import { type ApiRequest, type CallOptions, type Transport, type WriteOptions } from "./transport.js";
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
export type Condition = {
    readonly property: string;
} & ({
    readonly op: "eq" | "ne" | "lt" | "le" | "gt" | "ge";
    readonly value: JsonValue;
} | {
    readonly op: "in";
    readonly value: readonly JsonValue[];
} | {
    readonly op: "exists" | "absent";
});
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
/** Returns the wire form of an event. */
export declare function encodeEvent(event: Omit<GameEvent, "playerId"> & {
    readonly playerId?: string;
}): Encoded;
/** Converts an event from the wire. */
export declare function decodeEvent(wire: WireEvent): StoredEvent;
/** Returns the request that appends a batch. `playerIds` are the players of its events. */
export declare function batchRequest(events: readonly Encoded[], playerIds: readonly string[], key: string): ApiRequest;
/** The outcome of a batch. */
export interface Delivery {
    readonly duplicate: boolean;
    /** The events that are not known to be stored. */
    readonly failures: readonly EventFailure[];
    /** The error that ended the request. If undefined, the server gave a final result for every event. */
    readonly error: GalooError | undefined;
}
/** Sends a batch of `count` events until each has a final result or the request fails. Does not throw. */
export declare function deliver(transport: Transport, request: ApiRequest, count: number, options: CallOptions): Promise<Delivery>;
/** Implements `Game.append`. */
export declare function append(transport: Transport, events: readonly GameEvent[], options: WriteOptions): Promise<Appended>;
/** Implements `Game.scan`. */
export declare function scan(transport: Transport, options: ScanOptions): AsyncGenerator<StoredEvent, void>;
