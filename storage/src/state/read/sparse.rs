//! Tracks key ranges in which reads skip many dead rows.
//!
//! Dead rows disappear only when the engine compacts their file, which can take a long time. Until then, reads of a
//! player whose cells are constantly created and deleted get steadily slower. A read that skips many dead rows reports
//! the range here, and the node's background maintenance compacts it.

use std::{
    collections::VecDeque,
    ops::Range,
    sync::{Mutex, MutexGuard},
};

/// The number of dead rows that a read must skip before it reports the range.
pub(super) const SPARSE_ROWS_MIN: usize = 1_000;
/// The maximum number of queued ranges. Further reports are dropped, and a later read repeats them.
const RANGES_MAX: usize = 64;

/// A queue of key ranges in the cells column family that need compaction.
#[derive(Debug, Default)]
pub struct SparseRanges(Mutex<VecDeque<Range<Vec<u8>>>>);

impl SparseRanges {
    fn lock(&self) -> MutexGuard<'_, VecDeque<Range<Vec<u8>>>> {
        self.0.lock().expect("sparse ranges lock is poisoned")
    }

    pub(crate) fn add(&self, range: Range<Vec<u8>>) {
        let mut ranges = self.lock();
        if ranges.len() < RANGES_MAX && !ranges.contains(&range) {
            ranges.push_back(range);
        }
    }

    /// Removes and returns the oldest reported range.
    pub fn take(&self) -> Option<Range<Vec<u8>>> {
        self.lock().pop_front()
    }
}
