/**
 * HTTP requests with failover and retries.
 *
 * Every attempt of a request has the same body and idempotency key. Once an attempt of a write may have been applied,
 * the write ends with a result, with an error that settles its outcome, or with `OutcomeUnknown`.
 */
import { compressible, gzip } from "./compression.js";
import { errorOf, GalooError, invalid, OutcomeUnknown, positive, Rejected, UniqueViolation } from "./errors.js";
import { fetchWith, NotSent, start } from "./http.js";
import { parseJson } from "./json.js";
import { Backoff, randomKey, sleep } from "./retry.js";
import { ROUTE_HEADER, ROUTED_ATTEMPT_MS_MAX, Router } from "./routing.js";
import { authorizations, tlsHint } from "./security.js";
import { Slots } from "./slots.js";
import { baseUrl } from "./url.js";
import { decodeValue } from "./values.js";
/** The `write` of a request that is safe to repeat without a key. */
export const IDEMPOTENT = { key: undefined, isIdempotent: true };
/** A failed attempt that may nevertheless have been applied, in whole or in part. */
export class MaybeApplied extends Error {
    error;
    constructor(error) {
        super(error.message);
        this.error = error;
    }
}
/** A connection that the TLS settings prevented. Nothing was sent. */
class TlsFailed extends GalooError {
}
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
export function decodeError(wire) {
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
        if (code === "unique_violated")
            return new UniqueViolation(message, wire.unique_index ?? "", details);
        return new Rejected(code, message, details);
    }
    const { retryable, retry_after_ms: retryAfterMs, sqlstate } = wire;
    return errorOf(code, message, { retryable, retryAfterMs, sqlstate });
}
/** Returns only the options that every call has. */
export function limitsOf({ deadlineMs, attemptTimeoutMs, signal }) {
    return { deadlineMs, attemptTimeoutMs, signal };
}
/** Returns whether an error is the result of a write even if an earlier attempt has an unknown outcome. */
function isSettling({ method }, { code }) {
    return SETTLING.includes(code) || (method === "DELETE" && code === "not_found");
}
/** The connection settings of one game, and the address that currently responds. */
export class Transport {
    #origins;
    /** For each address, the two parts of the URL that precede a route. */
    #targets;
    #authorizations;
    #customFetch;
    #parseOptions;
    #deadlineMs;
    #attemptTimeoutMs;
    /** Undefined with one address. */
    #router;
    #streams;
    #slots = new Slots();
    #current = 0;
    constructor(addresses, options, Streams) {
        const { game, exactFloats } = options;
        if (addresses.length === 0)
            throw invalid("at least one address is required");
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
    deadlineMs(options) {
        return positive("deadlineMs", options.deadlineMs ?? this.#deadlineMs);
    }
    /** Parses JSON from the server. */
    parse(text) {
        return parseJson(text, this.#parseOptions);
    }
    /** Sends a request and converts its JSON response. If `decode` throws, the attempt has failed. */
    json(request, options, decode) {
        return this.send(request, options, async (response) => decode(this.parse(await response.text())));
    }
    /**
     * Sends a request until `read` accepts a successful response, an error is permanent, or the deadline passes.
     *
     * The attempt's timeout covers `read`. A reader that keeps the response open ends it through `connection`.
     * A request with a `playerId` may first make one routed attempt on another address than the current one.
     */
    async send(request, options, read) {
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
        const releaseSlot = () => {
            if (slot && !maybeApplied)
                this.#slots.release(slot);
        };
        // Ends the request with an error.
        const outcome = (error) => {
            if (error.code !== "idempotency_key_conflict")
                releaseSlot();
            return write && maybeApplied && !isSettling(request, error) ? new OutcomeUnknown(key, error) : error;
        };
        const router = playerId === undefined ? undefined : this.#router;
        // Excludes a routed attempt.
        let failures = 0;
        for (let isFirst = true;; isFirst = false) {
            if (signal?.aborted)
                throw outcome(cancelled(signal));
            const nowMs = performance.now();
            const routed = isFirst && playerId ? router?.choose(playerId, this.#current, nowMs) : undefined;
            const node = routed ?? this.#current;
            // An address that hangs must leave time for the current one.
            const limitMs = routed === undefined ? deadline - nowMs : Math.min((deadline - nowMs) / 2, ROUTED_ATTEMPT_MS_MAX);
            const exchange = { node, timeoutMs: Math.max(1, Math.min(attemptMs, limitMs)), route: "", isAborted: false };
            let error;
            let isTransient = false;
            try {
                const result = await this.#attempt(prepared, exchange, signal, read);
                releaseSlot();
                return result;
            }
            catch (failure) {
                error = failure instanceof MaybeApplied ? failure.error : failure;
                maybeApplied ||= failure instanceof MaybeApplied || AMBIGUOUS.includes(error.code);
                isTransient = error.retryable || error.code === "outcome_unknown";
            }
            finally {
                router?.record(node, exchange.route, performance.now(), isTransient);
            }
            onlyTlsFailed &&= error instanceof TlsFailed;
            let delayMs = error.retryAfterMs ?? 0;
            if (routed === undefined) {
                if (!isTransient)
                    throw outcome(error);
                failures++;
                if (onlyTlsFailed && failures === this.#origins.length)
                    throw outcome(error);
                // Concurrent requests that fail on the same node move on by one address, not by one each.
                if (this.#current === node)
                    this.failOver();
                delayMs = backoff.nextMs(delayMs);
            }
            else if (error instanceof Rejected || error.code === "idempotency_key_conflict") {
                // Any other error may be specific to the routed address, such as that of a misconfigured proxy.
                throw outcome(error);
            }
            const isUnsafe = write !== undefined && key === undefined && !write.isIdempotent && maybeApplied;
            // The current address gets its attempt even if a routed one has left little time.
            const attemptMsMin = routed === undefined ? ATTEMPT_MS_MIN : 0;
            if (isUnsafe || performance.now() + delayMs + attemptMsMin > deadline)
                throw outcome(error);
            await sleep(delayMs, signal);
        }
    }
    /** Sends later requests to the next address. */
    failOver() {
        this.#current = (this.#current + 1) % this.#origins.length;
    }
    /** Starts one attempt that outlives the page. It is not compressed, because the page may end before that. */
    async sendKeepalive(request) {
        try {
            const sent = this.#httpRequest(this.#current, { request, key: request.write?.key });
            await (await fetchWith(this.#customFetch ?? fetch, sent, { keepalive: true })).arrayBuffer();
        }
        catch {
            // If the page is still alive to see this failure, the buffer's regular delivery repeats the request.
        }
    }
    /** Throws only `GalooError` and `MaybeApplied`. */
    async #attempt(prepared, exchange, signal, read) {
        const { node, timeoutMs } = exchange;
        const origin = this.#origins[node] ?? "";
        let connection;
        const abort = () => {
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
            if (exchange.isAborted)
                connection.abort();
            const response = await connection.response;
            exchange.route = response.headers.get(ROUTE_HEADER) ?? "";
            if (!response.ok)
                throw this.#failure(origin, response, await response.text());
            return await read(response, connection);
        }
        catch (cause) {
            connection?.abort();
            if (cause instanceof GalooError || cause instanceof MaybeApplied)
                throw cause;
            if (signal?.aborted)
                throw cause instanceof NotSent ? cancelled(signal) : new MaybeApplied(cancelled(signal));
            const code = cause.cause?.code;
            const reason = exchange.isAborted ? `no response in ${Math.round(timeoutMs)} ms` : (code ?? String(cause));
            const [message, hint] = [`request to ${origin} failed: ${reason}`, tlsHint(code)];
            if (hint)
                throw new TlsFailed("unavailable", `${message}; ${hint}`, { retryable: true, cause });
            const error = new GalooError("unavailable", message, { retryable: true, cause });
            throw cause instanceof NotSent || NOT_CONNECTED.includes(reason) ? error : new MaybeApplied(error);
        }
        finally {
            clearTimeout(timer);
            signal?.removeEventListener("abort", abort);
        }
    }
    #httpRequest(node, { request, key, compressed }) {
        const { path, headers: extra } = request;
        const body = compressed ?? request.body;
        const headers = {};
        // V8 is slow to add a property to a copy that was made by spreading.
        Object.assign(headers, extra);
        const authorization = this.#authorizations[path === "sql" ? "sql" : "other"];
        if (authorization !== undefined)
            headers.Authorization = authorization;
        if (key !== undefined)
            headers["Idempotency-Key"] = key;
        if (body !== undefined)
            headers["Content-Type"] = "application/json";
        if (compressed)
            headers["Content-Encoding"] = "gzip";
        const method = request.method ?? (body === undefined ? "GET" : "POST");
        const { origin = "", prefix = "" } = this.#targets[node] ?? {};
        return { origin, path: prefix + path, method, headers, body: body ?? null };
    }
    /** Converts a failed response, which may come from a proxy instead of Galoo. */
    #failure(origin, { status, headers }, text) {
        try {
            const { error } = this.parse(text);
            if (typeof error.code === "string")
                return decodeError(error);
        }
        catch {
            // The status alone classifies a body that is not Galoo's.
        }
        const message = `${origin} responded with HTTP status ${status} and no Galoo error; check the address`;
        if (status >= 500 || status === 408) {
            return new MaybeApplied(new GalooError("unavailable", message, { retryable: true }));
        }
        const retryAfterMs = 1_000 * Number(headers.get("Retry-After")) || undefined;
        if (status === 429)
            return new GalooError("resource_exhausted", message, { retryable: true, retryAfterMs });
        return errorOf(PROXY_CODES[status] ?? "failed_precondition", message);
    }
}
const PROXY_CODES = {
    401: "unauthenticated",
    403: "permission_denied",
    404: "not_found",
    413: "too_large",
};
function cancelled(signal) {
    return new GalooError("cancelled", "the call was cancelled", { cause: signal.reason });
}
/** Percent-encodes a name for a path. URLs cannot express the segments `.` and `..`. */
export function pathSegment(role, name) {
    if (typeof name !== "string" || /^\.{0,2}$|\p{Surrogate}/u.test(name)) {
        throw invalid(`${JSON.stringify(name)} is not a valid ${role} name`);
    }
    return encodeURIComponent(name);
}
