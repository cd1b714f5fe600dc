/**
 * One tab's view of the queue: the stored manifest, and a buffer of the tab's changes that are not in it yet.
 *
 * A change leaves the buffer only after its transaction has committed. Transactions of one tab run one at a time.
 */
import { type Change, type Chunks, type Identity } from "./manifest.js";
import type { EventChange, Manifest } from "./manifest.js";
import { type Settings } from "./options.js";
import type { QueueStorage } from "./storage.js";
export declare class Queue {
    #private;
    /** Called after this tab has stored a login, a logout, an opt-out or an opt-in. */
    onIdentityStored: (() => void) | undefined;
    /** Called when the player has opted out, in any tab. */
    onOptOut: (() => void) | undefined;
    /** Called when the page starts to close, and after each later change, before the buffer is saved. */
    onLeaving: (() => void) | undefined;
    /** Loads the manifest with the changes that closed pages have left. Rejects if the storage is unusable. */
    static open(settings: Settings, storage: QueueStorage): Promise<Queue>;
    private constructor();
    /** The manifest of the latest transaction. */
    get manifest(): Readonly<Manifest>;
    /** The identity, including the buffered changes. */
    get identity(): Identity;
    get pending(): number;
    get isFull(): boolean;
    /** Whether the page is closing, so that its transactions and requests may never finish. */
    get isLeaving(): boolean;
    set isLeaving(isLeaving: boolean);
    /** Returns the undelivered events that this tab has in memory, as NDJSON for each id. */
    recentEvents(): Map<string, string>;
    /** Buffers an event, or reports that the buffer is full. */
    addEvent(event: EventChange): boolean;
    /** Buffers a change, which is written within a second. */
    add(change: Change): void;
    /** Writes the buffer, and learns the changes of other tabs. A failure is reported, and the write is repeated. */
    write(): Promise<void>;
    /** Changes the stored manifest without writing the buffer, which a full disk could refuse. */
    update<T>(change: (manifest: Manifest, chunks: Chunks) => T): Promise<T>;
    read(segmentId: string): Promise<string>;
    /** Writes the buffer for the last time. */
    close(): Promise<void>;
}
