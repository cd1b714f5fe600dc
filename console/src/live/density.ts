// Counts events on a grid over two numeric properties. The server counts every event; nothing is sampled.
import { sql } from "../api/game";
import type { HeatCell } from "../ui/heatmap";
import { approximate, text, type Json } from "../values/json";
import { identifier, literal, within } from "../values/sql";
import type { Range } from "../values/time";

const CELLS_MAX = 80;
const TYPES_MAX = 200;

/** Cell `i` covers `[(first + i) * width, (first + i + 1) * width)`. */
export interface Axis {
  first: number;
  width: number;
  cells: number;
}

export interface Density {
  types: { name: string; events: number }[];
  /** Absent if no event matches. Row 0 has the highest values of y. */
  grid?: { x: Axis; y: Axis; cells: HeatCell[] };
}

/** Covers `[min, max]` with cells of a round width, so that the grid stays still while events arrive. */
export function axisOver(min: number, max: number, isInteger: boolean): Axis {
  const needed = Math.max((max - min) / CELLS_MAX, Math.abs(max) / 1e12, isInteger || min === max ? 1 : 1e-300);
  const exponent = Math.floor(Math.log10(needed));
  const width =
    [1, 2, 4, 5, 10].map((factor) => Number(`${factor}e${exponent}`)).find((round) => round >= needed) ?? needed;
  const first = Math.floor(min / width);
  return { first, width, cells: Math.floor(max / width) - first + 1 };
}

interface Selection {
  x: string;
  y: string;
  type: string;
  range: Range;
}

export async function loadDensity(game: string, selection: Selection, signal: AbortSignal): Promise<Density> {
  const { type, range } = selection;
  const [xName, yName] = [identifier(selection.x), identifier(selection.y)];
  const source = `FROM events WHERE ${within("event_time", range)} AND ${xName} IS NOT NULL AND ${yName} IS NOT NULL`;
  const value = (cell?: Json): number => approximate(cell) ?? 0;
  const extents = await sql(
    game,
    `SELECT event_type, count(*), min(min(${xName})) OVER (), max(max(${xName})) OVER (),
      min(min(${yName})) OVER (), max(max(${yName})) OVER ()
    ${source} GROUP BY 1 ORDER BY 2 DESC, 1 LIMIT ${TYPES_MAX}`,
    signal,
  );
  const types = extents.rows.map(([name, events]) => ({ name: text(name), events: value(events) }));
  const [extent] = extents.rows;
  if (!extent) return { types };
  const axis = (column: number): Axis =>
    axisOver(value(extent[column]), value(extent[column + 1]), extents.columns[column]?.type === "bigint");
  const [x, y] = [axis(2), axis(4)];
  const { rows } = await sql(
    game,
    `SELECT floor(${xName}::float8 / '${x.width}'::float8), floor(${yName}::float8 / '${y.width}'::float8), count(*)
    ${source} ${type && `AND event_type = ${literal(type)}`} GROUP BY 1, 2`,
    signal,
  );
  const cells = rows.map(([across, up, events]) => ({
    column: value(across) - x.first,
    row: y.first + y.cells - 1 - value(up),
    value: value(events),
  }));
  return { types, grid: cells.length ? { x, y, cells } : undefined };
}
