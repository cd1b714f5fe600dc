/**
 * HTTP requests with failover and retries.
 *
 * Every attempt of a request has the same body and idempotency key. Once an attempt of a write may have been applied,
 * the write ends with a result, with an error that settles its outcome, or with `OutcomeUnknown`.
 */

import { compressible, gzip } from "./compression.js";
import { errorOf, GalooError, invalid, OutcomeUnknown, positive, Rejected, UniqueViolation } from "./errors.js";
import { type Connection, fetchWith, type HttpRequest, type HttpResponse, NotSent, start } from "./http.js";
import { type JsonValue, parseJson, type ParseOptions } from "./json.js";
import { Backoff, randomKey, sleep } from "./retry.js";
import { ROUTE_HEADER, ROUTED_ATTEMPT_MS_MAX, Router } from "./routing.js";
import { authorizations, type Fetch, type SecurityOptions, tlsHint } from "./security.js";
import { Slots } from "./slots.js";
import { baseUrl } from "./url.js";
import { decodeValue } from "./values.js";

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
export const IDEMPOTENT = { key: undefined, isIdempotent: true };

/** A request as all of its attempts send it. */
interface Prepared {
  readonly request: ApiRequest;
  readonly key: string | undefined;
  /** The gzip form of the body, which is sent instead. */
  readonly compressed?: Uint8Array<ArrayBuffer> | undefined;
  /** Undefined if the request must use plain HTTP. */
  readonly streams?: CallStreams | undefined;
}

/** One attempt on one address. */
interface Exchange {
  /** The index of the address. */
  readonly node: number;
  readonly timeoutMs: number;
  /** The `Galoo-Route` header of the response, or empty. */
  route: string;
  /** The attempt has timed out or was cancelled. */
  isAborted: boolean;
}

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
export class MaybeApplied extends Error {
  readonly error: GalooError;

  constructor(error: GalooError) {
    super(error.message);
    this.error = error;
  }
}

/** A connection that the TLS settings prevented. Nothing was sent. */
class TlsFailed extends GalooError {}

const REJECTIONS = [
  "precondition_failed",
  "cell_conflict",
  "row_too_large",
  "invariant_violated",
  "unique_violated",
  "alias_refused",
];
/** Codes that every attempt with the same body and key gets, so that no earlier attempt can have been applied. */
const SETTLING = [...REJECTIONS, "invalid_argument", "too_large", "idempotency_key_conflict", "already_exists"];
/** Codes that do not prove that nothing was written. */
const AMBIGUOUS = ["outcome_unknown", "internal", "data_loss"];
/** Node's codes for a connection that was never established. Browsers do not reveal the cause of a failure. */
const NOT_CONNECTED = ["ECONNREFUSED", "ENOTFOUND", "EAI_AGAIN", "UND_ERR_CONNECT_TIMEOUT"];
/** A shorter last attempt would mostly turn a definite failure into an unknown outcome. */
const ATTEMPT_MS_MIN = 100;

/** Converts the server's description of an error. */
export function decodeError(wire: WireError): GalooError {
  const { code, message, write, index, found, invariant } = wire;
  if (REJECTIONS.includes(code)) {
    const details = {
      write,
      index,
      invariant,
      found: found === undefined ? undefined : decodeValue(found),
      foundVersion: wire.found_version,
      duplicate: wire.duplicate ?? false,
    };
    if (code === "unique_violated") return new UniqueViolation(message, wire.unique_index ?? "", details);
    return new Rejected(code, message, details);
  }
  const { retryable, retry_after_ms: retryAfterMs, sqlstate } = wire;
  return errorOf(code, message, { retryable, retryAfterMs, sqlstate });
}

/** Returns only the options that every call has. */
export function limitsOf({ deadlineMs, attemptTimeoutMs, signal }: CallOptions): CallOptions {
  return { deadlineMs, attemptTimeoutMs, signal };
}

/** Returns whether an error is the result of a write even if an earlier attempt has an unknown outcome. */
function isSettling({ method }: ApiRequest, { code }: GalooError): boolean {
  return SETTLING.includes(code) || (method === "DELETE" && code === "not_found");
}

/** The connection settings of one game, and the address that currently responds. */
export class Transport {
  readonly #origins: readonly string[];
  /** For each address, the two parts of the URL that precede a route. */
  readonly #targets: readonly { readonly origin: string; readonly prefix: string }[];
  readonly #authorizations: ReturnType<typeof authorizations>;
  readonly #customFetch: Fetch | undefined;
  readonly #parseOptions: ParseOptions;
  readonly #deadlineMs: number;
  readonly #attemptTimeoutMs: number;
  /** Undefined with one address. */
  readonly #router: Router | undefined;
  readonly #streams: CallStreams | undefined;
  readonly #slots = new Slots();
  #current = 0;

  constructor(addresses: readonly string[], options: ConnectOptions, Streams?: CallStreamsClass) {
    const { game, exactFloats } = options;
    if (addresses.length === 0) throw invalid("at least one address is required");
    this.#origins = addresses.map(baseUrl);
    this.#router = addresses.length > 1 ? new Router(addresses.length) : undefined;
    const route = `/v1/games/${pathSegment("game", game)}/`;
    this.#targets = this.#origins.map((url) => {
      const { origin } = new URL(url);
      return { origin, prefix: url.slice(origin.length) + route };
    });
    this.#authorizations = authorizations(this.#origins, options);
    this.#customFetch = options.fetch;
    const gameUrls = this.#origins.map((url) => url + route);
    this.#streams = Streams && new Streams(gameUrls, this.#authorizations.other, options.fetch);
    this.#parseOptions = { exactFloats };
    this.#deadlineMs = positive("deadlineMs", options.deadlineMs ?? 60_000);
    this.#attemptTimeoutMs = positive("attemptTimeoutMs", options.attemptTimeoutMs ?? 25_000);
  }

  /** Returns a call's limit for a request with all its retries. */
  deadlineMs(options: CallOptions): number {
    return positive("deadlineMs", options.deadlineMs ?? this.#deadlineMs);
  }

  /** Parses JSON from the server. */
  parse(text: string): unknown {
    return parseJson(text, this.#parseOptions);
  }

  /** Sends a request and converts its JSON response. If `decode` throws, the attempt has failed. */
  json<T>(request: ApiRequest, options: CallOptions, decode: (wire: never) => T): Promise<T> {
    return this.send(request, options, async (response) => decode(this.parse(await response.text()) as never));
  }

  /**
   * Sends a request until `read` accepts a successful response, an error is permanent, or the deadline passes.
   *
   * The attempt's timeout covers `read`. A reader that keeps the response open ends it through `connection`.
   * A request with a `playerId` may first make one routed attempt on another address than the current one.
   */
  async send<T>(
    request: ApiRequest,
    options: CallOptions,
    read: (response: HttpResponse, connection: Connection) => Promise<T>,
  ): Promise<T> {
    const { write, playerId } = request;
    const { signal } = options;
    if (write?.key !== undefined && !/^[!-~]{1,128}$/.test(write.key)) {
      throw invalid("an idempotency key must be 1 to 128 visible ASCII characters");
    }
    const deadline = performance.now() + this.deadlineMs(options);
    const attemptMs = positive("attemptTimeoutMs", options.attemptTimeoutMs ?? this.#attemptTimeoutMs);
    // A small request starts without an await, because a page that is being hidden may not run again.
    const plain = compressible(request.body);
    const compressed = plain && (await gzip(plain));
    const needsKey = write?.needsKey === true && write.key === undefined;
    const slot = needsKey && this.#streams?.hasOpened ? this.#slots.acquire() : undefined;
    const key = needsKey ? (slot?.nextKey() ?? randomKey()) : write?.key;
    const prepared = { request, key, compressed, streams: request.isPoint && !plain ? this.#streams : undefined };
    const backoff = new Backoff(20, 1_000);
    let maybeApplied = false;
    let onlyTlsFailed = true;
    // An ambiguous attempt may arrive after a later one has settled the write, so its slot is never used again.
    const releaseSlot = (): void => {
      if (slot && !maybeApplied) this.#slots.release(slot);
    };
    // Ends the request with an error.
    const outcome = (error: GalooError): GalooError => {
      if (error.code !== "idempotency_key_conflict") releaseSlot();
      return write && maybeApplied && !isSettling(request, error) ? new OutcomeUnknown(key, error) : error;
    };
    const router = playerId === undefined ? undefined : this.#router;
    // Excludes a routed attempt.
    let failures = 0;

    for (let isFirst = true; ; isFirst = false) {
      if (signal?.aborted) throw outcome(cancelled(signal));
      const nowMs = performance.now();
      const routed = isFirst && playerId ? router?.choose(playerId, this.#current, nowMs) : undefined;
      const node = routed ?? this.#current;
      // An address that hangs must leave time for the current one.
      const limitMs = routed === undefined ? deadline - nowMs : Math.min((deadline - nowMs) / 2, ROUTED_ATTEMPT_MS_MAX);
      const exchange = { node, timeoutMs: Math.max(1, Math.min(attemptMs, limitMs)), route: "", isAborted: false };
      let error: GalooError;
      let isTransient = false;
      try {
        const result = await this.#attempt(prepared, exchange, signal, read);
        releaseSlot();
        return result;
      } catch (failure) {
        error = failure instanceof MaybeApplied ? failure.error : (failure as GalooError);
        maybeApplied ||= failure instanceof MaybeApplied || AMBIGUOUS.includes(error.code);
        isTransient = error.retryable || error.code === "outcome_unknown";
      } finally {
        router?.record(node, exchange.route, performance.now(), isTransient);
      }

      onlyTlsFailed &&= error instanceof TlsFailed;
      let delayMs = error.retryAfterMs ?? 0;
      if (routed === undefined) {
        if (!isTransient) throw outcome(error);
        failures++;
        if (onlyTlsFailed && failures === this.#origins.length) throw outcome(error);
        // Concurrent requests that fail on the same node move on by one address, not by one each.
        if (this.#current === node) this.failOver();
        delayMs = backoff.nextMs(delayMs);
      } else if (error instanceof Rejected || error.code === "idempotency_key_conflict") {
        // Any other error may be specific to the routed address, such as that of a misconfigured proxy.
        throw outcome(error);
      }
      const isUnsafe = write !== undefined && key === undefined && !write.isIdempotent && maybeApplied;
      // The current address gets its attempt even if a routed one has left little time.
      const attemptMsMin = routed === undefined ? ATTEMPT_MS_MIN : 0;
      if (isUnsafe || performance.now() + delayMs + attemptMsMin > deadline) throw outcome(error);
      await sleep(delayMs, signal);
    }
  }

  /** Sends later requests to the next address. */
  failOver(): void {
    this.#current = (this.#current + 1) % this.#origins.length;
  }

  /** Starts one attempt that outlives the page. It is not compressed, because the page may end before that. */
  async sendKeepalive(request: ApiRequest): Promise<void> {
    try {
      const sent = this.#httpRequest(this.#current, { request, key: request.write?.key });
      await (await fetchWith(this.#customFetch ?? fetch, sent, { keepalive: true })).arrayBuffer();
    } catch {
      // If the page is still alive to see this failure, the buffer's regular delivery repeats the request.
    }
  }

  /** Throws only `GalooError` and `MaybeApplied`. */
  async #attempt<T>(
    prepared: Prepared,
    exchange: Exchange,
    signal: AbortSignal | undefined,
    read: (response: HttpResponse, connection: Connection) => Promise<T>,
  ): Promise<T> {
    const { node, timeoutMs } = exchange;
    const origin = this.#origins[node] ?? "";
    let connection: Connection | undefined;
    const abort = (): void => {
      exchange.isAborted = true;
      connection?.abort(!signal?.aborted);
    };
    const timer = setTimeout(abort, timeoutMs);
    signal?.addEventListener("abort", abort);
    try {
      connection =
        prepared.streams?.start(node, prepared.request, prepared.key) ??
        start(this.#customFetch ?? fetch, this.#httpRequest(node, prepared));
      // A caller's own `fetch` may have cancelled the call before it returned.
      if (exchange.isAborted) connection.abort();
      const response = await connection.response;
      exchange.route = response.headers.get(ROUTE_HEADER) ?? "";
      if (!response.ok) throw this.#failure(origin, response, await response.text());
      return await read(response, connection);
    } catch (cause) {
      connection?.abort();
      if (cause instanceof GalooError || cause instanceof MaybeApplied) throw cause;
      if (signal?.aborted) throw cause instanceof NotSent ? cancelled(signal) : new MaybeApplied(cancelled(signal));
      const code = (cause as { cause?: { code?: string } }).cause?.code;
      const reason = exchange.isAborted ? `no response in ${Math.round(timeoutMs)} ms` : (code ?? String(cause));
      const [message, hint] = [`request to ${origin} failed: ${reason}`, tlsHint(code)];
      if (hint) throw new TlsFailed("unavailable", `${message}; ${hint}`, { retryable: true, cause });
      const error = new GalooError("unavailable", message, { retryable: true, cause });
      throw cause instanceof NotSent || NOT_CONNECTED.includes(reason) ? error : new MaybeApplied(error);
    } finally {
      clearTimeout(timer);
      signal?.removeEventListener("abort", abort);
    }
  }

  #httpRequest(node: number, { request, key, compressed }: Prepared): HttpRequest {
    const { path, headers: extra } = request;
    const body = compressed ?? request.body;
    const headers: Record<string, string> = {};
    // V8 is slow to add a property to a copy that was made by spreading.
    Object.assign(headers, extra);
    const authorization = this.#authorizations[path === "sql" ? "sql" : "other"];
    if (authorization !== undefined) headers.Authorization = authorization;
    if (key !== undefined) headers["Idempotency-Key"] = key;
    if (body !== undefined) headers["Content-Type"] = "application/json";
    if (compressed) headers["Content-Encoding"] = "gzip";
    const method = request.method ?? (body === undefined ? "GET" : "POST");
    const { origin = "", prefix = "" } = this.#targets[node] ?? {};
    return { origin, path: prefix + path, method, headers, body: body ?? null };
  }

  /** Converts a failed response, which may come from a proxy instead of Galoo. */
  #failure(origin: string, { status, headers }: HttpResponse, text: string): GalooError | MaybeApplied {
    try {
      const { error } = this.parse(text) as { error: WireError };
      if (typeof error.code === "string") return decodeError(error);
    } catch {
      // The status alone classifies a body that is not Galoo's.
    }
    const message = `${origin} responded with HTTP status ${status} and no Galoo error; check the address`;
    if (status >= 500 || status === 408) {
      return new MaybeApplied(new GalooError("unavailable", message, { retryable: true }));
    }
    const retryAfterMs = 1_000 * Number(headers.get("Retry-After")) || undefined;
    if (status === 429) return new GalooError("resource_exhausted", message, { retryable: true, retryAfterMs });
    return errorOf(PROXY_CODES[status] ?? "failed_precondition", message);
  }
}

const PROXY_CODES: Readonly<Record<number, string>> = {
  401: "unauthenticated",
  403: "permission_denied",
  404: "not_found",
  413: "too_large",
};

function cancelled(signal: AbortSignal): GalooError {
  return new GalooError("cancelled", "the call was cancelled", { cause: signal.reason });
}

/** Percent-encodes a name for a path. URLs cannot express the segments `.` and `..`. */
export function pathSegment(role: string, name: string): string {
  if (typeof name !== "string" || /^\.{0,2}$|\p{Surrogate}/u.test(name)) {
    throw invalid(`${JSON.stringify(name)} is not a valid ${role} name`);
  }
  return encodeURIComponent(name);
}
