/**
 * One HTTP request, sent by the cheapest means that the runtime has.
 *
 * The `fetch` of Node.js spends over 90% of its CPU time on web streams, `Request` and `Response`. Unless the program
 * has replaced it, requests go straight to the dispatcher below it: undici's connection pool, or the one that the
 * program has set with `setGlobalDispatcher`. This module imports nothing from Node.js, so browsers can load it.
 */
import type { Fetch } from "./security.js";
/** A request, with the fields of undici's `DispatchOptions`. */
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
/** The callbacks of one request, as in undici's `DispatchHandlers`. */
interface Handler {
    onConnect(abort: (reason: Error) => void): void;
    /** `headers` alternates between names and values. */
    onHeaders(status: number, headers: readonly (string | Uint8Array)[]): boolean;
    onData(chunk: Uint8Array): boolean;
    onComplete(): void;
    onError(cause: Error): void;
}
/** A connection pool, as in undici's `Dispatcher`. */
interface Dispatcher {
    dispatch(request: HttpRequest & {
        readonly maxRedirections: 0;
    }, handler: Handler): unknown;
}
/** For each `fetch` that `tlsFetch` has returned, a dispatcher with the same TLS settings. */
export declare const dispatchers: WeakMap<Fetch, Dispatcher>;
/** Starts a request through `fetch`, or through the dispatcher below it if the response is not a stream. */
export declare function start(fetch: Fetch, request: HttpRequest, isStream: boolean): Connection;
/** Sends a request through `fetch`, without cookies and without following redirects. */
export declare function fetchWith(fetch: Fetch, request: HttpRequest, init: RequestInit): Promise<Response>;
/**
 * Returns a new undici `Agent`. Node.js does not export that class, so it is taken from the global dispatcher.
 *
 * Returns undefined if there is none, or if the program has set one of another class.
 */
export declare function newAgent(options: object): Dispatcher | undefined;
export {};
