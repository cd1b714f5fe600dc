// The documents of a game, which hold its dashboards and saved queries.
import { gameUrl } from "./game";
import { HttpError, send } from "./transport";

export interface Summary {
  id: string;
  kind: string;
  title: string;
  updated_by: string;
  updated_ms: number;
  version: string;
}

/** Any analyst can write a body, so it must be validated. */
export interface Stored extends Summary {
  body: unknown;
}

export interface Draft {
  kind: "dashboard" | "query";
  title: string;
  body: object;
  /** The version to replace. Absent for a new document. */
  version?: string;
}

/** `randomUUID` does not exist on a page without TLS. */
export const newId = (): string =>
  Array.from(crypto.getRandomValues(new Uint8Array(12)), (byte) => (byte % 36).toString(36)).join("");

export const hasStatus = (error: unknown, status: number): boolean =>
  error instanceof HttpError && error.status === status;

/** An id can come from a link, and one such as `..` would address another route. */
function documentUrl(game: string, id: string): string {
  if (!/^[\w-]{1,64}$/.test(id)) throw new Error(`“${id}” is not the id of a dashboard or a saved query.`);
  return gameUrl(game, `documents/${id}`);
}

/** Lists the documents by title. */
export async function listDocuments(game: string, signal?: AbortSignal): Promise<Summary[]> {
  const response = await send(gameUrl(game, "documents"), { signal });
  const { documents } = (await response.json()) as { documents: Summary[] };
  return documents.sort((a, b) => a.title.localeCompare(b.title));
}

/** Returns null if the document does not exist. */
export async function getDocument(game: string, id: string, signal?: AbortSignal): Promise<Stored | null> {
  try {
    return (await (await send(documentUrl(game, id), { signal })).json()) as Stored;
  } catch (error) {
    if (hasStatus(error, 404)) return null;
    throw error;
  }
}

/** Fails with status 409 if the stored version is not the draft's. Repeating a request is safe. */
export async function putDocument(game: string, id: string, draft: Draft): Promise<Summary> {
  const headers = { "content-type": "application/json" };
  const response = await send(documentUrl(game, id), { method: "PUT", headers, body: JSON.stringify(draft) });
  return (await response.json()) as Summary;
}

export async function deleteDocument(game: string, { id, version }: Summary): Promise<void> {
  await send(`${documentUrl(game, id)}?version=${encodeURIComponent(version)}`, { method: "DELETE" });
}
