/**
 * One tab's view of the queue: the stored manifest, and a buffer of the tab's changes that are not in it yet.
 *
 * A change leaves the buffer only after its transaction has committed. Transactions of one tab run one at a time.
 */
import { randomKey } from "../retry.js";
import { applyChanges, evict, identityAfter } from "./manifest.js";
import { messageOf } from "./options.js";
import { readSpills, spill } from "./spill.js";
const WRITE_INTERVAL_MS = 1000;
const BUFFER_EVENTS_MAX = 10_000;
/** A closing page can send less than one full segment, but a login starts a new one. */
const CACHED_SEGMENTS_MAX = 4;
export class Queue {
    /** Called after this tab has stored a login, a logout, an opt-out or an opt-in. */
    onIdentityStored;
    /** Called when the player has opted out, in any tab. */
    onOptOut;
    /** Called when the page starts to close, and after each later change, before the buffer is saved. */
    onLeaving;
    #settings;
    #storage;
    #writer = randomKey();
    #manifest;
    #identity;
    #buffer = [];
    /** The number of this tab's changes that have left the buffer. */
    #written = 0;
    #bufferedEvents = 0;
    /** The lines that this tab has written to its newest segments, because a closing page cannot read the storage. */
    #cached = new Map();
    #lastTransaction = Promise.resolve();
    #timer;
    #isFailing = false;
    #isLeaving = false;
    #isSpillScheduled = false;
    #isClosed = false;
    /** Loads the manifest with the changes that closed pages have left. Rejects if the storage is unusable. */
    static async open(settings, storage) {
        const queue = new Queue(settings, storage, await storage.update((manifest) => manifest));
        await queue.#write();
        return queue;
    }
    constructor(settings, storage, manifest) {
        this.#settings = settings;
        this.#storage = storage;
        this.#manifest = manifest;
        this.#identity = manifest.identity;
    }
    /** The manifest of the latest transaction. */
    get manifest() {
        return this.#manifest;
    }
    /** The identity, including the buffered changes. */
    get identity() {
        return this.#identity;
    }
    get pending() {
        if (this.#identity.anonymousId === undefined)
            return 0;
        return this.#manifest.segments.reduce((sum, { events }) => sum + events, this.#bufferedEvents);
    }
    get isFull() {
        return this.#bufferedEvents >= BUFFER_EVENTS_MAX;
    }
    /** Whether the page is closing, so that its transactions and requests may never finish. */
    get isLeaving() {
        return this.#isLeaving;
    }
    set isLeaving(isLeaving) {
        this.#isLeaving = isLeaving;
        this.#scheduleWrite();
    }
    /** Returns the undelivered events that this tab has in memory, as NDJSON for each id. */
    recentEvents() {
        const texts = new Map();
        const add = (id, text) => text && texts.set(id, (texts.get(id) ?? "") + text);
        for (const { id, playerId } of this.#manifest.segments)
            add(playerId, this.#cached.get(id));
        for (const change of this.#buffer) {
            // An opt-out deletes the earlier events, even if an opt-in follows.
            if (change.kind === "opt_out")
                texts.clear();
            if (change.kind === "event")
                add(change.playerId, change.line);
        }
        return texts;
    }
    /** Buffers an event, or reports that the buffer is full. */
    addEvent(event) {
        if (this.isFull) {
            this.#settings.report("queue_full", `${BUFFER_EVENTS_MAX} events are waiting to be written`, 1);
            return false;
        }
        this.#bufferedEvents += 1;
        this.add(event);
        return true;
    }
    /** Buffers a change, which is written within a second. */
    add(change) {
        this.#buffer.push(change);
        this.#setIdentity(identityAfter(this.#identity, change));
        this.#scheduleWrite();
    }
    /** Writes the buffer, and learns the changes of other tabs. A failure is reported, and the write is repeated. */
    async write() {
        try {
            await this.#write();
            this.#isFailing = false;
        }
        catch (error) {
            if (!this.#isFailing)
                this.#settings.report("storage", `the queue cannot be written: ${messageOf(error)}`);
            this.#isFailing = true;
            this.#scheduleWrite();
        }
    }
    /** Changes the stored manifest without writing the buffer, which a full disk could refuse. */
    update(change) {
        return this.#serialize(async () => {
            const [manifest, result] = await this.#storage.update((stored, chunks) => {
                return [stored, change(stored, chunks)];
            });
            this.#setManifest(manifest);
            return result;
        });
    }
    read(segmentId) {
        return this.#serialize(() => this.#storage.read(segmentId));
    }
    /** Writes the buffer for the last time. */
    async close() {
        await this.write();
        this.#isClosed = true;
        clearTimeout(this.#timer);
        await this.#lastTransaction;
        this.#storage.close();
    }
    #write() {
        return this.#serialize(async () => {
            clearTimeout(this.#timer);
            this.#timer = undefined;
            const { storageName, queueBytesMax, report } = this.#settings;
            const spills = readSpills(storageName);
            const changes = [...this.#buffer];
            const lists = [...spills.lists, { writer: this.#writer, first: this.#written, changes }];
            const [manifest, evicted, added] = await this.#storage.update((stored, chunks) => {
                const texts = lists.flatMap((list) => applyChanges(stored, chunks, list));
                return [stored, evict(stored, chunks, queueBytesMax), texts];
            });
            for (const [id, text] of added)
                this.#cached.set(id, (this.#cached.get(id) ?? "") + text);
            this.#buffer = this.#buffer.slice(changes.length);
            this.#written += changes.length;
            this.#bufferedEvents -= changes.filter(({ kind }) => kind === "event").length;
            this.#setManifest(manifest);
            spills.remove();
            if (evicted > 0)
                report("queue_full", `dropped the oldest events beyond ${queueBytesMax} bytes`, evicted);
            const isIdentityChange = ({ kind }) => ["login", "logout", "opt_out", "opt_in"].includes(kind);
            if (lists.some((list) => list.changes.some(isIdentityChange)))
                this.onIdentityStored?.();
        });
    }
    #serialize(transaction) {
        const result = this.#lastTransaction.then(transaction);
        this.#lastTransaction = result.catch(() => undefined);
        return result;
    }
    #setManifest(manifest) {
        this.#manifest = manifest;
        const newest = manifest.segments.slice(-CACHED_SEGMENTS_MAX);
        for (const cachedId of this.#cached.keys()) {
            if (!newest.some(({ id }) => id === cachedId))
                this.#cached.delete(cachedId);
        }
        this.#setIdentity(this.#buffer.reduce(identityAfter, manifest.identity));
    }
    #setIdentity(identity) {
        const isOptOut = identity.anonymousId === undefined && this.#identity.anonymousId !== undefined;
        this.#identity = identity;
        if (isOptOut)
            this.onOptOut?.();
    }
    #scheduleWrite() {
        if (this.#isClosed)
            return;
        if (this.#buffer.length > 0)
            this.#timer ??= setTimeout(() => void this.write(), WRITE_INTERVAL_MS);
        if (!this.#isLeaving || this.#isSpillScheduled)
            return;
        // Microtasks still run after each listener of a closing page, so one spill covers all events of a listener.
        this.#isSpillScheduled = true;
        queueMicrotask(() => {
            this.onLeaving?.();
            this.#isSpillScheduled = false;
            if (this.#buffer.length === 0)
                return;
            try {
                spill(this.#settings.storageName, { writer: this.#writer, first: this.#written, changes: this.#buffer });
            }
            catch (error) {
                this.#settings.report("storage", `the closing page cannot save its events: ${messageOf(error)}`);
            }
        });
    }
}
