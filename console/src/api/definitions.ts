// Reads the definitions of a game that generated statements depend on.
import { text } from "../values/json";
import { DEFAULT_SETTINGS, toSettings, type Settings } from "../values/metrics";
import { sql } from "./game";

const TABLES = "SELECT table_name FROM information_schema.tables WHERE table_schema = 'public'";

export interface Metrics {
  /** The names of the game's tables and views. */
  tables: string[];
  settings: Settings;
}

const names = async (game: string, statement: string, signal: AbortSignal): Promise<string[]> =>
  (await sql(game, statement, signal)).rows.map(([name]) => text(name));

export async function loadMetrics(game: string, signal: AbortSignal): Promise<Metrics> {
  const tables = await names(game, TABLES, signal);
  if (!tables.includes("game_metrics")) return { tables, settings: DEFAULT_SETTINGS };
  return { tables, settings: toSettings(await sql(game, "SELECT * FROM game_metrics", signal)) };
}

export const loadEntityPrefixes = (game: string, signal: AbortSignal): Promise<string[]> =>
  names(game, "SELECT prefix FROM galoo.entity_kinds", signal);
