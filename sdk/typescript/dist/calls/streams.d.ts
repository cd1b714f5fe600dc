/**
 * Opens call streams, and chooses the stream of a call.
 *
 * No call waits for a handshake. A call that finds no open stream starts one in the background and uses plain HTTP,
 * which also reports any failure of the address. The clients of a thread share a stream if they have the same URL,
 * credentials and TLS settings, so a program may create a client for each task.
 */
import type { Connection } from "../http.js";
import type { Fetch } from "../security.js";
import type { ApiRequest, CallStreams } from "../transport.js";
/** The time without a handshake after a node or a proxy has responded to one with a refusal. */
export declare const REFUSED_PAUSE_MS = 60000;
/** The time without a handshake after one got no response, or after a stream ended without any reply. */
export declare const FAILED_PAUSE_MS = 2000;
/** One client's view of the streams. */
export declare class NodeCallStreams implements CallStreams {
    #private;
    hasOpened: boolean;
    /** `gameUrls` end with a slash. */
    constructor(gameUrls: readonly string[], authorization: string | undefined, fetch: Fetch | undefined);
    start(node: number, { path, headers, body }: ApiRequest, key: string | undefined): Connection | undefined;
}
