/** One request of a game client, and the meaning of its response. */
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
/** Sends a request once. Aborting `controller` ends it. Never rejects. */
export declare function send(request: ClientRequest, now: () => number, controller: AbortController): Promise<Outcome>;
