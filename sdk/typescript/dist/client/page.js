/** Connects a game client to the lifecycle of its page, and to the other tabs that share its queue. */
/** Browsers have Web Locks only on pages that are served over TLS or from the local host. */
function locks() {
    return typeof navigator === "undefined" ? undefined : navigator.locks;
}
/** Returns whether another tab has a client of this name open. Without Web Locks, the result is false. */
export async function hasOtherTab(name) {
    const snapshot = await locks()?.query().catch(() => undefined);
    return snapshot?.held?.some((lock) => lock.name === name) ?? false;
}
/** Resolves when no other tab is sending, or when `signal` aborts. The tab's turn lasts until `signal` aborts. */
export function takeTurn(name, signal) {
    const manager = typeof document === "undefined" ? undefined : locks();
    if (!manager)
        return Promise.resolve();
    const ended = new Promise((resolve) => signal.addEventListener("abort", resolve));
    return new Promise((resolve) => {
        const hold = () => {
            resolve();
            return ended;
        };
        manager.request(`${name}/sender`, { signal }, hold).catch(() => resolve());
    });
}
/** Starts following the page, and returns the function that stops it. Outside a page, this does nothing. */
export function followPage(name, queue, listener) {
    if (typeof document === "undefined")
        return () => undefined;
    const listening = new AbortController();
    const { signal } = listening;
    let leaveTabs = joinTabs(name, queue);
    const onVisibilityChange = () => (document.hidden ? listener.onHidden() : listener.onVisible());
    // A page with a lock or a channel could not enter the browser's back/forward cache.
    const onPageHide = () => {
        queue.isLeaving = true;
        leaveTabs();
    };
    const onPageShow = () => {
        if (!queue.isLeaving)
            return;
        queue.isLeaving = false;
        leaveTabs = joinTabs(name, queue);
        void queue.write();
    };
    document.addEventListener("visibilitychange", onVisibilityChange, { signal });
    addEventListener("pagehide", onPageHide, { signal });
    addEventListener("pageshow", onPageShow, { signal });
    addEventListener("online", () => listener.onOnline(), { signal });
    return () => {
        listening.abort();
        leaveTabs();
    };
}
/** Makes this tab visible to {@link hasOtherTab}, and exchanges changes of the identity until the result is called. */
function joinTabs(name, queue) {
    let release;
    const released = new Promise((resolve) => (release = resolve));
    locks()?.request(name, { mode: "shared" }, () => released).catch(() => undefined);
    const channel = new BroadcastChannel(name);
    channel.onmessage = () => void queue.write();
    queue.onIdentityStored = () => channel.postMessage(null);
    return () => {
        queue.onIdentityStored = undefined;
        channel.close();
        release?.();
    };
}
