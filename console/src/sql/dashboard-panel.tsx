// One saved query on a dashboard.
import type { ComponentChildren, VNode } from "preact";
import { Answer, REFRESH_MS } from "../explore/answer";
import type { Catalog } from "../explore/catalog";
import { describeFilters, fieldName } from "../explore/conditions";
import { DEFAULT_RANGE, sqlInRange, usePeriod } from "../state/range";
import { usePoll, type Loaded } from "../state/requests";
import { link } from "../state/route";
import { Empty, Panel, Show, type PanelProps } from "../ui/panel";
import { hasZonedTimes, isReadOnly, parameterCount } from "../values/sql";
import { dayText, secondText } from "../values/time";
import type { ExplorationQuery, StatementQuery } from "./formats";
import { PLAIN_TIMES_NOTE, ResultView } from "./result";
import { loadQuery, pageOf } from "./store";

interface Props<T> extends PanelProps {
  game: string;
  query: T;
  /** The range of the whole dashboard, or empty. */
  range: string;
  catalog: Loaded<Catalog>;
}

function StatementPanel({ game, query, range, catalog, actions, ...panel }: Props<StatementQuery>): VNode {
  const { statement, view, hasPlainTimes } = query;
  // Any analyst can store any statement, and it would run with the role of the user who opens the dashboard.
  const isSafe = isReadOnly(statement);
  const choice = parameterCount(statement) ? range || DEFAULT_RANGE : "";
  const note = choice
    ? `Time range: ${choice}`
    : range && "Ignores the time range, because the statement has no $1 or $2.";
  const loaded = usePoll(
    isSafe ? JSON.stringify([choice, statement, hasPlainTimes]) : null,
    (signal) => sqlInRange(game, query, choice, signal),
    {
      everyMs: 5000,
      expensive: true,
    },
  );
  const age = loaded.updatedMs && <span class="note">As of {secondText(loaded.updatedMs).slice(11)} UTC</span>;
  return (
    <Panel {...panel} note={note} actions={[age, actions]}>
      {isSafe && hasPlainTimes && hasZonedTimes(catalog.data?.events) && <p class="note">{PLAIN_TIMES_NOTE}</p>}
      {isSafe ? (
        <Show of={loaded}>{(result) => <ResultView game={game} result={result} view={view} />}</Show>
      ) : (
        <Empty>This statement may write, so the dashboard does not run it.</Empty>
      )}
    </Panel>
  );
}

function ExplorationPanel({ game, query, range, catalog, ...panel }: Props<ExplorationQuery>): VNode {
  const { exploration } = query;
  const period = usePeriod(game, range || query.range, { zone: catalog.data?.settings.zone, everyMs: REFRESH_MS });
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
  range,
  catalog,
  actions,
}: {
  game: string;
  id: string;
  range: string;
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
    <a class="link" href={link(pageOf(query), { game, saved: id, range })}>
      Open
    </a>
  );
  const props = { game, title, range, catalog, span: 6 as const, actions: [open, actions] };
  return "statement" in query ? (
    <StatementPanel {...props} query={query} />
  ) : (
    <ExplorationPanel {...props} query={query} />
  );
}
