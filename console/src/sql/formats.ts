// The bodies of the documents that the console stores in the cluster, in format version 1:
//
// - A statement is `{"format":1,"statement":SQL,"view":View,"zonedTimes":true}`. Without `zonedTimes`, it was written
//   for times of the type `timestamp`, as all statements were before cluster version 5.
// - An exploration is `{"format":1,"exploration":Exploration,"range":RANGE}`. It stores no SQL, and so needs no flag.
// - A dashboard is `{"format":1,"queries":[ID, ...]}`, with the ids of saved queries.
import { toExploration, type Exploration } from "../explore/exploration";
import { asBoolean, asList, asObject, asOption, asString } from "../values/shape";

const FORMAT = 1;
const DASHBOARD_QUERIES_MAX = 200;

export const VIEWS = ["Table", "Line", "Bar"] as const;
export type View = (typeof VIEWS)[number];

export interface StatementQuery {
  statement: string;
  view: View;
  /** The statement reads times such as `event_time` as `timestamp` in UTC, and not as `timestamptz`. */
  hasPlainTimes: boolean;
}

/** The members that hold a statement in a document and in a file. */
export interface StoredStatement {
  statement: string;
  view: View;
  zonedTimes?: boolean;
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

export const encodeStatement = ({ statement, view, hasPlainTimes }: StatementQuery): StoredStatement =>
  hasPlainTimes ? { statement, view } : { statement, view, zonedTimes: true };

export const decodeStatement = ({ statement, view, zonedTimes }: StoredStatement): StatementQuery => ({
  statement,
  view,
  hasPlainTimes: !zonedTimes,
});

export const encodeQuery = (query: Query): object => ({
  format: FORMAT,
  ...("statement" in query ? encodeStatement(query) : query),
});

export function decodeQuery(body: unknown): Query {
  const { exploration, range, statement, view, zonedTimes = false } = members(body);
  if (exploration !== undefined) return { exploration: toExploration(exploration), range: asString(range, "range") };
  return decodeStatement({
    statement: asString(statement, "statement"),
    view: asOption(view, "view", VIEWS),
    zonedTimes: asBoolean(zonedTimes, "zonedTimes"),
  });
}

export function encodeDashboard(ids: string[]): object {
  const queries = [...new Set(ids)];
  if (queries.length > DASHBOARD_QUERIES_MAX) throw new Error(`A dashboard can have ${DASHBOARD_QUERIES_MAX} queries.`);
  return { format: FORMAT, queries };
}

export function decodeDashboard(body: unknown): string[] {
  return [...new Set(asList(members(body).queries, "queries", DASHBOARD_QUERIES_MAX, (id) => asString(id, "id")))];
}
