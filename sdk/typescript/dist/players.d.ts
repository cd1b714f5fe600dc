/** Reads of player state. */
import { type JsonValue } from "./json.js";
import type { CallOptions, Transport } from "./transport.js";
import { type Value } from "./values.js";
/** Declines the parts of a response that the SDK derives from other data. An older server ignores it and sends them. */
export declare const OMIT_COPIES: {
    "Galoo-Omit": string;
};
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
export declare const SELECTION: readonly ["family", "qualifier", "prefix", "fromQualifier", "toQualifier", "limit", "reverse"];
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
/** Converts a cell from the wire. */
export declare function decodeCell({ family, qualifier, value, version, expires_ms: expiresMs }: WireCell): Cell;
/** The cells of a row that a read or an index query has returned. */
export declare class Row {
    readonly playerId: string;
    /** The newest values, by family and qualifier. */
    readonly state: Readonly<Record<string, Readonly<Record<string, Value>>>>;
    readonly cells: readonly Cell[];
    /** Returns a cell's value, or undefined if the cell is absent. */
    get(family: string, qualifier: string): Value | undefined;
    /** Returns a counter, or 0 if the cell is absent. Throws `out_of_range` unless the value is a safe whole number. */
    integer(family: string, qualifier: string): number;
}
/** A player's state at one instant. An unknown player has no cells. */
export declare class Player extends Row {
    #private;
    /** The version of the whole row, "0" if it is absent. Undefined after a partial read without `withRowVersion`. */
    readonly version: string | undefined;
    /** Continues a read with a `limit`. Undefined after the last page. */
    readonly cursor: string | undefined;
}
/** One player per id. A tuple of ids gives a tuple of players. */
export type Players<Ids extends readonly string[]> = {
    -readonly [Index in keyof Ids]: Player;
};
/** Implements `Game.getMany`. */
export declare function read<const Ids extends readonly string[]>(transport: Transport, playerIds: Ids, options: ReadOptions, withGuard?: boolean): Promise<Players<Ids>>;
