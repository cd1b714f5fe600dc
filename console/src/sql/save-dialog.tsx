// The dialog that saves a query in the cluster, and adds it to a dashboard.
import type { VNode } from "preact";
import { useState } from "preact/hooks";
import { hasStatus, newId, putDocument, type Summary } from "../api/documents";
import { servesZonedTimes } from "../api/game";
import type { Loaded } from "../state/requests";
import { Choice } from "../ui/choice";
import { Checkbox, Field } from "../ui/controls";
import { Dialog } from "../ui/dialog";
import { isReadOnly } from "../values/sql";
import { encodeDashboard, encodeQuery, type Query } from "./formats";
import { changeDashboard, ofKind, type SavedQuery } from "./store";

/** No document has this id. */
const NEW_DASHBOARD = "+";

interface Props {
  game: string;
  query: Query;
  /** The saved query that the user opened. */
  saved?: SavedQuery;
  documents: Loaded<Summary[]>;
  done: (saved: SavedQuery) => void;
  close: () => void;
}

export function SaveDialog({ game, query, saved, documents, done, close }: Props): VNode {
  const [title, setTitle] = useState(saved?.title ?? "");
  const [isCopy, setCopy] = useState(false);
  const [dashboard, setDashboard] = useState("");
  const [dashboardTitle, setDashboardTitle] = useState("");
  // The ids are fixed, so that another attempt after a lost response creates no duplicate.
  const [ids] = useState(() => ({ query: newId(), dashboard: newId() }));
  const replaced = isCopy ? undefined : saved;

  const save = async (): Promise<void> => {
    // Before the cluster's upgrade, the user has seen the results for `timestamp`, and the upgrade must keep them.
    const isBeforeUpgrade = "statement" in query && !query.hasPlainTimes && !(await servesZonedTimes(game));
    const stored = isBeforeUpgrade ? { ...query, hasPlainTimes: true } : query;
    const draft = {
      kind: "query",
      title: title.trim(),
      body: encodeQuery(stored),
      version: replaced?.version,
    } as const;
    const summary = await putDocument(game, replaced?.id ?? ids.query, draft).catch((cause: unknown) => {
      if (!replaced || !hasStatus(cause, 409)) throw cause;
      throw new Error("The query has been changed or deleted since you opened it. Save yours as a copy.", { cause });
    });
    setCopy(false);
    done({ ...summary, query: stored });
    if (dashboard === NEW_DASHBOARD) {
      const body = encodeDashboard([summary.id]);
      await putDocument(game, ids.dashboard, { kind: "dashboard", title: dashboardTitle.trim(), body });
    } else if (dashboard) {
      await changeDashboard(game, dashboard, ({ queries }) => ({ queries: [...queries, summary.id] }));
    }
  };
  const isComplete = title.trim() !== "" && (dashboard !== NEW_DASHBOARD || dashboardTitle.trim() !== "");
  return (
    <Dialog
      title="Save query"
      verb="Save"
      close={close}
      confirm={isComplete && (() => save().finally(documents.refresh))}
    >
      <Field label="Name" maxLength={100} value={title} set={setTitle} />
      {saved && <Checkbox label="Save as a copy" value={isCopy} set={setCopy} />}
      {"exploration" in query || isReadOnly(query.statement) ? (
        <Choice
          label="Add to a dashboard"
          options={[
            { value: "", label: "None" },
            { value: NEW_DASHBOARD, label: "New dashboard…" },
            ...ofKind(documents.data, "dashboard").map((each) => ({ value: each.id, label: each.title })),
          ]}
          value={dashboard}
          set={setDashboard}
        />
      ) : (
        <p class="note">This statement may write, so it cannot be on a dashboard.</p>
      )}
      {dashboard === NEW_DASHBOARD && (
        <Field label="Name of the dashboard" maxLength={100} value={dashboardTitle} set={setDashboardTitle} />
      )}
      <p class="note">Every user who can read this game can read the query.</p>
    </Dialog>
  );
}
