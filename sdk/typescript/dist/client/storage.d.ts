/**
 * The storage of a game client's manifest and segments.
 *
 * The IndexedDB database `galoo-v1:NAME` has one object store. The key "manifest" has the {@link Manifest}, and each
 * key `[segment id, index]` has a chunk of NDJSON lines. A transaction is atomic, so a crash cannot tear a record.
 */
import { type Chunks, type Manifest } from "./manifest.js";
export interface QueueStorage {
    /** Lets `change` modify the manifest and the chunks, and resolves when that is durable. It may run again. */
    update<T>(change: (manifest: Manifest, chunks: Chunks) => T): Promise<T>;
    /** Returns the lines of a segment, or "" if it has been deleted. */
    read(segmentId: string): Promise<string>;
    close(): void;
}
/** Returns undefined if the runtime has no IndexedDB or forbids it, as in some frames of other sites. */
export declare function openDatabase(name: string): Promise<QueueStorage | undefined>;
/** Storage that ends with the page. */
export declare class MemoryStorage implements QueueStorage {
    #private;
    update<T>(change: (manifest: Manifest, chunks: Chunks) => T): Promise<T>;
    read(segmentId: string): Promise<string>;
    close(): void;
}
