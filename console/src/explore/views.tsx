// Draws the result of each kind of analysis. The columns are those of the statements in statement.ts.
import type { VNode } from "preact";
import type { Period } from "../state/range";
import { Chart, seriesColours } from "../ui/chart";
import { CohortGrid, CohortTable } from "../ui/cohorts";
import { Badge } from "../ui/panel";
import { Meter, Table, type TableColumn } from "../ui/table";
import { TotalsTable } from "../ui/totals";
import { periodStart, periodStarts, wholePeriods } from "../values/calendar";
import { averageOf, type Cohort } from "../values/cohorts";
import { counted, number, percent } from "../values/format";
import { groupName, groupRows } from "../values/groups";
import { approximate, Exact, text, type Json } from "../values/json";
import type { Result } from "../values/sql";
import { duration } from "../values/time";
import { fieldName } from "./conditions";
import type { Exploration, Retention, Trend } from "./exploration";

/** Below this p-value, the split of the players is too unlikely under the planned shares. */
const SAMPLE_RATIO_P_MIN = 0.001;
/** The normal approximation is too optimistic for a smaller variant. */
const PLAYERS_MIN = 100;

const amount = (value?: Json): number => approximate(value) ?? NaN;
const rate = (value?: Json): string => percent(100 * amount(value));
const signed = (value: number, format: (value: number) => string): string =>
  Number.isNaN(value) ? "–" : `${value > 0 ? "+" : ""}${format(value)}`;

interface Props {
  result: Result;
  hasBreakdown: boolean;
}

function TrendView({ result, hasBreakdown, trend, period }: Props & { trend: Trend; period: Period }): VNode {
  const { series, unit, bars } = trend;
  const { fromMs, toMs } = wholePeriods(period.range, unit);
  // An interval without events has a count and a sum of zero, but no average.
  const isZeroWhenEmpty = (index: number): boolean =>
    ["Events", "Players", "Sum"].includes(series[hasBreakdown ? 0 : index]?.aggregate ?? "");
  const times = periodStarts({ fromMs, toMs: Math.min(toMs, period.nowMs + 1) }, unit);
  return (
    <Chart
      result={result}
      bars={bars}
      gaps={{ times, isZeroWhenEmpty }}
      unfinishedFromMs={periodStart(period.nowMs, unit)}
    />
  );
}

function FunnelView({ result, hasBreakdown }: Props): VNode {
  const names = hasBreakdown ? groupRows(result.rows, 0).map(({ name }) => name) : [];
  const colours = seriesColours(names);
  return (
    <ol class="funnel steps">
      {groupRows(result.rows, 1).map(({ rows }, index) => (
        <li>
          <h3>
            {index + 1}. {text(rows[0]?.[2])}
          </h3>
          {rows.map(([group, , , players, conversion, ofPrevious, seconds]) => (
            <div>
              <div class="row">
                <span class="grow">
                  {hasBreakdown && `${groupName(group)}: `}
                  {rate(conversion)}
                </span>
                {index > 0 && (
                  <span class="note">
                    {rate(ofPrevious)} of the previous step
                    {seconds !== null && `, after a median of ${duration(1000 * amount(seconds))}`}
                  </span>
                )}
                <b>{number(players)}</b>
              </div>
              <Meter share={amount(conversion)} colour={colours[names.indexOf(groupName(group))]} />
            </div>
          ))}
        </li>
      ))}
    </ol>
  );
}

function toCohorts(rows: Json[][]): Cohort[] {
  return groupRows(rows, 1).map(({ name, rows: own }) => {
    const cohort: Cohort = { label: name.slice(0, 10), players: amount(own[0]?.[3]), periods: [] };
    for (const [, , period, , players, isComplete] of own) {
      const share = amount(players) / cohort.players;
      cohort.periods[amount(period)] = { percent: 100 * share, isComplete: isComplete === true };
    }
    return cohort;
  });
}

function RetentionView({ result, hasBreakdown, retention }: Props & { retention: Retention }): VNode {
  const noun = retention.unit.replace(/^./, (first) => first.toUpperCase());
  const periods = Array.from({ length: Number(retention.periods) + 1 }, (_, index) => `${noun} ${index}`);
  const averages = groupRows(result.rows, 0).map(({ name, rows }) =>
    averageOf(hasBreakdown ? name : "Average", toCohorts(rows)),
  );
  const curves: Result = {
    ...result,
    columns: [
      { name: "period", type: "text" },
      { name: "group", type: "text" },
      { name: "percent", type: "numeric" },
    ],
    rows: periods.flatMap((title, index) =>
      averages.map(({ label, periods: { [index]: period } }) => [
        title,
        label,
        period ? new Exact(period.percent.toFixed(4)) : null,
      ]),
    ),
  };
  return (
    <>
      <Chart result={curves} format={(value) => percent(approximate(value))} />
      {hasBreakdown ? (
        <CohortTable title="Average of" rows={averages} periods={periods} />
      ) : (
        <CohortGrid cohorts={toCohorts(result.rows)} periods={periods} />
      )}
    </>
  );
}

function ExperimentView({ result: { columns, rows }, hasBreakdown }: Props): VNode {
  const cell = (row: Json[], name: string): Json => row[columns.findIndex((column) => column.name === name)] ?? null;
  const value = (row: Json[], name: string): number => amount(cell(row, name));
  const isRate = (row: Json[]): boolean => text(cell(row, "metric")).startsWith("Conversion:");
  const isControl = (row: Json[]): boolean => cell(row, "is_control") === true;
  const difference = (row: Json[], name: string): string =>
    signed(value(row, name), (by) => (isRate(row) ? `${(100 * by).toFixed(1)} pp` : number(by)));
  const verdict = (row: Json[]): VNode => {
    if (isControl(row)) return <span class="note">Control</span>;
    if (value(row, "difference_low") > 0) return <Badge tone="good">Higher</Badge>;
    return value(row, "difference_high") < 0 ? <Badge tone="bad">Lower</Badge> : <Badge>Unclear</Badge>;
  };
  const comparison = (title: string, show: (row: Json[]) => string): TableColumn<Json[]> => [
    title,
    (row) => (isControl(row) ? "" : show(row)),
    "numeric",
  ];
  const shown: TableColumn<Json[]>[] = [
    [
      "Variant",
      (row) => `${hasBreakdown ? `${groupName(cell(row, "breakdown"))}: ` : ""}${text(cell(row, "variant"))}`,
    ],
    ["Players", (row) => number(cell(row, "players")), "numeric"],
    ["Per player", (row) => (isRate(row) ? rate : number)(cell(row, "mean")), "numeric"],
    comparison("Lift", (row) => signed(100 * value(row, "lift"), percent)),
    comparison("Difference", (row) => difference(row, "difference")),
    comparison(
      "95% interval",
      (row) => `${difference(row, "difference_low")} to ${difference(row, "difference_high")}`,
    ),
    comparison("p-value", (row) => (value(row, "p_value") < 0.001 ? "< 0.001" : number(cell(row, "p_value")))),
    ["Result", verdict],
  ];
  const metrics = groupRows(rows, 1);
  const mixed = (metrics[0]?.rows ?? []).reduce((sum, row) => sum + value(row, "mixed_players"), 0);
  return (
    <>
      {rows.some((row) => value(row, "sample_ratio_p_value") < SAMPLE_RATIO_P_MIN) && (
        <p class="notice warn">
          Sample ratio mismatch: the variants do not have their planned shares of the players. Check the assignment and
          the logging before you trust this result.
        </p>
      )}
      {mixed > 0 && (
        <p class="notice">{counted(mixed, "player")} saw more than one variant. Each counts for the first.</p>
      )}
      {metrics.map(({ name, rows: own }) => (
        <>
          <h3>{name}</h3>
          <Table rows={own} columns={shown} />
        </>
      ))}
      {rows.some((row) => value(row, "players") < PLAYERS_MIN) && (
        <p class="note">A variant has fewer than {PLAYERS_MIN} players, so the intervals may be too narrow.</p>
      )}
    </>
  );
}

export function AnalysisView({
  exploration: { analysis, breakdown },
  period,
  result,
}: {
  exploration: Exploration;
  period: Period;
  result: Result;
}): VNode {
  const props = { result, hasBreakdown: breakdown !== "" };
  switch (analysis.kind) {
    case "Trend":
      return <TrendView {...props} trend={analysis} period={period} />;
    case "Totals": {
      const titles = result.columns.map(({ name }, index) => (index ? name : fieldName(breakdown)));
      return <TotalsTable rows={result.rows} titles={titles} />;
    }
    case "Funnel":
      return <FunnelView {...props} />;
    case "Retention":
      return <RetentionView {...props} retention={analysis} />;
    case "Experiment":
      return <ExperimentView {...props} />;
  }
}
