// The SQL page. A link only fills the editor: a statement runs when the user runs it.
import type { VNode } from "preact";
import { useEffect, useLayoutEffect, useRef, useState } from "preact/hooks";
import { listTables, sql } from "../api/game";
import { useAction, usePoll } from "../state/requests";
import type { PageProps } from "../state/route";
import { Segments } from "../ui/controls";
import { download } from "../ui/download";
import { Empty, Failure, PageHeader, Panel, Show } from "../ui/panel";
import { toCsv } from "../values/csv";
import { counted } from "../values/format";
import { isReadOnly, type Result } from "../values/sql";
import { duration } from "../values/time";
import { Editor } from "./editor";
import { LibraryPanel, SaveDialog, useLibrary } from "./library";
import { ResultView } from "./result";
import { VIEWS, type SavedQuery } from "./saved";
import { SchemaBrowser } from "./schema";

const EXAMPLE = "SELECT event_type, count(*) AS events\nFROM events\nGROUP BY 1 ORDER BY 2 DESC LIMIT 20";

/** The editor's content by game. It is not persisted, because a statement may contain a password. */
const drafts = new Map<string, SavedQuery>();

const unsaved = (statement: string): SavedQuery => ({ name: "", statement, view: "Table", pinned: false });

export function SqlPage({ game, params }: PageProps): VNode {
  const library = useLibrary(game);
  const tables = usePoll(game, (signal) => listTables(game, signal), { everyMs: 60_000 });
  const [query, setQuery] = useState(drafts.get(game) ?? unsaved(EXAMPLE));
  const [result, setResult] = useState<Result & { durationMs: number }>();
  const [isSaving, setSaving] = useState(false);
  const { busy, error, run } = useAction();
  const controller = useRef<AbortController>();
  const edit = (change: Partial<SavedQuery>): void => setQuery((old) => ({ ...old, ...change }));
  const cancel = (): void => controller.current?.abort();
  useLayoutEffect(() => {
    const linked = params.query ? unsaved(params.query) : library.queries.find(({ name }) => name === params.saved);
    if (linked) setQuery(linked);
  }, [params.query, params.saved]);
  useLayoutEffect(() => void drafts.set(game, query), [query]);
  useEffect(() => cancel, []);

  const execute = async (): Promise<void> => {
    const { signal } = (controller.current = new AbortController());
    const mayWrite = !isReadOnly(query.statement);
    const startedMs = performance.now();
    setResult(undefined);
    try {
      setResult({ ...(await sql(game, query.statement, signal)), durationMs: performance.now() - startedMs });
    } catch (cause) {
      if (!signal.aborted) throw cause;
      throw new Error(`The statement was cancelled.${mayWrite ? " It may already have committed." : ""}`, { cause });
    }
    if (mayWrite) tables.refresh();
  };
  return (
    <>
      <PageHeader title="SQL" />
      <div class="workbench">
        <div class="stack">
          <LibraryPanel game={game} library={library} open={setQuery} />
          <Panel title="Schema">
            <Show of={tables}>
              {(list) => <SchemaBrowser tables={list} open={(statement) => setQuery(unsaved(statement))} />}
            </Show>
          </Panel>
        </div>
        <div class="stack">
          <div class="panel">
            <Editor
              value={query.statement}
              tables={tables.data}
              set={(statement) => edit({ statement })}
              run={() => run(execute)}
            />
            <div class="row">
              <button class="primary" disabled={busy} onClick={() => run(execute)}>
                Run
              </button>
              <button disabled={!busy} onClick={cancel}>
                Cancel
              </button>
              <span class="note grow">Ctrl+Enter runs the statement. Ctrl+Space completes a name.</span>
              <button onClick={() => setSaving(true)}>Save…</button>
            </div>
          </div>
          <Panel
            title="Result"
            actions={
              result?.columns[0] && (
                <>
                  <span class="note">
                    {counted(result.rows.length, "row")} in {duration(result.durationMs)}
                  </span>
                  <Segments label="View" options={VIEWS} value={query.view} set={(view) => edit({ view })} />
                  <button onClick={() => download(`${query.name || game}.csv`, "text/csv", [toCsv(result)])}>
                    Download CSV
                  </button>
                </>
              )
            }
          >
            <Failure error={error} />
            {result ? (
              <ResultView game={game} result={result} view={query.view} />
            ) : (
              !error && <Empty>{busy ? "Running…" : "Run a statement to see its result."}</Empty>
            )}
          </Panel>
        </div>
      </div>
      {isSaving && <SaveDialog library={library} query={query} edit={edit} close={() => setSaving(false)} />}
    </>
  );
}
