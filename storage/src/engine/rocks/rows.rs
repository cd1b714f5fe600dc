//! Scans with RocksDB's iterators, which report the ranges in which they skip many tombstones.
//!
//! A deleted row costs every scan a step until a compaction removes its tombstone. RocksDB compacts by the volume of
//! writes, so the head of a queue in a small shard could stay behind its tombstones for a day.

use std::ops::Range;

use rocksdb::{
    DBAccess, DBRawIteratorWithThreadMode,
    perf::{PerfContext, PerfMetric},
};

use crate::{
    Result,
    engine::{Direction, Family, Rows, SparseRange, reports::Reports},
    key,
};

/// The number of tombstones that a scan must skip before it reports its range.
const TOMBSTONES_MIN: u64 = 1_000;
/// It must also skip this many for each row that it returns, so that a compaction saves most of its work.
const TOMBSTONES_PER_ROW_MIN: u64 = 4;

/// Returns the number of tombstones that this thread's iterators have skipped.
fn skipped_tombstones() -> u64 {
    thread_local!(static CONTEXT: PerfContext = PerfContext::default());
    CONTEXT.try_with(|context| context.metric(PerfMetric::InternalDeleteSkippedCount)).unwrap_or(0)
}

/// Returns the length to which the bounds of a report are cut, or `None` if the family's scans report nothing. RocksDB
/// logs the ranges that it compacts, so they must end before any player id or value.
fn reported_bytes(family: Family) -> Option<usize> {
    match family {
        // The keyspace and the token.
        Family::Cells => Some(16),
        // The keyspace, the tag, and a token or an id.
        Family::Producers => Some(17),
        Family::Meta | Family::Chunks | Family::Rollups | Family::History => None,
    }
}

pub(super) struct IteratorRows<'a, D: DBAccess> {
    iterator: DBRawIteratorWithThreadMode<'a, D>,
    family: Family,
    range: Range<Vec<u8>>,
    direction: Direction,
    /// The number of calls of [`Rows::next`].
    steps: u64,
    skipped_before: u64,
    sparse: &'a Reports<SparseRange>,
}

impl<'a, D: DBAccess> IteratorRows<'a, D> {
    pub(super) fn new(
        iterator: DBRawIteratorWithThreadMode<'a, D>,
        (family, range): SparseRange,
        direction: Direction,
        sparse: &'a Reports<SparseRange>,
    ) -> Self {
        Self { iterator, family, range, direction, steps: 0, skipped_before: skipped_tombstones(), sparse }
    }
}

impl<D: DBAccess> Rows for IteratorRows<'_, D> {
    fn next(&mut self) -> Result<Option<(&[u8], &[u8])>> {
        match (self.steps, self.direction) {
            (0, Direction::Forward) => self.iterator.seek(&self.range.start),
            (0, Direction::Backward) => self.iterator.seek_to_last(),
            _ if !self.iterator.valid() => {}
            (_, Direction::Forward) => self.iterator.next(),
            (_, Direction::Backward) => self.iterator.prev(),
        }
        self.steps += 1;
        if !self.iterator.valid() {
            self.iterator.status()?;
            return Ok(None);
        }
        Ok(self.iterator.item())
    }
}

impl<D: DBAccess> Drop for IteratorRows<'_, D> {
    fn drop(&mut self) {
        // The count includes the scans that ran inside this one, which at worst causes a needless compaction.
        let Some(bytes) = reported_bytes(self.family) else { return };
        let skipped = skipped_tombstones().saturating_sub(self.skipped_before);
        if skipped >= TOMBSTONES_MIN.max(TOMBSTONES_PER_ROW_MIN * self.steps) {
            let Range { mut start, end } = std::mem::take(&mut self.range);
            start.truncate(bytes);
            let end = if end.len() > bytes { key::prefix_end(&end[..bytes]) } else { end };
            self.sparse.add((self.family, start..end));
        }
    }
}
