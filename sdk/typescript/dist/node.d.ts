/** `galoo/node`: TLS settings for Node.js, whose global `fetch` has none. */
import type { Fetch } from "./security.js";
/** TLS settings. Each is the content of a PEM file. */
export interface TlsOptions {
    /** The only trusted CA certificates. Default: those of Node.js. */
    readonly ca?: string | undefined;
    /** A client certificate, for a proxy that requires one. */
    readonly cert?: string | undefined;
    /** The private key of `cert`. */
    readonly key?: string | undefined;
}
/**
 * Returns a value for the `fetch` option of `connect`. It accepts only `https` addresses.
 *
 * ```ts
 * const fetch = tlsFetch({ ca: readFileSync("ca.crt", "utf8") });
 * const game = connect("https://a:7480", { game: "arena", apiKey, fetch });
 * ```
 */
export declare function tlsFetch(options: TlsOptions): Fetch;
