// The JSON API of a game.
import { parseJson, text, type Exact, type Json } from "../values/json";
import { hasZonedTimes, isReadOnly, type Column, type Result } from "../values/sql";
import { noteWrite } from "./staleness";
import { send } from "./transport";

export interface GameEvent {
  player_id: string;
  event_type: string;
  event_time_ms: Exact;
  properties: Record<string, Json>;
}

export interface Table {
  schema: string;
  name: string;
  columns: Column[];
}

export const gameUrl = (game: string, route: string): string => `/v1/games/${encodeURIComponent(game)}/${route}`;

export async function post<T>(game: string, route: string, body: object, signal?: AbortSignal): Promise<T> {
  const headers = { "content-type": "application/json" };
  const response = await send(gameUrl(game, route), { method: "POST", headers, body: JSON.stringify(body), signal });
  return parseJson(await response.text()) as T;
}

export interface StatementOptions {
  parameters?: string[];
  /** Reads times such as `event_time` as `timestamp` in UTC, as SQL from before cluster version 5 expects. */
  hasPlainTimes?: boolean;
}

/**
 * Runs one statement. Aborting the signal cancels it on the server.
 *
 * A query reads a new snapshot, unless `maxStalenessMs` allows an earlier one.
 */
export async function sql(
  game: string,
  statement: string,
  signal?: AbortSignal,
  maxStalenessMs?: number,
  { parameters, hasPlainTimes }: StatementOptions = {},
): Promise<Result> {
  const body = {
    query: statement,
    parameters,
    max_staleness_ms: maxStalenessMs,
    ...(hasPlainTimes && { plain_times: true }),
  };
  const { columns, rows, warnings } = await post<Result>(game, "sql", body, signal).finally(() => {
    if (!isReadOnly(statement)) noteWrite();
  });
  for (const [index, { type }] of columns.entries()) {
    if (type !== "real" && type !== "double precision") continue;
    for (const row of rows) {
      const value = row[index];
      if (value && typeof value === "object" && "$float" in value) row[index] = text(value.$float);
    }
  }
  return { statement, columns, rows, warnings };
}

/** Returns whether the cluster's version makes `event_time` a `timestamptz`. */
export const servesZonedTimes = async (game: string): Promise<boolean> =>
  hasZonedTimes((await sql(game, "SELECT event_time FROM events LIMIT 0")).columns);

/** Lists the game's tables, and then the system tables. */
export async function listTables(game: string, signal: AbortSignal): Promise<Table[]> {
  const statement = `SELECT table_schema, table_name, column_name, data_type FROM information_schema.columns
    WHERE table_schema IN ('public', 'galoo') ORDER BY 1 DESC, 2, ordinal_position`;
  const tables: Table[] = [];
  for (const [schema, name, column, type] of (await sql(game, statement, signal)).rows) {
    const last = tables.at(-1);
    if (last?.schema !== schema || last?.name !== name)
      tables.push({ schema: text(schema), name: text(name), columns: [] });
    tables.at(-1)?.columns.push({ name: text(column), type: text(type) });
  }
  return tables;
}
