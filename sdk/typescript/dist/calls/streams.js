/**
 * Opens call streams, and chooses the stream of a call.
 *
 * No call waits for a handshake. A call that finds no open stream starts one in the background and uses plain HTTP,
 * which also reports any failure of the address. The clients of a thread share a stream if they have the same URL,
 * credentials and TLS settings, so a program may create a client for each task.
 */
import { canBypass, secureContexts } from "./bypass.js";
import { HEAD_BYTES_MAX, SUBPROTOCOL } from "./frames.js";
import { CallStream } from "./stream.js";
const HANDSHAKE_MS_MAX = 5_000;
/** The time without a handshake after a node or a proxy has responded to one with a refusal. */
export const REFUSED_PAUSE_MS = 60_000;
/** The time without a handshake after one got no response, or after a stream ended without any reply. */
export const FAILED_PAUSE_MS = 2_000;
/** The limit of open, opening and paused streams with the same TLS settings. Calls to other targets use plain HTTP. */
const TARGETS_MAX = 1_024;
/** A larger message from the node ends the stream. */
const REPLY_MESSAGE_BYTES_MAX = 128 << 20;
const plainTargets = new Map();
const targetsByContext = new WeakMap();
let library;
/** One client's view of the streams. */
export class NodeCallStreams {
    hasOpened = false;
    #addresses;
    #authorization;
    #authorizationLine;
    #fetch;
    #secureContext;
    #targets;
    /** `gameUrls` end with a slash. */
    constructor(gameUrls, authorization, fetch) {
        this.#addresses = gameUrls.map((url) => ({ url: `${url}calls`, name: `${url} ${authorization ?? ""}` }));
        this.#authorization = authorization;
        this.#authorizationLine = authorization === undefined ? "" : `\nauthorization: ${authorization}`;
        this.#fetch = fetch;
        this.#secureContext = fetch && secureContexts.get(fetch);
        this.#targets = targetsOf(this.#secureContext);
    }
    start(node, { path, headers, body = "" }, key) {
        const address = this.#addresses[node];
        if (!address || !canBypass(this.#fetch, address.url))
            return undefined;
        const target = this.#targets.get(address.name) ?? this.#addTarget(address.name);
        if (!target?.stream) {
            if (target && performance.now() >= target.retryAtMs)
                void this.#open(target, address.url);
            return undefined;
        }
        this.hasOpened = true;
        // The transport has checked that the path, the credentials and the key are ASCII without line breaks.
        let head = `POST /${path}${this.#authorizationLine}`;
        if (key !== undefined)
            head += `\nidempotency-key: ${key}`;
        const omit = headers?.["Galoo-Omit"];
        if (omit !== undefined)
            head += `\ngaloo-omit: ${omit}`;
        if (headers?.["Galoo-Guard"] !== undefined)
            head += "\ngaloo-guard: 1";
        return head.length > HEAD_BYTES_MAX ? undefined : target.stream.start(head, body);
    }
    #addTarget(name) {
        if (this.#targets.size === TARGETS_MAX) {
            const nowMs = performance.now();
            for (const [other, { retryAtMs }] of this.#targets)
                if (retryAtMs <= nowMs)
                    this.#targets.delete(other);
        }
        if (this.#targets.size === TARGETS_MAX)
            return undefined;
        const target = { stream: undefined, retryAtMs: 0 };
        this.#targets.set(name, target);
        return target;
    }
    async #open(target, url) {
        target.retryAtMs = Infinity;
        const Socket = await (library ??= loadLibrary());
        if (!Socket)
            return;
        let pauseMs = FAILED_PAUSE_MS;
        const pause = () => {
            target.retryAtMs = performance.now() + pauseMs;
        };
        const options = {
            headers: { "User-Agent": "node", ...(this.#authorization && { Authorization: this.#authorization }) },
            secureContext: this.#secureContext,
            handshakeTimeout: HANDSHAKE_MS_MAX,
            maxPayload: REPLY_MESSAGE_BYTES_MAX,
            perMessageDeflate: false,
            finishRequest(request) {
                request.on("socket", (socket) => socket.unref());
                request.on("response", () => (pauseMs = REFUSED_PAUSE_MS));
                request.end();
            },
        };
        let socket;
        try {
            socket = new Socket(url, SUBPROTOCOL, options);
        }
        catch {
            // The call's own HTTP request reports an address that is invalid.
            pause();
            return;
        }
        // An error is followed by `close`.
        socket.on("error", () => undefined).on("close", pause);
        socket.on("open", () => {
            socket.off("close", pause);
            this.hasOpened = true;
            target.stream = new CallStream(socket, (hasWorked) => {
                target.stream = undefined;
                if (hasWorked)
                    target.retryAtMs = 0;
                else
                    pause();
            });
        });
    }
}
function targetsOf(secureContext) {
    if (!secureContext)
        return plainTargets;
    const targets = targetsByContext.get(secureContext) ?? new Map();
    targetsByContext.set(secureContext, targets);
    return targets;
}
/** npm does not install the dependencies of a linked directory, so the package may be missing. */
async function loadLibrary() {
    try {
        return (await import("./ws.cjs")).default;
    }
    catch (cause) {
        const problem = 'galoo cannot load the package "ws", so calls use plain HTTP, at several times the CPU cost';
        const detail = String(cause).split("\n")[0] ?? "";
        process.emitWarning(`${problem}; install galoo with --install-links or from a tarball`, { detail });
        return undefined;
    }
}
