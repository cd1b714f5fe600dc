// The table of retention by cohort.
import type { VNode } from "preact";
import { averageOf, type Cohort, type Retained } from "../values/cohorts";
import { number, percent } from "../values/format";
import { Table, type TableColumn } from "./table";

function Cell({ period }: { period?: Retained }): VNode | null {
  if (!period) return null;
  if (!period.isComplete) {
    return (
      <div class="cohort unfinished" title="This period is in progress, and is not in the average.">
        {percent(period.percent)}
      </div>
    );
  }
  return (
    <div class="cohort" style={{ background: `rgb(104 112 245 / ${6 + 0.8 * period.percent}%)` }}>
      {percent(period.percent)}
    </div>
  );
}

/** `periods` holds the title of each period. */
export function CohortTable({ title, rows, periods }: { title: string; rows: Cohort[]; periods: string[] }): VNode {
  const cells = periods.map((name, index): TableColumn<Cohort> => [
    name,
    (row) => <Cell period={row.periods[index]} />,
    "numeric",
  ]);
  return (
    <Table
      rows={rows}
      columns={[[title, ({ label }) => label], ["Players", ({ players }) => number(players), "numeric"], ...cells]}
    />
  );
}

/** Shows the average, and then the cohorts from the most recent. `cohorts` starts with the oldest. */
export function CohortGrid({ cohorts, periods }: { cohorts: Cohort[]; periods: string[] }): VNode {
  return (
    <div class="cohorts stack">
      <CohortTable title="Cohort" rows={[averageOf("Average", cohorts), ...cohorts.toReversed()]} periods={periods} />
    </div>
  );
}
