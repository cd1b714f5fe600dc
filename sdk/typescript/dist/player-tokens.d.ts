/** Issues and revokes player tokens. A game client uses one as its API key, which needs no further code. */
import { type CallOptions, type Transport } from "./transport.js";
/** The scope of a player token. Every token may append its player's events. */
export interface TokenOptions extends CallOptions {
    /** The families that the client may read and watch. */
    readonly readFamilies?: readonly string[] | undefined;
    /** The families that the client may write, and also read and watch. */
    readonly writeFamilies?: readonly string[] | undefined;
    /** A second id whose events the client may append, and which it may make an alias of the player. */
    readonly anonymousId?: string | undefined;
    /** The token's lifetime, up to 1 day. Default: 1 hour. */
    readonly ttlMs?: number | undefined;
    /** The player's rate limit on each node. Default: 100. */
    readonly operationsPerSecond?: number | undefined;
}
/** A credential for one player's game client. */
export interface PlayerToken {
    /** The secret that the client passes to `connect` as `apiKey`. */
    readonly token: string;
    /** The end of the token's lifetime, in Unix milliseconds. */
    readonly expiresMs: number;
    /** Undefined if none was requested, or if that id has state, has aliases or belongs to another player. */
    readonly anonymousId: string | undefined;
}
/** Implements `Game.issueToken`. The server does not store a token, so the request is repeated like a read. */
export declare function issueToken(transport: Transport, playerId: string, options: TokenOptions): Promise<PlayerToken>;
/** Implements `Game.revokeTokens`. */
export declare function revokeTokens(transport: Transport, playerId: string, options: CallOptions): Promise<void>;
