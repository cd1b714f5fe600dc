/** Connects a game client to the lifecycle of its page, and to the other tabs that share its queue. */
import type { Queue } from "./queue.js";
/** The client's reactions to the page and the network. */
export interface PageListener {
    onHidden(): void;
    onVisible(): void;
    onOnline(): void;
}
/** Returns whether another tab has a client of this name open. Without Web Locks, the result is false. */
export declare function hasOtherTab(name: string): Promise<boolean>;
/** Resolves when no other tab is sending, or when `signal` aborts. The tab's turn lasts until `signal` aborts. */
export declare function takeTurn(name: string, signal: AbortSignal): Promise<void>;
/** Starts following the page, and returns the function that stops it. Outside a page, this does nothing. */
export declare function followPage(name: string, queue: Queue, listener: PageListener): () => void;
