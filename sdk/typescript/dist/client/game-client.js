/** The calls of a game client, and its sessions. docs/backends/game-clients.md specifies the behaviour. */
import { invalid } from "../errors.js";
import { stringifyJson } from "../json.js";
import { randomKey } from "../retry.js";
import { Clock } from "./clock.js";
import { Delivery } from "./delivery.js";
import { newAnonymousId } from "./manifest.js";
import { byteLength, checkCredential, checkName, messageOf, settingsOf } from "./options.js";
import { followPage, hasOtherTab } from "./page.js";
import { Queue } from "./queue.js";
import { MemoryStorage, openDatabase } from "./storage.js";
/** The default `session_gap` of the game metrics. */
const SESSION_GAP_MS = 30 * 60_000;
const PROPERTIES_BYTES_MAX = 16 << 10;
const CLOSE_TIMEOUT_MS = 2000;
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
export async function openClient(options) {
    const settings = settingsOf(options);
    const database = await openDatabase(settings.storageName);
    if (!database)
        settings.report("storage", "IndexedDB is not available, so the queue and the ids end with this page");
    const isShared = await hasOtherTab(settings.storageName);
    return new GameClient(settings, await Queue.open(settings, database ?? new MemoryStorage()), isShared);
}
/** Records the events of the player on this device. No method throws or rejects; problems go to `onError`. */
export class GameClient {
    #settings;
    #queue;
    #clock;
    #delivery;
    #unfollowPage;
    #session;
    /** The latest event of this run. */
    #previous;
    #closing;
    #isClosed = false;
    /** @internal */
    constructor(settings, queue, isShared) {
        this.#settings = settings;
        this.#queue = queue;
        // The offset matters only to the events that were timed with it, or that another tab is timing with it.
        const { segments, offsetMs } = queue.manifest;
        const storeOffset = (newMs) => queue.add({ kind: "offset", offsetMs: newMs });
        const startOffsetMs = segments.length > 0 || isShared ? offsetMs : 0;
        if (startOffsetMs !== offsetMs)
            storeOffset(startOffsetMs);
        const floorMs = segments.reduce((newestMs, segment) => Math.max(newestMs, segment.newestMs), 0);
        this.#clock = new Clock(settings.deviceClock, startOffsetMs, floorMs, storeOffset);
        this.#delivery = new Delivery(settings, queue, this.#clock);
        this.#unfollowPage = followPage(settings.storageName, queue, {
            onHidden: () => void this.pause(),
            onVisible: () => this.resume(),
            onOnline: () => this.#delivery.restart(),
        });
        this.resume();
    }
    /** The id to send to the backend at a login. It is undefined after an opt-out. */
    get anonymousId() {
        return this.#queue.identity.anonymousId;
    }
    /** The player who is logged in, also from an earlier visit or another tab. */
    get playerId() {
        return this.#queue.identity.playerId;
    }
    get isOptedOut() {
        return this.anonymousId === undefined;
    }
    /** The number of events that have not been delivered, as of this tab's latest access to the queue. */
    get pending() {
        return this.#queue.pending;
    }
    /** Copies an event into the buffer, and returns whether it was accepted. The properties may have 16 KiB of JSON. */
    record(eventType, properties = {}) {
        if (!this.#isActive())
            return false;
        let members;
        try {
            if (checkName("the event type", eventType).startsWith("galoo.")) {
                throw invalid(`the event type ${eventType} is reserved for Galoo`);
            }
            members = membersOf(properties);
        }
        catch (error) {
            this.#settings.report("invalid_argument", messageOf(error), 1);
            return false;
        }
        const session = this.#openSession() ?? this.#startSession();
        return session !== undefined && this.#add(session, eventType, properties, members);
    }
    /** Makes later events the player's. With a token for the anonymous id, the client also merges the earlier ones. */
    login(playerId, token) {
        if (!this.#isActive() || !this.#checkLogin(playerId, token, token !== undefined))
            return;
        if (playerId !== this.playerId) {
            this.logout();
            const { anonymousId } = this;
            // The game's error handler may have opted out during the logout.
            if (anonymousId === undefined)
                return;
            this.#queue.add({ kind: "login", anonymousId, playerId });
            void this.flush();
        }
        if (token !== undefined)
            this.#delivery.setToken(playerId, token);
    }
    /** Ends the player's session, and continues with a new anonymous id. The player's events are still delivered. */
    logout() {
        if (!this.#isActive() || this.playerId === undefined)
            return;
        this.#endSession();
        this.#queue.add({ kind: "logout", anonymousId: newAnonymousId() });
        void this.flush();
    }
    /** Replaces a player's token, usually after `onTokenNeeded`. Tokens stay in the memory of this tab. */
    setToken(playerId, token) {
        if (this.#isActive() && this.#checkLogin(playerId, token, true))
            this.#delivery.setToken(playerId, token);
    }
    /** Resolves when the recorded events are on disk. It starts their delivery, but does not wait for it. */
    async flush() {
        if (this.#isClosed)
            return;
        await this.#queue.write();
        this.#delivery.start();
    }
    /** Records `pause` and flushes. The client calls this when its page is hidden. */
    pause() {
        const session = this.#openSession();
        if (session)
            this.#add(session, "pause");
        return this.flush();
    }
    /** Starts a session if none is open, and retries at once. The client calls this when its page becomes visible. */
    resume() {
        if (!this.#isActive())
            return;
        if (!this.#openSession())
            this.#startSession();
        this.#delivery.restart();
    }
    /** Deletes the queue and the ids, and stops recording in all tabs and later visits. Resolves when that is stored. */
    optOut() {
        if (this.#isActive())
            this.#queue.add({ kind: "opt_out" });
        return this.flush();
    }
    /** Ends an opt-out, with a new anonymous id and a new session. */
    optIn() {
        if (this.#isClosed || !this.isOptedOut)
            return;
        this.#queue.add({ kind: "opt_in", anonymousId: newAnonymousId() });
        // The opt-out may have kept the offset from being stored.
        this.#queue.add({ kind: "offset", offsetMs: this.#clock.offsetMs });
        this.#startSession();
        void this.flush();
    }
    /** Ends the session, and delivers for up to two seconds. A page that is closing need not call this. */
    close() {
        this.#closing ??= (async () => {
            this.#endSession();
            this.#isClosed = true;
            await this.#queue.write();
            await this.#delivery.stop(CLOSE_TIMEOUT_MS);
            this.#unfollowPage();
            await this.#queue.close();
        })();
        return this.#closing;
    }
    #isActive() {
        return !this.#isClosed && !this.isOptedOut;
    }
    #checkLogin(playerId, token, needsToken) {
        try {
            checkName("the player id", playerId);
            if (needsToken)
                checkCredential("the token", token);
            return true;
        }
        catch (error) {
            this.#settings.report("invalid_argument", messageOf(error));
            return false;
        }
    }
    /** Returns the session unless it has ended or expired. */
    #openSession() {
        if (!this.#previous || this.#session?.anonymousId !== this.anonymousId)
            return undefined;
        return this.#clock.now() - this.#previous.timeMs > SESSION_GAP_MS ? undefined : this.#session;
    }
    #startSession() {
        const { anonymousId } = this;
        if (anonymousId === undefined)
            return undefined;
        const session = { id: randomKey(), anonymousId, events: 0 };
        this.#session = this.#add(session, "login") ? session : undefined;
        return this.#session;
    }
    #endSession() {
        const session = this.#openSession();
        this.#session = undefined;
        if (session)
            this.#add(session, "logout");
    }
    /** Buffers an event. `members` is the JSON of `properties` without its braces. */
    #add(session, eventType, properties = {}, members = "") {
        const playerId = this.playerId ?? session.anonymousId;
        // A merge gives the anonymous id's events new sequence numbers, so only their times keep them before the player's.
        const earliestMs = this.#previous ? this.#previous.timeMs + Number(this.#previous.playerId !== playerId) : 0;
        const timeMs = Math.max(this.#clock.now(), earliestMs);
        const automatic = Object.entries({ session_id: session.id, ...this.#settings.context })
            .filter(([name]) => !Object.hasOwn(properties, name) || properties[name] === undefined)
            .map(([name, value]) => `"${name}":${JSON.stringify(value)}`);
        const id = `${session.id}-${++session.events}`;
        const head = JSON.stringify({ player_id: playerId, event_type: eventType, event_time_ms: timeMs, event_id: id });
        const line = `${head.slice(0, -1)},"properties":{${[members, ...automatic].filter(Boolean).join(",")}}}\n`;
        const isAccepted = this.#queue.addEvent({ kind: "event", playerId, timeMs, line, bytes: byteLength(line) });
        if (isAccepted)
            this.#previous = { playerId, timeMs };
        return isAccepted;
    }
}
/** Returns the JSON of an event's properties without the braces, or throws `invalid_argument`. */
function membersOf(properties) {
    const text = stringifyJson(properties);
    if (!text.startsWith("{"))
        throw invalid("the properties must be an object");
    const bytes = byteLength(text);
    if (bytes > PROPERTIES_BYTES_MAX) {
        throw invalid(`the properties have ${bytes} bytes; the limit is ${PROPERTIES_BYTES_MAX}`);
    }
    return text.slice(1, -1);
}
