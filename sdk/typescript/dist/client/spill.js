/**
 * The unwritten changes of closing pages.
 *
 * A closing page cannot wait for IndexedDB, but `localStorage` is synchronous. The key `galoo-v1:NAME/WRITER` has a
 * {@link ChangeList} as JSON, until the next write of any tab has applied it.
 */
/** Stores a writer's changes in place of its earlier ones. Throws if the storage is full or forbidden. */
export function spill(name, list) {
    localStorage.setItem(`${name}/${list.writer}`, JSON.stringify(list));
}
/** Returns the spilled changes of all writers, and a function that removes them once they have been applied. */
export function readSpills(name) {
    const texts = new Map();
    try {
        for (const key of Object.keys(localStorage)) {
            if (key.replace(/\/[0-9a-f]{32}$/, "/") === `${name}/`)
                texts.set(key, localStorage.getItem(key) ?? "");
        }
    }
    catch {
        // Without localStorage, no page has spilled anything.
    }
    const remove = () => {
        // A page that is still closing may have replaced its list with a longer one.
        for (const [key, text] of texts)
            if (localStorage.getItem(key) === text)
                localStorage.removeItem(key);
    };
    return { lists: [...texts.values()].flatMap(parse), remove };
}
/** Skips a value that other code of the origin has overwritten, because it would fail every write. */
function parse(text) {
    try {
        const list = JSON.parse(text);
        return Number.isInteger(list.first) && list.changes.every(({ kind }) => typeof kind === "string") ? [list] : [];
    }
    catch {
        return [];
    }
}
