/// <reference types="node" />
/**
 * Decides whether a call stream may replace `fetch`.
 *
 * It may only while the program has left `fetch` as Node.js provides it, so that proxies, mocks and tracers see every
 * request. A program may change that at any time.
 */

import { channel } from "node:diagnostics_channel";
import type { SecureContext } from "node:tls";

import type { Fetch } from "../security.js";

/** The `fetch` of Node.js sends through the dispatcher under this key, which undici's `setGlobalDispatcher` sets. */
const GLOBAL_DISPATCHER = Symbol.for("undici.globalDispatcher.2");

/** The TLS settings of each `fetch` that `tlsFetch` has returned. */
export const secureContexts = new WeakMap<Fetch, SecureContext>();

const runtime = globalThis as { readonly fetch?: Fetch; readonly [GLOBAL_DISPATCHER]?: object };
/** Before undici 8 the dispatcher has another key, so a stream could bypass a proxy. */
const isDispatcherKnown = Number.parseInt(process.versions.undici ?? "0") >= 8;
/** For each global `fetch` and global dispatcher so far, whether it is the default of Node.js. */
const defaults = new WeakMap<object, boolean>();
/** The diagnostics channel on which tracers observe the requests of `fetch`. */
const tracers = channel("undici:request:create");

/** Returns whether a direct connection to `url` is equivalent to a client's `fetch`, by default the global one. */
export function canBypass(fetch: Fetch | undefined, url: string): boolean {
  const globalFetch = runtime.fetch;
  if (!globalFetch || !isDefault(globalFetch, isBuiltInFetch)) return false;
  // `tlsFetch` itself refuses a plaintext address.
  if (fetch && fetch !== globalFetch) return secureContexts.has(fetch) && url.startsWith("https:");

  // Node.js creates the dispatcher at the first use of `fetch`, or at its start if it uses the proxy variables.
  const dispatcher = runtime[GLOBAL_DISPATCHER];
  return isDispatcherKnown && (!dispatcher || isDefault(dispatcher, isPlainAgent)) && !tracers.hasSubscribers;
}

/** Caches the result of `check`. */
function isDefault<T extends object>(value: T, check: (value: T) => boolean): boolean {
  if (!defaults.has(value)) defaults.set(value, check(value));
  return defaults.get(value) === true;
}

/** A test suite may replace the global before it imports the SDK, so only the source identifies the original. */
function isBuiltInFetch(fetch: Fetch): boolean {
  return Function.prototype.toString.call(fetch).includes("internal/deps/undici/undici");
}

/**
 * Returns whether a dispatcher is undici's `Agent` without options or interceptors.
 *
 * undici keeps its settings under private symbols. If they change, the result is false and requests use `fetch`.
 */
function isPlainAgent(dispatcher: object): boolean {
  const prototype = Object.getPrototypeOf(dispatcher) as object | null;
  if (prototype?.constructor.name !== "Agent") return false;
  if (Reflect.get(dispatcher, "dispatch") !== Reflect.get(prototype, "dispatch")) return false;

  const symbols = Object.getOwnPropertySymbols(dispatcher);
  const setting = (name: string): unknown => {
    const symbol = symbols.find(({ description }) => description === name);
    return symbol && Reflect.get(dispatcher, symbol);
  };
  const factory = setting("factory");
  const options = setting("options");
  if (typeof factory !== "function" || factory.name !== "defaultFactory" || !options) return false;
  // The default of `maxOrigins` is infinite.
  return Object.values(options).every((value) => value === undefined || value === Infinity);
}
