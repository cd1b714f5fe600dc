/** Indexes on state: their declarations and queries. */
import { type DeclareOptions } from "./declarations.js";
import { Row } from "./players.js";
import { type CallOptions, type Transport } from "./transport.js";
import { type Value } from "./values.js";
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
/** A row that an index has found, with its indexed cells and those of the requested families. */
export declare class IndexEntry extends Row implements IndexLocation {
    readonly qualifier: string | undefined;
}
/** An index on state. Get one with `Game.index`. */
export declare class Index {
    #private;
    /** Returns the entry whose leading columns have these values. Throws `failed_precondition` if several do. */
    find(values: readonly Value[], options?: FindOptions): Promise<IndexEntry | undefined>;
    /** Returns a page of the entries whose leading columns have these values, in the order of the index. */
    query(values?: readonly Value[], options?: QueryOptions): Promise<IndexPage>;
}
/** Implements `Game.declareIndex`. */
export declare function declareIndex(transport: Transport, name: string, definition: IndexDefinition, options: DeclareOptions): Promise<IndexStatus>;
/** Implements `Game.indexes`. */
export declare function indexes(transport: Transport, options: CallOptions): Promise<IndexStatus[]>;
/** Implements `Game.dropIndex`. */
export declare function dropIndex(transport: Transport, name: string, options: CallOptions): Promise<boolean>;
