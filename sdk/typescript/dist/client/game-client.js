/** The calls of a game client. docs/backends/game-clients.md specifies the behaviour. */
import { invalid } from "../errors.js";
import { stringifyJson } from "../json.js";
import { Clock } from "./clock.js";
import { Delivery } from "./delivery.js";
import { newAnonymousId } from "./manifest.js";
import { byteLength, checkCredential, checkName, messageOf, settingsOf } from "./options.js";
import { followPage, hasOtherTab } from "./page.js";
import { Queue } from "./queue.js";
import { Sessions } from "./sessions.js";
import { MemoryStorage, openDatabase } from "./storage.js";
const TICK_INTERVAL_MS = 1000;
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
    #sessions;
    #ticks;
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
        this.#sessions = new Sessions(settings, queue, this.#clock);
        this.#ticks = setInterval(() => {
            this.#sessions.tick();
            if (this.#sessions.isDeliveryDue)
                void this.#save();
        }, TICK_INTERVAL_MS);
        this.#delivery = new Delivery(settings, queue, this.#clock);
        this.#unfollowPage = followPage(settings.storageName, queue, {
            onHidden: () => void this.pause(),
            onVisible: () => this.resume(),
            onOnline: () => this.#delivery.restart(),
        });
        this.resume();
        this.#sessions.isPaused = typeof document !== "undefined" && document.hidden;
        if (settings.playerId !== undefined)
            this.login(settings.playerId);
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
        return this.#queue.pending + Number(this.#sessions.isStartHeld);
    }
    /** Copies an event into the buffer, and returns whether it was accepted. The properties may have 16 KiB of JSON. */
    record(eventType, properties = {}) {
        if (!this.#isActive())
            return false;
        let members;
        let warning;
        try {
            if (checkName("the event type", eventType).startsWith("galoo.")) {
                throw invalid(`the event type ${eventType} is reserved for Galoo`);
            }
            members = membersOf(properties, () => {
                warning = `NaN or an infinity in the properties of ${eventType} was recorded as null`;
            });
        }
        catch (error) {
            this.#settings.report("invalid_argument", messageOf(error), 1);
            return false;
        }
        this.#sessions.start();
        const isAccepted = this.#sessions.record(eventType, properties, members);
        if (isAccepted && warning !== undefined)
            this.#settings.report("invalid_argument", warning);
        return isAccepted;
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
            this.#sessions.start();
            void this.#save();
        }
        this.#sessions.releaseStart();
        if (token !== undefined)
            this.#delivery.setToken(playerId, token);
    }
    /** Ends the player's session, and continues with a new anonymous id. The player's events stay in the queue. */
    logout() {
        if (!this.#isActive() || this.playerId === undefined)
            return;
        // A session whose start is still held has no event of this player, so it passes to the next id.
        if (!this.#sessions.isStartHeld)
            this.#sessions.end();
        this.#queue.add({ kind: "logout", anonymousId: newAnonymousId() });
        void this.#save();
    }
    /** Replaces a player's token, usually after `onTokenNeeded`. Tokens stay in the memory of this tab. */
    setToken(playerId, token) {
        if (this.#isActive() && this.#checkLogin(playerId, token, true))
            this.#delivery.setToken(playerId, token);
    }
    /** Resolves when the recorded events are on disk. It starts their delivery, but does not wait for it. */
    flush() {
        this.#sessions.tick();
        this.#sessions.releaseStart();
        return this.#save();
    }
    /** Records `pause` and flushes. The client calls this when its page is hidden. */
    pause() {
        this.#sessions.record("pause");
        this.#sessions.isPaused = true;
        return this.flush();
    }
    /** Starts a session if none is open, and retries at once. The client calls this when its page becomes visible. */
    resume() {
        this.#sessions.isPaused = false;
        if (!this.#isActive())
            return;
        this.#sessions.start();
        this.#sessions.tick();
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
        this.#sessions.discard();
        this.#sessions.start();
        void this.#save();
    }
    /** Ends the session, and delivers for up to two seconds. A page that is closing need not call this. */
    close() {
        this.#closing ??= (async () => {
            this.#sessions.end();
            clearInterval(this.#ticks);
            this.#isClosed = true;
            await this.#queue.write();
            await this.#delivery.stop(CLOSE_TIMEOUT_MS);
            this.#unfollowPage();
            await this.#queue.close();
        })();
        return this.#closing;
    }
    /** Writes the buffer and starts a delivery, but leaves a held start of a session in memory. */
    async #save() {
        if (this.#isClosed)
            return;
        this.#sessions.isDeliveryDue = false;
        await this.#queue.write();
        this.#delivery.start();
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
}
/** Returns the JSON of an event's properties without the braces, or throws `invalid_argument`. */
function membersOf(properties, onNonFinite) {
    const text = stringifyJson(properties, onNonFinite);
    if (!text.startsWith("{"))
        throw invalid("the properties must be an object");
    const bytes = byteLength(text);
    if (bytes > PROPERTIES_BYTES_MAX) {
        throw invalid(`the properties have ${bytes} bytes; the limit is ${PROPERTIES_BYTES_MAX}`);
    }
    return text.slice(1, -1);
}
