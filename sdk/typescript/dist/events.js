/** Events: their types, appending batches and scanning. */
import { AppendFailed, GalooError, OutcomeUnknown } from "./errors.js";
import { Encoded, stringifyJson } from "./json.js";
import { checkFields, checkOptions } from "./options.js";
import { randomKey } from "./retry.js";
import { onlyPlayer } from "./routing.js";
import { decodeError, MaybeApplied, } from "./transport.js";
// The last three let a caller append an event that a scan returned.
const EVENT_FIELDS = ["playerId", "eventType", "eventTimeMs", "properties", "eventId", "shard", "seq", "ingestTimeMs"];
/** Returns the wire form of an event. */
export function encodeEvent(event) {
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
export function decodeEvent(wire) {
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
export function batchRequest(events, playerIds, key) {
    const body = stringifyJson({ events });
    return { path: "events", body, write: { key }, playerId: onlyPlayer(playerIds), isPoint: true };
}
/** Sends a batch of `count` events until each has a final result or the request fails. Does not throw. */
export async function deliver(transport, request, count, options) {
    // The final results of all attempts: a later attempt may fail to reach a shard that an earlier one reached.
    const results = new Array(count).fill(undefined);
    let duplicate = false;
    let error;
    try {
        duplicate = await transport.json(request, options, (wire) => {
            if (wire.results.length !== count)
                throw new TypeError(`${wire.results.length} results for ${count} events`);
            let transient;
            for (const [index, result] of wire.results.entries()) {
                const failure = result.error && decodeError(result.error);
                if (!failure)
                    results[index] = "ok";
                else if (!failure.retryable && failure.code !== "outcome_unknown")
                    results[index] ??= failure;
                else if (results[index] === undefined)
                    transient ??= failure;
            }
            if (transient)
                throw new MaybeApplied(transient);
            return wire.duplicate;
        });
    }
    catch (failure) {
        error = failure;
    }
    const failures = results.flatMap((result, index) => {
        const failure = result ?? error;
        return failure instanceof GalooError ? [{ index, error: failure }] : [];
    });
    return { duplicate, failures, error };
}
/** Implements `Game.append`. */
export async function append(transport, events, options) {
    checkOptions(options, "key");
    const count = events.length;
    if (count === 0)
        return { stored: 0, duplicate: false };
    const key = options.key ?? randomKey();
    const request = batchRequest(events.map(encodeEvent), events.map((event) => event.playerId), key);
    const { duplicate, failures, error } = await deliver(transport, request, count, options);
    if (error) {
        // A plain error promises that nothing was written, which is false if an earlier attempt stored some events.
        const isPartial = failures.length < count && !(error instanceof OutcomeUnknown);
        throw isPartial ? new OutcomeUnknown(key, error) : error;
    }
    const [first, ...others] = failures;
    if (first)
        throw new AppendFailed(count - failures.length, [first, ...others]);
    return { stored: count, duplicate };
}
/** Implements `Game.scan`. */
export async function* scan(transport, options) {
    checkOptions(options, "playerId", "fromMs", "toMs", "eventTypes", "where", "properties", "newestFirst", "pageSize");
    let cursor;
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
        const page = await transport.json({ path: "scan", body }, options, (wire) => ({ ...wire, events: wire.events.map(decodeEvent) }));
        yield* page.events;
        cursor = page.cursor ?? undefined;
    } while (cursor !== undefined);
}
