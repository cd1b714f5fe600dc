// The filters of the live event list.
import type { GameEvent } from "../api/game";
import { Exact, text, toJson, type Json } from "../values/json";

export interface Filter {
  /** Event types, separated by commas. */
  types: string;
  /** A part of the player id. */
  player: string;
  /** A comparison such as `level >= 3`, or else text to find in the properties. */
  property: string;
}

/** Pads each number in a text, so that 1.10.0 follows 1.9.0. */
const versionKey = (source: string): string => source.replace(/\d+/g, (digits) => digits.padStart(10, "0"));

/** Returns the sign of `value - operand`, or NaN if a number is compared with text. */
function compare(value: Json, operand: string): number {
  const numeric = (digits: string): bigint | number => (/^-?\d+$/.test(digits) ? BigInt(digits) : Number(digits));
  const [left, right] =
    value instanceof Exact ? [numeric(value.digits), numeric(operand)] : [versionKey(text(value)), versionKey(operand)];
  return left < right ? -1 : left > right ? 1 : left >= right ? 0 : NaN;
}

function propertyTest(source: string): (properties: GameEvent["properties"]) => boolean {
  const [, name, operator, operand] = /^(.+?)\s*(<=|>=|!=|=|<|>)\s*(.+)$/.exec(source) ?? [];
  if (!name || !operator || !operand) return (properties) => !source || toJson(properties).includes(source);
  const unquoted = operand.replace(/^(["'])(.*)\1$/, "$2");
  return (properties) => {
    const value = Object.hasOwn(properties, name) ? (properties[name] ?? null) : null;
    if (value === null) return false;
    if (typeof value === "string" && /^!?=$/.test(operator)) return (value === unquoted) === (operator === "=");
    const sign = compare(value, unquoted);
    return operator === "!=" ? sign !== 0 : !Number.isNaN(sign) && operator.includes("<=>".charAt(sign + 1));
  };
}

export function matcher({ types, player, property }: Filter): (event: GameEvent) => boolean {
  const wanted = types
    .split(",")
    .map((type) => type.trim())
    .filter(Boolean);
  const test = propertyTest(property.trim());
  return (event) =>
    (!wanted.length || wanted.includes(event.event_type)) && event.player_id.includes(player) && test(event.properties);
}
