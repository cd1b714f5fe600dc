//! Tracks live snapshots, which delay the garbage collection of history and the deletion of segment files.
//!
//! A shard's *garbage collection time* is the earliest time as of which its state can be read. A compaction filter
//! drops the rows that were visible only before it, regardless of snapshots. A new garbage collection time therefore
//! takes effect only after all snapshots taken before it have been dropped. A later snapshot already contains that time
//! in its shard state, and rejects reads before it.

use std::{
    collections::{BTreeMap, HashMap, VecDeque},
    sync::{Arc, Mutex, MutexGuard},
};

use galoo_proto::{Hlc, Keyspace};

/// Each keyspace's garbage collection times, and the live snapshots that delay them.
#[derive(Debug, Default)]
pub(super) struct GcTimes(Mutex<Inner>);

#[derive(Debug, Default)]
struct Inner {
    /// Incremented for every new time and every mark.
    generation: u64,
    /// The number of live snapshots, by the generation in which they were taken.
    snapshots: BTreeMap<u64, usize>,
    /// Each keyspace's times in order, with the generation that set each. Older snapshots delay the later entries.
    times: HashMap<Keyspace, VecDeque<(u64, Hlc)>>,
}

/// Held by a live snapshot to delay garbage collection times that are set after it was taken.
#[derive(Debug)]
pub(super) struct GcGuard {
    times: Arc<GcTimes>,
    generation: u64,
}

impl Drop for GcGuard {
    fn drop(&mut self) {
        let mut inner = self.times.lock();
        if let Some(count) = inner.snapshots.get_mut(&self.generation) {
            *count -= 1;
            if *count == 0 {
                inner.snapshots.remove(&self.generation);
            }
        }
    }
}

impl GcTimes {
    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.0.lock().expect("GC times lock is poisoned")
    }

    /// Sets a keyspace's garbage collection time. Does nothing unless `gc` is later than the previous time.
    pub(super) fn set(&self, keyspace: Keyspace, gc: Hlc) {
        let mut inner = self.lock();
        let oldest = inner.oldest();
        let generation = inner.generation + 1;
        let times = inner.times.entry(keyspace).or_default();
        if times.back().is_some_and(|(_, last)| *last >= gc) {
            return;
        }
        times.push_back((generation, gc));
        while times.get(1).is_some_and(|(generation, _)| *generation <= oldest) {
            times.pop_front();
        }
        inner.generation = generation;
    }

    /// Returns a mark for [`GcTimes::has_snapshot_before`] that separates existing snapshots from later ones.
    pub(super) fn mark(&self) -> u64 {
        let mut inner = self.lock();
        inner.generation += 1;
        inner.generation
    }

    /// Returns whether a snapshot taken before `mark` is still alive.
    pub(super) fn has_snapshot_before(&self, mark: u64) -> bool {
        self.lock().oldest() < mark
    }

    /// Delays all times set from now on until the guard is dropped. Call this before taking the snapshot.
    pub(super) fn hold(self: &Arc<Self>) -> GcGuard {
        let mut inner = self.lock();
        let generation = inner.generation;
        *inner.snapshots.entry(generation).or_default() += 1;
        GcGuard { times: self.clone(), generation }
    }

    /// Returns each keyspace's effective time. Rows that are unreadable at that time or later may be dropped.
    pub(super) fn allowed(&self) -> HashMap<Keyspace, Hlc> {
        let inner = self.lock();
        let oldest = inner.oldest();
        let allowed = |times: &VecDeque<(u64, Hlc)>| {
            times.iter().take_while(|(generation, _)| *generation <= oldest).last().map(|(_, gc)| *gc)
        };
        inner.times.iter().filter_map(|(keyspace, times)| Some((*keyspace, allowed(times)?))).collect()
    }
}

impl Inner {
    /// Returns the generation of the oldest live snapshot, or `u64::MAX` if there is none.
    fn oldest(&self) -> u64 {
        self.snapshots.keys().next().copied().unwrap_or(u64::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mark_separates_older_snapshots_from_newer_ones() {
        let times = Arc::new(GcTimes::default());
        let older = times.hold();
        let mark = times.mark();
        let newer = times.hold();
        assert!(times.has_snapshot_before(mark));
        drop(older);
        assert!(!times.has_snapshot_before(mark) && times.has_snapshot_before(times.mark()));
        drop(newer);
        assert!(!times.has_snapshot_before(times.mark()));
    }

    #[test]
    fn a_gc_time_takes_effect_once_older_snapshots_are_dropped() {
        let times = Arc::new(GcTimes::default());
        let (first_keyspace, other) = (Keyspace(1), Keyspace(2));
        let allowed = |keyspace| times.allowed().get(&keyspace).map(|gc| gc.0);
        times.set(first_keyspace, Hlc(10));
        assert_eq!((allowed(first_keyspace), allowed(other)), (Some(10), None));
        let first = times.hold();
        times.set(first_keyspace, Hlc(20));
        times.set(other, Hlc(5));
        let second = times.hold();
        times.set(first_keyspace, Hlc(30));
        times.set(first_keyspace, Hlc(25));
        assert_eq!((allowed(first_keyspace), allowed(other)), (Some(10), None), "the first snapshot lives");
        drop(first);
        assert_eq!((allowed(first_keyspace), allowed(other)), (Some(20), Some(5)), "the second one knows of these");
        let third = times.hold();
        drop(second);
        assert_eq!(allowed(first_keyspace), Some(30));
        drop(third);
        times.set(first_keyspace, Hlc(40));
        assert_eq!(allowed(first_keyspace), Some(40));
        assert_eq!(times.lock().times[&first_keyspace].len(), 1, "what counts no more is forgotten");
        assert!(times.lock().snapshots.is_empty());
    }
}
