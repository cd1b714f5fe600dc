// The SQL of the management pages.
import type { Invariant } from "../generated/value_pb";
import { Exact, parseJson, text, type Json } from "../values/json";
import { literal } from "../values/sql";

export const VIOLATIONS_MAX = 100;
export const PROPERTY_TYPES = ["bigint", "double precision", "text", "boolean", "jsonb"];

/** A property of an event type, as its form holds it. Empty strings set no limit. */
export interface Property {
  name: string;
  type: string;
  required: boolean;
  minimum: string;
  maximum: string;
  /** A JSON array. */
  allowed: string;
}

export interface EventType {
  name: string;
  /** An action, or `default` for the game's. */
  onViolation: string;
  properties: Property[];
}

export const EVENT_TYPES = `SELECT event_type, on_violation, property, type, required, minimum, maximum, allowed
FROM galoo.event_types`;

/** Groups the rows of {@link EVENT_TYPES}. A type without properties has one row without a property. */
export function toEventTypes(rows: Json[][]): EventType[] {
  const types = new Map<string, EventType>();
  for (const [eventType, action, name, type, required, minimum, maximum, allowed] of rows) {
    const key = text(eventType);
    const declared = types.get(key) ?? { name: key, onViolation: text(action ?? "default"), properties: [] };
    types.set(key, declared);
    if (!name) continue;
    declared.properties.push({
      name: text(name),
      type: text(type),
      required: required === true,
      minimum: text(minimum ?? ""),
      maximum: text(maximum ?? ""),
      allowed: text(allowed ?? ""),
    });
  }
  return [...types.values()];
}

function bound(keyword: "MIN" | "MAX", property: string, source: string): string {
  if (!source.trim()) return "";
  if (!/^-?\d+(\.\d+)?(e[+-]?\d+)?$/i.test(source.trim()))
    throw new Error(`The bounds of ${property} must be numbers.`);
  return `${keyword} ${source.trim()}`;
}

function allowedValues({ name, allowed }: Property): string {
  if (!allowed.trim()) return "";
  const invalid = new Error(`The allowed values of ${name} must be a list such as ["web", "app"] or [1, 2].`);
  let values: unknown;
  try {
    values = parseJson(allowed);
  } catch {
    throw invalid;
  }
  if (!Array.isArray(values) || !values.length) throw invalid;
  const constants = values.map((value: unknown) => {
    if (typeof value === "string") return literal(value);
    if (typeof value === "boolean" || value instanceof Exact) return text(value);
    throw invalid;
  });
  return `IN (${constants.join(", ")})`;
}

/** Returns a property's type and constraints as SQL. Throws if a field is invalid. */
export function propertyRule(property: Property): string {
  const { name, type, required, minimum, maximum } = property;
  return [
    type,
    required && "NOT NULL",
    bound("MIN", name, minimum),
    bound("MAX", name, maximum),
    allowedValues(property),
  ]
    .filter(Boolean)
    .join(" ");
}

export function createEventType({ name, onViolation, properties }: EventType, replaces: boolean): string {
  const list = properties.map((property) => `${literal(property.name)} ${propertyRule(property)}`).join(", ");
  const verb = replaces ? "CREATE OR REPLACE" : "CREATE";
  return `${verb} EVENT TYPE ${literal(name)}${list && ` (${list})`} WITH (on_violation = ${onViolation})`;
}

/** The actions of a game's ingest policy, by the names of their settings. */
export type Policy = Record<"on_violation" | "on_unknown_type" | "on_bad_time", string>;

/**
 * Returns the statement that sets the changed actions, if there are any. An unset `on_violation` is reported as `warn`,
 * and writing that back would stop new declarations from quarantining.
 */
export function alterPolicy(old: Policy, policy: Policy): string | undefined {
  const changed = Object.entries(policy).filter(([name, action]) => action !== old[name as keyof Policy]);
  return changed.length ? `ALTER INGEST SET (${changed.map((entry) => entry.join(" = ")).join(", ")})` : undefined;
}

/** Returns the query for the stored cells that violate an invariant's bounds, or hold no integer. */
export function invariantViolations({
  family,
  qualifier,
  floor,
  ceiling,
}: Pick<Invariant, "family" | "qualifier" | "floor" | "ceiling">): string {
  const cells = `family = ${literal(family)}${qualifier && ` AND qualifier = ${literal(qualifier)}`}`;
  const faults = [
    "amount IS NULL",
    "amount <> trunc(amount)",
    floor !== undefined && `amount < ${floor}`,
    ceiling !== undefined && `amount > ${ceiling}`,
  ];
  // The pattern admits only numbers that the cast can hold.
  return `SELECT player_id, qualifier, value FROM (
  SELECT player_id, qualifier, value,
    (CASE WHEN value ~ '^-?[0-9]{1,19}([.][0-9]{1,17})?(e[+]1[0-8])?$' THEN value END)::numeric AS amount
  FROM state WHERE ${cells}
) AS cells WHERE ${faults.filter(Boolean).join(" OR ")}
ORDER BY player_id, qualifier LIMIT ${VIOLATIONS_MAX}`;
}
