/** The options of a game client, and the checks of its arguments. */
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
    readonly context: {
        readonly platform: string;
        readonly build: string;
        readonly locale: string;
    };
    readonly storageName: string;
    readonly sendIntervalMs: number;
    readonly queueBytesMax: number;
    readonly onTokenNeeded: ClientOptions["onTokenNeeded"];
    readonly report: Report;
    readonly deviceClock: () => number;
}
/** Throws `invalid_argument` for an unknown or invalid option. */
export declare function settingsOf(options: ClientOptions): Settings;
/** Calls a callback of the game, whose exception must not stop the client. */
export declare function callGame(callback: () => unknown): void;
/** Returns the length of a text in UTF-8. */
export declare function byteLength(text: string): number;
/** Returns a string of 1 to 256 bytes, or throws `invalid_argument`. */
export declare function checkName(name: string, value: unknown): string;
/** Returns a key or token that fits in a header, or throws `invalid_argument` without quoting it. */
export declare function checkCredential(name: string, value: unknown): string;
/** Returns the message of anything that was thrown. */
export declare function messageOf(error: unknown): string;
