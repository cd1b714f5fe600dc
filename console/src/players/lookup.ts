// Turns the terms of a search into queries of an index on state.
import type { Column } from "../generated/index_pb";
import type { Value } from "../generated/value_pb";
import { fromDraft, type ValueType } from "./draft";

export interface Lookup {
  equals: Value[];
  prefix: string;
}

/** Writes a column as the CLI does: `FAMILY[:QUALIFIER][/MEMBER]...`. */
export const columnName = ({ family, qualifier, path }: Column): string =>
  [qualifier ? `${family}:${qualifier}` : family, ...path].join("/");

/** Returns the values that a term can mean. An index has no types, and distinguishes 7 from "7". */
function meanings(source: string): Value[] {
  // A float would round a long numeric id, and then match another one.
  const types: ValueType[] = ["string", /^\s*-?\d+\s*$/.test(source) ? "int" : "float", "bool"];
  return types.map((type) => fromDraft({ type, source })).filter((value) => typeof value !== "string");
}

/**
 * Returns one query for each combination of the terms' meanings. The terms belong to the leading columns, and empty
 * ones at the end match everything. With `isPrefix`, the last term is the start of a string.
 */
export function lookups(terms: string[], isPrefix: boolean): Lookup[] {
  const given = terms.slice(0, terms.findLastIndex(Boolean) + 1);
  const prefix = isPrefix ? (given.pop() ?? "") : "";
  const combinations = given.reduce<Value[][]>(
    (heads, term) => heads.flatMap((head) => meanings(term).map((value) => [...head, value])),
    [[]],
  );
  return combinations.map((equals) => ({ equals, prefix }));
}
