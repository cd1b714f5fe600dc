/** Indexes on event properties, which scans and SQL use without naming them. */
import { type DeclareOptions } from "./declarations.js";
import { type CallOptions, type Transport } from "./transport.js";
/** An index on an event property. The counts are sums over all replicas. */
export interface PropertyIndexStatus {
    readonly property: string;
    readonly ready: boolean;
    readonly segments: number;
    readonly segmentsIndexed: number;
    readonly bytes: number;
}
/** Implements `Game.declarePropertyIndex`. */
export declare function declarePropertyIndex(transport: Transport, property: string, options: DeclareOptions): Promise<PropertyIndexStatus>;
/** Implements `Game.propertyIndexes`. */
export declare function propertyIndexes(transport: Transport, options: CallOptions): Promise<PropertyIndexStatus[]>;
/** Implements `Game.dropPropertyIndex`. */
export declare function dropPropertyIndex(transport: Transport, property: string, options: CallOptions): Promise<boolean>;
