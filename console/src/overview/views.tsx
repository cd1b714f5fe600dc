// The overview's tables. Each takes the result of the statement of the same name in queries.ts.
import type { VNode } from "preact";
import { Meter, Table, type TableColumn } from "../ui/table";
import { number, percent } from "../values/format";
import { approximate, text, type Json } from "../values/json";
import type { Result } from "../values/sql";

const ratio = (part?: Json, total?: Json): number => (approximate(part) ?? NaN) / (approximate(total) ?? NaN);
const count = (title: string, index: number): TableColumn<Json[]> => [title, (row) => number(row[index]), "numeric"];

export function RetentionGrid({ rows }: Result): VNode {
  const cell = (share: number | null): VNode | null =>
    share === null ? null : (
      <div class="cohort" style={{ background: `rgb(104 112 245 / ${6 + 0.8 * share}%)` }}>
        {percent(share)}
      </div>
    );
  const days = [1, 3, 7, 14, 28].map((day, index): TableColumn<Json[]> => [
    `Day ${day}`,
    (row) => cell(approximate(row[index + 2])),
    "numeric",
  ]);
  return (
    <Table rows={rows} columns={[["Cohort", ([cohort]) => text(cohort).slice(0, 10)], count("Players", 1), ...days]} />
  );
}

export function Funnel({ rows }: Result): VNode {
  return (
    <ol class="funnel">
      {rows.map(([type, players], step) => {
        const share = ratio(players, rows[0]?.[1]);
        return (
          <li>
            <div class="row">
              <span class="grow">{text(type)}</span>
              {step > 0 && (
                <span class="note">{percent(100 * ratio(players, rows[step - 1]?.[1]))} of the previous step</span>
              )}
              <b>{number(players)}</b>
            </div>
            <Meter share={share} />
          </li>
        );
      })}
    </ol>
  );
}

export function Levels({ rows }: Result): VNode {
  return (
    <Table
      rows={rows}
      columns={[
        ["Level", ([level]) => text(level)],
        count("Starts", 1),
        count("Fails", 2),
        count("Completions", 3),
        ["Rate", (row) => percent(approximate(row[4])), "numeric"],
        ["", (row) => <Meter share={ratio(row[3], row[1])} />, "wide"],
      ]}
    />
  );
}

export function Items({ rows }: Result): VNode {
  return (
    <Table
      rows={rows}
      columns={[
        ["Item", ([item]) => text(item)],
        ["", (row) => <Meter share={ratio(row[1], rows[0]?.[1])} />, "wide"],
        count("Revenue", 1),
      ]}
    />
  );
}
