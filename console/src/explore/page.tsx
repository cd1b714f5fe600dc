// The Explore page. Its address holds the exploration, so every state of the page has a link.
import type { VNode } from "preact";
import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { LibraryPanel } from "../sql/library";
import { SaveDialog } from "../sql/save-dialog";
import { useDocuments, useSavedQuery, type SavedQuery } from "../sql/store";
import { DEFAULT_RANGE, usePeriod } from "../state/range";
import { usePoll } from "../state/requests";
import { link, setParams, type PageProps } from "../state/route";
import { Segments } from "../ui/controls";
import { CopyLink } from "../ui/copy-link";
import { Empty, Failure, PageHeader, Panel, Show } from "../ui/panel";
import { RangePicker, ShiftNotice } from "../ui/range";
import { Answer, REFRESH_MS } from "./answer";
import { loadCatalog } from "./catalog";
import { KINDS, NEW_ANALYSES, NEW_EXPLORATION, toExploration, type Analysis, type Exploration } from "./exploration";
import { ExplorationForm } from "./form";
import { toStatement } from "./statement";

/** The pause in typing after which the exploration runs. */
const DEBOUNCE_MS = 500;

function parse(source: string): Exploration | undefined {
  try {
    return toExploration(JSON.parse(source));
  } catch {
    return undefined;
  }
}

/** Returns the form's content, which is ahead of the address while the user types, and its setter. */
function useDraft(current: Exploration): [Exploration, (draft: Exploration) => void] {
  const [draft, setDraft] = useState(current);
  const encoded = JSON.stringify(current);
  const written = useRef<string>(undefined);
  // A link or the Back button replaces the draft. The draft's own arrival in the address must not undo later typing.
  useLayoutEffect(() => {
    if (encoded !== written.current) setDraft(current);
    written.current = undefined;
  }, [encoded]);
  useLayoutEffect(() => {
    const q = JSON.stringify(draft);
    if (q === encoded) return;
    const timer = setTimeout(() => {
      written.current = q;
      setParams({ q });
    }, DEBOUNCE_MS);
    return () => clearTimeout(timer);
  }, [draft, encoded]);
  return [draft, setDraft];
}

interface Props extends PageProps {
  saved?: SavedQuery;
  setSaved: (saved: SavedQuery) => void;
}

function Workspace({ game, params, canAnalyze, saved, setSaved }: Props): VNode {
  const stored = saved && "exploration" in saved.query ? saved.query : undefined;
  const linked = params.q ? parse(params.q) : undefined;
  const exploration = linked ?? stored?.exploration ?? NEW_EXPLORATION;
  const range = params.range ?? stored?.range ?? DEFAULT_RANGE;
  const [draft, setDraft] = useDraft(exploration);
  const [isSaving, setSaving] = useState(false);
  const documents = useDocuments(game);
  const catalog = usePoll(game, (signal) => loadCatalog(game, signal), { everyMs: REFRESH_MS });
  const period = usePeriod(game, range, { zone: catalog.data?.settings.zone, everyMs: REFRESH_MS });

  // Each kind of analysis keeps its form while the user looks at another.
  const forms = useRef<Partial<Record<Analysis["kind"], Pick<Exploration, "analysis" | "activityOnly">>>>({});
  const choose = (kind: Analysis["kind"]): void => {
    const { analysis, activityOnly } = draft;
    forms.current[analysis.kind] = { analysis, activityOnly };
    // Retention starts with the overview's definition.
    const initial = { analysis: NEW_ANALYSES[kind], activityOnly: activityOnly || kind === "Retention" };
    setDraft({ ...draft, ...(forms.current[kind] ?? initial) });
  };
  const finish = (query: SavedQuery): void => {
    setSaved(query);
    location.hash = link("explore", { game, saved: query.id });
  };
  const statement = catalog.data && period.data && toStatement(exploration, catalog.data, period.data.range);
  return (
    <>
      <PageHeader title={saved?.title ?? "Explore"}>
        <RangePicker choice={range} period={period.data} />
      </PageHeader>
      <div class="row">
        <Segments label="Analysis" options={KINDS} value={draft.analysis.kind} set={choose} />
        <span class="grow" />
        <CopyLink />
        {canAnalyze && <button onClick={() => setSaving(true)}>Save…</button>}
      </div>
      {params.q && !linked && <Failure error="The exploration in this link is invalid or cut off." />}
      <Show of={catalog}>
        {(fields) => (
          <Show of={period}>
            {(shown) => (
              <>
                <ShiftNotice period={shown} />
                <div class="explore">
                  <div class="stack">
                    <ExplorationForm
                      source={{ game, catalog: fields, range: shown.range }}
                      value={draft}
                      set={setDraft}
                    />
                    <LibraryPanel game={game} documents={documents} canAnalyze={canAnalyze} />
                  </div>
                  <div class="stack">
                    <Answer title="Result" game={game} exploration={exploration} catalog={fields} period={shown} />
                    {typeof statement === "string" && (
                      <Panel
                        title="Statement"
                        actions={
                          <a class="link" href={link("sql", { game, query: statement })}>
                            Open in the editor
                          </a>
                        }
                      >
                        <pre>{statement}</pre>
                      </Panel>
                    )}
                  </div>
                </div>
              </>
            )}
          </Show>
        )}
      </Show>
      {isSaving && (
        <SaveDialog
          game={game}
          query={{ exploration: draft, range }}
          saved={saved}
          documents={documents}
          done={finish}
          close={() => setSaving(false)}
        />
      )}
    </>
  );
}

export function ExplorePage(props: PageProps): VNode {
  const { saved, isLoading, error, setSaved } = useSavedQuery(props.game, props.params.saved, "explore");
  if (isLoading) return <Empty>Loading…</Empty>;
  return (
    <>
      <Failure error={error} />
      <Workspace {...props} saved={saved} setSaved={setSaved} />
    </>
  );
}
