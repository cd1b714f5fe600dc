/**
 * HTTP requests with failover and retries.
 *
 * Every attempt of a request has the same body and idempotency key. Once an attempt of a write may have been applied,
 * the write ends with a result, with an error that settles its outcome, or with `OutcomeUnknown`.
 */
import { GalooError } from "./errors.js";
import { type Connection, type HttpResponse } from "./http.js";
import { type JsonValue, type ParseOptions } from "./json.js";
import { type Fetch, type SecurityOptions } from "./security.js";
/** Time limits, for a client or for one call. */
export interface Timeouts {
    /** The limit for a request with all its retries. Default: 60,000. */
    readonly deadlineMs?: number | undefined;
    /** The limit for one attempt, after which the SDK tries the next address. Default: 25,000. */
    readonly attemptTimeoutMs?: number | undefined;
}
/** Options of every call. */
export interface CallOptions extends Timeouts {
    /** Ends the call with the code `cancelled`, or with `OutcomeUnknown` if a write may have been applied. */
    readonly signal?: AbortSignal | undefined;
}
/** Options of every write. */
export interface WriteOptions extends CallOptions {
    /** The idempotency key: 1 to 128 visible ASCII characters. Default: a unique key. */
    readonly key?: string | undefined;
}
/** Options of `connect`. */
export interface ConnectOptions extends Timeouts, ParseOptions, SecurityOptions {
    /** The name of the game. */
    readonly game: string;
}
/** A request to a route of the game. */
export interface ApiRequest {
    /** The route below `/v1/games/{game}/`. */
    readonly path: string;
    /** Default: POST with a body, and GET without one. */
    readonly method?: "PUT" | "DELETE";
    /** JSON text. */
    readonly body?: string;
    readonly headers?: Readonly<Record<string, string>>;
    /** Present if the request may change data. Once it may have applied, it is sent again only if keyed or idempotent. */
    readonly write?: Write;
    /** The first player of a transaction, or the only one of another request. Such a request must be safe to repeat. */
    readonly playerId?: string | undefined;
    /** A POST that is safe to repeat and normally has a small response. A call stream takes it if its body is small. */
    readonly isPoint?: boolean;
}
/** The properties of a request that may change data. */
interface Write {
    readonly key: string | undefined;
    readonly isIdempotent?: boolean;
    /** Without `key`, the transport chooses one, which may be numbered. Only transactions accept such keys. */
    readonly needsKey?: boolean;
}
/** A client's call streams, which only Node.js has. */
export interface CallStreams {
    /** Whether a handshake has succeeded, which proves that the cluster accepts numbered keys. */
    readonly hasOpened: boolean;
    /** Starts a point call on the address with the index `node`. Returns undefined if it must use plain HTTP. */
    start(node: number, request: ApiRequest, key: string | undefined): Connection | undefined;
}
/** Creates the streams to a game's URLs, which end with a slash. */
type CallStreamsClass = new (urls: string[], authorization: string | undefined, fetch?: Fetch) => CallStreams;
/** The `write` of a request that is safe to repeat without a key. */
export declare const IDEMPOTENT: {
    key: undefined;
    isIdempotent: boolean;
};
/** The `error` member of a failed response. */
export interface WireError {
    code: string;
    message: string;
    retryable?: boolean;
    retry_after_ms?: number;
    sqlstate?: string;
    write?: number;
    index?: number;
    found?: JsonValue;
    found_version?: string;
    invariant?: string;
    unique_index?: string;
    duplicate?: boolean;
}
/** A failed attempt that may nevertheless have been applied, in whole or in part. */
export declare class MaybeApplied extends Error {
    readonly error: GalooError;
    constructor(error: GalooError);
}
/** Converts the server's description of an error. */
export declare function decodeError(wire: WireError): GalooError;
/** Returns only the options that every call has. */
export declare function limitsOf({ deadlineMs, attemptTimeoutMs, signal }: CallOptions): CallOptions;
/** The connection settings of one game, and the address that currently responds. */
export declare class Transport {
    #private;
    constructor(addresses: readonly string[], options: ConnectOptions, Streams?: CallStreamsClass);
    /** Returns a call's limit for a request with all its retries. */
    deadlineMs(options: CallOptions): number;
    /** Parses JSON from the server. */
    parse(text: string): unknown;
    /** Sends a request and converts its JSON response. If `decode` throws, the attempt has failed. */
    json<T>(request: ApiRequest, options: CallOptions, decode: (wire: never) => T): Promise<T>;
    /**
     * Sends a request until `read` accepts a successful response, an error is permanent, or the deadline passes.
     *
     * The attempt's timeout covers `read`. A reader that keeps the response open ends it through `connection`.
     * A request with a `playerId` may first make one routed attempt on another address than the current one.
     */
    send<T>(request: ApiRequest, options: CallOptions, read: (response: HttpResponse, connection: Connection) => Promise<T>): Promise<T>;
    /** Sends later requests to the next address. */
    failOver(): void;
    /** Starts one attempt that outlives the page. It is not compressed, because the page may end before that. */
    sendKeepalive(request: ApiRequest): Promise<void>;
}
/** Percent-encodes a name for a path. URLs cannot express the segments `.` and `..`. */
export declare function pathSegment(role: string, name: string): string;
export {};
