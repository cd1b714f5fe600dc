// Counts events on a grid over two numeric properties. The server counts every event; nothing is sampled.
import { sql } from "../api/game";
import type { HeatCell } from "../ui/heatmap";
import { approximate, text, type Json } from "../values/json";
import { identifier, literal, within } from "../values/sql";
import type { Range } from "../values/time";

const CELLS_MAX = 80;
const TYPES_MAX = 200;
/** The relative error of `approx_quantile`. */
const QUANTILE_ERROR = 0.01;

/** Cell `i` covers `[(first + i) * width, (first + i + 1) * width)`. */
export interface Axis {
  first: number;
  width: number;
  cells: number;
}

export interface Density {
  types: { name: string; events: number }[];
  /** The matching events that are too distant to be on the grid. */
  outliers: number;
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

/**
 * Returns the bounds beyond which a value is an outlier, given the approximate 5th and 95th percentiles: 1.5 times
 * their distance outside them. Returns undefined if they give no scale, so that no value is an outlier.
 */
export function fences(low: number, high: number): [number, number] | undefined {
  const from = low - QUANTILE_ERROR * Math.abs(low);
  const to = high + QUANTILE_ERROR * Math.abs(high);
  const margin = 1.5 * (to - from);
  return margin > 0 && Number.isFinite(Math.abs(from) + Math.abs(to) + margin)
    ? [from - margin, to + margin]
    : undefined;
}

interface Selection {
  x: string;
  y: string;
  type: string;
  range: Range;
  includesOutliers: boolean;
}

export async function loadDensity(game: string, selection: Selection, signal: AbortSignal): Promise<Density> {
  const { type, range } = selection;
  const [xName, yName] = [identifier(selection.x), identifier(selection.y)];
  const source = `FROM events WHERE ${within("event_time", range)} AND ${xName} IS NOT NULL AND ${yName} IS NOT NULL`;
  const value = (cell?: Json): number => approximate(cell) ?? 0;

  // A few distant points would stretch the grid until all other events share one cell.
  const bounds = async (): Promise<string[]> => {
    const quantiles = [xName, yName].map(
      (name, index) => `approx_quantile(${name}::float8, 0.05) AS low_${index},
        approx_quantile(${name}::float8, 0.95) AS high_${index}`,
    );
    const [row = []] = (await sql(game, `SELECT ${quantiles.join(", ")} ${source}`, signal)).rows;
    return [xName, yName].flatMap((name, index) => {
      const limits = fences(value(row[2 * index]), value(row[2 * index + 1]));
      return limits ? `${name}::float8 BETWEEN '${limits[0]}'::float8 AND '${limits[1]}'::float8` : [];
    });
  };
  const isInside = (selection.includesOutliers ? [] : await bounds()).join(" AND ") || "true";
  const extremes = [xName, yName].flatMap((name, index) =>
    ["min", "max"].map((end) => `${end}(${end}(${name}) FILTER (WHERE ${isInside})) OVER () AS ${end}_${index}`),
  );
  const extents = await sql(
    game,
    `SELECT event_type, count(*), ${extremes.join(", ")}
    ${source} GROUP BY 1 ORDER BY 2 DESC, 1 LIMIT ${TYPES_MAX}`,
    signal,
  );
  const types = extents.rows.map(([name, events]) => ({ name: text(name), events: value(events) }));
  const [extent] = extents.rows;
  if (!extent) return { types, outliers: 0 };
  const axis = (column: number): Axis =>
    axisOver(value(extent[column]), value(extent[column + 1]), extents.columns[column]?.type === "bigint");
  const [x, y] = [axis(2), axis(4)];

  // The outliers form one group, whose position is null.
  const position = (name: string, { width }: Axis): string =>
    `CASE WHEN ${isInside} THEN floor(${name}::float8 / '${width}'::float8) END`;
  const { rows } = await sql(
    game,
    `SELECT ${position(xName, x)} AS across, ${position(yName, y)} AS up, count(*)
    ${source} ${type && `AND event_type = ${literal(type)}`} GROUP BY 1, 2`,
    signal,
  );
  const outliers = value(rows.find(([across]) => across === null)?.[2]);
  const cells = rows
    .filter(([across]) => across !== null)
    .map(([across, up, events]) => ({
      column: value(across) - x.first,
      row: y.first + y.cells - 1 - value(up),
      value: value(events),
    }));
  return { types, outliers, grid: cells.length ? { x, y, cells } : undefined };
}
