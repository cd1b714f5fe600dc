// Checks the shape of JSON from a link or a stored document. Each function throws if the value has another shape.

function invalid(name: string): never {
  throw new Error(`The link or document has an invalid value for “${name}”.`);
}

export const asObject = (value: unknown, name: string): Record<string, unknown> =>
  typeof value === "object" && value !== null ? (value as Record<string, unknown>) : invalid(name);

export const asString = (value: unknown, name: string): string => (typeof value === "string" ? value : invalid(name));

export const asBoolean = (value: unknown, name: string): boolean =>
  typeof value === "boolean" ? value : invalid(name);

export const asOption = <T extends string>(value: unknown, name: string, options: readonly T[]): T =>
  options.find((option) => option === value) ?? invalid(name);

export const asList = <T>(value: unknown, name: string, lengthMax: number, item: (value: unknown) => T): T[] =>
  Array.isArray(value) && value.length <= lengthMax ? value.map(item) : invalid(name);
