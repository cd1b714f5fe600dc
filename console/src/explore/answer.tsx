// Runs an exploration and shows its result, on the Explore page and on a dashboard.
import type { VNode } from "preact";
import { sql } from "../api/game";
import type { Period } from "../state/range";
import { usePoll } from "../state/requests";
import { Empty, Panel, type PanelProps } from "../ui/panel";
import { QueryPanel } from "../ui/query-panel";
import type { Catalog } from "./catalog";
import type { Analysis, Exploration } from "./exploration";
import { toStatement } from "./statement";
import { AnalysisView } from "./views";

/** An exploration reads raw events, so it refreshes less often than the overview. */
export const REFRESH_MS = 60_000;

interface Props extends PanelProps {
  game: string;
  exploration: Exploration;
  catalog: Catalog;
  period: Period;
}

/** Says whom an analysis counts, if the overview has a panel of the same name that may count others. */
function definition(analysis: Analysis): string | undefined {
  if (analysis.kind === "Funnel") return "Each player's best attempt in the range";
  if (analysis.kind !== "Retention") return undefined;
  return analysis.newOnly ? "New players" : "New and earlier players, from their first start event in the range";
}

export function Answer({ game, exploration, catalog, period, note, ...panel }: Props): VNode {
  const statement = toStatement(exploration, catalog, period.range);
  const isComplete = typeof statement === "string";
  // The statement itself is not the key, because the end of a preset range moves every minute.
  const key = JSON.stringify([exploration, period.key]);
  const loaded = usePoll(isComplete ? key : null, (signal) => sql(game, isComplete ? statement : "", signal), {
    everyMs: REFRESH_MS,
    expensive: true,
  });
  const notes = [definition(exploration.analysis), note].filter(Boolean).join("; ");
  if (!isComplete) {
    return (
      <Panel {...panel}>
        <Empty>{statement.message}</Empty>
      </Panel>
    );
  }
  return (
    <QueryPanel {...panel} note={notes} game={game} of={loaded} showsWarnings>
      {(result) => <AnalysisView exploration={exploration} period={period} result={result} />}
    </QueryPanel>
  );
}
