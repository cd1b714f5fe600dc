// The navigation, and the choice of a page that the user's role allows.
import type { VNode } from "preact";
import { useEffect, useState } from "preact/hooks";
import { admin } from "../api/rpc";
import { clearCredentials, hasCredentials } from "../api/transport";
import type { Grant } from "../generated/access_pb";
import { useAction } from "../state/requests";
import { link, useRoute } from "../state/route";
import { Field, Form, Select } from "../ui/controls";
import { Empty, Failure, Panel } from "../ui/panel";
import { GAME_PAGES, OPERATOR_PAGES, type Page } from "./pages";
import { permissionsOn } from "./permissions";
import { switchTheme } from "./theme";

export interface Session {
  principal: string;
  grants: Grant[];
  games: string[];
}

function FirstGame({ done }: { done: () => void }): VNode {
  const [name, setName] = useState("");
  const { busy, error, run } = useAction();
  return (
    <Panel title="Create the first game" note="A game holds the events and the state of its players.">
      <Form layout="fields" submit={() => run(() => admin.createGame({ name }).then(done))}>
        <Field label="Name" required placeholder="rpg" value={name} set={setName} />
        <button class="primary" disabled={busy}>
          Create game
        </button>
      </Form>
      <Failure error={error} />
    </Panel>
  );
}

function signOut(): void {
  clearCredentials();
  location.replace("/");
}

export function Shell({
  session: { principal, grants, games },
  refresh,
}: {
  session: Session;
  refresh: () => void;
}): VNode {
  const { page: path, params } = useRoute();
  // A game that is created later must not replace the one on the screen.
  const [initial] = useState(games[0]);
  const game = params.game ?? initial ?? games[0] ?? "";
  const page = [...GAME_PAGES, ...OPERATOR_PAGES].find((known) => known.path === path);
  const { canRead, canAnalyze, canWrite, isOperator } = permissionsOn(game, grants);
  useEffect(() => {
    document.title = [page?.title, game, "Galoo"].filter(Boolean).join(" · ");
    scrollTo(0, 0);
  }, [page, game]);

  const content = (): VNode => {
    if (!page) return <Empty>This page does not exist.</Empty>;
    const view = (
      <page.View
        key={game}
        game={game}
        params={params}
        canAnalyze={canAnalyze}
        canWrite={canWrite}
        isOperator={isOperator}
      />
    );
    if (OPERATOR_PAGES.includes(page)) return isOperator ? view : <Empty>This page needs the operator role.</Empty>;
    if (!canRead) {
      return (
        <Empty>
          This page needs the viewer, analyst or backend role on {game || "a game"}. An operator can grant it.
        </Empty>
      );
    }
    if (!game) return <FirstGame done={refresh} />;
    return games.includes(game) ? view : <Empty>The game “{game}” does not exist.</Empty>;
  };
  const item = (target: Page): VNode => (
    <a href={link(target.path, { game })} aria-current={target === page && "page"}>
      <svg viewBox="0 0 16 16" aria-hidden="true">
        <path d={target.icon} />
      </svg>
      {target.title}
    </a>
  );
  return (
    <div class="shell">
      <aside>
        <nav>
          <div class="brand">
            <img src="/console/icon.svg" alt="" />
            Galoo
          </div>
          {game && (
            <Select
              label="Game"
              options={games}
              value={game}
              set={(name) => (location.hash = link(path, { game: name }))}
            />
          )}
          {GAME_PAGES.map(item)}
          {isOperator && (
            <>
              <hr />
              {OPERATOR_PAGES.map(item)}
            </>
          )}
          <footer>
            {hasCredentials() && (
              <>
                <span>{principal}</span>
                <button class="link" onClick={signOut}>
                  Sign out
                </button>
              </>
            )}
            <button class="link" onClick={switchTheme}>
              Switch theme
            </button>
          </footer>
        </nav>
      </aside>
      <main>{content()}</main>
    </div>
  );
}
