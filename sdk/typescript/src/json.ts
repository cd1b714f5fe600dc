/**
 * JSON without loss. `JSON.parse` rounds integers beyond 2^53, and `JSON.stringify` cannot write a bigint or `1.0`
 * and silently turns NaN into null.
 */

import { invalid } from "./errors.js";

/** The server's limit of 128 levels, with headroom for the request or response around a value. */
const DEPTH_MAX = 160;

/** A number that is written as a float even if it is whole. */
export class Float {
  readonly value: number;

  constructor(value: number) {
    this.value = value;
  }

  valueOf(): number {
    return this.value;
  }

  toJSON(): number {
    return this.value;
  }

  toString(): string {
    const text = Object.is(this.value, -0) ? "-0" : String(this.value);
    return /^-?\d+$/.test(text) ? `${text}.0` : text;
  }
}

/** Marks a number as a float: `float(1)` is stored as `1.0`, but `1` is stored as an integer. */
export function float(value: number): Float {
  return new Float(value);
}

/** A JSON document. Members that are undefined are omitted. */
export type JsonValue = null | boolean | number | bigint | string | Float | readonly JsonValue[] | JsonObject;

/** A JSON object. */
export interface JsonObject {
  readonly [name: string]: JsonValue | undefined;
}

/** JSON text that {@link stringifyJson} copies unchanged. It protects a queued value from later mutation. */
export class Encoded {
  readonly text: string;

  constructor(value: unknown) {
    this.text = stringifyJson(value);
  }
}

/**
 * Returns the JSON text of a value. Bigints and safe integers are written as integers, other numbers as floats.
 *
 * Throws `invalid_argument` for a value that JSON cannot represent, such as NaN, bytes, a Map or a cycle. With
 * `onNonFinite`, NaN and infinities call that and are written as null.
 */
export function stringifyJson(value: unknown, onNonFinite?: () => void): string {
  return write(value, 0, onNonFinite);
}

function write(value: unknown, depth: number, onNonFinite: (() => void) | undefined): string {
  if (depth > DEPTH_MAX) throw invalid(`a value is cyclic or nested more than ${DEPTH_MAX} levels deep`);
  if (typeof value === "string") return quote(value);
  if (value === null || typeof value === "boolean" || typeof value === "bigint") return String(value);
  if (typeof value === "number" && Number.isSafeInteger(value)) return String(value);
  if (typeof value === "number" || value instanceof Float) {
    const text = float(Number(value)).toString();
    if (Number.isFinite(Number(value))) return text;
    if (!onNonFinite) throw invalid(`JSON cannot represent ${text}`);
    onNonFinite();
    return "null";
  }
  if (value instanceof Encoded) return value.text;

  // Unlike concatenation, join gives a flat string, which takes less memory while an event is queued.
  const parts: string[] = [];
  if (Array.isArray(value)) {
    for (const element of value) parts.push(write(element, depth + 1, onNonFinite));
    return `[${parts.join(",")}]`;
  }
  const tag = Object.prototype.toString.call(value);
  if (tag !== "[object Object]") {
    throw invalid(`JSON cannot represent a value of type ${tag.slice("[object ".length, -1)}; convert it first`);
  }
  for (const name of Object.keys(value as object)) {
    const member = (value as Record<string, unknown>)[name];
    if (member !== undefined) parts.push(`${quote(name)}:${write(member, depth + 1, onNonFinite)}`);
  }
  return `{${parts.join(",")}}`;
}

/** Printable ASCII without quotes and backslashes, which needs no escapes. */
const PLAIN = /^[ !#-[\]-~]*$/;

function quote(text: string): string {
  if (PLAIN.test(text)) return `"${text}"`;
  // The server would refuse the whole request, and with it the valid events of a batch.
  if (/\p{Surrogate}/u.test(text)) throw invalid("a string contains an unpaired surrogate, which UTF-8 cannot encode");
  return JSON.stringify(text);
}

/** Options of {@link parseJson}. */
export interface ParseOptions {
  /** Reads a whole float such as `1.0` as a {@link Float}, which stays a float when written back. Default: false. */
  readonly exactFloats?: boolean | undefined;
}

/** Parses JSON text. An integer is a number if that is exact, and otherwise a bigint. Throws a `SyntaxError`. */
export function parseJson(text: string, options: ParseOptions = {}): JsonValue {
  const exactFloats = options.exactFloats ?? false;
  if (!LONG_INTEGER.test(text) && !(exactFloats && MAYBE_FLOAT.test(text))) {
    try {
      // The native parser is several times faster, and loses nothing in most documents.
      const value = JSON.parse(text) as JsonValue;
      if (isExact(value, 0)) return value;
    } catch {
      // The native error quotes the text, which may contain a token.
    }
  }
  return new Parser(text, exactFloats).document();
}

/** Returns whether a result of `JSON.parse` is within the depth limit and has no integer that may be rounded. */
function isExact(value: unknown, depth: number): boolean {
  if (depth > DEPTH_MAX) return false;
  if (typeof value === "number") return Math.abs(value) <= Number.MAX_SAFE_INTEGER;
  if (typeof value !== "object" || value === null) return true;
  for (const member of Array.isArray(value) ? value : Object.values(value)) {
    if (!isExact(member, depth + 1)) return false;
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
  readonly #text: string;
  readonly #exactFloats: boolean;
  #at = 0;

  constructor(text: string, exactFloats: boolean) {
    this.#text = text;
    this.#exactFloats = exactFloats;
  }

  document(): JsonValue {
    const value = this.#value(0);
    if (this.#peek() !== undefined) throw this.#error();
    return value;
  }

  #value(depth: number): JsonValue {
    if (depth > DEPTH_MAX) throw new SyntaxError(`JSON is nested more than ${DEPTH_MAX} levels deep`);
    const next = this.#peek() ?? "";
    if (next === '"') return this.#string();
    if (next === "-" || (next >= "0" && next <= "9")) return this.#number();
    if (this.#accept("[")) return this.#list("]", () => this.#value(depth + 1));
    // Unlike assignment, fromEntries makes "__proto__" an ordinary member.
    if (this.#accept("{")) return Object.fromEntries(this.#list("}", () => this.#member(depth + 1)));
    const literal = LITERALS.find((candidate) => this.#accept(String(candidate)));
    if (literal === undefined) throw this.#error();
    return literal;
  }

  #list<T>(end: string, element: () => T): T[] {
    const elements: T[] = [];
    if (this.#accept(end)) return elements;
    do elements.push(element());
    while (this.#accept(","));
    if (!this.#accept(end)) throw this.#error();
    return elements;
  }

  #member(depth: number): [string, JsonValue] {
    if (this.#peek() !== '"') throw this.#error();
    const name = this.#string();
    if (!this.#accept(":")) throw this.#error();
    return [name, this.#value(depth)];
  }

  #string(): string {
    const start = this.#at;
    QUOTE_OR_ESCAPE.lastIndex = start + 1;
    for (let match; (match = QUOTE_OR_ESCAPE.exec(this.#text)); QUOTE_OR_ESCAPE.lastIndex++) {
      if (match[0] === '"') {
        this.#at = match.index + 1;
        return JSON.parse(this.#text.slice(start, this.#at)) as string;
      }
    }
    throw this.#error();
  }

  #number(): number | bigint | Float {
    NUMBER.lastIndex = this.#at;
    const match = NUMBER.exec(this.#text);
    if (!match) throw this.#error();
    this.#at = NUMBER.lastIndex;
    const [text, fraction, exponent] = match;
    const value = Number(text);
    if (fraction === undefined && exponent === undefined) return Number.isSafeInteger(value) ? value : BigInt(text);
    return this.#exactFloats && Number.isSafeInteger(value) ? new Float(value) : value;
  }

  /** Skips white space and returns the next character. */
  #peek(): string | undefined {
    let next = this.#text[this.#at];
    while (next === " " || next === "\n" || next === "\r" || next === "\t") next = this.#text[++this.#at];
    return next;
  }

  #accept(token: string): boolean {
    this.#peek();
    const found = this.#text.startsWith(token, this.#at);
    if (found) this.#at += token.length;
    return found;
  }

  #error(): SyntaxError {
    return new SyntaxError(`invalid JSON at position ${this.#at}`);
  }
}
