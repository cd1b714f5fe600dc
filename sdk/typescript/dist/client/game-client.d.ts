/** The calls of a game client. docs/backends/game-clients.md specifies the behaviour. */
import { type JsonObject } from "../json.js";
import type { ClientOptions } from "./options.js";
/**
 * Opens the queue of a game, and starts a session.
 *
 * ```ts
 * const client = await openClient({ url: "https://ingest.example.com", game: "arena", ingestKey, build: "1.4.0" });
 * client.record("level_start", { level: 3 });
 * ```
 *
 * Rejects with `invalid_argument` for an invalid option, and with the browser's error if its storage is broken.
 */
export declare function openClient(options: ClientOptions): Promise<GameClient>;
/** Records the events of the player on this device. No method throws or rejects; problems go to `onError`. */
export declare class GameClient {
    #private;
    /** The id to send to the backend at a login. It is undefined after an opt-out. */
    get anonymousId(): string | undefined;
    /** The player who is logged in, also from an earlier visit or another tab. */
    get playerId(): string | undefined;
    get isOptedOut(): boolean;
    /** The number of events that have not been delivered, as of this tab's latest access to the queue. */
    get pending(): number;
    /** Copies an event into the buffer, and returns whether it was accepted. The properties may have 16 KiB of JSON. */
    record(eventType: string, properties?: JsonObject): boolean;
    /** Makes later events the player's. With a token for the anonymous id, the client also merges the earlier ones. */
    login(playerId: string, token?: string): void;
    /** Ends the player's session, and continues with a new anonymous id. The player's events stay in the queue. */
    logout(): void;
    /** Replaces a player's token, usually after `onTokenNeeded`. Tokens stay in the memory of this tab. */
    setToken(playerId: string, token: string): void;
    /** Resolves when the recorded events are on disk. It starts their delivery, but does not wait for it. */
    flush(): Promise<void>;
    /** Records `pause` and flushes. The client calls this when its page is hidden. */
    pause(): Promise<void>;
    /** Starts a session if none is open, and retries at once. The client calls this when its page becomes visible. */
    resume(): void;
    /** Deletes the queue and the ids, and stops recording in all tabs and later visits. Resolves when that is stored. */
    optOut(): Promise<void>;
    /** Ends an opt-out, with a new anonymous id and a new session. */
    optIn(): void;
    /** Ends the session, and delivers for up to two seconds. A page that is closing need not call this. */
    close(): Promise<void>;
}
