/**
 * Decides whether a call stream may replace `fetch`.
 *
 * It may only while the program has left `fetch` as Node.js provides it, so that proxies, mocks and tracers see every
 * request. A program may change that at any time.
 */
import type { SecureContext } from "node:tls";
import type { Fetch } from "../security.js";
/** The TLS settings of each `fetch` that `tlsFetch` has returned. */
export declare const secureContexts: WeakMap<Fetch, SecureContext>;
/** Returns whether a direct connection to `url` is equivalent to a client's `fetch`, by default the global one. */
export declare function canBypass(fetch: Fetch | undefined, url: string): boolean;
