// A result in the view that the user chose.
import type { VNode } from "preact";
import { Chart } from "../ui/chart";
import { Empty, Warnings } from "../ui/panel";
import { ResultTable } from "../ui/table";
import type { Result } from "../values/sql";
import type { View } from "./formats";

export const PLAIN_TIMES_NOTE =
  "This query reads event_time and other times as timestamp in UTC, as when it was saved.";

export function ResultView({ game, result, view }: { game: string; result: Result; view: View }): VNode {
  const rows =
    view === "Table" ? <ResultTable game={game} result={result} /> : <Chart result={result} bars={view === "Bar"} />;
  return (
    <>
      <Warnings of={[result]} />
      {result.columns.length ? rows : <Empty>The statement completed.</Empty>}
    </>
  );
}
