/** Kinds of entities: rows such as guilds or auctions, which are not counted as players. */
import { type CallOptions, type Transport } from "./transport.js";
/** A kind of rows that are not players. */
export interface EntityKind {
    /** Also the name of the kind's SQL table. */
    readonly name: string;
    /** The start of the ids of the kind's rows. */
    readonly prefix: string;
}
/** Options of `Game.declareEntityKind`. */
export interface EntityKindOptions extends CallOptions {
    /** The start of the ids of the kind's rows. Default: the name and a colon. */
    readonly prefix?: string | undefined;
}
/** Implements `Game.declareEntityKind`. */
export declare function declareEntityKind(transport: Transport, name: string, options: EntityKindOptions): Promise<EntityKind>;
/** Implements `Game.entityKinds`. */
export declare function entityKinds(transport: Transport, options: CallOptions): Promise<EntityKind[]>;
/** Implements `Game.dropEntityKind`. */
export declare function dropEntityKind(transport: Transport, name: string, options: CallOptions): Promise<boolean>;
