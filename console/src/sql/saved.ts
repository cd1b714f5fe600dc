// Saved queries. Local storage and exported files hold `{"version":1,"queries":[SavedQuery, ...]}`.

const QUERIES_MAX = 200;

export const VIEWS = ["Table", "Line", "Bar"] as const;
export type View = (typeof VIEWS)[number];

export interface SavedQuery {
  name: string;
  statement: string;
  view: View;
  pinned: boolean;
}

function isQuery(value: unknown): value is SavedQuery {
  const { name, statement, view, pinned } = (value ?? {}) as Record<string, unknown>;
  return (
    typeof name === "string" &&
    typeof statement === "string" &&
    typeof pinned === "boolean" &&
    VIEWS.some((known) => known === view)
  );
}

export function encode(queries: SavedQuery[]): string {
  if (queries.length > QUERIES_MAX) throw new Error(`A game can have ${QUERIES_MAX} saved queries. Delete some first.`);
  return JSON.stringify({ version: 1, queries });
}

export function decode(source: string): SavedQuery[] {
  const { version, queries } = (JSON.parse(source) ?? {}) as Record<string, unknown>;
  if (version === 1 && Array.isArray(queries) && queries.every(isQuery)) return queries;
  throw new Error("This is not a list of saved queries in format version 1.");
}

/** Adds imported queries. One whose name is taken by a different statement gets a suffix. */
export function merge(existing: SavedQuery[], imported: SavedQuery[]): SavedQuery[] {
  const byName = new Map(existing.map((query) => [query.name, query]));
  for (const query of imported) {
    let { name } = query;
    while ((byName.get(name) ?? query).statement !== query.statement) name += " (imported)";
    byName.set(name, { ...query, name });
  }
  return [...byName.values()];
}
