/** Transactions: the builder and the commit. */
import { encodeEvent } from "./events.js";
import { Encoded, stringifyJson } from "./json.js";
import { checkFields, checkList, checkOptions, unlessFalse } from "./options.js";
import { OMIT_COPIES } from "./players.js";
import { decodeValue, encodeValue } from "./values.js";
const CELL_OPTIONS = ["ttlMs", "expiresAtMs", "keepExpiry"];
/** The fields of {@link Exemptions}. */
export const EXEMPTIONS = ["source", "sink", "sources", "sinks"];
/** One player's part of a transaction. Preconditions see the state before the transaction; mutations apply in order. */
export class PlayerWrite {
    #wire;
    /** @internal */
    constructor(wire) {
        this.#wire = wire;
    }
    /** Sets a cell. */
    put(family, qualifier, value, options = {}) {
        const encoded = encodeValue(value);
        const index = this.#wire.mutations?.length ?? 0;
        this.#write("put", family, qualifier, encoded, options);
        (this.#wire.puts ??= new Map()).set(index, encoded);
        return this;
    }
    /** Adds to an integer cell. An absent cell counts as 0. */
    increment(family, qualifier, amount, options = {}) {
        checkFields("the options", options, ["floor", "ceiling", "clamp", ...CELL_OPTIONS]);
        const { floor, ceiling, clamp, ...expiry } = options;
        const bounds = { floor, ceiling, clamp: unlessFalse(clamp) };
        return this.#write("increment", family, qualifier, encodeValue(amount), expiry, bounds);
    }
    /** Keeps the smaller of the cell's number and `value`. An absent cell takes `value`. */
    min(family, qualifier, value, options = {}) {
        return this.#write("min", family, qualifier, encodeValue(value), options);
    }
    /** Keeps the larger of the cell's number and `value`. An absent cell takes `value`. */
    max(family, qualifier, value, options = {}) {
        return this.#write("max", family, qualifier, encodeValue(value), options);
    }
    /** Merges `patch` into the cell's JSON object, as in RFC 7396. Null removes a member, and undefined keeps it. */
    mergePatch(family, qualifier, patch, options = {}) {
        return this.#write("merge_patch", family, qualifier, encodeValue(patch), options);
    }
    /** Appends to a list. An absent cell counts as an empty list. */
    append(family, qualifier, element, options = {}) {
        checkFields("the options", options, ["maxElements", ...CELL_OPTIONS]);
        const { maxElements, ...expiry } = options;
        return this.#write("append", family, qualifier, encodeValue(element), expiry, { max_elements: maxElements });
    }
    /** Adds an element to a set. An absent cell counts as an empty set. */
    setAdd(family, qualifier, element, options = {}) {
        return this.#write("set_add", family, qualifier, encodeValue(element), options);
    }
    /** Removes an element from a set. */
    setRemove(family, qualifier, element, options = {}) {
        return this.#write("set_remove", family, qualifier, encodeValue(element), options);
    }
    /** Deletes a cell. */
    delete(family, qualifier) {
        return this.#mutate({ op: "delete", family, qualifier });
    }
    /** Deletes every cell of a family. */
    deleteFamily(family) {
        return this.#mutate({ op: "delete_family", family });
    }
    /** Deletes every cell of the player. */
    deleteRow() {
        return this.#mutate({ op: "delete_row" });
    }
    /** Requires that a cell has this value. */
    requireEquals(family, qualifier, value) {
        return this.#require({ op: "equals", family, qualifier, value: encodeValue(value) });
    }
    /** Requires that a cell is an integer in an inclusive range. */
    requireWithin(family, qualifier, range) {
        checkFields("the range", range, ["min", "max"]);
        return this.#require({ op: "within", family, qualifier, min: range.min, max: range.max });
    }
    /** Requires that a cell, or without arguments the whole row, is absent. */
    requireAbsent(...[family, qualifier]) {
        return this.#require({ op: "absent", family, qualifier });
    }
    /** Requires that a cell, or without arguments the whole row, exists. */
    requireExists(...[family, qualifier]) {
        return this.#require({ op: "exists", family, qualifier });
    }
    /** Requires that a cell, or without a cell the whole row, has this version. "0" means absent. */
    requireVersion(version, ...[family, qualifier]) {
        return this.#require({ op: "version", family, qualifier, version });
    }
    /** @internal Requires that the cells that were read with `guard` are unchanged. */
    requireGuard(guard) {
        return this.#require({ op: "guard", guard });
    }
    /** Stores an event of the player if the transaction commits. The default time is the server's clock. */
    event(eventType, properties, options = {}) {
        checkFields("the options", options, ["eventTimeMs"]);
        const event = encodeEvent({ eventType, properties, eventTimeMs: options.eventTimeMs });
        (this.#wire.events ??= []).push(event);
        return this;
    }
    #write(op, family, qualifier, value, options, fields = {}) {
        checkFields("the options", options, CELL_OPTIONS);
        const { ttlMs, expiresAtMs, keepExpiry } = options;
        const expiry = { ttl_ms: ttlMs, expires_at_ms: expiresAtMs, keep_expiry: unlessFalse(keepExpiry) };
        return this.#mutate({ op, family, qualifier, value, ...fields, ...expiry });
    }
    #mutate(mutation) {
        const encoded = new Encoded(mutation);
        (this.#wire.mutations ??= []).push(encoded);
        return this;
    }
    #require(precondition) {
        const encoded = new Encoded(precondition);
        (this.#wire.preconditions ??= []).push(encoded);
        return this;
    }
}
/** The writes of a transaction. */
export class Writes {
    /** @internal */
    wire = [];
    /** Adds a write for a player. A transaction has at most 2,048 writes to 256 players. A player may appear twice. */
    player(playerId) {
        const write = { player_id: playerId };
        this.wire.push(write);
        return new PlayerWrite(write);
    }
}
/** Writes that commit together or not at all. Create one with `Game.transaction`. */
export class Transaction extends Writes {
    #transport;
    /** @internal */
    constructor(transport) {
        super();
        this.#transport = transport;
    }
    /** Commits the writes exactly once. Throws `Rejected` if a precondition, bound, invariant or unique index fails. */
    commit(options = {}) {
        return commit(this.#transport, this.wire, options);
    }
}
/** Returns the wire form of exemptions. An empty list is omitted, because an older server refuses the field. */
export function encodeExemptions({ source, sink, sources, sinks }) {
    const unlessEmpty = (option, names) => {
        if (names !== undefined)
            checkList(option, names);
        return names?.length ? names : undefined;
    };
    return { source, sink, sources: unlessEmpty("sources", sources), sinks: unlessEmpty("sinks", sinks) };
}
/** Implements `Transaction.commit`. */
export async function commit(transport, writes, options) {
    checkOptions(options, "key", ...EXEMPTIONS);
    const sent = writes.map((write) => ({ ...write, puts: undefined }));
    const body = stringifyJson({ writes: sent, ...encodeExemptions(options) });
    const playerId = writes[0]?.player_id;
    // eslint-disable-next-line @typescript-eslint/no-unnecessary-condition -- Plain JavaScript may pass null for no key.
    const write = { key: options.key ?? undefined, needsKey: true };
    const request = { path: "transactions", body, headers: OMIT_COPIES, write, playerId, isPoint: true };
    // Parsing the sent text gives a put's result the same form as the server's copy, and shares nothing with the caller.
    const decodeResult = (wire, put) => decodeValue(wire === null && put ? transport.parse(put.text) : wire);
    return transport.json(request, options, ({ version, results, duplicate }) => ({
        version,
        results: results.map((result, write) => ({
            playerId: result.player_id,
            values: result.values.map((wire, index) => decodeResult(wire, writes[write]?.puts?.get(index))),
        })),
        duplicate,
    }));
}
