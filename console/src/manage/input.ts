// Parses the fields of the management forms. Each function throws an error that names the field.
import { parseInteger } from "../players/draft";

const UNITS = [
  ["d", 86_400_000n],
  ["h", 3_600_000n],
  ["min", 60_000n],
  ["s", 1000n],
  ["ms", 1n],
] as const;

/** Formats a duration without rounding, so that saving a form does not change it. 0 becomes the empty string. */
export function durationInput(ms: bigint): string {
  const [name, size] = UNITS.find(([, each]) => ms % each === 0n) ?? ["ms", 1n];
  return ms ? `${ms / size} ${name}` : "";
}

/** Parses a duration such as `30 d`. The empty string is 0. */
export function durationMs(label: string, source: string): bigint {
  if (!source.trim()) return 0n;
  const [, count, unit] = /^(\d{1,10}) *([a-z]+)$/.exec(source.trim()) ?? [];
  const size = UNITS.find(([name]) => name === unit)?.[1];
  // The API takes 0 for "forever" or "default", which is not what "0 d" says.
  if (!size || !count || !Number(count))
    throw new Error(`${label} must be a positive whole number with the unit d, h, min, s or ms, such as 30 d.`);
  return BigInt(count) * size;
}

/** Parses a 64-bit integer. The empty string is undefined. */
export function optionalInteger(label: string, source: string): bigint | undefined {
  const integer = parseInteger(source);
  if (integer === undefined && source.trim()) throw new Error(`${label} must be a whole number of at most 64 bits.`);
  return integer;
}

/** Parses a positive count. The empty string is 0, which selects the server's default. */
export function optionalCount(label: string, source: string): number {
  if (!/^([1-9]\d{0,8})?$/.test(source.trim())) throw new Error(`${label} must be a positive whole number.`);
  return Number(source);
}

/** Parses `FAMILY[:QUALIFIER]`. */
export function cellAddress(source: string): { family: string; qualifier: string } {
  const [family = "", ...rest] = source.trim().split(":");
  return { family, qualifier: rest.join(":") };
}

/** Parses the columns of an index, which are separated by commas and written as `FAMILY[:QUALIFIER][/MEMBER]...`. */
export function indexColumns(source: string): { family: string; qualifier: string; path: string[] }[] {
  return source.split(",").map((column) => {
    const [cell = "", ...path] = column.trim().split("/");
    return { ...cellAddress(cell), path };
  });
}
