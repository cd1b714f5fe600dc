// Converts between cell values and the text that a user edits. No conversion rounds a number or changes a type.
import { create } from "@bufbuild/protobuf";
import { Null, ValueSchema, type Value } from "../generated/value_pb";

export const VALUE_TYPES = ["int", "float", "string", "bool", "json", "bytes", "null"] as const;
export type ValueType = (typeof VALUE_TYPES)[number];

export interface Draft {
  type: ValueType;
  source: string;
}

const DECIMAL = /^-?\d+(\.\d+)?(e[+-]?\d+)?$/i;

export const hexadecimal = (bytes: Uint8Array): string =>
  Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0")).join("");

/** Returns undefined unless the text is a signed 64-bit integer. */
export function parseInteger(source: string): bigint | undefined {
  if (!/^-?\d{1,19}$/.test(source.trim())) return undefined;
  const integer = BigInt(source);
  return BigInt.asIntN(64, integer) === integer ? integer : undefined;
}

export function toDraft(value?: Value): Draft {
  const kind = value?.kind ?? { case: undefined };
  switch (kind.case) {
    case undefined:
    case "null":
      return { type: "null", source: "" };
    case "bytes":
      return { type: "bytes", source: hexadecimal(kind.value) };
    default:
      return { type: kind.case, source: String(kind.value) };
  }
}

/** Returns the value, or a message if the text is not of the draft's type. */
export function fromDraft({ type, source }: Draft): Value | string {
  const of = (kind: Value["kind"]): Value => create(ValueSchema, { kind });
  const word = source.trim();
  switch (type) {
    case "null":
      return of({ case: type, value: Null.NULL });
    case "string":
      return of({ case: type, value: source });
    case "bool":
      return /^(true|false)$/.test(word) ? of({ case: type, value: word === "true" }) : "Write true or false.";
    case "int": {
      const value = parseInteger(word);
      return value === undefined ? "Write a whole number of at most 64 bits." : of({ case: type, value });
    }
    case "float": {
      const value = DECIMAL.test(word) ? Number(word) : NaN;
      return Number.isFinite(value) ? of({ case: type, value }) : "Write a finite number, such as 1.5.";
    }
    case "bytes":
      if (word.length % 2 || /[^0-9a-f]/i.test(word)) return "Write two hexadecimal digits for each byte.";
      return of({ case: type, value: Uint8Array.from(word.match(/../g) ?? [], (pair) => parseInt(pair, 16)) });
    case "json":
      try {
        JSON.parse(source);
        return of({ case: type, value: source });
      } catch (error) {
        return `The JSON is invalid: ${(error as Error).message}`;
      }
  }
}
