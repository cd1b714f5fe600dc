/** One request of a game client, and the meaning of its response. */
import type { Clock } from "./clock.js";
/** A batch of events as NDJSON, or a merge as JSON. */
export interface ClientRequest {
    readonly url: string;
    readonly credential: string;
    readonly body: string;
    /** The number of events in a batch. It is undefined for a merge. */
    readonly events: number | undefined;
}
export type Outcome = 
/** The node has decided on every event, or on the merge. With a `reason`, it has refused some or all of that. */
{
    readonly kind: "final";
    readonly rejected: number;
    readonly reason: string | undefined;
}
/** The request must be repeated. `status` is 0 if there was no response. */
 | {
    readonly kind: "failed";
    readonly status: number;
    readonly reason: string;
    readonly retryAfterMs: number;
};
/** Sends a request once, and tells the clock the node's time. Aborting `controller` ends it. Never rejects. */
export declare function send(request: ClientRequest, clock: Clock, controller: AbortController): Promise<Outcome>;
/** Starts a request that outlives the page. It is not compressed, because a closing page cannot wait for that. */
export declare function sendAndForget(request: ClientRequest, sentAtMs: number): void;
