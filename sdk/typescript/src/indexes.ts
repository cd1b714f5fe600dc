/** Indexes on state: their declarations and queries. */

import { type Declaration, declare, type DeclareOptions, dropListed, list } from "./declarations.js";
import { GalooError, invalid } from "./errors.js";
import { type Encoded, stringifyJson } from "./json.js";
import { checkFields, checkList, checkOptions } from "./options.js";
import { decodeCell, Row, type WireCell } from "./players.js";
import { type CallOptions, pathSegment, type Transport } from "./transport.js";
import { encodeValue, type Value } from "./values.js";

/** An indexed cell, or a member of its JSON object. */
export interface IndexColumn {
  readonly family: string;
  /** Without a qualifier, each cell of the family has its own entry. */
  readonly qualifier?: string | undefined;
  /** The member names that lead from the cell's JSON object to the value. */
  readonly path?: readonly string[] | undefined;
}

/** An index on state. A row has an entry while each column has a value other than null. */
export interface IndexDefinition {
  /** 1 to 4 columns, in the order of sorting. */
  readonly columns: readonly IndexColumn[];
  /** Rejects a write that would repeat the values of another entry, with `UniqueViolation`. */
  readonly unique?: boolean | undefined;
  readonly ignoreCase?: boolean | undefined;
  /** Indexes only the rows whose id starts with this text, such as the entities of one kind. */
  readonly idPrefix?: string | undefined;
}

/** The origin of an index entry. */
export interface IndexLocation {
  readonly playerId: string;
  /** The matching cell, in an index on each cell of a family. */
  readonly qualifier: string | undefined;
}

/** A declared index on state. */
export interface IndexStatus extends IndexDefinition {
  readonly name: string;
  readonly unique: boolean;
  readonly ignoreCase: boolean;
  /** Queries fail until the index is ready. */
  readonly ready: boolean;
  /** Examples of the entries with equal values that keep a unique index from becoming ready. */
  readonly duplicates: readonly (readonly IndexLocation[])[];
}

/** Options of `Index.find`. */
export interface FindOptions extends CallOptions {
  /** Up to 16 families to return with each entry, besides the indexed cells. */
  readonly families?: readonly string[] | undefined;
  /** Accepts a snapshot of up to this age in milliseconds, at most 60,000. Default: 0, which reads a new one. */
  readonly maxStalenessMs?: number | undefined;
}

/** Options of `Index.query`. The bounds or the prefix apply to the first column that has no given value. */
export interface QueryOptions extends FindOptions {
  readonly gt?: Value | undefined;
  readonly gte?: Value | undefined;
  readonly lt?: Value | undefined;
  readonly lte?: Value | undefined;
  readonly prefix?: string | undefined;
  readonly descending?: boolean | undefined;
  /** The most entries in the page, at most 1,000. Default: 100. */
  readonly limit?: number | undefined;
  /** The cursor of the previous page of the same query. */
  readonly cursor?: string | undefined;
}

/** Entries of an index at one instant. */
export interface IndexPage {
  readonly entries: readonly IndexEntry[];
  /** Continues the query. Undefined after the last page. */
  readonly cursor: string | undefined;
}

interface WireLocation {
  player_id: string;
  qualifier: string | null;
}

interface WireEntry extends WireLocation {
  cells: WireCell[];
}

interface WireStatus {
  name: string;
  columns: { family: string; qualifier: string | null; path: string[] }[];
  unique: boolean;
  ignore_case: boolean;
  id_prefix: string | null;
  ready: boolean;
  duplicates: WireLocation[][];
}

/** A row that an index has found, with its indexed cells and those of the requested families. */
export class IndexEntry extends Row implements IndexLocation {
  readonly qualifier: string | undefined;

  /** @internal */
  constructor(wire: WireEntry) {
    super(wire.player_id, wire.cells.map(decodeCell));
    this.qualifier = wire.qualifier ?? undefined;
  }
}

const FIND_OPTIONS = ["families", "maxStalenessMs"];

/** An index on state. Get one with `Game.index`. */
export class Index {
  readonly #transport: Transport;
  readonly #name: string;
  readonly #path: string;

  /** @internal */
  constructor(transport: Transport, name: string) {
    this.#transport = transport;
    this.#name = name;
    this.#path = `indexes/${pathSegment("index", name)}/query`;
  }

  /** Returns the entry whose leading columns have these values. Throws `failed_precondition` if several do. */
  async find(values: readonly Value[], options: FindOptions = {}): Promise<IndexEntry | undefined> {
    checkOptions(options, ...FIND_OPTIONS);
    const { entries, cursor } = await this.query(values, { ...options, limit: 1 });
    if (cursor === undefined) return entries[0];
    throw new GalooError("failed_precondition", `several entries of index "${this.#name}" match; use query`);
  }

  /** Returns a page of the entries whose leading columns have these values, in the order of the index. */
  async query(values: readonly Value[] = [], options: QueryOptions = {}): Promise<IndexPage> {
    checkOptions(options, ...FIND_OPTIONS, "gt", "gte", "lt", "lte", "prefix", "descending", "limit", "cursor");
    checkList("the values", values);
    const { prefix, descending, limit, cursor, families } = options;
    const body = stringifyJson({
      equals: values.map(encodeValue),
      gt: encodeBound(options.gt),
      gte: encodeBound(options.gte),
      lt: encodeBound(options.lt),
      lte: encodeBound(options.lte),
      prefix,
      descending,
      limit,
      cursor,
      families,
      max_staleness_ms: options.maxStalenessMs,
    });
    const request = { path: this.#path, body, isPoint: true };
    return this.#transport.json(request, options, (wire: { entries: WireEntry[]; cursor: string | null }) => ({
      entries: wire.entries.map((entry) => new IndexEntry(entry)),
      cursor: wire.cursor ?? undefined,
    }));
  }
}

function encodeBound(bound: Value | undefined): Encoded | undefined {
  // In a request, null could mean no bound, which would return entries that the caller meant to exclude.
  if (bound === null) throw invalid("a bound must not be null; omit it to leave the range open");
  return bound === undefined ? undefined : encodeValue(bound);
}

function decodeStatus(wire: WireStatus): IndexStatus {
  return {
    name: wire.name,
    columns: wire.columns.map(({ family, qualifier, path }) => ({ family, qualifier: qualifier ?? undefined, path })),
    unique: wire.unique,
    ignoreCase: wire.ignore_case,
    idPrefix: wire.id_prefix ?? undefined,
    ready: wire.ready,
    duplicates: wire.duplicates.map((equal) =>
      equal.map(({ player_id: playerId, qualifier }) => ({ playerId, qualifier: qualifier ?? undefined })),
    ),
  };
}

function checkNoDuplicates({ name, duplicates: [equal] }: IndexStatus): void {
  if (!equal) return;
  const rows = equal.map(({ playerId }) => JSON.stringify(playerId)).join(" and ");
  const message = `unique index "${name}" is not ready, because ${rows} have the same value; change one of them`;
  throw new GalooError("failed_precondition", message);
}

/** Implements `Game.declareIndex`. */
export async function declareIndex(
  transport: Transport,
  name: string,
  definition: IndexDefinition,
  options: DeclareOptions,
): Promise<IndexStatus> {
  checkFields("the definition", definition, ["columns", "unique", "ignoreCase", "idPrefix"]);
  const { columns, unique, ignoreCase, idPrefix } = definition;
  checkList("columns", columns);
  for (const column of columns) checkFields("a column", column, ["family", "qualifier", "path"]);
  const body = stringifyJson({ columns, unique, ignore_case: ignoreCase, id_prefix: idPrefix });
  const declaration: Declaration<IndexStatus> = {
    name,
    request: { path: `indexes/${pathSegment("index", name)}`, body },
    decode: decodeStatus,
    poll: async (limits) => (await indexes(transport, limits)).find((index) => index.name === name),
    checkProgress: checkNoDuplicates,
  };
  return declare(transport, declaration, options);
}

/** Implements `Game.indexes`. */
export function indexes(transport: Transport, options: CallOptions): Promise<IndexStatus[]> {
  return list(transport, "indexes", "indexes", decodeStatus, options);
}

/** Implements `Game.dropIndex`. */
export async function dropIndex(transport: Transport, name: string, options: CallOptions): Promise<boolean> {
  return dropListed(transport, "indexes", pathSegment("index", name), options);
}
