/**
 * One HTTP request, sent through `fetch` or through the SDK's own pool.
 *
 * The `fetch` of Node.js costs many times the CPU of a socket. The pool replaces it only while the program has left it
 * as Node.js provides it, so that proxies, mocks and tracers see every request. This module imports nothing from
 * Node.js, so browsers can load it.
 */
import type { Fetch } from "./security.js";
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
/** Starts a request. A stream always goes through `fetch`. */
export declare function start(fetch: Fetch, request: HttpRequest, isStream: boolean): Connection;
/** Sends a request through `fetch`, without cookies and without following redirects. */
export declare function fetchWith(fetch: Fetch, request: HttpRequest, init: RequestInit): Promise<Response>;
