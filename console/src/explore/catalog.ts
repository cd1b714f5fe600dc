// The fields that an exploration can use.
import { loadEntityPrefixes, loadMetrics } from "../api/definitions";
import { sql } from "../api/game";
import type { Settings } from "../values/metrics";
import type { Column } from "../values/sql";

export interface Catalog {
  /** The columns of `events`. */
  events: Column[];
  /** The columns of `players`, without the id. */
  cells: Column[];
  entityPrefixes: string[];
  settings: Settings;
}

export async function loadCatalog(game: string, signal: AbortSignal): Promise<Catalog> {
  const [events, players, entityPrefixes, { settings }] = await Promise.all([
    sql(game, "SELECT * FROM events LIMIT 0", signal),
    sql(game, "SELECT * FROM players LIMIT 0", signal),
    loadEntityPrefixes(game, signal),
    loadMetrics(game, signal),
  ]);
  const cells = players.columns.filter(({ name }) => name !== "player_id");
  return { events: events.columns, cells, entityPrefixes, settings };
}
