/**
 * The storage of a game client's manifest and segments.
 *
 * The IndexedDB database `galoo-v1:NAME` has one object store. The key "manifest" has the {@link Manifest}, and each
 * key `[segment id, index]` has a chunk of NDJSON lines. A transaction is atomic, so a crash cannot tear a record.
 */
import { newManifest } from "./manifest.js";
const STORE = "queue";
const MANIFEST = "manifest";
/** A request can stay unanswered when the browser clears the site's data. */
const TIMEOUT_MS = 30_000;
/** Returns undefined if the runtime has no IndexedDB or forbids it, as in some frames of other sites. */
export async function openDatabase(name) {
    let database;
    try {
        database = typeof indexedDB === "undefined" ? undefined : new Database(name);
        await database?.read("");
        return database;
    }
    catch (error) {
        database?.close();
        // After any other failure, the database may hold an opt-out that the client must not ignore.
        if (error instanceof DOMException && error.name === "SecurityError")
            return undefined;
        throw error;
    }
}
/** Its calls must not overlap. */
class Database {
    #name;
    #listening = new AbortController();
    #connection;
    #transaction;
    /** Rejects the running attempt. */
    #fail;
    /** While the page is closing or in the back/forward cache, this resolves at its return. */
    #suspension;
    /** The number of suspensions so far. */
    #suspensions = 0;
    constructor(name) {
        this.#name = name;
        if (typeof document === "undefined")
            return;
        addEventListener("pagehide", () => this.#suspend(), { signal: this.#listening.signal });
    }
    update(change) {
        return this.#run("readwrite", (store, setResult) => {
            const request = store.get(MANIFEST);
            // An exception in this handler aborts the transaction.
            request.onsuccess = () => {
                const before = JSON.stringify(request.result);
                const manifest = request.result ?? newManifest();
                const chunks = {
                    put: (segmentId, index, text) => store.put(text, [segmentId, index]),
                    delete: (segmentId) => store.delete(chunksOf(segmentId)),
                };
                setResult(change(manifest, chunks));
                // An idle client must not wake the disk at every delivery.
                if (JSON.stringify(manifest) !== before)
                    store.put(manifest, MANIFEST);
            };
        });
    }
    read(segmentId) {
        return this.#run("readonly", (store, setResult) => {
            const request = store.getAll(chunksOf(segmentId));
            request.onsuccess = () => setResult(request.result.join(""));
        });
    }
    close() {
        this.#listening.abort();
        this.#disconnect();
    }
    /** A page that is frozen in the middle of a transaction would block the database for all other pages. */
    #suspend() {
        this.#suspensions += 1;
        this.#suspension = new Promise((resolve) => {
            const resume = () => {
                this.#suspension = undefined;
                resolve();
            };
            addEventListener("pageshow", resume, { once: true });
        });
        this.#disconnect();
        this.#fail?.(new Error("the page was hidden"));
    }
    #disconnect() {
        try {
            this.#transaction?.abort();
        }
        catch {
            // The transaction has ended or is committing, so it needs nothing more from this page.
        }
        this.#connection?.close();
        this.#transaction = this.#connection = undefined;
    }
    /** Runs a transaction, and repeats it after a suspension. The queue's changes are idempotent. */
    async #run(mode, body) {
        for (;;) {
            while (this.#suspension)
                await this.#suspension;
            const suspensions = this.#suspensions;
            const timer = setTimeout(() => this.#fail?.(new Error(`IndexedDB took over ${TIMEOUT_MS} ms`)), TIMEOUT_MS);
            try {
                return await this.#attempt(mode, body);
            }
            catch (error) {
                // The next attempt gets a new connection, because the browser closes one when it clears the site's data.
                this.#disconnect();
                if (this.#suspensions === suspensions)
                    throw error;
            }
            finally {
                clearTimeout(timer);
            }
        }
    }
    async #attempt(mode, body) {
        const connection = this.#connection ?? (await this.#connect());
        return new Promise((resolve, reject) => {
            this.#fail = reject;
            const transaction = (this.#transaction = connection.transaction(STORE, mode, { durability: "strict" }));
            transaction.onabort = () => reject(transaction.error ?? new Error("the transaction was aborted"));
            body(transaction.objectStore(STORE), (result) => (transaction.oncomplete = () => resolve(result)));
        });
    }
    #connect() {
        return new Promise((resolve, reject) => {
            const request = indexedDB.open(this.#name, 1);
            this.#fail = (error) => {
                request.onsuccess = () => request.result.close();
                reject(error);
            };
            request.onupgradeneeded = () => request.result.createObjectStore(STORE);
            request.onerror = () => reject(request.error ?? new Error("the database cannot be opened"));
            request.onsuccess = () => {
                const connection = (this.#connection = request.result);
                connection.onclose = connection.onversionchange = () => {
                    if (this.#connection !== connection)
                        return;
                    this.#disconnect();
                    this.#fail?.(new Error("the browser closed the database"));
                };
                resolve(connection);
            };
        });
    }
}
function chunksOf(segmentId) {
    return IDBKeyRange.bound([segmentId, 0], [segmentId, Infinity]);
}
/** Storage that ends with the page. */
export class MemoryStorage {
    #manifest = newManifest();
    #segments = new Map();
    update(change) {
        // As with a database, a manifest that an earlier transaction has returned does not change.
        this.#manifest = structuredClone(this.#manifest);
        const result = change(this.#manifest, {
            put: (segmentId, _, text) => this.#segments.set(segmentId, (this.#segments.get(segmentId) ?? "") + text),
            delete: (segmentId) => this.#segments.delete(segmentId),
        });
        return Promise.resolve(result);
    }
    read(segmentId) {
        return Promise.resolve(this.#segments.get(segmentId) ?? "");
    }
    close() {
        this.#segments.clear();
    }
}
