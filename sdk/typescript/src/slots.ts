/**
 * Numbered idempotency keys, `galoo-slot:SLOT:N`, for which a shard keeps one row per slot instead of one per write.
 *
 * A shard keeps only a slot's latest outcome. So a slot has one write in flight, and is not released after a write that
 * may still be applied. That write's key stays the slot's latest, and its caller can repeat it.
 */

import { randomKey } from "./retry.js";

/** Further released slots are dropped. */
const FREE_SLOTS_MAX = 4_096;

/** A random id with a count of its writes. */
export class Slot {
  readonly #prefix = `galoo-slot:${randomKey()}:`;
  #writes = 0;

  /** Returns the key of the slot's next write. */
  nextKey(): string {
    return this.#prefix + String(++this.#writes);
  }
}

/** The slots of one client that have no write in flight. */
export class Slots {
  readonly #free: Slot[] = [];

  /** Takes the most recently used slot, whose rows the shards are most likely to have cached, or else a new one. */
  acquire(): Slot {
    return this.#free.pop() ?? new Slot();
  }

  /** Returns a slot after every attempt of its write has had a definite result. */
  release(slot: Slot): void {
    if (this.#free.length < FREE_SLOTS_MAX) this.#free.push(slot);
  }
}
