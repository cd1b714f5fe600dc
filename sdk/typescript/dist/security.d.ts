/** Credentials and TLS failures. No error message contains a secret. */
/** A user of the cluster. */
export interface User {
    readonly name: string;
    readonly password: string;
}
/** The part of `fetch` that the SDK uses. It must not retry requests, and must accept a body of bytes. */
export type Fetch = (url: string, init: RequestInit) => Promise<Response>;
/** The credentials of a client, and how they reach the cluster. */
export interface SecurityOptions {
    /** An API key of the game, or a player token. Ship only ingest keys in game clients. */
    readonly apiKey?: string | undefined;
    /** The user of every request, instead of `apiKey`. */
    readonly user?: User | undefined;
    /** The credentials for `sql`, jobs and the tracking of changes, if they differ from those of the other calls. */
    readonly sqlUser?: User | undefined;
    /** Sends credentials to `http` addresses that are not loopback. Default: false. */
    readonly allowPlaintextCredentials?: boolean | undefined;
    /** Replaces the global `fetch`. In Node.js, `tlsFetch` from `galoo/node` returns one that trusts a private CA. */
    readonly fetch?: Fetch | undefined;
}
/** Returns the `Authorization` headers for SQL and for all other requests to the base URLs. */
export declare function authorizations(urls: readonly string[], { apiKey, user, sqlUser, allowPlaintextCredentials }: SecurityOptions): {
    sql: string | undefined;
    other: string | undefined;
};
/** Returns advice if Node's error code means that the TLS settings prevented a connection. Browsers have no codes. */
export declare function tlsHint(code: unknown): string | undefined;
