/**
 * One HTTP request, sent through `fetch` or through the SDK's own pool.
 *
 * The `fetch` of Node.js costs many times the CPU of a socket. The pool replaces it only while the program has left it
 * as Node.js provides it, so that proxies, mocks and tracers see every request. This module imports nothing from
 * Node.js, so browsers can load it.
 */

import { Pool } from "./pool.js";
import type { Fetch } from "./security.js";

/** The `fetch` of Node.js sends through the dispatcher under this key, which undici's `setGlobalDispatcher` sets. */
const GLOBAL_DISPATCHER = Symbol.for("undici.globalDispatcher.2");

/** A request to one address. */
export interface HttpRequest {
  /** The scheme, host and port. */
  readonly origin: string;
  /** The percent-encoded path and query. */
  readonly path: string;
  readonly method: string;
  readonly headers: Record<string, string>;
  readonly body: string | Uint8Array<ArrayBuffer> | null;
}

/** The part of `Response` that the SDK reads. Only `fetch` provides `body`. */
export interface HttpResponse extends Pick<Response, "ok" | "status" | "text">, Partial<Pick<Response, "body">> {
  readonly headers: Pick<Headers, "get">;
}

/** A request in flight. */
export interface Connection {
  /** Rejects like `fetch`: a network failure is a `TypeError` whose `cause` has the error code. */
  readonly response: Promise<HttpResponse>;
  /** Ends the request and closes its socket, unless the response is complete. */
  abort(): void;
}

/** @internal For each `fetch` that `tlsFetch` has returned, a pool with the same TLS settings. */
export const tlsPools = new WeakMap<Fetch, Pool>();

const runtime = globalThis as {
  readonly process?: Partial<Pick<NodeJS.Process, "getBuiltinModule" | "env" | "versions">>;
  readonly fetch?: Fetch;
  readonly [GLOBAL_DISPATCHER]?: object;
};
/** For each global `fetch` and global dispatcher so far, whether it is the default of Node.js. */
const defaults = new WeakMap<object, boolean>();
let defaultPool: Pool | undefined;
/** The diagnostics channel on which tracers observe the requests of `fetch`. */
let tracers: { readonly hasSubscribers: boolean } | undefined;

/** Starts a request. A stream always goes through `fetch`. */
export function start(fetch: Fetch, request: HttpRequest, isStream: boolean): Connection {
  const pooled = isStream ? undefined : poolOf(fetch, request)?.start(request);
  if (pooled) return pooled;
  const controller = new AbortController();
  return { response: fetchWith(fetch, request, { signal: controller.signal }), abort: () => controller.abort() };
}

/** Sends a request through `fetch`, without cookies and without following redirects. */
export function fetchWith(fetch: Fetch, request: HttpRequest, init: RequestInit): Promise<Response> {
  const { origin, path, method, headers, body } = request;
  return fetch(origin + path, { ...init, method, headers, body, redirect: "manual", credentials: "omit" });
}

/** Returns the pool that is equivalent to `fetch`, if there is one. A program may change that at any time. */
function poolOf(fetch: Fetch, { origin }: HttpRequest): Pool | undefined {
  const { process } = runtime;
  // Only this function provides sockets without an import, which a browser could not resolve.
  if (!process?.getBuiltinModule || !runtime.fetch || !isDefault(runtime.fetch, isBuiltInFetch)) return undefined;
  const isSecure = origin.startsWith("https:");
  // `tlsFetch` itself refuses a plaintext address.
  if (fetch !== runtime.fetch) return isSecure ? tlsPools.get(fetch) : undefined;

  // Before undici 8 the dispatcher has another key, so the pool could bypass a proxy.
  if (Number.parseInt(process.versions?.undici ?? "0") < 8) return undefined;
  // Node.js creates the dispatcher at the first use of `fetch`, or at its start if it uses the proxy variables.
  const dispatcher = runtime[GLOBAL_DISPATCHER];
  if (dispatcher && !isDefault(dispatcher, isPlainAgent)) return undefined;

  tracers ??= process.getBuiltinModule("node:diagnostics_channel").channel("undici:request:create");
  if (tracers.hasSubscribers || (isSecure && process.env?.NODE_EXTRA_CA_CERTS)) return undefined;
  return (defaultPool ??= new Pool());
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
