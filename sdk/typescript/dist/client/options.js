/** The options of a game client, and the checks of its arguments. */
import { invalid } from "../errors.js";
import { checkFields } from "../options.js";
import { authorizations } from "../security.js";
import { baseUrl } from "../url.js";
const NAME_BYTES_MAX = 256;
const SEND_INTERVAL_MS_MIN = 100;
const QUEUE_BYTES_MIN = 256 << 10;
/** The longest delay of a timer. */
const INTEGER_MAX = 2 ** 31 - 1;
const FIELDS = [
    ...["url", "game", "ingestKey", "build", "platform", "locale", "storageName", "sendIntervalMs", "queueBytesMax"],
    ...["playerId", "allowPlaintextCredentials", "onTokenNeeded", "onError", "clock"],
];
/** Throws `invalid_argument` for an unknown or invalid option. */
export function settingsOf(options) {
    checkFields("the options", options, FIELDS);
    const game = checkName("game", options.game);
    if (!/^[a-z][a-z0-9_]{0,63}$/.test(game)) {
        throw invalid(`game is ${JSON.stringify(game)}; expected [a-z][a-z0-9_]*, at most 64 bytes`);
    }
    for (const name of ["onTokenNeeded", "onError", "clock"]) {
        if (!["function", "undefined"].includes(typeof options[name]))
            throw invalid(`${name} must be a function`);
    }
    // Every request has credentials, even if the first token comes later.
    const url = baseUrl(checkName("url", options.url), 0);
    authorizations([url], { apiKey: "token", allowPlaintextCredentials: options.allowPlaintextCredentials });
    const language = typeof navigator === "undefined" ? "" : navigator.language;
    return {
        gameUrl: `${url}/v1/games/${game}`,
        ingestKey: options.ingestKey === undefined ? undefined : checkCredential("ingestKey", options.ingestKey),
        playerId: options.playerId === undefined ? undefined : checkName("playerId", options.playerId),
        context: {
            platform: checkName("platform", options.platform ?? "web"),
            build: checkName("build", options.build ?? "unknown"),
            // On Linux, a browser can report a POSIX locale such as "en-US@posix".
            locale: checkName("locale", options.locale ?? /^[a-z]{2,3}(-[A-Za-z0-9]+)*/.exec(language)?.[0] ?? "und"),
        },
        storageName: `galoo-v1:${checkName("storageName", options.storageName ?? game)}`,
        sendIntervalMs: checkInteger("sendIntervalMs", options.sendIntervalMs ?? 10_000, SEND_INTERVAL_MS_MIN),
        queueBytesMax: checkInteger("queueBytesMax", options.queueBytesMax ?? 8 << 20, QUEUE_BYTES_MIN),
        onTokenNeeded: options.onTokenNeeded,
        report: reporter(options.onError ?? (({ code, message }) => console.warn(`galoo: ${code}: ${message}`))),
        deviceClock: options.clock ?? (() => Date.now()),
    };
}
function reporter(onError) {
    let isReporting = false;
    return (code, message, events = 0) => {
        // A handler that records an event would otherwise recurse while the buffer is full.
        if (isReporting)
            return;
        isReporting = true;
        callGame(() => onError({ code, message, events }));
        isReporting = false;
    };
}
/** Calls a callback of the game, whose exception must not stop the client. */
export function callGame(callback) {
    try {
        callback();
    }
    catch (error) {
        console.error("galoo: a callback failed", error);
    }
}
const encoder = new TextEncoder();
/** Returns the length of a text in UTF-8. */
export function byteLength(text) {
    return encoder.encode(text).length;
}
/** Returns a string of 1 to 256 bytes, or throws `invalid_argument`. */
export function checkName(name, value) {
    if (typeof value !== "string" || /\p{Surrogate}/u.test(value))
        throw invalid(`${name} must be a valid string`);
    const bytes = byteLength(value);
    if (bytes === 0 || bytes > NAME_BYTES_MAX) {
        throw invalid(`${name} has ${bytes} bytes; it must have 1 to ${NAME_BYTES_MAX}`);
    }
    return value;
}
/** Returns a key or token that fits in a header, or throws `invalid_argument` without quoting it. */
export function checkCredential(name, value) {
    if (typeof value !== "string" || !/^[!-~]+$/.test(value))
        throw invalid(`${name} must be visible ASCII characters`);
    return value;
}
function checkInteger(name, value, min) {
    if (!Number.isInteger(value) || value < min || value > INTEGER_MAX) {
        throw invalid(`${name} is ${value}; it must be an integer from ${min} to ${INTEGER_MAX}`);
    }
    return value;
}
/** Returns the message of anything that was thrown. */
export function messageOf(error) {
    return error instanceof Error ? error.message : String(error);
}
