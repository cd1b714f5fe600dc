/**
 * JSON without loss. `JSON.parse` rounds integers beyond 2^53, and `JSON.stringify` cannot write a bigint or `1.0`
 * and silently turns NaN into null.
 */
/** A number that is written as a float even if it is whole. */
export declare class Float {
    readonly value: number;
    constructor(value: number);
    valueOf(): number;
    toJSON(): number;
    toString(): string;
}
/** Marks a number as a float: `float(1)` is stored as `1.0`, but `1` is stored as an integer. */
export declare function float(value: number): Float;
/** A JSON document. Members that are undefined are omitted. */
export type JsonValue = null | boolean | number | bigint | string | Float | readonly JsonValue[] | JsonObject;
/** A JSON object. */
export interface JsonObject {
    readonly [name: string]: JsonValue | undefined;
}
/** JSON text that {@link stringifyJson} copies unchanged. It protects a queued value from later mutation. */
export declare class Encoded {
    readonly text: string;
    constructor(value: unknown);
}
/**
 * Returns the JSON text of a value. Bigints and safe integers are written as integers, other numbers as floats.
 *
 * Throws `invalid_argument` for a value that JSON cannot represent, such as NaN, bytes, a Map or a cycle. With
 * `onNonFinite`, NaN and infinities call that and are written as null.
 */
export declare function stringifyJson(value: unknown, onNonFinite?: () => void): string;
/** Options of {@link parseJson}. */
export interface ParseOptions {
    /** Reads a whole float such as `1.0` as a {@link Float}, which stays a float when written back. Default: false. */
    readonly exactFloats?: boolean | undefined;
}
/** Parses JSON text. An integer is a number if that is exact, and otherwise a bigint. Throws a `SyntaxError`. */
export declare function parseJson(text: string, options?: ParseOptions): JsonValue;
