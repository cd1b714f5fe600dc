//! Size limits and an admission policy on top of [`lru::LruCache`].

use std::hash::Hash;

use lru::LruCache;

/// A least-recently-used cache with a limit on the total size of its values.
pub(crate) struct Lru<K, V> {
    entries: LruCache<K, Entry<V>>,
    size: usize,
    size_max: usize,
    /// Lookups and insertions so far: the clock by which [`Entry::used`] is measured.
    uses: u64,
}

struct Entry<V> {
    value: V,
    size: usize,
    used: u64,
}

impl<K: Clone + Eq + Hash, V> Lru<K, V> {
    /// Returns an empty cache.
    pub(crate) fn new(size_max: usize) -> Self {
        Self { entries: LruCache::unbounded(), size: 0, size_max, uses: 0 }
    }

    /// Returns the total size of the values.
    pub(crate) fn size(&self) -> usize {
        self.size
    }

    /// Returns the limit on the total size.
    pub(crate) fn size_max(&self) -> usize {
        self.size_max
    }

    /// Returns a value and marks it as the most recently used.
    pub(crate) fn get(&mut self, key: &K) -> Option<&V> {
        self.uses += 1;
        let entry = self.entries.get_mut(key)?;
        entry.used = self.uses;
        Some(&entry.value)
    }

    /// Returns the most recently used value that `matches`, and marks it as used. It tests the entries one by one.
    pub(crate) fn find(&mut self, matches: impl Fn(&K, &V) -> bool) -> Option<&V> {
        let key = self.entries.iter().find(|(key, entry)| matches(key, &entry.value))?.0.clone();
        self.get(&key)
    }

    /// Inserts or replaces a value, then evicts down to the limit. A value above the limit empties the cache.
    pub(crate) fn put(&mut self, key: K, value: V, size: usize) {
        self.uses += 1;
        self.size += size;
        if let Some(old) = self.entries.put(key, Entry { value, size, used: self.uses }) {
            self.size -= old.size;
        }
        while self.size > self.size_max
            && let Some((_, evicted)) = self.entries.pop_lru()
        {
            self.size -= evicted.size;
        }
    }

    /// Removes a value and returns it.
    pub(crate) fn remove(&mut self, key: &K) -> Option<V> {
        let entry = self.entries.pop(key)?;
        self.size -= entry.size;
        Some(entry.value)
    }

    /// Removes the entries whose keys `keep` rejects.
    pub(crate) fn retain(&mut self, keep: impl Fn(&K) -> bool) {
        let removed: Vec<K> = self.entries.iter().map(|(key, _)| key).filter(|key| !keep(key)).cloned().collect();
        for key in removed {
            self.remove(&key);
        }
    }
}

/// A size-limited cache that admits a value only on the second recent lookup of its key.
///
/// This keeps one-off reads from evicting frequently used values (2Q: Johnson and Shasha, VLDB 1994). When the cache is
/// full, resident values stay as long as they are in use, because thrashing would cost more than not caching.
pub(crate) struct SecondHitCache<K, V> {
    values: Lru<K, V>,
    once: Lru<K, ()>,
}

/// The number of keys that are remembered after their first lookup.
const ONCE_MAX: usize = 4_096;
/// A value can be replaced after it goes unused for this many cache operations per resident value.
const IDLE_OPERATIONS_MAX: u64 = 32;

/// The result of a cache lookup.
#[derive(Debug, PartialEq)]
pub(crate) enum Lookup<V> {
    /// The value is cached.
    Hit(V),
    /// A miss. The caller should compute the value and insert it.
    Admit,
    /// A miss. The caller should proceed without caching.
    Bypass,
}

impl<K: Clone + Eq + Hash, V: Clone> SecondHitCache<K, V> {
    /// Creates an empty cache with a total size limit of `size_max`.
    pub(crate) fn new(size_max: usize) -> Self {
        Self { values: Lru::new(size_max), once: Lru::new(ONCE_MAX) }
    }

    /// Looks up a key. `size` is the value's estimated size, and defaults to the mean size of the cached values.
    pub(crate) fn find(&mut self, key: &K, size: Option<usize>) -> Lookup<V> {
        if let Some(value) = self.values.get(key) {
            return Lookup::Hit(value.clone());
        }
        if self.once.get(key).is_none() {
            self.once.put(key.clone(), (), 1);
            return Lookup::Bypass;
        }
        let Lru { entries, uses, size: all, size_max } = &self.values;
        let size = size.unwrap_or(all / entries.len().max(1));
        let is_unused = |used: &u64| *used < uses.saturating_sub(IDLE_OPERATIONS_MAX * entries.len() as u64);
        let has_capacity =
            all + size <= *size_max || entries.peek_lru().is_some_and(|(_, oldest)| is_unused(&oldest.used));
        if has_capacity && size <= *size_max { Lookup::Admit } else { Lookup::Bypass }
    }

    /// Inserts a value, evicting the least recently used ones. Ignores a value that exceeds the size limit.
    pub(crate) fn keep(&mut self, key: K, value: V, size: usize) {
        if size <= self.values.size_max {
            self.values.put(key, value, size);
        }
    }

    /// Removes the values whose keys `wanted` rejects.
    pub(crate) fn retain(&mut self, wanted: impl Fn(&K) -> bool) {
        self.values.retain(wanted);
    }

    /// Returns the total size of the values and the limit.
    pub(crate) fn sizes(&self) -> (usize, usize) {
        (self.values.size, self.values.size_max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_least_recently_used_entry_is_evicted() {
        let mut lru = Lru::new(10);
        (0..5).for_each(|key| lru.put(key, key, 2));
        assert_eq!((lru.get(&0).copied(), lru.size()), (Some(0), 10));
        lru.put(5, 5, 4);
        assert_eq!([0, 1, 2, 3].map(|key| lru.get(&key).copied()), [Some(0), None, None, Some(3)]);
        lru.put(3, 33, 1);
        assert_eq!((lru.get(&3).copied(), lru.size()), (Some(33), 9));
        lru.retain(|key| *key != 5);
        assert_eq!((lru.get(&5).copied(), lru.size()), (None, 5));
        lru.put(6, 6, 11);
        assert_eq!((lru.get(&6).copied(), lru.size()), (None, 0));
    }

    #[test]
    fn resident_values_are_not_replaced_while_in_use() {
        let mut regulars = SecondHitCache::new(5);
        let mut look_up = |key: u64| {
            let found = regulars.find(&key, Some(2));
            if found == Lookup::Admit {
                regulars.keep(key, key, 2);
            }
            matches!(found, Lookup::Hit(_))
        };
        assert_eq!(
            [1, 1, 1, 2, 2, 2, 3, 3, 3, 1].map(&mut look_up),
            [false, false, true, false, false, true, false, false, false, true]
        );
        // Key 2 is no longer requested, so key 3 eventually replaces it.
        let lookups = (0..200).position(|_| look_up(1) && look_up(3));
        assert!(lookups.is_some_and(|lookups| lookups > 10), "{lookups:?}");
        // One-off lookups evict no values, but they do push older keys out of the first-lookup list.
        (10..10 + ONCE_MAX as u64).for_each(|key| assert!(!look_up(key)));
        assert!(look_up(1) && !look_up(2) && look_up(3));
        regulars.retain(|key| *key != 1);
        assert_eq!((regulars.find(&3, None), regulars.sizes()), (Lookup::Hit(3), (2, 5)));
        assert_eq!(
            [regulars.find(&9, Some(6)), regulars.find(&9, Some(6))],
            [Lookup::Bypass, Lookup::Bypass],
            "too large"
        );
    }
}
