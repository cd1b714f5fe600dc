// Breakdowns: results with a column `breakdown`, whose values divide the rows into groups.
import { text, toJson, type Json } from "./json";

/** The number of groups that a breakdown names, which is also the number of coloured series in a chart. */
export const GROUPS_MAX = 8;
/** The group that combines all those beyond the limit. */
export const OTHER = "(other)";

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
 * Returns a WITH clause whose table `ranked` has the rows of a query and two more columns. `group_rank` is 1 for the
 * group with the largest sum of `weight`. `label` is the group's value, or `OTHER` beyond the rank `groupsMax`.
 *
 * The query is not indented, because that would change a string with a line break.
 */
export function rankGroups(query: string, weight: string, groupsMax = GROUPS_MAX): string {
  return `WITH grouped AS (
${query}
), weighed AS (
  SELECT *, sum(${weight}) OVER (PARTITION BY breakdown) AS group_weight FROM grouped
), ranked AS (
  SELECT *, CASE WHEN group_rank <= ${groupsMax} THEN CAST(breakdown AS text) ELSE '${OTHER}' END AS label
  FROM (SELECT *, dense_rank() OVER (ORDER BY group_weight DESC NULLS LAST, breakdown) AS group_rank FROM weighed) AS w
)`;
}

/** Takes a query of a time, `breakdown` and a measure that can be summed, and combines its smaller groups. */
export const largestOverTime = (query: string, time: string, measure: string): string =>
  `${rankGroups(query, measure)}
SELECT ${time}, label AS breakdown, sum(${measure}) AS ${measure}
FROM ranked GROUP BY 1, 2 ORDER BY 1, min(group_rank)`;
