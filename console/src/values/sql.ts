// SQL text and results.
//
// Times such as `event_time` are `timestamptz` from cluster version 5 on. Before it, and in the rollups and views of
// earlier versions, they are `timestamp` in UTC. Generated SQL must give the same result for both in a session in UTC.
import type { Json } from "./json";
import { secondText, timeText, type Range } from "./time";

export interface Column {
  name: string;
  type: string;
}

export interface Result {
  statement: string;
  columns: Column[];
  rows: Json[][];
  /** They include the receipt of a correction. */
  warnings?: string[];
}

export const isNumeric = ({ type }: Column): boolean =>
  /^(smallint|integer|bigint|numeric|real|double precision)$/.test(type);
export const isTime = ({ type }: Column): boolean => /^(date|timestamp[a-z ]*)$/.test(type);

/** Returns whether the columns of `events` have times of the type `timestamptz`. */
export const hasZonedTimes = (events: Column[] = []): boolean =>
  events.some(({ name, type }) => name === "event_time" && type === "timestamp with time zone");

export const literal = (value: string): string => `'${value.replaceAll("'", "''")}'`;
export const identifier = (name: string): string => `"${name.replaceAll('"', '""')}"`;

/** Returns the condition that a time lies in a range in UTC. A `timestamp` column ignores the `Z`. */
export function within(column: string, { fromMs, toMs }: Range): string {
  return `${column} >= '${timeText(fromMs)}Z' AND ${column} < '${timeText(toMs)}Z'`;
}

/** Returns a wall-clock time of a zone as a `timestamptz`. */
export function instant(ms: number, zone: string): string {
  const time = secondText(ms);
  return zone === "UTC" ? `TIMESTAMPTZ '${time}Z'` : `(TIMESTAMP '${time}' AT TIME ZONE ${literal(zone)})`;
}

/** Returns the wall-clock time of an event in a zone. Without the cast, a `timestamp` would shift the other way. */
export const localEventTime = (zone: string): string => `CAST(event_time AS timestamptz) AT TIME ZONE ${literal(zone)}`;

/** Matches a parameter as its second group. Strings, comments and names match too, because `$1` is only text there. */
const TOKENS =
  /\be'(?:\\.|''|[^'\\])*'|'[^']*'|"[^"]*"|--[^\n]*|\/\*.*?\*\/|(\$(?:[a-z_]\w*)?\$).*?\1|\w[\w$]*|(\$\d+)/gis;

/** Returns the highest number of a parameter, or 0. Only a query can have parameters in the console. */
export function parameterCount(statement: string): number {
  if (!isReadOnly(statement)) return 0;
  return Math.max(0, ...[...statement.matchAll(TOKENS)].map(([, , name]) => Number(name?.slice(1) ?? 0)));
}

/** Returns true if a statement certainly has no side effects. It errs towards false. */
export function isReadOnly(statement: string): boolean {
  if (!/^(?:[\s(]|--[^\r\n]*\r?\n|\/\*[^*/]*\*\/)*(?:select|with|values)\b/i.test(statement)) return false;
  // Escapes, dollar quotes and nested comments make it hard to tell where a string ends, so strings then count as code.
  const code = /[\\$`\r]|\/\*/.test(statement)
    ? statement
    : statement.replace(/"[^"]*"|'[^']*'|--[^\n]*/g, (token) => (token.startsWith('"') ? token : " "));
  return !/(?:\dl|[^a-z_])(?:into|insert|update|delete|merge)\b|pg_\w+_backend|u&/i.test(code);
}

/** Returns true if a text certainly has no side effects, and cannot change how the SQL around it is read. */
export function isExpression(source: string): boolean {
  const quoted = /"[^"]*"|'[^']*'/g;
  // Outside quotes, these could start a string or a comment. A prefix such as E changes where a string ends.
  if (/['"`$;\\]|--|\/\*|[\w&]§/.test(source.replace(quoted, "§"))) return false;
  // A quoted name, such as the property "update", is harmless unless it is called.
  const code = source.replace(quoted, (token: string, at: number) =>
    /^\s*\(/.test(source.slice(at + token.length)) ? token : " name ",
  );
  return isReadOnly(`SELECT ${code}`);
}
