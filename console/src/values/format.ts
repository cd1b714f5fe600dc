// Formats numbers for display.
import { approximate, Exact, text, type Json } from "./json";

const DECIMAL = new Intl.NumberFormat("en-US", {
  maximumFractionDigits: 2,
  maximumSignificantDigits: 2,
  roundingPriority: "morePrecision",
});
const COMPACT = new Intl.NumberFormat("en-US", { notation: "compact", maximumSignificantDigits: 4 });

/** Groups the digits of a number. Only a fraction is rounded: to two places, or two significant digits if smaller. */
export function number(value: Json | number | bigint | undefined): string {
  if (value === null || value === undefined) return "–";
  if (value instanceof Exact) return DECIMAL.format(value.digits as `${number}`);
  return typeof value === "number" || typeof value === "bigint" ? DECIMAL.format(value) : text(value);
}

/** Formats a count with a noun that has a regular plural. */
export const counted = (count: number | bigint, noun: string): string =>
  `${number(count)} ${noun}${Number(count) === 1 ? "" : "s"}`;

/** Formats an amount with its currency, if it has one. A code that is not from ISO 4217, such as GEMS, is a suffix. */
export function money(value: Json | number | undefined, currency?: string): string {
  const amount = typeof value === "number" ? value : approximate(value);
  if (amount === null || !currency) return number(value);
  if (!/^[A-Za-z]{3}$/.test(currency)) return `${number(value)} ${currency}`;
  // Revenue per player is often a few cents.
  const maximumFractionDigits = Math.abs(amount) < 1 ? 4 : 2;
  return amount.toLocaleString("en-US", { style: "currency", currency, maximumFractionDigits });
}

export const compact = (value: number): string => COMPACT.format(value);

export const percent = (value: number | null): string =>
  value === null || !Number.isFinite(value) ? "–" : `${value.toFixed(1)}%`;

export function bytes(count: bigint): string {
  const units = ["B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"];
  const power = Math.floor(Math.log2(Math.max(1, Number(count))) / 10);
  return `${(Number(count) / 1024 ** power).toFixed(power ? 1 : 0)} ${units[power] ?? ""}`;
}
