// The bodies of the documents that the console stores in the cluster, in format version 1:
//
// - A query is `{"format":1,"statement":SQL,"view":View}` or `{"format":1,"exploration":Exploration,"range":RANGE}`.
// - A dashboard is `{"format":1,"queries":[ID, ...]}`, with the ids of saved queries.
import { toExploration, type Exploration } from "../explore/exploration";
import { asList, asObject, asOption, asString } from "../values/shape";

const FORMAT = 1;
const DASHBOARD_QUERIES_MAX = 200;

export const VIEWS = ["Table", "Line", "Bar"] as const;
export type View = (typeof VIEWS)[number];

export interface StatementQuery {
  statement: string;
  view: View;
}

export interface ExplorationQuery {
  exploration: Exploration;
  /** A preset or a pair of days, as `resolveRange` takes them. */
  range: string;
}

export type Query = StatementQuery | ExplorationQuery;

function members(body: unknown): Record<string, unknown> {
  const given = asObject(body, "body");
  if (given.format !== FORMAT) throw new Error(`This console reads only documents in format version ${FORMAT}.`);
  return given;
}

export const encodeQuery = (query: Query): object => ({ format: FORMAT, ...query });

export function decodeQuery(body: unknown): Query {
  const { exploration, range, statement, view } = members(body);
  if (exploration !== undefined) return { exploration: toExploration(exploration), range: asString(range, "range") };
  return { statement: asString(statement, "statement"), view: asOption(view, "view", VIEWS) };
}

export function encodeDashboard(ids: string[]): object {
  const queries = [...new Set(ids)];
  if (queries.length > DASHBOARD_QUERIES_MAX) throw new Error(`A dashboard can have ${DASHBOARD_QUERIES_MAX} queries.`);
  return { format: FORMAT, queries };
}

export function decodeDashboard(body: unknown): string[] {
  return [...new Set(asList(members(body).queries, "queries", DASHBOARD_QUERIES_MAX, (id) => asString(id, "id")))];
}
