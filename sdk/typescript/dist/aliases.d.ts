/** Aliases, which merge the events of two ids. */
import { type CallOptions, type Transport } from "./transport.js";
/** The result of an alias. */
export interface Aliased {
    /** The player who receives the events. It differs from `toId` if that id is an alias itself. */
    readonly playerId: string;
    /** False if an earlier call or attempt created the alias. */
    readonly created: boolean;
    /** Some events have not moved yet. They follow in the background. */
    readonly pending: boolean;
}
/** Implements `Game.alias`. */
export declare function alias(transport: Transport, fromId: string, toId: string, options: CallOptions): Promise<Aliased>;
