// Exported files of saved queries: `{"version":1,"queries":[FileQuery, ...]}`.
//
// The console of release 0.2.0 kept the same text in the browser's local storage.
import type { Draft } from "../api/documents";
import { decodeStatement, encodeDashboard, encodeQuery, VIEWS, type StoredStatement } from "./formats";

const TITLE_BYTES_MAX = 200;

export interface FileQuery extends StoredStatement {
  name: string;
  pinned: boolean;
}

function isQuery(value: unknown): value is FileQuery {
  const { name, statement, view, pinned, zonedTimes = false } = (value ?? {}) as Record<string, unknown>;
  return (
    typeof name === "string" &&
    typeof statement === "string" &&
    typeof pinned === "boolean" &&
    typeof zonedTimes === "boolean" &&
    VIEWS.some((known) => known === view)
  );
}

export const encode = (queries: FileQuery[]): string => JSON.stringify({ version: 1, queries });

export function decode(source: string): FileQuery[] {
  const { version, queries } = (JSON.parse(source) ?? {}) as Record<string, unknown>;
  if (version === 1 && Array.isArray(queries) && queries.every(isQuery)) return queries;
  throw new Error("This is not a list of saved queries in format version 1.");
}

/** Returns a name as a title that the server accepts. */
function toTitle(name: string): string {
  const title = name.replace(/\p{Cc}/gu, " ").trim() || "Untitled";
  return title.slice(0, new TextEncoder().encodeInto(title, new Uint8Array(TITLE_BYTES_MAX)).read);
}

/** Returns an id from the 64-bit FNV-1a hash of a document. */
function contentId(draft: Draft): string {
  let hash = 0xcbf29ce484222325n;
  for (const byte of new TextEncoder().encode(JSON.stringify(draft))) {
    hash = BigInt.asUintN(64, (hash ^ BigInt(byte)) * 0x100000001b3n);
  }
  return `imported-${hash.toString(36)}`;
}

/**
 * Returns a document for each query, and then a dashboard if any is pinned. An id follows from the content, so an
 * import replaces nothing, and repeating an interrupted one creates no duplicates.
 */
export function toDocuments(queries: FileQuery[]): { id: string; draft: Draft }[] {
  const withId = (draft: Draft): { id: string; draft: Draft } => ({ id: contentId(draft), draft });
  const documents = queries.map((query) =>
    withId({ kind: "query", title: toTitle(query.name), body: encodeQuery(decodeStatement(query)) }),
  );
  const pinned = documents.filter((_, index) => queries[index]?.pinned).map(({ id }) => id);
  if (!pinned.length) return documents;
  return [...documents, withId({ kind: "dashboard", title: "Pinned queries", body: encodeDashboard(pinned) })];
}
