/** Cell values, and the `$bytes`, `$float` and `$json` wrappers that the HTTP API uses where JSON has no such type. */
import { Encoded, type JsonValue } from "./json.js";
/** A JSON cell whose document is a scalar. Arrays and objects are JSON cells without this wrapper. */
export declare class Json {
    readonly document: JsonValue;
    constructor(document: JsonValue);
    /** Keeps a nested wrapper from being written as an ordinary object. */
    get [Symbol.toStringTag](): string;
}
/** The value of a cell or of a SQL parameter. */
export type Value = JsonValue | Uint8Array | Json;
/** A 64-bit signed integer. */
export type Integer = number | bigint;
/** Returns the wire form of a value. */
export declare function encodeValue(value: Value): Encoded;
/** Returns the value that a wire form represents. */
export declare function decodeValue(wire: JsonValue): Value;
/** Returns the standard, padded base64 text of `bytes`. */
export declare function toBase64(bytes: Uint8Array): string;
