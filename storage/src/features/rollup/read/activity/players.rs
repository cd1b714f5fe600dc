//! The active days of a shard's players: a dense number for each player, and a compressed bitmap of numbers per day.
//!
//! A player is identified by a 128-bit hash of the id, with a random seed, so memory does not depend on the length of
//! ids. Among a billion players, the probability of any collision is below 10^-20.

use std::{collections::BTreeMap, hash::BuildHasher};

use hashbrown::HashTable;
use roaring::RoaringBitmap;
use xxhash_rust::xxh3::xxh3_128_with_seed;

/// The approximate size of a day's entry and its first containers, without their content.
const DAY_BYTES: usize = 256;

/// A set of pairs of a player and a day.
pub(super) struct Players {
    seed: u64,
    /// The hash of each player's id, by number.
    keys: Vec<u128>,
    /// Indexes into `keys`.
    numbers: HashTable<u32>,
    days: BTreeMap<i64, RoaringBitmap>,
}

impl Players {
    pub(super) fn new() -> Self {
        let seed = foldhash::fast::RandomState::default().hash_one(0_u8);
        Self { seed, keys: Vec::new(), numbers: HashTable::new(), days: BTreeMap::new() }
    }

    /// Returns the number of players, which is the next player's number. Memory limits keep it far below 2^32.
    pub(super) fn count(&self) -> u32 {
        self.keys.len() as u32
    }

    /// Returns the number of a known player.
    pub(super) fn find(&self, player: &str) -> Option<u32> {
        self.find_key(xxh3_128_with_seed(player.as_bytes(), self.seed))
    }

    fn find_key(&self, key: u128) -> Option<u32> {
        self.numbers.find(key as u64, |number| self.keys[*number as usize] == key).copied()
    }

    /// Returns a player's number, and assigns one if the player is new.
    pub(super) fn number(&mut self, player: &str) -> u32 {
        let key = xxh3_128_with_seed(player.as_bytes(), self.seed);
        if let Some(number) = self.find_key(key) {
            return number;
        }
        let number = self.count();
        if self.keys.len() == self.keys.capacity() {
            // The keys are most of the index, so doubling would waste too much of the cache.
            self.keys.reserve_exact(self.keys.len() / 8 + 16);
        }
        self.keys.push(key);
        let keys = &self.keys;
        self.numbers.insert_unique(key as u64, number, |number| keys[*number as usize] as u64);
        number
    }

    /// Marks a player as active on a day. Returns whether that is new.
    pub(super) fn insert(&mut self, number: u32, day: i64) -> bool {
        self.days.entry(day).or_default().insert(number)
    }

    /// Reverts [`Self::insert`].
    pub(super) fn remove(&mut self, number: u32, day: i64) {
        if let Some(active) = self.days.get_mut(&day) {
            active.remove(number);
        }
    }

    /// Returns a player's active days in ascending order.
    pub(super) fn days_of(&self, number: u32) -> Vec<i64> {
        self.days.iter().filter(|(_, active)| active.contains(number)).map(|(day, _)| *day).collect()
    }

    /// Returns the approximate memory usage in bytes.
    pub(super) fn memory_bytes(&self) -> usize {
        let days: usize = self.days.values().map(|active| DAY_BYTES + active.serialized_size()).sum();
        self.keys.capacity() * size_of::<u128>() + self.numbers.allocation_size() + days
    }
}
