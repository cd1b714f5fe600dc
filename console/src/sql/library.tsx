// The list of a game's saved queries.
import type { VNode } from "preact";
import { useRef, useState } from "preact/hooks";
import { deleteDocument, type Summary } from "../api/documents";
import { useAction, type Loaded } from "../state/requests";
import { link } from "../state/route";
import { Dialog } from "../ui/dialog";
import { download } from "../ui/download";
import { Failure, Panel } from "../ui/panel";
import { secondText } from "../values/time";
import { encodeStatement } from "./formats";
import { decode, encode, type FileQuery } from "./query-file";
import { importQueries, loadQuery, ofKind } from "./store";

const FILE_BYTES_MAX = 2 << 20;

export const lastChange = ({ updated_by, updated_ms }: Summary): string =>
  `Changed by ${updated_by} at ${secondText(updated_ms)} UTC`;

interface Props {
  game: string;
  documents: Loaded<Summary[]>;
  canAnalyze: boolean;
}

export function LibraryPanel({ game, documents, canAnalyze }: Props): VNode {
  const picker = useRef<HTMLInputElement>(null);
  const [deleting, setDeleting] = useState<Summary>();
  const { busy, error, run } = useAction();
  const queries = ofKind(documents.data, "query");
  const importFile = async (input: HTMLInputElement): Promise<void> => {
    const file = input.files?.[0];
    input.value = "";
    if (!file) return;
    if (file.size > FILE_BYTES_MAX) throw new Error("The file is larger than 2 MiB.");
    await importQueries(game, decode(await file.text())).finally(documents.refresh);
  };
  const exportFile = async (): Promise<void> => {
    const statements: FileQuery[] = [];
    for (const { id } of queries) {
      const saved = await loadQuery(game, id);
      if (saved && "statement" in saved.query)
        statements.push({ name: saved.title, ...encodeStatement(saved.query), pinned: false });
    }
    download(`${game}-queries.json`, "application/json", [encode(statements)]);
  };
  return (
    <Panel title="Saved queries" note="Shared with all users of the game.">
      <Failure error={error ?? documents.error} />
      {queries.length > 0 && (
        <div class="scroll">
          {queries.map((query) => (
            <div class="entry">
              <a
                class="link grow"
                title={`${query.title}\n${lastChange(query)}`}
                href={link("sql", { game, saved: query.id })}
              >
                {query.title}
              </a>
              {canAnalyze && (
                <button class="link" aria-label={`Delete ${query.title}`} onClick={() => setDeleting(query)}>
                  ×
                </button>
              )}
            </div>
          ))}
        </div>
      )}
      <div class="row">
        {canAnalyze && (
          <button class="link" disabled={busy} onClick={() => picker.current?.click()}>
            Import
          </button>
        )}
        <button class="link" disabled={busy || !queries.length} onClick={() => run(exportFile)}>
          Export statements
        </button>
      </div>
      <input
        ref={picker}
        hidden
        type="file"
        accept=".json"
        onChange={({ currentTarget }) => run(() => importFile(currentTarget))}
      />
      {deleting && (
        <Dialog
          danger
          title={`Delete “${deleting.title}”`}
          verb="Delete"
          close={() => setDeleting(undefined)}
          confirm={() => deleteDocument(game, deleting).finally(documents.refresh)}
        >
          <p>This deletes the query for all users, also on their dashboards. {lastChange(deleting)}.</p>
        </Dialog>
      )}
    </Panel>
  );
}
