// Cell values and their changes.
import type { VNode } from "preact";
import { useMemo } from "preact/hooks";
import type { CellChange } from "../generated/support_pb";
import type { Value } from "../generated/value_pb";
import { JsonTree } from "../ui/json-tree";
import type { TableColumn } from "../ui/table";
import { Exact, parseJson, type Json } from "../values/json";
import { hexadecimal } from "./draft";

export interface Player {
  game: string;
  playerId: string;
}

/** Returns the Unix milliseconds of a hybrid logical clock timestamp. */
export const hlcMs = (hlc: bigint): bigint => hlc >> 16n;

/** Converts a value to JSON. Bytes become hexadecimal text, and floats that are not finite become their names. */
export function valueJson(value?: Value): Json {
  const kind = value?.kind;
  switch (kind?.case) {
    case "bool":
    case "string":
      return kind.value;
    case "int":
      return new Exact(String(kind.value));
    case "float":
      return Number.isFinite(kind.value)
        ? new Exact(String(kind.value).replace(/^-?\d+$/, "$&.0"))
        : String(kind.value);
    case "bytes":
      return hexadecimal(kind.value);
    case "json":
      return parseJson(kind.value) as Json;
    default:
      return null;
  }
}

export function CellValue({ value }: { value?: Value }): VNode {
  // Each refresh brings a new message, but a large document should be parsed only when its text changes.
  const json = useMemo(() => valueJson(value), [value?.kind.case, value?.kind.value]);
  return value ? <JsonTree value={json} /> : <i class="note">absent</i>;
}

export const CHANGE_COLUMNS: TableColumn<CellChange>[] = [
  ["Cell", ({ family, qualifier }) => `${family}:${qualifier}`],
  ["Before", ({ oldValue }) => <CellValue value={oldValue} />],
  ["After", ({ newValue }) => <CellValue value={newValue} />],
];
