/**
 * One HTTP request, sent by the cheapest means that the runtime has.
 *
 * The `fetch` of Node.js spends over 90% of its CPU time on web streams, `Request` and `Response`. Unless the program
 * has replaced it, requests go straight to the dispatcher below it: undici's connection pool, or the one that the
 * program has set with `setGlobalDispatcher`. This module imports nothing from Node.js, so browsers can load it.
 */
/** The limit for a body before and after decompression. It is about the length of V8's longest string. */
const RESPONSE_BYTES_MAX = 512 << 20;
/** Every copy of undici shares its dispatcher under this key. The number is the version of the interface. */
const GLOBAL_DISPATCHER = Symbol.for("undici.globalDispatcher.1");
/** From undici 8, the key above holds an adapter for the dispatcher under this one. */
const ADAPTED_DISPATCHER = Symbol.for("undici.globalDispatcher.2");
const DECOMPRESSORS = new Map([
    ["gzip", "gunzip"],
    ["x-gzip", "gunzip"],
    ["deflate", "inflate"],
    ["br", "brotliDecompress"],
]);
/** For each `fetch` that `tlsFetch` has returned, a dispatcher with the same TLS settings. */
export const dispatchers = new WeakMap();
const runtime = globalThis;
const decoder = new TextDecoder();
/** Whether each function that has been the global `fetch` is the one built into Node.js. */
const isBuiltIn = new WeakMap();
/** Starts a request through `fetch`, or through the dispatcher below it if the response is not a stream. */
export function start(fetch, request, isStream) {
    const dispatcher = isStream ? undefined : dispatcherOf(fetch, request);
    if (dispatcher)
        return new Dispatched(dispatcher, request);
    const controller = new AbortController();
    return { response: fetchWith(fetch, request, { signal: controller.signal }), abort: () => controller.abort() };
}
/** Sends a request through `fetch`, without cookies and without following redirects. */
export function fetchWith(fetch, request, init) {
    const { origin, path, method, headers, body } = request;
    return fetch(origin + path, { ...init, method, headers, body, redirect: "manual", credentials: "omit" });
}
/**
 * Returns a new undici `Agent`. Node.js does not export that class, so it is taken from the global dispatcher.
 *
 * Returns undefined if there is none, or if the program has set one of another class.
 */
export function newAgent(options) {
    const global = globalDispatcher();
    const isAdapter = global?.constructor.name === "Dispatcher1Wrapper";
    const agent = isAdapter ? runtime[ADAPTED_DISPATCHER] : global;
    if (!global || agent?.constructor.name !== "Agent")
        return undefined;
    const created = Reflect.construct(agent.constructor, [options]);
    return isAdapter ? Reflect.construct(global.constructor, [created]) : created;
}
function dispatcherOf(fetch, { origin }) {
    const global = globalDispatcher();
    if (!global || fetch === runtime.fetch)
        return global;
    // `tlsFetch` itself refuses a plaintext address.
    return origin.startsWith("https:") ? dispatchers.get(fetch) : undefined;
}
/** Returns undefined in other runtimes than Node.js, and while the global `fetch` is replaced. */
function globalDispatcher() {
    const { fetch, process } = runtime;
    // Decompression needs zlib, which only this function of Node.js 20.16 provides without an import.
    if (!process?.getBuiltinModule || typeof fetch !== "function")
        return undefined;
    if (!isBuiltIn.has(fetch)) {
        // A test suite may replace the global before it imports the SDK, so only the source identifies the original.
        const matches = Function.prototype.toString.call(fetch).includes("internal/deps/undici/undici");
        isBuiltIn.set(fetch, matches);
        // Node.js loads undici, which creates the dispatcher, at the first use of one of its globals.
        if (matches)
            Reflect.get(globalThis, "Response");
    }
    return isBuiltIn.get(fetch) ? runtime[GLOBAL_DISPATCHER] : undefined;
}
/** A request to a dispatcher. It collects only its own response, which resolves once the body is complete. */
class Dispatched {
    response;
    #resolve;
    #reject;
    /** Closes the socket. Defined from the time that the request has a socket until the response ends. */
    #close;
    #abortReason;
    #status = 0;
    #headers = [];
    #chunks = [];
    #bytes = 0;
    constructor(dispatcher, { origin, path, method, headers, body }) {
        this.response = new Promise((resolve, reject) => {
            this.#resolve = resolve;
            this.#reject = reject;
        });
        headers["Accept-Encoding"] = "gzip";
        // Some firewalls refuse a request without this header. The value is that of `fetch`.
        headers["User-Agent"] = "node";
        dispatcher.dispatch({ origin, path, method, headers, body, maxRedirections: 0 }, this);
    }
    abort(reason = new DOMException("This operation was aborted", "AbortError")) {
        this.#abortReason = reason;
        this.#reject(reason);
        this.#close?.(reason);
    }
    onConnect(close) {
        // A request that was aborted while it waited for a socket must not be sent.
        if (this.#abortReason)
            close(this.#abortReason);
        else
            this.#close = close;
    }
    onHeaders(status, headers) {
        this.#status = status;
        this.#headers = headers;
        return true;
    }
    onData(chunk) {
        this.#bytes += chunk.length;
        if (this.#bytes > RESPONSE_BYTES_MAX)
            this.abort(tooLarge());
        else
            this.#chunks.push(chunk);
        return true;
    }
    onComplete() {
        // The socket may now serve another request.
        this.#close = undefined;
        const status = this.#status;
        const headers = { get: (name) => this.#header(name) };
        const [first] = this.#chunks;
        const body = first?.length === this.#bytes ? first : Buffer.concat(this.#chunks);
        const respond = (plain) => {
            const text = () => Promise.resolve(decoder.decode(plain));
            this.#resolve({ ok: status >= 200 && status < 300, status, headers, text });
        };
        const encodings = this.#header("content-encoding");
        if (encodings === null || body.length === 0)
            respond(body);
        else
            decompress(body, encodings).then(respond, this.#reject);
    }
    onError(cause) {
        this.#close = undefined;
        this.#reject(new TypeError("fetch failed", { cause }));
    }
    #header(name) {
        let values = null;
        for (let index = 0; index < this.#headers.length; index += 2) {
            const candidate = this.#headers[index];
            if (candidate?.length !== name.length || candidate.toString().toLowerCase() !== name.toLowerCase())
                continue;
            const value = String(this.#headers[index + 1]);
            values = values === null ? value : `${values}, ${value}`;
        }
        return values;
    }
}
/** Reverses the encodings of a `Content-Encoding` header, off the main thread. Ignores unknown ones, like `fetch`. */
async function decompress(body, encodings) {
    const zlib = runtime.process?.getBuiltinModule?.("node:zlib");
    // Each layer may expand to the limit, so their number is limited too. Further ones leave the body invalid.
    for (const encoding of encodings.toLowerCase().split(",").reverse().slice(0, 5)) {
        const method = DECOMPRESSORS.get(encoding.trim());
        if (!zlib || !method)
            break;
        body = await new Promise((resolve, reject) => {
            const run = zlib[method];
            run(body, { maxOutputLength: RESPONSE_BYTES_MAX, chunkSize: 64 << 10 }, (cause, plain) => {
                if (!cause)
                    resolve(plain);
                else
                    reject(cause instanceof RangeError ? tooLarge() : new TypeError("fetch failed", { cause }));
            });
        });
    }
    return body;
}
/** Not the code `too_large`, which would promise that a write was not applied. */
function tooLarge() {
    return new RangeError(`the response exceeds ${RESPONSE_BYTES_MAX} bytes`);
}
