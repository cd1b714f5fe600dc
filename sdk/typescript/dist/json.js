/**
 * JSON without loss. `JSON.parse` rounds integers beyond 2^53, and `JSON.stringify` cannot write a bigint or `1.0`
 * and silently turns NaN into null.
 */
import { invalid } from "./errors.js";
/** The server's limit of 128 levels, with headroom for the request or response around a value. */
const DEPTH_MAX = 160;
/** A number that is written as a float even if it is whole. */
export class Float {
    value;
    constructor(value) {
        this.value = value;
    }
    valueOf() {
        return this.value;
    }
    toJSON() {
        return this.value;
    }
    toString() {
        const text = Object.is(this.value, -0) ? "-0" : String(this.value);
        return /^-?\d+$/.test(text) ? `${text}.0` : text;
    }
}
/** Marks a number as a float: `float(1)` is stored as `1.0`, but `1` is stored as an integer. */
export function float(value) {
    return new Float(value);
}
/** JSON text that {@link stringifyJson} copies unchanged. It protects a queued value from later mutation. */
export class Encoded {
    text;
    constructor(value) {
        this.text = stringifyJson(value);
    }
}
/**
 * Returns the JSON text of a value. Bigints and safe integers are written as integers, other numbers as floats.
 *
 * Throws `invalid_argument` for a value that JSON cannot represent, such as NaN, bytes, a Map or a cycle. With
 * `onNonFinite`, NaN and infinities call that and are written as null.
 */
export function stringifyJson(value, onNonFinite) {
    return write(value, 0, onNonFinite);
}
function write(value, depth, onNonFinite) {
    if (depth > DEPTH_MAX)
        throw invalid(`a value is cyclic or nested more than ${DEPTH_MAX} levels deep`);
    if (typeof value === "string")
        return quote(value);
    if (value === null || typeof value === "boolean" || typeof value === "bigint")
        return String(value);
    if (typeof value === "number" && Number.isSafeInteger(value))
        return String(value);
    if (typeof value === "number" || value instanceof Float) {
        const text = float(Number(value)).toString();
        if (Number.isFinite(Number(value)))
            return text;
        if (!onNonFinite)
            throw invalid(`JSON cannot represent ${text}`);
        onNonFinite();
        return "null";
    }
    if (value instanceof Encoded)
        return value.text;
    // Unlike concatenation, join gives a flat string, which takes less memory while an event is queued.
    const parts = [];
    if (Array.isArray(value)) {
        for (const element of value)
            parts.push(write(element, depth + 1, onNonFinite));
        return `[${parts.join(",")}]`;
    }
    const tag = Object.prototype.toString.call(value);
    if (tag !== "[object Object]") {
        throw invalid(`JSON cannot represent a value of type ${tag.slice("[object ".length, -1)}; convert it first`);
    }
    for (const name of Object.keys(value)) {
        const member = value[name];
        if (member !== undefined)
            parts.push(`${quote(name)}:${write(member, depth + 1, onNonFinite)}`);
    }
    return `{${parts.join(",")}}`;
}
/** Printable ASCII without quotes and backslashes, which needs no escapes. */
const PLAIN = /^[ !#-[\]-~]*$/;
function quote(text) {
    if (PLAIN.test(text))
        return `"${text}"`;
    // The server would refuse the whole request, and with it the valid events of a batch.
    if (/\p{Surrogate}/u.test(text))
        throw invalid("a string contains an unpaired surrogate, which UTF-8 cannot encode");
    return JSON.stringify(text);
}
/** Parses JSON text. An integer is a number if that is exact, and otherwise a bigint. Throws a `SyntaxError`. */
export function parseJson(text, options = {}) {
    const exactFloats = options.exactFloats ?? false;
    if (!LONG_INTEGER.test(text) && !(exactFloats && MAYBE_FLOAT.test(text))) {
        try {
            // The native parser is several times faster, and loses nothing in most documents.
            const value = JSON.parse(text);
            if (isExact(value, 0))
                return value;
        }
        catch {
            // The native error quotes the text, which may contain a token.
        }
    }
    return new Parser(text, exactFloats).document();
}
/** Returns whether a result of `JSON.parse` is within the depth limit and has no integer that may be rounded. */
function isExact(value, depth) {
    if (depth > DEPTH_MAX)
        return false;
    if (typeof value === "number")
        return Math.abs(value) <= Number.MAX_SAFE_INTEGER;
    if (typeof value !== "object" || value === null)
        return true;
    for (const member of Array.isArray(value) ? value : Object.values(value)) {
        if (!isExact(member, depth + 1))
            return false;
    }
    return true;
}
/** Finds most integers that `JSON.parse` would round, which saves parsing the text twice. */
const LONG_INTEGER = /[:,[]-?\d{17,}[,\]}]/;
/** Matches every number with a fraction or an exponent, and some strings. */
const MAYBE_FLOAT = /\d[.eE]/;
const NUMBER = /-?(?:0|[1-9]\d*)(\.\d+)?([eE][+-]?\d+)?/y;
const QUOTE_OR_ESCAPE = /["\\]/g;
const LITERALS = [null, true, false];
class Parser {
    #text;
    #exactFloats;
    #at = 0;
    constructor(text, exactFloats) {
        this.#text = text;
        this.#exactFloats = exactFloats;
    }
    document() {
        const value = this.#value(0);
        if (this.#peek() !== undefined)
            throw this.#error();
        return value;
    }
    #value(depth) {
        if (depth > DEPTH_MAX)
            throw new SyntaxError(`JSON is nested more than ${DEPTH_MAX} levels deep`);
        const next = this.#peek() ?? "";
        if (next === '"')
            return this.#string();
        if (next === "-" || (next >= "0" && next <= "9"))
            return this.#number();
        if (this.#accept("["))
            return this.#list("]", () => this.#value(depth + 1));
        // Unlike assignment, fromEntries makes "__proto__" an ordinary member.
        if (this.#accept("{"))
            return Object.fromEntries(this.#list("}", () => this.#member(depth + 1)));
        const literal = LITERALS.find((candidate) => this.#accept(String(candidate)));
        if (literal === undefined)
            throw this.#error();
        return literal;
    }
    #list(end, element) {
        const elements = [];
        if (this.#accept(end))
            return elements;
        do
            elements.push(element());
        while (this.#accept(","));
        if (!this.#accept(end))
            throw this.#error();
        return elements;
    }
    #member(depth) {
        if (this.#peek() !== '"')
            throw this.#error();
        const name = this.#string();
        if (!this.#accept(":"))
            throw this.#error();
        return [name, this.#value(depth)];
    }
    #string() {
        const start = this.#at;
        QUOTE_OR_ESCAPE.lastIndex = start + 1;
        for (let match; (match = QUOTE_OR_ESCAPE.exec(this.#text)); QUOTE_OR_ESCAPE.lastIndex++) {
            if (match[0] === '"') {
                this.#at = match.index + 1;
                return JSON.parse(this.#text.slice(start, this.#at));
            }
        }
        throw this.#error();
    }
    #number() {
        NUMBER.lastIndex = this.#at;
        const match = NUMBER.exec(this.#text);
        if (!match)
            throw this.#error();
        this.#at = NUMBER.lastIndex;
        const [text, fraction, exponent] = match;
        const value = Number(text);
        if (fraction === undefined && exponent === undefined)
            return Number.isSafeInteger(value) ? value : BigInt(text);
        return this.#exactFloats && Number.isSafeInteger(value) ? new Float(value) : value;
    }
    /** Skips white space and returns the next character. */
    #peek() {
        let next = this.#text[this.#at];
        while (next === " " || next === "\n" || next === "\r" || next === "\t")
            next = this.#text[++this.#at];
        return next;
    }
    #accept(token) {
        this.#peek();
        const found = this.#text.startsWith(token, this.#at);
        if (found)
            this.#at += token.length;
        return found;
    }
    #error() {
        return new SyntaxError(`invalid JSON at position ${this.#at}`);
    }
}
