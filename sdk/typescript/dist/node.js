/// <reference types="node" />
/** `galoo/node`: TLS settings for Node.js, whose global `fetch` has none. */
import { Agent, request } from "node:https";
import { pipeline } from "node:stream";
import { createSecureContext } from "node:tls";
import { createGunzip } from "node:zlib";
import { secureContexts } from "./calls/bypass.js";
import { invalid } from "./errors.js";
import { checkFields } from "./options.js";
import { ROUTE_HEADER } from "./routing.js";
/** An idle connection is closed after this time, as in the global `fetch`. */
const IDLE_MS_MAX = 4_000;
/** The response headers that the SDK reads. */
const RESPONSE_HEADERS = ["retry-after", ROUTE_HEADER.toLowerCase()];
/**
 * Returns a value for the `fetch` option of `connect`. It accepts only `https` addresses.
 *
 * ```ts
 * const fetch = tlsFetch({ ca: readFileSync("ca.crt", "utf8") });
 * const game = connect("https://a:7480", { game: "arena", apiKey, fetch });
 * ```
 */
export function tlsFetch(options) {
    checkFields("the TLS options", options, ["ca", "cert", "key"]);
    if (options.ca?.includes("-----BEGIN CERTIFICATE-----") === false)
        throw invalid("ca must be PEM text, not a path");
    const secureContext = createSecureContext(options);
    const agent = new Agent({ secureContext, keepAlive: true, timeout: IDLE_MS_MAX });
    const fetch = async (url, { method, headers, body, signal }) => {
        if (!url.startsWith("https:"))
            throw invalid("with tlsFetch, every address must use https://");
        const response = await new Promise((resolve, reject) => {
            const sentHeaders = { ...headers, "Accept-Encoding": "gzip" };
            const settings = { agent, method, headers: sentHeaders, signal: signal ?? undefined };
            const sent = request(url, settings, resolve);
            sent.on("error", (cause) => {
                // The handshake reports this failure only as EPROTO.
                if (cause.message.includes("wrong version"))
                    Object.assign(cause, { code: "ERR_SSL_WRONG_VERSION_NUMBER" });
                reject(new TypeError("fetch failed", { cause }));
            });
            sent.end(body ?? undefined);
        });
        const { statusCode: status = 500, headers: received } = response;
        const passedOn = RESPONSE_HEADERS.map((name) => [name, String(received[name] ?? "")]);
        return new Response(streamOf(decompressed(response)), { status, headers: passedOn });
    };
    secureContexts.set(fetch, secureContext);
    return fetch;
}
function decompressed(response) {
    if (response.headers["content-encoding"] !== "gzip")
        return response;
    // The pipeline destroys both streams if either fails, so the reader sees the error.
    return pipeline(response, createGunzip(), () => undefined);
}
function streamOf(response) {
    const chunks = response[Symbol.asyncIterator]();
    return new ReadableStream({
        async pull(controller) {
            const chunk = await chunks.next();
            if (chunk.done)
                controller.close();
            else
                controller.enqueue(chunk.value);
        },
        cancel() {
            response.destroy();
        },
    });
}
