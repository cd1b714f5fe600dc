/** Cell values, and the `$bytes`, `$float` and `$json` wrappers that the HTTP API uses where JSON has no such type. */
import { invalid } from "./errors.js";
import { Encoded, Float } from "./json.js";
/** A JSON cell whose document is a scalar. Arrays and objects are JSON cells without this wrapper. */
export class Json {
    document;
    constructor(document) {
        this.document = document;
    }
    /** Keeps a nested wrapper from being written as an ordinary object. */
    get [Symbol.toStringTag]() {
        return "Json";
    }
}
const WRAPPERS = ["$bytes", "$float", "$json"];
function isObject(value) {
    return typeof value === "object" && value !== null && !Array.isArray(value) && !(value instanceof Float);
}
/** Returns the wire form of a value. */
export function encodeValue(value) {
    if (value instanceof Uint8Array)
        return new Encoded({ $bytes: toBase64(value) });
    if (value instanceof Json)
        return new Encoded({ $json: new Encoded(value.document) });
    if ((typeof value === "number" || value instanceof Float) && !Number.isFinite(Number(value))) {
        return new Encoded({ $float: String(Number(value)) });
    }
    if (typeof value === "bigint" && BigInt.asIntN(64, value) !== value) {
        throw invalid(`${value} is outside the range of a 64-bit signed integer`);
    }
    const resemblesWrapper = isObject(value) && WRAPPERS.some((name) => Object.hasOwn(value, name));
    return new Encoded(resemblesWrapper ? { $json: value } : value);
}
/** Returns the value that a wire form represents. */
export function decodeValue(wire) {
    if (!isObject(wire) || Object.keys(wire).length !== 1)
        return wire;
    const { $bytes, $float, $json } = wire;
    if (typeof $bytes === "string")
        return Uint8Array.from(atob($bytes), (character) => character.charCodeAt(0));
    if (typeof $float === "string")
        return Number($float);
    if ($json === undefined)
        return wire;
    return isObject($json) || Array.isArray($json) ? $json : new Json($json);
}
/** Returns the standard, padded base64 text of `bytes`. */
export function toBase64(bytes) {
    let binary = "";
    for (const byte of bytes)
        binary += String.fromCharCode(byte);
    return btoa(binary);
}
