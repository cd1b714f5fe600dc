// The list of a game's dashboards, and the page of one.
import type { VNode } from "preact";
import { useState } from "preact/hooks";
import { deleteDocument, newId, putDocument, type Summary } from "../api/documents";
import { REFRESH_MS } from "../explore/answer";
import { loadCatalog } from "../explore/catalog";
import { useAction, usePoll } from "../state/requests";
import { link, setParams, type PageProps } from "../state/route";
import { Choice } from "../ui/choice";
import { Field } from "../ui/controls";
import { CopyLink } from "../ui/copy-link";
import { Dialog } from "../ui/dialog";
import { Empty, Failure, PageHeader, Show } from "../ui/panel";
import { RangePicker } from "../ui/range";
import { Table } from "../ui/table";
import { secondText } from "../values/time";
import { BrowserQueries } from "./browser-queries";
import { DashboardPanel } from "./dashboard-panel";
import { encodeDashboard } from "./formats";
import { lastChange } from "./library";
import { changeDashboard, loadDashboard, ofKind, useDocuments, type Dashboard } from "./store";

interface NameProps {
  title: string;
  verb: string;
  initial?: string;
  confirm: (name: string) => Promise<void>;
  close: () => void;
}

function NameDialog({ initial = "", confirm, ...dialog }: NameProps): VNode {
  const [name, setName] = useState(initial);
  return (
    <Dialog {...dialog} confirm={name.trim() !== "" && (() => confirm(name.trim()))}>
      <Field label="Name" maxLength={100} value={name} set={setName} />
    </Dialog>
  );
}

function AddDialog({
  game,
  present,
  add,
  close,
}: {
  game: string;
  present: string[];
  add: (id: string) => Promise<void>;
  close: () => void;
}): VNode {
  const documents = useDocuments(game);
  const [id, setId] = useState("");
  const options = ofKind(documents.data, "query")
    .filter((query) => !present.includes(query.id))
    .map((query) => ({ value: query.id, label: query.title }));
  return (
    <Dialog title="Add a query" verb="Add" close={close} confirm={id !== "" && (() => add(id))}>
      <Failure error={documents.error} />
      <Choice label="Saved query" options={[{ value: "", label: "Choose…" }, ...options]} value={id} set={setId} />
    </Dialog>
  );
}

function Board({
  game,
  params: { range = "" },
  canAnalyze,
  dashboard,
  refresh,
}: PageProps & { dashboard: Dashboard; refresh: () => void }): VNode {
  const [dialog, setDialog] = useState<"add" | "rename" | "delete">();
  const { busy, error, run } = useAction();
  const catalog = usePoll(game, (signal) => loadCatalog(game, signal), { everyMs: REFRESH_MS });
  const close = (): void => setDialog(undefined);
  const change = (edit: (old: Dashboard) => Partial<Dashboard>): Promise<void> =>
    changeDashboard(game, dashboard.id, edit).finally(refresh);
  const without = ({ queries }: Dashboard, id: string): string[] => queries.filter((other) => other !== id);
  const moveUp = (id: string): Promise<void> =>
    change((old) => {
      const index = old.queries.indexOf(id);
      return index > 0 ? { queries: without(old, id).toSpliced(index - 1, 0, id) } : {};
    });
  const actions = (id: string, index: number): VNode => (
    <>
      {index > 0 && (
        <button class="link" disabled={busy} onClick={() => run(() => moveUp(id))}>
          Move up
        </button>
      )}
      <button class="link" disabled={busy} onClick={() => run(() => change((old) => ({ queries: without(old, id) })))}>
        Remove
      </button>
    </>
  );
  return (
    <>
      <PageHeader title={dashboard.title}>
        <RangePicker isOptional choice={range} />
      </PageHeader>
      <div class="row">
        <span class="note grow">{lastChange(dashboard)}</span>
        <CopyLink />
        {canAnalyze && (
          <>
            <button onClick={() => setDialog("add")}>Add a query…</button>
            <button onClick={() => setDialog("rename")}>Rename…</button>
            <button onClick={() => setDialog("delete")}>Delete…</button>
          </>
        )}
      </div>
      <Failure error={error} />
      {!dashboard.queries.length && (
        <div class="panel">
          <Empty>
            This dashboard is empty. Save an <a href={link("explore", { game })}>exploration</a> or a{" "}
            <a href={link("sql", { game })}>statement</a> to it.
          </Empty>
        </div>
      )}
      <div class="grid">
        {dashboard.queries.map((id, index) => (
          <DashboardPanel
            key={id}
            game={game}
            id={id}
            range={range}
            catalog={catalog}
            actions={canAnalyze && actions(id, index)}
          />
        ))}
      </div>
      {dialog === "add" && (
        <AddDialog
          game={game}
          present={dashboard.queries}
          add={(id) => change(({ queries }) => ({ queries: [...queries, id] }))}
          close={close}
        />
      )}
      {dialog === "rename" && (
        <NameDialog
          title="Rename the dashboard"
          verb="Rename"
          initial={dashboard.title}
          confirm={(title) => change(() => ({ title }))}
          close={close}
        />
      )}
      {dialog === "delete" && (
        <Dialog
          danger
          title={`Delete “${dashboard.title}”`}
          verb="Delete"
          close={close}
          confirm={() => deleteDocument(game, dashboard).then(() => setParams({ id: "" }))}
        >
          <p>This deletes the dashboard for all users. Its queries stay saved.</p>
        </Dialog>
      )}
    </>
  );
}

function OpenDashboard({ id, ...props }: PageProps & { id: string }): VNode {
  const loaded = usePoll(id, (signal) => loadDashboard(props.game, id, signal), { everyMs: 15_000 });
  return (
    <Show of={loaded}>
      {(dashboard) =>
        dashboard ? (
          <Board {...props} dashboard={dashboard} refresh={loaded.refresh} />
        ) : (
          <Empty>This dashboard does not exist.</Empty>
        )
      }
    </Show>
  );
}

function DashboardList({ game, canAnalyze }: PageProps): VNode {
  const documents = useDocuments(game);
  const [createdId, setCreatedId] = useState<string>();
  const create = async (id: string, title: string): Promise<void> => {
    await putDocument(game, id, { kind: "dashboard", title, body: encodeDashboard([]) });
    setParams({ id });
  };
  return (
    <>
      <PageHeader title="Dashboards">
        {canAnalyze && <button onClick={() => setCreatedId(newId())}>New dashboard…</button>}
      </PageHeader>
      <BrowserQueries game={game} canAnalyze={canAnalyze} moved={documents.refresh} />
      <div class="panel">
        <Show of={documents}>
          {(all) => (
            <Table<Summary>
              rows={ofKind(all, "dashboard")}
              empty="This game has no dashboards."
              columns={[
                ["Name", ({ id, title }) => <a href={link("dashboard", { game, id })}>{title}</a>, "wide"],
                ["Changed by", (dashboard) => dashboard.updated_by],
                ["Time (UTC)", (dashboard) => secondText(dashboard.updated_ms)],
              ]}
            />
          )}
        </Show>
      </div>
      {createdId && (
        <NameDialog
          title="New dashboard"
          verb="Create"
          confirm={(title) => create(createdId, title)}
          close={() => setCreatedId(undefined)}
        />
      )}
    </>
  );
}

export function DashboardPage(props: PageProps): VNode {
  const { id } = props.params;
  return id ? <OpenDashboard key={id} {...props} id={id} /> : <DashboardList {...props} />;
}
