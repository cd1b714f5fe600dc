// Offers to move the queries that the console of release 0.2.0 stored in the browser to the cluster.
import type { VNode } from "preact";
import { useState } from "preact/hooks";
import { messageOf } from "../api/rpc";
import { link } from "../state/route";
import { Dialog } from "../ui/dialog";
import { download } from "../ui/download";
import { Failure } from "../ui/panel";
import { decode, encode, type FileQuery } from "./query-file";
import { importQueries } from "./store";

const storageKey = (game: string): string => `galoo.queries.${game}`;

export function readBrowserQueries(game: string): { queries: FileQuery[]; error?: string } {
  try {
    return { queries: decode(localStorage.getItem(storageKey(game)) ?? encode([])) };
  } catch (error) {
    return { queries: [], error: `Cannot read ${storageKey(game)} in local storage: ${messageOf(error)}` };
  }
}

export function BrowserQueries({
  game,
  canAnalyze,
  moved,
}: {
  game: string;
  canAnalyze: boolean;
  moved: () => void;
}): VNode {
  const [isMoving, setMoving] = useState(false);
  const { queries, error } = readBrowserQueries(game);
  if (!queries.length) return <Failure error={error} />;
  const move = async (): Promise<void> => {
    await importQueries(game, queries).finally(moved);
    localStorage.removeItem(storageKey(game));
  };
  return (
    <div class="notice row">
      <span class="grow">
        These queries are stored only in this browser:{" "}
        {queries.map(({ name }, index) => (
          <>
            {index > 0 && ", "}
            <a href={link("sql", { game, local: name })}>{name}</a>
          </>
        ))}
        .
      </span>
      <button onClick={() => download(`${game}-queries.json`, "application/json", [encode(queries)])}>Download</button>
      {canAnalyze && (
        <button class="primary" onClick={() => setMoving(true)}>
          Move to the cluster…
        </button>
      )}
      {isMoving && (
        <Dialog title="Move the queries to the cluster" verb="Move" close={() => setMoving(false)} confirm={move}>
          <p>
            Every user who can read this game will be able to read them, so check that none contains a password. The
            pinned ones become the dashboard “Pinned queries”.
          </p>
          <div class="scroll stack">
            {queries.map(({ statement }) => (
              <pre>{statement}</pre>
            ))}
          </div>
        </Dialog>
      )}
    </div>
  );
}
