// One saved query on a dashboard.
import type { ComponentChildren, VNode } from "preact";
import { sql } from "../api/game";
import { Answer, REFRESH_MS } from "../explore/answer";
import type { Catalog } from "../explore/catalog";
import { describeFilters, fieldName } from "../explore/conditions";
import { usePeriod } from "../state/range";
import { usePoll, type Loaded } from "../state/requests";
import { link } from "../state/route";
import { Empty, Panel, Show, type PanelProps } from "../ui/panel";
import { isReadOnly } from "../values/sql";
import { dayText, secondText } from "../values/time";
import type { ExplorationQuery, StatementQuery } from "./formats";
import { ResultView } from "./result";
import { loadQuery, pageOf } from "./store";

interface Props<T> extends PanelProps {
  game: string;
  query: T;
}

function StatementPanel({ game, query: { statement, view }, actions, ...panel }: Props<StatementQuery>): VNode {
  // Any analyst can store any statement, and it would run with the role of the user who opens the dashboard.
  const isSafe = isReadOnly(statement);
  const loaded = usePoll(isSafe ? statement : null, (signal) => sql(game, statement, signal), {
    everyMs: 5000,
    expensive: true,
  });
  const age = loaded.updatedMs && <span class="note">As of {secondText(loaded.updatedMs).slice(11)} UTC</span>;
  return (
    <Panel {...panel} actions={[age, actions]}>
      {isSafe ? (
        <Show of={loaded}>{(result) => <ResultView game={game} result={result} view={view} />}</Show>
      ) : (
        <Empty>This statement may write, so the dashboard does not run it.</Empty>
      )}
    </Panel>
  );
}

function ExplorationPanel({
  game,
  query,
  catalog,
  ...panel
}: Props<ExplorationQuery> & { catalog: Loaded<Catalog> }): VNode {
  const { exploration, range } = query;
  const period = usePeriod(game, range, { zone: catalog.data?.settings.zone, everyMs: REFRESH_MS });
  if (!catalog.data || !period.data) {
    return (
      <Panel {...panel}>
        <Show<unknown> of={catalog.data ? period : catalog}>{() => null}</Show>
      </Panel>
    );
  }
  const { fromMs, toMs } = period.data.range;
  const note = [
    `${dayText(fromMs)} to ${dayText(toMs - 1)}`,
    describeFilters(exploration.filters),
    exploration.breakdown && `by ${fieldName(exploration.breakdown)}`,
  ];
  return (
    <Answer
      {...panel}
      note={note.filter(Boolean).join("; ")}
      game={game}
      exploration={exploration}
      catalog={catalog.data}
      period={period.data}
    />
  );
}

export function DashboardPanel({
  game,
  id,
  catalog,
  actions,
}: {
  game: string;
  id: string;
  catalog: Loaded<Catalog>;
  actions: ComponentChildren;
}): VNode {
  const saved = usePoll(id, (signal) => loadQuery(game, id, signal), { everyMs: 30_000 });
  if (!saved.data) {
    return (
      <Panel span={6} title="Saved query" actions={actions}>
        <Show of={saved}>{() => <Empty>This query has been deleted.</Empty>}</Show>
      </Panel>
    );
  }
  const { title, query } = saved.data;
  const open = (
    <a class="link" href={link(pageOf(query), { game, saved: id })}>
      Open
    </a>
  );
  const props = { game, title, span: 6 as const, actions: [open, actions] };
  return "statement" in query ? (
    <StatementPanel {...props} query={query} />
  ) : (
    <ExplorationPanel {...props} query={query} catalog={catalog} />
  );
}
