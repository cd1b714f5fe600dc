/**
 * Chooses the address for the first attempt of a request with a player, without I/O or a clock.
 *
 * The router learns from the `Galoo-Route` header which node is behind each address, and which node leads each token
 * range. Every node serves every request, so a stale entry only costs one hop inside the cluster. The Python and Go
 * SDKs follow the same rules, which sdk/conformance/README.md describes.
 */
export declare const ROUTE_HEADER = "Galoo-Route";
/** A table that would exceed this size is emptied and learned again. */
export declare const RANGES_MAX = 16384;
/** The limit of an attempt on another address than the preferred one. */
export declare const ROUTED_ATTEMPT_MS_MAX = 5000;
/** A `Galoo-Route` header: `node` responded, and `leader` leads the tokens `first` to `last`, inclusive. */
interface Route {
    readonly node: bigint;
    readonly leader: bigint;
    readonly first: bigint;
    readonly last: bigint;
}
/** Returns undefined if the header is empty or malformed. Ignores unknown fields. */
export declare function parseRoute(header: string): Route | undefined;
/** Returns the player of a request that names exactly one, and otherwise undefined. */
export declare function onlyPlayer(playerIds: readonly string[]): string | undefined;
/** The routing state of one client. Addresses are indexes into the client's list. */
export declare class Router {
    #private;
    constructor(addressCount: number);
    /** Returns the address to try before the preferred one, if any. The caller must `record` that attempt. */
    choose(playerId: string, preferred: number, nowMs: number): number | undefined;
    /** Learns from the end of any attempt of a request with a player. `hasFailed` means a transient failure. */
    record(index: number, header: string, nowMs: number, hasFailed: boolean): void;
}
export {};
