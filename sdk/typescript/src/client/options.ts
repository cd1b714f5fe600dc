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

/** The kinds of problems that a game client reports. docs/backends/game-clients.md lists their causes. */
export type ClientErrorCode = "invalid_argument" | "queue_full" | "rejected" | "storage" | "denied" | "unavailable";

/** A problem that a game client reports instead of throwing. */
export interface ClientError {
  readonly code: ClientErrorCode;
  readonly message: string;
  /** The number of events that were lost. */
  readonly events: number;
}

/** The options of {@link openClient}. */
export interface ClientOptions {
  /** The address of the ingest listener. */
  readonly url: string;
  readonly game: string;
  /** A key with the ingest role. Without it, events wait for a login with a token. */
  readonly ingestKey?: string | undefined;
  /** Logs this player in before the session starts. Default: the player of the previous visit. */
  readonly playerId?: string | undefined;
  /** The game's version. Default: "unknown". */
  readonly build?: string | undefined;
  /** Default: "web". */
  readonly platform?: string | undefined;
  /** A BCP 47 tag. Default: the browser's language. */
  readonly locale?: string | undefined;
  /** The name of the queue within the page's origin. Tabs with the same name share it. Default: the game's name. */
  readonly storageName?: string | undefined;
  /** The time between deliveries, at least 100. Default: 10,000. */
  readonly sendIntervalMs?: number | undefined;
  /** The size of the queue, at least 256 KiB. Beyond it, the oldest events are dropped. Default: 8 MiB. */
  readonly queueBytesMax?: number | undefined;
  /** Sends the key and tokens to an `http` address that is not loopback. Default: false. */
  readonly allowPlaintextCredentials?: boolean | undefined;
  /** Asks the game to fetch a token for these ids from its backend, and to pass it to `setToken`. */
  readonly onTokenNeeded?: ((playerId: string, anonymousId: string | undefined) => unknown) | undefined;
  /** Default: logs to the console. */
  readonly onError?: ((error: ClientError) => unknown) | undefined;
  /** Returns the device's time in Unix milliseconds. It is meant for tests. Default: `Date.now`. */
  readonly clock?: (() => number) | undefined;
}

/** Passes a problem to the game. It never throws. */
export type Report = (code: ClientErrorCode, message: string, events?: number) => void;

/** The checked options, with their defaults. */
export interface Settings {
  /** The URL below which the game's routes are. */
  readonly gameUrl: string;
  readonly ingestKey: string | undefined;
  readonly playerId: string | undefined;
  /** The automatic properties other than the session id. */
  readonly context: { readonly platform: string; readonly build: string; readonly locale: string };
  readonly storageName: string;
  readonly sendIntervalMs: number;
  readonly queueBytesMax: number;
  readonly onTokenNeeded: ClientOptions["onTokenNeeded"];
  readonly report: Report;
  readonly deviceClock: () => number;
}

const FIELDS = [
  ...["url", "game", "ingestKey", "build", "platform", "locale", "storageName", "sendIntervalMs", "queueBytesMax"],
  ...["playerId", "allowPlaintextCredentials", "onTokenNeeded", "onError", "clock"],
];

/** Throws `invalid_argument` for an unknown or invalid option. */
export function settingsOf(options: ClientOptions): Settings {
  checkFields("the options", options, FIELDS);
  const game = checkName("game", options.game);
  if (!/^[a-z][a-z0-9_]{0,63}$/.test(game)) {
    throw invalid(`game is ${JSON.stringify(game)}; expected [a-z][a-z0-9_]*, at most 64 bytes`);
  }
  for (const name of ["onTokenNeeded", "onError", "clock"] as const) {
    if (!["function", "undefined"].includes(typeof options[name])) throw invalid(`${name} must be a function`);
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

function reporter(onError: (error: ClientError) => unknown): Report {
  let isReporting = false;
  return (code, message, events = 0) => {
    // A handler that records an event would otherwise recurse while the buffer is full.
    if (isReporting) return;
    isReporting = true;
    callGame(() => onError({ code, message, events }));
    isReporting = false;
  };
}

/** Calls a callback of the game, whose exception must not stop the client. */
export function callGame(callback: () => unknown): void {
  try {
    callback();
  } catch (error) {
    console.error("galoo: a callback failed", error);
  }
}

const encoder = new TextEncoder();

/** Returns the length of a text in UTF-8. */
export function byteLength(text: string): number {
  return encoder.encode(text).length;
}

/** Returns a string of 1 to 256 bytes, or throws `invalid_argument`. */
export function checkName(name: string, value: unknown): string {
  if (typeof value !== "string" || /\p{Surrogate}/u.test(value)) throw invalid(`${name} must be a valid string`);
  const bytes = byteLength(value);
  if (bytes === 0 || bytes > NAME_BYTES_MAX) {
    throw invalid(`${name} has ${bytes} bytes; it must have 1 to ${NAME_BYTES_MAX}`);
  }
  return value;
}

/** Returns a key or token that fits in a header, or throws `invalid_argument` without quoting it. */
export function checkCredential(name: string, value: unknown): string {
  if (typeof value !== "string" || !/^[!-~]+$/.test(value)) throw invalid(`${name} must be visible ASCII characters`);
  return value;
}

function checkInteger(name: string, value: number, min: number): number {
  if (!Number.isInteger(value) || value < min || value > INTEGER_MAX) {
    throw invalid(`${name} is ${value}; it must be an integer from ${min} to ${INTEGER_MAX}`);
  }
  return value;
}

/** Returns the message of anything that was thrown. */
export function messageOf(error: unknown): string {
  return error instanceof Error ? error.message : String(error);
}
