/** One HTTP request, sent through `fetch`. A call stream has the same `Connection` and `HttpResponse`. */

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
  /** Rejects with `NotSent`, or like `fetch`: a network failure is a `TypeError` whose `cause` has the error code. */
  readonly response: Promise<HttpResponse>;
  /** Ends the request, unless the response is complete. */
  abort(hasTimedOut?: boolean): void;
}

/** The failure of a request that has not left the process. */
export class NotSent extends Error {
  constructor(cause: Error) {
    super(cause.message, { cause });
  }
}

/** Starts a request. */
export function start(fetch: Fetch, request: HttpRequest): Connection {
  const controller = new AbortController();
  return { response: fetchWith(fetch, request, { signal: controller.signal }), abort: () => controller.abort() };
}

/** Sends a request through `fetch`, without cookies and without following redirects. */
export function fetchWith(fetch: Fetch, request: HttpRequest, init: RequestInit): Promise<Response> {
  const { origin, path, method, headers, body } = request;
  return fetch(origin + path, { ...init, method, headers, body, redirect: "manual", credentials: "omit" });
}
