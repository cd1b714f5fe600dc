// Turns a SQL result into chart series.
import { groupRows, GROUPS_MAX, OTHER } from "./groups";
import { approximate, Exact, text, type Json } from "./json";
import { isNumeric, isTime, type Result } from "./sql";
import { parseTime, secondText } from "./time";

const ZERO = new Exact("0");
const ROWS_MAX = 20_000;

export interface Plot {
  axis: "time" | "number" | "category";
  /** Ascending. Categories are numbered from 0. */
  xs: number[];
  labels: string[];
  series: { name: string; values: Json[] }[];
}

/** How to draw a result that has no rows for the times without events. */
export interface Gaps {
  /** The times that get a point even without a row. */
  times: number[];
  /** Takes the index of a series. */
  isZeroWhenEmpty: (series: number) => boolean;
}

/**
 * The first column is the horizontal axis, and each other numeric column is a series. In a result of the form
 * (x, label, number), each label is a series. Returns a message if the result cannot be drawn completely.
 */
export function toPlot({ columns, rows }: Result, gaps?: Gaps): Plot | string {
  const [first, second] = columns;
  const measures = [...columns.entries()].filter(([index, column]) => index > 0 && isNumeric(column));
  if (!first || !second || !measures.length) return "A chart needs a column for its axis, and then a numeric column.";
  if (rows.length > ROWS_MAX) return `A chart shows at most ${ROWS_MAX} rows. Aggregate the result.`;
  const isPivot = columns.length === 3 && !isNumeric(second);
  const groups = isPivot ? groupRows(rows, 1).sort((a, b) => Number(a.name === OTHER) - Number(b.name === OTHER)) : [];
  const names = isPivot ? groups.map(({ name }) => name) : measures.map(([, { name }]) => name);
  const coloured = names.length - Number(names.includes(OTHER));
  if (coloured > GROUPS_MAX) return `The result has ${names.length} series. A chart shows at most ${GROUPS_MAX}.`;
  const slots = new Map(groups.flatMap((group, slot) => group.rows.map((row) => [row, slot] as const)));

  const position = (value?: Json): number => (isTime(first) ? parseTime(text(value)) : (approximate(value) ?? NaN));
  const points = new Map<string, { x: number; values: Json[] }>();
  for (const row of rows) {
    const label = text(row[0]);
    const point = points.get(label) ?? { x: position(row[0]), values: [] };
    const slot = slots.get(row) ?? 0;
    if (slot in point.values) return `Several rows have ${first.name} = ${label}. Group the result by that column.`;
    measures.forEach(([column], offset) => (point.values[slot + offset] = row[column] ?? null));
    points.set(label, point);
  }
  const present = new Set([...points.values()].map(({ x }) => x));
  for (const x of gaps?.times ?? [])
    if (!present.has(x)) points.set(secondText(x).replace(" ", "T"), { x, values: [] });

  const ordered = [...points];
  const isContinuous = ordered.every(([, { x }]) => Math.abs(x) <= Number.MAX_SAFE_INTEGER);
  if (isContinuous) ordered.sort(([, a], [, b]) => a.x - b.x);
  return {
    axis: !isContinuous ? "category" : isTime(first) ? "time" : "number",
    xs: ordered.map(([, { x }], index) => (isContinuous ? x : index)),
    labels: ordered.map(([label]) =>
      isTime(first) ? label.replace(/(T00:00:00(\.0+)?)?Z?$/, "").replace("T", " ") : label,
    ),
    series: names.map((name, slot) => {
      const empty = gaps?.isZeroWhenEmpty(slot) ? ZERO : null;
      return { name, values: ordered.map(([, { values }]) => values[slot] ?? empty) };
    }),
  };
}
