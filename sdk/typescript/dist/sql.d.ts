/** SQL statements. They have no idempotency key, so only queries are repeated after an ambiguous failure. */
import { type CallOptions, type Transport } from "./transport.js";
import { type Value } from "./values.js";
/** A column of a SQL result. */
export interface Column {
    readonly name: string;
    /** PostgreSQL's name of the type, such as `bigint`. */
    readonly type: string;
}
/** The complete result of a SQL statement. */
export interface SqlResult {
    readonly columns: readonly Column[];
    /** One value per column in each row. */
    readonly rows: readonly (readonly Value[])[];
}
/** Options of a SQL statement. */
export interface SqlOptions extends CallOptions {
    /** Lets a query read a snapshot of up to this age in milliseconds, at most 60,000. Writes ignore it. Default: 0. */
    readonly maxStalenessMs?: number | undefined;
}
/** Implements `Game.sql`. */
export declare function sql(transport: Transport, query: string, parameters: readonly (Value | Date)[], options: SqlOptions): Promise<SqlResult>;
/** Runs a statement that is safe to repeat, so that it is retried after an ambiguous failure too. */
export declare function runIdempotent(transport: Transport, statement: string, parameters: readonly (Value | Date)[], options: CallOptions): Promise<void>;
/** Quotes a name or an option, which SQL does not accept as a parameter. */
export declare function sqlString(role: string, text: string): string;
