// Reads and changes the dashboards and saved queries that the cluster stores.
import { useLayoutEffect, useState } from "preact/hooks";
import { getDocument, hasStatus, listDocuments, putDocument, type Summary } from "../api/documents";
import { servesZonedTimes } from "../api/game";
import { messageOf } from "../api/rpc";
import { usePoll, type Loaded } from "../state/requests";
import { link } from "../state/route";
import { decodeDashboard, decodeQuery, encodeDashboard, type Query } from "./formats";
import { toDocuments, type FileQuery } from "./query-file";

const ATTEMPTS_MAX = 5;

export interface SavedQuery extends Summary {
  query: Query;
}

export interface Dashboard extends Summary {
  /** The ids of its saved queries. */
  queries: string[];
}

export const useDocuments = (game: string): Loaded<Summary[]> =>
  usePoll(game, (signal) => listDocuments(game, signal), { everyMs: 15_000 });

export const ofKind = (documents: Summary[] | undefined, kind: string): Summary[] =>
  documents?.filter((summary) => summary.kind === kind) ?? [];

/** Returns null if the query does not exist. */
export async function loadQuery(game: string, id: string, signal?: AbortSignal): Promise<SavedQuery | null> {
  const stored = await getDocument(game, id, signal);
  return stored?.kind === "query" ? { ...stored, query: decodeQuery(stored.body) } : null;
}

/** Returns null if the dashboard does not exist. */
export async function loadDashboard(game: string, id: string, signal?: AbortSignal): Promise<Dashboard | null> {
  const stored = await getDocument(game, id, signal);
  return stored?.kind === "dashboard" ? { ...stored, queries: decodeDashboard(stored.body) } : null;
}

/** Returns the page that edits a query. */
export const pageOf = (query: Query): string => ("exploration" in query ? "explore" : "sql");

interface Opened {
  saved?: SavedQuery;
  isLoading: boolean;
  error?: string;
  /** Records the version that the page has just stored. */
  setSaved: (saved: SavedQuery) => void;
}

/**
 * Opens a saved query on `page`, or goes to the page that can edit it.
 *
 * The query is read once. A refresh would adopt the version of another user's change, and saving would then overwrite
 * that change without a conflict.
 */
export function useSavedQuery(game: string, id: string | undefined, page: string): Opened {
  const [state, setState] = useState<{ id?: string; saved?: SavedQuery; error?: string }>({});
  useLayoutEffect(() => {
    if (!id || state.saved?.id === id) {
      setState(id ? { id, saved: state.saved } : {});
      return;
    }
    const controller = new AbortController();
    const open = async (): Promise<void> => {
      const saved = await loadQuery(game, id, controller.signal);
      if (!saved) throw new Error("This saved query does not exist.");
      if (pageOf(saved.query) === page) setState({ id, saved });
      else location.replace(link(pageOf(saved.query), { game, saved: id }));
    };
    open().catch((error: unknown) => {
      if (!controller.signal.aborted) setState({ id, error: messageOf(error) });
    });
    return () => controller.abort();
  }, [id]);
  // After saving under a new id, the address has the old one for a moment.
  const isCurrent = state.id === id || (id !== undefined && state.saved?.id === id);
  return {
    ...(isCurrent && state),
    isLoading: Boolean(id) && !isCurrent,
    setSaved: (saved) => setState({ id, saved }),
  };
}

/** Applies a change to the current version of a dashboard, so that it keeps the changes of other users. */
export async function changeDashboard(
  game: string,
  id: string,
  change: (old: Dashboard) => Partial<Dashboard>,
): Promise<void> {
  for (let attempt = 1; ; attempt++) {
    const old = await loadDashboard(game, id);
    if (!old) throw new Error("The dashboard has been deleted.");
    const { title, queries, version } = { ...old, ...change(old) };
    try {
      await putDocument(game, id, { kind: "dashboard", title, body: encodeDashboard(queries), version });
      return;
    } catch (error) {
      if (!hasStatus(error, 409) || attempt === ATTEMPTS_MAX) throw error;
    }
  }
}

/** Stores the queries of a file, or those of the browser, in the cluster. */
export async function importQueries(game: string, queries: FileQuery[]): Promise<void> {
  const zoned = queries.find(({ zonedTimes }) => zonedTimes);
  if (zoned && !(await servesZonedTimes(game))) {
    throw new Error(`“${zoned.name}” reads event_time as timestamptz, which needs galoo cluster upgrade first.`);
  }
  for (const { id, draft } of toDocuments(queries)) {
    await putDocument(game, id, draft).catch((error: unknown) => {
      // A conflict means that an earlier import stored the document, and that it has been edited since.
      if (!hasStatus(error, 409)) throw new Error(`Cannot store “${draft.title}”: ${messageOf(error)}`);
    });
  }
}
