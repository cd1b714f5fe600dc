// Turns fields, filters and steps into SQL expressions and into labels.
//
// The user's text reaches a statement only through `literal`, through `identifier`, or as a checked number.
import { identifier, isNumeric, literal, type Column } from "../values/sql";
import type { Catalog } from "./catalog";
import { hasValue, type FieldId, type Filter, type Step } from "./exploration";

/** The exploration cannot run yet. The message says what the user must change. */
export class Incomplete extends Error {}

export interface Scope extends Catalog {
  /** The statement joins a subquery in which each cell's column is named after its `FieldId`. */
  isJoined?: boolean;
}

interface Field extends Column {
  sql: string;
}

export const fieldName = (id: FieldId): string => id.slice(id.indexOf(":") + 1);
export const isCell = (id: FieldId): boolean => id.startsWith("cell:");

export function findField(id: FieldId, scope: Scope): Field | undefined {
  const name = fieldName(id);
  const dimension = scope.settings.dimensions.find((known) => id === `dimension:${known.name}`);
  if (dimension) return { name, type: "text", sql: dimension.sql };
  const column = (isCell(id) ? scope.cells : scope.events).find((known) => known.name === name);
  return column && { ...column, sql: isCell(id) && scope.isJoined ? `cells.${identifier(id)}` : identifier(name) };
}

export function field(id: FieldId, scope: Scope): Field {
  const found = findField(id, scope);
  if (found) return found;
  throw new Incomplete(id ? `The game has no property, cell or dimension “${fieldName(id)}”.` : "Choose a property.");
}

/** Returns a field of an event, for the places in which `players` is not in scope. */
export function eventField(id: FieldId, scope: Scope): Field {
  if (isCell(id))
    throw new Incomplete(`The cell “${fieldName(id)}” can only be a filter of all events or a breakdown.`);
  return field(id, scope);
}

export function numberConstant(source: string, name: string): string {
  if (/^-?\d+(\.\d+)?$/.test(source.trim())) return source.trim();
  throw new Incomplete(`Enter a number for ${name}.`);
}

/** Returns a constant of a field's type. */
export function constant(source: string, column: Column): string {
  if (isNumeric(column)) return numberConstant(source, `“${column.name}”`);
  if (column.type !== "boolean") return literal(source);
  if (source === "true" || source === "false") return source;
  throw new Incomplete(`Enter true or false for “${column.name}”.`);
}

/** Pads each number in a text to ten digits, as the game metrics do for builds, so that 1.10.0 follows 1.9.0. */
const versionKey = (sql: string): string =>
  String.raw`regexp_replace(regexp_replace(${sql}, '([0-9]+)', '0000000000\1', 'g'), '0*([0-9]{10,})', '\1', 'g')`;

function comparison({ operator, value }: Filter, column: Field): string {
  switch (operator) {
    case "is set":
      return `${column.sql} IS NOT NULL`;
    case "is not set":
      return `${column.sql} IS NULL`;
    case "contains":
      return `strpos(CAST(${column.sql} AS text), ${literal(value)}) > 0`;
    case "is not":
      return `(${column.sql} IS DISTINCT FROM ${constant(value, column)})`;
    case "is":
      return `${column.sql} = ${constant(value, column)}`;
    default: {
      const operands = [column.sql, constant(value, column)];
      return (column.type === "text" && /\d/.test(value) ? operands.map(versionKey) : operands).join(` ${operator} `);
    }
  }
}

/** A filter without a field is a row of the form that the user has only just added. */
const chosen = (filters: Filter[]): Filter[] => filters.filter((filter) => filter.field);

export const conditions = (filters: Filter[], scope: Scope): string[] =>
  chosen(filters).map((filter) => comparison(filter, field(filter.field, scope)));

/** Returns the condition that an event matches a step and the conditions in `more`. It has no top-level OR. */
export function matches({ type, filters }: Step, scope: Scope, more: string[] = []): string {
  const ofType = type ? [`event_type = ${literal(type)}`] : [];
  const own = chosen(filters).map((filter) => comparison(filter, eventField(filter.field, scope)));
  return [...ofType, ...own, ...more].join(" AND ") || "true";
}

export const describeFilters = (filters: Filter[]): string =>
  chosen(filters)
    .map((filter) => `${fieldName(filter.field)} ${filter.operator}${hasValue(filter) ? ` ${filter.value}` : ""}`)
    .join(", ");

export function describeStep({ type, filters }: Step): string {
  const described = describeFilters(filters);
  return `${type || "any event"}${described && ` (${described})`}`;
}
