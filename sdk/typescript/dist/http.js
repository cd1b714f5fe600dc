/** One HTTP request, sent through `fetch`. A call stream has the same `Connection` and `HttpResponse`. */
/** The failure of a request that has not left the process. */
export class NotSent extends Error {
    constructor(cause) {
        super(cause.message, { cause });
    }
}
/** Starts a request. */
export function start(fetch, request) {
    const controller = new AbortController();
    return { response: fetchWith(fetch, request, { signal: controller.signal }), abort: () => controller.abort() };
}
/** Sends a request through `fetch`, without cookies and without following redirects. */
export function fetchWith(fetch, request, init) {
    const { origin, path, method, headers, body } = request;
    return fetch(origin + path, { ...init, method, headers, body, redirect: "manual", credentials: "omit" });
}
