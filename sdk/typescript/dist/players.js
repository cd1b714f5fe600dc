/** Reads of player state. */
import { GalooError } from "./errors.js";
import { Float, stringifyJson } from "./json.js";
import { checkOptions, unlessFalse } from "./options.js";
import { onlyPlayer } from "./routing.js";
import { decodeValue } from "./values.js";
/** Declines the parts of a response that the SDK derives from other data. An older server ignores it and sends them. */
export const OMIT_COPIES = { "Galoo-Omit": "state, put-values" };
/** The response to a larger read would delay the other replies of a call stream. */
const POINT_READ_PLAYERS_MAX = 100;
/** The fields of a {@link CellSelection}. */
export const SELECTION = ["family", "qualifier", "prefix", "fromQualifier", "toQualifier", "limit", "reverse"];
/** Converts a cell from the wire. */
export function decodeCell({ family, qualifier, value, version, expires_ms: expiresMs }) {
    return { family, qualifier, value: decodeValue(value), version, expiresMs: expiresMs ?? undefined };
}
/** The cells of a row that a read or an index query has returned. */
export class Row {
    playerId;
    /** The newest values, by family and qualifier. */
    state;
    cells;
    /** @internal */
    constructor(playerId, cells) {
        this.playerId = playerId;
        this.state = stateOf(cells);
        this.cells = cells;
    }
    /** Returns a cell's value, or undefined if the cell is absent. */
    get(family, qualifier) {
        const cells = Object.hasOwn(this.state, family) ? this.state[family] : undefined;
        return cells && Object.hasOwn(cells, qualifier) ? cells[qualifier] : undefined;
    }
    /** Returns a counter, or 0 if the cell is absent. Throws `out_of_range` unless the value is a safe whole number. */
    integer(family, qualifier) {
        const value = this.get(family, qualifier);
        if (value === undefined)
            return 0;
        // The server counts a whole float as an integer too.
        const number = value instanceof Float ? value.value : value;
        if (typeof number === "number" && Number.isSafeInteger(number))
            return number;
        const cell = `cell ${family}:${qualifier} of player ${this.playerId}`;
        throw new GalooError("out_of_range", `${cell} is not an integer below 2^53 in magnitude; read it with get()`);
    }
}
/** A player's state at one instant. An unknown player has no cells. */
export class Player extends Row {
    /** The version of the whole row, "0" if it is absent. Undefined after a partial read without `withRowVersion`. */
    version;
    /** Continues a read with a `limit`. Undefined after the last page. */
    cursor;
    #guard;
    /** @internal */
    constructor(playerId, cells, version, cursor, guard) {
        super(playerId, cells);
        this.version = version;
        this.cursor = cursor;
        this.#guard = guard;
    }
    /** @internal For the precondition that these cells are unchanged, if an update has read them. */
    get guard() {
        return this.#guard;
    }
}
function stateOf(cells) {
    const state = {};
    for (const { family, qualifier, value } of cells) {
        const values = (Object.hasOwn(state, family) ? state[family] : undefined) ?? addMember(state, family, {});
        // A cell's newest version comes first.
        if (!Object.hasOwn(values, qualifier))
            addMember(values, qualifier, value);
    }
    return state;
}
/** Adds an ordinary member, even if it is named like an inherited one such as `__proto__`. Returns its value. */
function addMember(object, name, value) {
    if (!(name in object))
        object[name] = value;
    else
        Object.defineProperty(object, name, { value, writable: true, enumerable: true, configurable: true });
    return value;
}
function decodePlayer({ player_id: playerId, cells, version, cursor, guard }) {
    return new Player(playerId, cells.map(decodeCell), version ?? undefined, cursor ?? undefined, guard);
}
/** Implements `Game.getMany`. */
export async function read(transport, playerIds, options, withGuard = false) {
    checkOptions(options, ...SELECTION, "asOfMs", "versions", "cursor", "withRowVersion");
    const count = playerIds.length;
    if (count === 0)
        return [];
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
    return transport.json(request, options, ({ players }) => {
        if (players.length !== count)
            throw new TypeError(`${players.length} players for ${count} ids`);
        return players.map(decodePlayer);
    });
}
