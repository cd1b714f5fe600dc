/**
 * Numbered idempotency keys, `galoo-slot:SLOT:N`, for which a shard keeps one row per slot instead of one per write.
 *
 * A shard keeps only a slot's latest outcome. So a slot has one write in flight, and is not released after a write that
 * may still be applied. That write's key stays the slot's latest, and its caller can repeat it.
 */
/** A random id with a count of its writes. */
export declare class Slot {
    #private;
    /** Returns the key of the slot's next write. */
    nextKey(): string;
}
/** The slots of one client that have no write in flight. */
export declare class Slots {
    #private;
    /** Takes the most recently used slot, whose rows the shards are most likely to have cached, or else a new one. */
    acquire(): Slot;
    /** Returns a slot after every attempt of its write has had a definite result. */
    release(slot: Slot): void;
}
