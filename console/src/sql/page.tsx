// The SQL page. A link only fills the editor: a statement runs when the user runs it.
import type { VNode } from "preact";
import { useEffect, useLayoutEffect, useRef, useState } from "preact/hooks";
import { listTables } from "../api/game";
import { DEFAULT_RANGE, sqlInRange } from "../state/range";
import { useAction, usePoll } from "../state/requests";
import { link, type PageProps } from "../state/route";
import { Segments } from "../ui/controls";
import { CopyLink } from "../ui/copy-link";
import { download } from "../ui/download";
import { Empty, Failure, PageHeader, Panel, Show } from "../ui/panel";
import { RangePicker } from "../ui/range";
import { toCsv } from "../values/csv";
import { counted } from "../values/format";
import { hasZonedTimes, isReadOnly, parameterCount, type Result } from "../values/sql";
import { duration } from "../values/time";
import { BrowserQueries, readBrowserQueries } from "./browser-queries";
import { Editor } from "./editor";
import { decodeStatement, VIEWS, type StatementQuery } from "./formats";
import { LibraryPanel } from "./library";
import { PLAIN_TIMES_NOTE, ResultView } from "./result";
import { SaveDialog } from "./save-dialog";
import { SchemaBrowser } from "./schema";
import { useDocuments, useSavedQuery, type SavedQuery } from "./store";

const EXAMPLE = "SELECT event_type, count(*) AS events\nFROM events\nGROUP BY 1 ORDER BY 2 DESC LIMIT 20";

/** The editor's content by game. It is not persisted, because a statement may contain a password. */
const drafts = new Map<string, StatementQuery>();

const unsaved = (statement: string): StatementQuery => ({ statement, view: "Table", hasPlainTimes: false });

export function SqlPage({ game, params, canAnalyze }: PageProps): VNode {
  const { range = DEFAULT_RANGE } = params;
  const documents = useDocuments(game);
  const { saved, error: openError, setSaved } = useSavedQuery(game, params.saved, "sql");
  const tables = usePoll(game, (signal) => listTables(game, signal), { everyMs: 60_000 });
  const [query, setQuery] = useState(drafts.get(game) ?? unsaved(EXAMPLE));
  const [result, setResult] = useState<Result & { durationMs: number }>();
  const [isSaving, setSaving] = useState(false);
  const { busy, error, run } = useAction();
  const controller = useRef<AbortController>(undefined);
  const edit = (change: Partial<StatementQuery>): void => setQuery((old) => ({ ...old, ...change }));
  const cancel = (): void => controller.current?.abort();
  useLayoutEffect(() => {
    const local = params.local ? readBrowserQueries(game).queries.find(({ name }) => name === params.local) : undefined;
    if (params.query) setQuery(unsaved(params.query));
    else if (local) setQuery(decodeStatement(local));
    else if (saved && "statement" in saved.query) setQuery(saved.query);
  }, [params.query, params.local, saved]);
  useLayoutEffect(() => void drafts.set(game, query), [query]);
  useEffect(() => cancel, []);
  // The result must not appear under another range or type of times than its own.
  useLayoutEffect(() => setResult(undefined), [range, query.hasPlainTimes]);

  const execute = async (): Promise<void> => {
    const { signal } = (controller.current = new AbortController());
    const mayWrite = !isReadOnly(query.statement);
    const startedMs = performance.now();
    setResult(undefined);
    try {
      setResult({
        ...(await sqlInRange(game, query, range, signal)),
        durationMs: performance.now() - startedMs,
      });
    } catch (cause) {
      if (!signal.aborted) throw cause;
      throw new Error(`The statement was cancelled.${mayWrite ? " It may already have committed." : ""}`, { cause });
    }
    if (mayWrite) tables.refresh();
  };
  const finish = (stored: SavedQuery): void => {
    setSaved(stored);
    location.hash = link("sql", { game, saved: stored.id, range: params.range });
  };
  // Another statement leaves the saved query, so that saving it does not replace that query.
  const start = (statement: string): void => {
    setQuery(unsaved(statement));
    location.hash = link("sql", { game });
  };
  const events = tables.data?.find(({ schema, name }) => schema === "public" && name === "events");
  return (
    <>
      <PageHeader title={saved?.title ?? "SQL"}>
        {parameterCount(query.statement) > 0 && <RangePicker choice={range} />}
        {saved && <CopyLink />}
      </PageHeader>
      <Failure error={openError} />
      <BrowserQueries game={game} canAnalyze={canAnalyze} moved={documents.refresh} />
      <div class="workbench">
        <div class="stack">
          <LibraryPanel game={game} documents={documents} canAnalyze={canAnalyze} />
          <Panel title="Schema">
            <Show of={tables}>{(list) => <SchemaBrowser tables={list} open={start} />}</Show>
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
              {canAnalyze && <button onClick={() => setSaving(true)}>Save…</button>}
            </div>
            {/* An edit keeps the type, because another would change the parts that the user has not touched. */}
            {query.hasPlainTimes && hasZonedTimes(events?.columns) && (
              <div class="notice row">
                <span class="grow">{PLAIN_TIMES_NOTE}</span>
                <button disabled={busy} onClick={() => edit({ hasPlainTimes: false })}>
                  Use timestamptz
                </button>
              </div>
            )}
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
                  <button onClick={() => download(`${saved?.title ?? game}.csv`, "text/csv", [toCsv(result)])}>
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
      {isSaving && (
        <SaveDialog
          game={game}
          query={query}
          saved={saved}
          documents={documents}
          done={finish}
          close={() => setSaving(false)}
        />
      )}
    </>
  );
}
