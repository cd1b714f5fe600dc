/**
 * A pool of HTTP/1.1 connections for Node.js. It imports only types from Node.js, so browsers can load it.
 *
 * A connection is either idle or belongs to one call, and it becomes idle only after a complete response. A call that
 * ends in any other way closes its connection, so that a late response cannot reach the next caller. The pool never
 * repeats a request.
 */
import type { SecureContext } from "node:tls";
import type { Connection, HttpRequest } from "./http.js";
/** An idle connection is closed after this time, as in the global `fetch`. */
export declare const IDLE_MS_MAX = 4000;
/** The connections to any number of origins, with the same TLS settings. Needs `process.getBuiltinModule`. */
export declare class Pool {
    #private;
    /** Without `secureContext`, the pool has the default TLS settings of Node.js. */
    constructor(secureContext?: SecureContext);
    /** Starts a request. Returns undefined if its path or a header has a character that could end a line. */
    start(request: HttpRequest): Connection | undefined;
}
