// Writes a result as CSV (RFC 4180).
import { Exact, text, type Json } from "./json";
import type { Result } from "./sql";

function field(value: Json): string {
  if (value === null) return "";
  if (value instanceof Exact) return value.digits;
  // The apostrophe stops a spreadsheet from running a player's text as a formula.
  const safe = text(value).replace(/^(?=\s*[=+\-@]|[\t\r])/, "'");
  return safe === "" || /[",;\t\r\n]/.test(safe) ? `"${safe.replaceAll('"', '""')}"` : safe;
}

/** The text starts with a byte order mark, without which Excel reads it in a legacy encoding. */
export function toCsv({ columns, rows }: Result): string {
  const lines = [columns.map(({ name }) => name), ...rows].map((row) => `${row.map(field).join(",")}\r\n`);
  return `\uFEFF${lines.join("")}`;
}
