//! Estimates each keyspace's share of the memtables, which RocksDB's Rust binding does not report.

use std::{
    collections::HashMap,
    sync::{Mutex, MutexGuard, PoisonError},
};

use galoo_proto::Keyspace;

use crate::{
    engine::{Change, Family, WriteBatch},
    key::keyspace_of,
};

/// The bytes that were written since the last explicit flush.
#[derive(Default)]
pub(super) struct Unflushed(Mutex<Written>);

#[derive(Default)]
struct Written {
    total: u64,
    /// The rows other than events and metadata. The latter is mostly one row that every write replaces.
    state: HashMap<Keyspace, u64, foldhash::fast::RandomState>,
}

impl Unflushed {
    fn lock(&self) -> MutexGuard<'_, Written> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn add(&self, batch: &WriteBatch) {
        let mut written = self.lock();
        written.total += batch.bytes() as u64;
        for change in batch.changes() {
            if let Change::Put(family, key, value) = change
                && !matches!(family, Family::Chunks | Family::Meta)
                && let Some(keyspace) = keyspace_of(key)
            {
                *written.state.entry(keyspace).or_default() += (key.len() + value.len()) as u64;
            }
        }
    }

    pub(super) fn clear(&self) {
        *self.lock() = Written::default();
    }

    /// Returns a keyspace's bytes. `memtable_bytes` is the size of all memtables, which reveals the flushes that
    /// RocksDB has started by itself.
    pub(super) fn bytes(&self, keyspace: Keyspace, memtable_bytes: impl FnOnce() -> u64) -> u64 {
        let written = self.lock();
        let total = written.total;
        let Some(bytes) = written.state.get(&keyspace).copied() else { return 0 };
        drop(written);
        let remaining = u128::from(bytes) * u128::from(memtable_bytes().min(total)) / u128::from(total.max(1));
        remaining.try_into().unwrap_or(bytes)
    }
}
