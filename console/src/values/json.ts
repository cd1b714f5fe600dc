// JSON whose numbers keep all their digits.

/** A number as the server wrote it. A JavaScript number would round 64-bit integers and numerics. */
export class Exact {
  constructor(readonly digits: string) {}
}

export type Json = null | boolean | string | Exact | Json[] | { [key: string]: Json };

/** Parses JSON, turning every number into an {@link Exact}. */
export function parseJson(source: string): unknown {
  return JSON.parse(source, (_key, value: unknown, context?: { source: string }) => {
    if (typeof value !== "number") return value;
    if (!context) throw new Error("This browser cannot read 64-bit numbers exactly. Use a newer version.");
    return new Exact(context.source);
  });
}

export function toJson(value: Json): string {
  if (value instanceof Exact) return value.digits;
  if (Array.isArray(value)) return `[${value.map(toJson).join(",")}]`;
  if (value === null || typeof value !== "object") return JSON.stringify(value);
  return `{${Object.entries(value)
    .map(([key, member]) => `${JSON.stringify(key)}:${toJson(member)}`)
    .join(",")}}`;
}

/** Returns a string as it is, and any other value as JSON. */
export function text(value: Json = null): string {
  return typeof value === "string" ? value : toJson(value);
}

/** Returns the nearest JavaScript number, for drawing, or null if the value is not a number. */
export function approximate(value: Json | undefined): number | null {
  return value instanceof Exact ? Number(value.digits) : null;
}
