/**
 * The unwritten changes of closing pages.
 *
 * A closing page cannot wait for IndexedDB, but `localStorage` is synchronous. The key `galoo-v1:NAME/WRITER` has a
 * {@link ChangeList} as JSON, until the next write of any tab has applied it.
 */
import type { ChangeList } from "./manifest.js";
/** Stores a writer's changes in place of its earlier ones. Throws if the storage is full or forbidden. */
export declare function spill(name: string, list: ChangeList): void;
/** Returns the spilled changes of all writers, and a function that removes them once they have been applied. */
export declare function readSpills(name: string): {
    lists: ChangeList[];
    remove: () => void;
};
