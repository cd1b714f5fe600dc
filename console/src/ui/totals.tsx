// Totals by group, as a table with bars.
import type { VNode } from "preact";
import { number } from "../values/format";
import { groupName, OTHER } from "../values/groups";
import { approximate, type Json } from "../values/json";
import { Meter, Table, type TableColumn } from "./table";

interface Props {
  /** Each has a group, and then its measures. */
  rows: Json[][];
  /** The title of each column. */
  titles: string[];
  format?: (value?: Json) => string;
}

/** The bars show the first measure. The combined rest has none, because it can dwarf the named groups. */
export function TotalsTable({ rows, titles: [group = "", ...measures], format = number }: Props): VNode {
  const size = ([, first]: Json[]): number => approximate(first) ?? 0;
  const largest = Math.max(...rows.filter(([name]) => name !== OTHER).map(size));
  const columns: TableColumn<Json[]>[] = [
    [group, ([name]) => groupName(name)],
    ["", (row) => row[0] !== OTHER && <Meter share={size(row) / largest} />, "wide"],
    ...measures.map((title, index): TableColumn<Json[]> => [title, (row) => format(row[index + 1]), "numeric"]),
  ];
  return <Table rows={rows} columns={columns} />;
}
