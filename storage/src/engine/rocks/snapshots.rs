//! Readers over RocksDB snapshots, and their expiry.
//!
//! A snapshot keeps overwritten rows on disk, so an expired one is released even though its reader still exists. Reads
//! in progress finish, and later ones fail with [`Error::SnapshotTooOld`].

use std::{
    collections::HashMap,
    ops::Range,
    sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, Weak},
    time::{Duration, Instant},
};

use rocksdb::{ReadOptions, SnapshotWithThreadMode};
use self_cell::self_cell;

use super::{Db, IteratorRows, NoRows, RocksEngine, get_many, handle, read_options};
use crate::{
    Error, Result,
    engine::{Direction, Family, Pin, Reader, Rows, SparseRange, gc::GcGuard, reports::Reports},
};

type Snapshot<'a> = SnapshotWithThreadMode<'a, Db>;

self_cell!(
    struct OwnedSnapshot {
        owner: Arc<Db>,
        #[not_covariant]
        dependent: Snapshot,
    }
);

/// The live snapshots that can expire; clones share them.
#[derive(Clone, Default)]
pub(super) struct Snapshots(Arc<Mutex<Slots>>);

#[derive(Default)]
struct Slots {
    next_id: u64,
    live: HashMap<u64, Weak<SnapshotSlot>>,
}

impl Snapshots {
    /// Takes a snapshot that can expire.
    pub(super) fn take(&self, engine: &RocksEngine) -> Arc<dyn Reader> {
        let slot = SnapshotSlot::new(engine);
        let mut slots = self.lock();
        let id = slots.next_id;
        slots.next_id += 1;
        slots.live.insert(id, Arc::downgrade(&slot));
        Arc::new(SnapshotReader { slot, listed: Some((id, self.clone())) })
    }

    /// Releases the snapshots that have reached `age_max`. Returns the age of the oldest one that is still held.
    pub(super) fn release_expired(&self, age_max: Duration) -> Option<Duration> {
        // Collect first, so that snapshots are dropped after the list's lock is released.
        let live: Vec<_> = self.lock().live.values().filter_map(Weak::upgrade).collect();
        for old in live.iter().filter(|slot| slot.taken.elapsed() >= age_max) {
            drop(old.seen.write().unwrap_or_else(PoisonError::into_inner).take());
        }
        let holding = live.iter().filter(|slot| slot.holds.strong_count() > 0);
        holding.map(|slot| slot.taken.elapsed()).max()
    }

    fn lock(&self) -> MutexGuard<'_, Slots> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Takes a snapshot that never expires.
pub(super) fn take_pinned(engine: &RocksEngine) -> Arc<dyn Reader> {
    Arc::new(SnapshotReader { slot: SnapshotSlot::new(engine), listed: None })
}

/// A RocksDB snapshot, with the guard that delays garbage collection for it.
struct PinnedSnapshot {
    snapshot: OwnedSnapshot,
    sparse: Arc<Reports<SparseRange>>,
    _gc_guard: GcGuard,
}

/// Holds a snapshot until it is released. Reads in progress keep their own reference.
struct SnapshotSlot {
    taken: Instant,
    seen: RwLock<Option<Arc<PinnedSnapshot>>>,
    /// Stays upgradable as long as the slot or any read holds the snapshot.
    holds: Weak<PinnedSnapshot>,
}

impl SnapshotSlot {
    fn new(engine: &RocksEngine) -> Arc<Self> {
        let gc_guard = engine.gc_times.hold();
        let snapshot = OwnedSnapshot::new(engine.db.clone(), |db| db.snapshot());
        let seen = Arc::new(PinnedSnapshot { snapshot, sparse: engine.sparse.clone(), _gc_guard: gc_guard });
        Arc::new(Self { taken: Instant::now(), holds: Arc::downgrade(&seen), seen: RwLock::new(Some(seen)) })
    }
}

/// A [`Reader`] over a snapshot.
struct SnapshotReader {
    slot: Arc<SnapshotSlot>,
    /// The snapshot's id and the list of snapshots that can expire. `None` if it never expires.
    listed: Option<(u64, Snapshots)>,
}

impl Drop for SnapshotReader {
    fn drop(&mut self) {
        if let Some((id, snapshots)) = &self.listed {
            snapshots.lock().live.remove(id);
        }
    }
}

impl SnapshotReader {
    fn seen(&self) -> Result<Arc<PinnedSnapshot>> {
        let seen = self.slot.seen.read().unwrap_or_else(PoisonError::into_inner);
        seen.clone().ok_or_else(|| Error::SnapshotTooOld { age: self.slot.taken.elapsed() })
    }
}

type BoxedRows<'a> = Box<dyn Rows + 'a>;

self_cell!(
    struct SnapshotRows {
        owner: Arc<PinnedSnapshot>,
        #[not_covariant]
        dependent: BoxedRows,
    }
);

impl Rows for SnapshotRows {
    fn next(&mut self) -> Result<Option<(&[u8], &[u8])>> {
        self.with_dependent_mut(|_, rows| rows.next())
    }
}

impl Reader for SnapshotReader {
    fn pin(&self) -> Result<Pin> {
        Ok(self.seen()?)
    }

    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Vec<u8>>> {
        self.seen()?.snapshot.with_dependent(|db, snapshot| Ok(snapshot.get_cf(&handle(db, family), key)?))
    }

    fn get_many(&self, family: Family, keys: &[Vec<u8>]) -> Result<Vec<Option<Vec<u8>>>> {
        self.seen()?.snapshot.with_dependent(|db, snapshot| {
            let mut options = ReadOptions::default();
            options.set_snapshot(snapshot);
            get_many(db, family, keys, &options)
        })
    }

    fn rows(&self, family: Family, range: Range<&[u8]>, direction: Direction) -> Result<Box<dyn Rows + '_>> {
        if range.start >= range.end {
            return Ok(Box::new(NoRows));
        }
        let range = range.start.to_vec()..range.end.to_vec();
        let rows = SnapshotRows::new(self.seen()?, |seen| {
            seen.snapshot.with_dependent(|db, snapshot| {
                let iterator = snapshot.raw_iterator_cf_opt(&handle(db, family), read_options(&range));
                Box::new(IteratorRows::new(iterator, (family, range), direction, &seen.sparse)) as BoxedRows<'_>
            })
        });
        Ok(Box::new(rows))
    }
}
