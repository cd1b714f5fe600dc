//! A map from hashes to values, with a size limit and second-chance (CLOCK) eviction.
//!
//! A hit only sets a flag. The list of an LRU cache would also change two neighbouring entries, and each of them is a
//! miss in the processor's caches.

use std::collections::VecDeque;

use hashbrown::HashTable;

struct Slot<V> {
    hash: u64,
    value: V,
    bytes: u32,
    /// Whether the value was read since the eviction last passed it.
    is_referenced: bool,
}

pub(super) struct ClockCache<V> {
    slots: HashTable<Slot<V>>,
    /// The hash of each slot, the next candidate for eviction first. Only eviction removes a slot.
    queue: VecDeque<u64>,
    bytes: usize,
    bytes_max: usize,
}

impl<V> ClockCache<V> {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self { slots: HashTable::new(), queue: VecDeque::new(), bytes: 0, bytes_max }
    }

    /// Returns the total size of the values.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn bytes_max(&self) -> usize {
        self.bytes_max
    }

    /// Returns a value, and protects it from the next eviction.
    pub(super) fn get(&mut self, hash: u64) -> Option<&V> {
        let slot = self.slots.find_mut(hash, |slot| slot.hash == hash)?;
        slot.is_referenced = true;
        Some(&slot.value)
    }

    /// Returns a value without protecting it. The caller must not change its size.
    pub(super) fn peek_mut(&mut self, hash: u64) -> Option<&mut V> {
        self.slots.find_mut(hash, |slot| slot.hash == hash).map(|slot| &mut slot.value)
    }

    /// Inserts or replaces a value, then evicts down to the limit.
    pub(super) fn put(&mut self, hash: u64, value: V, bytes: u32) {
        self.bytes += bytes as usize;
        if let Some(slot) = self.slots.find_mut(hash, |slot| slot.hash == hash) {
            self.bytes -= std::mem::replace(&mut slot.bytes, bytes) as usize;
            slot.value = value;
        } else {
            self.slots.insert_unique(hash, Slot { hash, value, bytes, is_referenced: false }, |slot| slot.hash);
            self.queue.push_back(hash);
        }
        self.limit_to(self.bytes_max);
    }

    /// Changes the size limit, and evicts down to it.
    pub(super) fn limit_to(&mut self, bytes_max: usize) {
        self.bytes_max = bytes_max;
        while self.bytes > self.bytes_max
            && let Some(oldest) = self.queue.pop_front()
        {
            let Ok(mut entry) = self.slots.find_entry(oldest, |slot| slot.hash == oldest) else {
                unreachable!("each queued hash has a slot")
            };
            if std::mem::take(&mut entry.get_mut().is_referenced) {
                self.queue.push_back(oldest);
            } else {
                self.bytes -= entry.remove().0.bytes as usize;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_that_was_read_outlives_newer_ones() {
        let mut cache = ClockCache::new(10);
        (0..5).for_each(|hash| cache.put(hash, hash, 2));
        assert_eq!((cache.get(0).copied(), cache.bytes()), (Some(0), 10));
        cache.put(5, 5, 4);
        assert_eq!([0, 1, 2, 3].map(|hash| cache.peek_mut(hash).copied()), [Some(0), None, None, Some(3)]);
        cache.put(3, 33, 1);
        assert_eq!((cache.get(3).copied(), cache.bytes()), (Some(33), 9));
        cache.put(6, 6, 11);
        assert!(cache.get(6).is_none() && cache.bytes() <= 10);
    }
}
