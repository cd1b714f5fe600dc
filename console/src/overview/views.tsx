// The overview's tables. Each takes the result of the statement of the same name in queries.ts.
import type { VNode } from "preact";
import { CohortGrid, CohortTable } from "../ui/cohorts";
import { Meter, Table, type TableColumn } from "../ui/table";
import type { Cohort } from "../values/cohorts";
import { number, percent } from "../values/format";
import { groupName } from "../values/groups";
import { approximate, text, type Json } from "../values/json";
import type { Result } from "../values/sql";
import { RETENTION_DAYS } from "./queries";

const ratio = (part?: Json, total?: Json): number => (approximate(part) ?? NaN) / (approximate(total) ?? NaN);
const count = (title: string, index: number): TableColumn<Json[]> => [title, (row) => number(row[index]), "numeric"];

export function RetentionGrid({ result, breakdown }: { result: Result; breakdown?: string }): VNode {
  const periods = RETENTION_DAYS.map((day) => `Day ${day}`);
  const rows = result.rows.map(([key, players, ...days]): Cohort => ({
    label: breakdown ? groupName(key) : text(key).slice(0, 10),
    players: approximate(players) ?? 0,
    periods: days.map(approximate).map((share) => (share === null ? undefined : { percent: share, isComplete: true })),
  }));
  return breakdown ? (
    <CohortTable title="Average of" rows={rows} periods={periods} />
  ) : (
    <CohortGrid cohorts={rows} periods={periods} />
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
        ["Level", ([level]) => groupName(level)],
        count("Starts", 1),
        count("Fails", 2),
        count("Completions", 3),
        ["Rate", (row) => percent(approximate(row[4])), "numeric"],
        ["", (row) => <Meter share={ratio(row[3], row[1])} />, "wide"],
      ]}
    />
  );
}
