// Breakdowns: results with a column `breakdown`, whose values divide the rows into groups.
import { text, toJson, type Json } from "./json";

/** The number of groups that a breakdown shows, which is also the number of series in a chart. */
export const GROUPS_MAX = 8;

export const groupName = (value: Json = null): string => (value === null ? "(none)" : text(value) || "(empty)");

/** Divides rows by the value of one column, in the order in which the values first appear. */
export function groupRows(rows: Json[][], column: number): { name: string; rows: Json[][] }[] {
  const groups = new Map<string, { name: string; rows: Json[][] }>();
  for (const row of rows) {
    const key = toJson(row[column] ?? null);
    const group = groups.get(key) ?? { name: groupName(row[column]), rows: [] };
    group.rows.push(row);
    groups.set(key, group);
  }
  return [...groups.values()];
}

/**
 * Wraps a query so that it returns only the groups with the largest sum of `weight`. `order` may use `group_rank`,
 * which is 1 for the largest group. The query is not indented, because that would change a string with a line break.
 */
export function largestGroups(query: string, columns: string, weight: string, order: string): string {
  return `WITH grouped AS (
${query}
), weighed AS (
  SELECT *, sum(${weight}) OVER (PARTITION BY breakdown) AS group_weight FROM grouped
), ranked AS (
  SELECT *, dense_rank() OVER (ORDER BY group_weight DESC, breakdown) AS group_rank FROM weighed
)
SELECT ${columns} FROM ranked WHERE group_rank <= ${GROUPS_MAX} ORDER BY ${order}`;
}
