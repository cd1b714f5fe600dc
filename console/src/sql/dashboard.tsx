// The dashboard of pinned queries.
import type { VNode } from "preact";
import { sql } from "../api/game";
import { usePoll } from "../state/requests";
import { link, type PageProps } from "../state/route";
import { Empty, Failure, PageHeader, Panel, Show } from "../ui/panel";
import { isReadOnly } from "../values/sql";
import { secondText } from "../values/time";
import { save, useLibrary } from "./library";
import { ResultView } from "./result";
import type { SavedQuery } from "./saved";

function Pin({
  game,
  query: { name, statement, view },
  unpin,
}: {
  game: string;
  query: SavedQuery;
  unpin: () => void;
}): VNode {
  // An imported file can pin any statement.
  const isSafe = isReadOnly(statement);
  const loaded = usePoll(isSafe ? statement : null, (signal) => sql(game, statement, signal), {
    everyMs: 5000,
    expensive: true,
  });
  return (
    <Panel
      span={6}
      title={name}
      actions={
        <>
          {loaded.updatedMs && <span class="note">As of {secondText(loaded.updatedMs).slice(11)} UTC</span>}
          <a class="link" href={link("sql", { game, saved: name })}>
            Edit
          </a>
          <button class="link" onClick={unpin}>
            Unpin
          </button>
        </>
      }
    >
      {isSafe ? (
        <Show of={loaded}>{(result) => <ResultView game={game} result={result} view={view} />}</Show>
      ) : (
        <Empty>This statement may write, so the dashboard does not run it.</Empty>
      )}
    </Panel>
  );
}

export function DashboardPage({ game }: PageProps): VNode {
  const library = useLibrary(game);
  const pinned = library.queries.filter((query) => query.pinned);
  return (
    <>
      <PageHeader title="Dashboard">
        <span class="note">Pinned queries are stored only in this browser.</span>
      </PageHeader>
      <Failure error={library.error} />
      {!pinned.length && (
        <div class="panel">
          <Empty>
            Nothing is pinned. <a href={link("sql", { game })}>Write a query</a>, and save it with “Pin to the
            dashboard”.
          </Empty>
        </div>
      )}
      <div class="grid">
        {pinned.map((query) => (
          <Pin key={query.name} game={game} query={query} unpin={() => save(library, { ...query, pinned: false })} />
        ))}
      </div>
    </>
  );
}
