// Finds the cure for a warning or an error of the server in its text.
import { literal } from "./sql";

/** Its page only offers the cure, so a message that quotes a player's text cannot change anything. */
export interface Cure {
  label: string;
  page: string;
  params: Record<string, string>;
}

const COMMAND = /`galoo property declare --game GAME (.+?) (int|float|string|bool)`/s;
const MISTYPED = /of property (".*") as null: expected (bigint|double precision|boolean)(?:$|;)/;

export function cureFor(message: string): Cure | undefined {
  const [, quoted, expected = ""] = MISTYPED.exec(message) ?? [];
  if (!quoted) {
    const [, declare, type = ""] = COMMAND.exec(message) ?? [];
    if (!declare) return undefined;
    return { label: "Declare its type…", page: "definitions", params: { tab: "Properties", declare, type } };
  }
  const value = `properties->>${literal(quoted.slice(1, -1).replace(/\\(["\\])/g, "$1"))}`;
  const query = `SELECT event_time, player_id, event_type, ${value} AS value FROM events
WHERE ${value} IS NOT NULL AND TRY_CAST(${value} AS ${expected}) IS NULL LIMIT 100`;
  return { label: "Find these events", page: "sql", params: { query } };
}
