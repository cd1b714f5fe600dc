// SQL text and results.
import type { Json } from "./json";
import { timeText, type Range } from "./time";

export interface Column {
  name: string;
  type: string;
}

export interface Result {
  statement: string;
  columns: Column[];
  rows: Json[][];
}

export const isNumeric = ({ type }: Column): boolean =>
  /^(smallint|integer|bigint|numeric|real|double precision)$/.test(type);
export const isTime = ({ type }: Column): boolean => /^(date|timestamp[a-z ]*)$/.test(type);

export const literal = (value: string): string => `'${value.replaceAll("'", "''")}'`;
export const identifier = (name: string): string => `"${name.replaceAll('"', '""')}"`;

/** Returns the condition that a timestamp column lies in a range. */
export function within(column: string, { fromMs, toMs }: Range): string {
  return `${column} >= ${literal(timeText(fromMs))} AND ${column} < ${literal(timeText(toMs))}`;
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
