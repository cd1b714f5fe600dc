//! An engine with a write-through cache of the rows that requests look up one at a time.
//!
//! The cache is transparent: a lookup returns what the engine behind it would, in the latest state and in snapshots.
//! It may still return a row that a compaction has dropped as unreadable, as a replica that compacts later would, and
//! a released snapshot may still find a cached row instead of failing. Scans bypass it.
//!
//! [`rows`] explains how it stays consistent with concurrent writes. Scans of player state have a cache of [`columns`].

mod clock;
pub(crate) mod columns;
mod rows;
#[cfg(test)]
mod tests;

use std::{ops::Range, sync::Arc, time::Duration};

use galoo_proto::{Hlc, Keyspace};
use smallvec::SmallVec;

pub use self::columns::CachedColumns;
use self::{
    columns::ColumnCache,
    rows::{RowCache, Tick},
};
use super::{Direction, Engine, Family, Load, Pin, Reader, Rows, SparseRange, WriteBatch};
use crate::{Result, scan::Step};

/// An [`Engine`] behind a row cache. All writes to the engine must go through it.
pub struct CachedEngine {
    engine: Arc<dyn Engine>,
    cache: Arc<RowCache>,
    columns: Option<Arc<ColumnCache>>,
}

impl CachedEngine {
    /// Wraps `engine` with an empty cache of about `bytes_max`. `seed` seeds the hash of the keys.
    pub fn new(engine: Arc<dyn Engine>, bytes_max: usize, seed: u64) -> Self {
        Self { engine, cache: Arc::new(RowCache::new(bytes_max, seed)), columns: None }
    }

    /// Adds a cache of about `bytes_max` for the columns of player state.
    #[must_use]
    pub fn with_columns(self, bytes_max: usize) -> Self {
        Self { columns: (bytes_max > 0).then(|| Arc::new(ColumnCache::new(bytes_max))), ..self }
    }

    fn latest(&self) -> Lookup<'_> {
        Lookup { reader: self.engine.as_ref(), cache: &self.cache, at: self.cache.now() }
    }

    fn snapshot_with(&self, take: fn(&dyn Engine) -> Arc<dyn Reader>) -> Arc<dyn Reader> {
        // The clock is read first, so the snapshot has every write that ended by then.
        let at = self.cache.now();
        let snapshot = take(self.engine.as_ref());
        Arc::new(CachedSnapshot { snapshot, cache: self.cache.clone(), columns: self.columns.clone(), at })
    }
}

/// Lookups in a state that includes every write that ended by `at`.
struct Lookup<'a> {
    reader: &'a dyn Reader,
    cache: &'a RowCache,
    at: Tick,
}

impl Lookup<'_> {
    fn visit(&self, family: Family, key: &[u8], visit: &mut dyn FnMut(Option<&[u8]>)) -> bool {
        self.cache.locate(family, key).and_then(|row| self.cache.visit(&row, self.at, visit)).is_some()
    }

    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Vec<u8>>> {
        let Some(row) = self.cache.locate(family, key) else { return self.reader.get(family, key) };
        if let Some(value) = self.cache.get(&row, self.at) {
            return Ok(value);
        }
        let value = self.reader.get(family, key)?;
        self.cache.fill(&row, value.as_deref(), self.at);
        Ok(value)
    }

    fn get_many(&self, family: Family, keys: &[Vec<u8>]) -> Result<Vec<Option<Vec<u8>>>> {
        let rows: SmallVec<_, 4> = keys.iter().map(|key| self.cache.locate(family, key)).collect();
        let mut values = vec![None; keys.len()];
        let mut missing = SmallVec::<usize, 4>::new();
        for (index, row) in rows.iter().enumerate() {
            match row.as_ref().and_then(|row| self.cache.get(row, self.at)) {
                Some(value) => values[index] = value,
                None => missing.push(index),
            }
        }

        let found = match missing.as_slice() {
            [] => return Ok(values),
            [only] => vec![self.reader.get(family, &keys[*only])?],
            all if all.len() == keys.len() => self.reader.get_many(family, keys)?,
            some => self.reader.get_many(family, &some.iter().map(|index| keys[*index].clone()).collect::<Vec<_>>())?,
        };
        for (index, value) in missing.into_iter().zip(found) {
            if let Some(row) = &rows[index] {
                self.cache.fill(row, value.as_deref(), self.at);
            }
            values[index] = value;
        }
        Ok(values)
    }
}

impl Reader for CachedEngine {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Vec<u8>>> {
        self.latest().get(family, key)
    }

    fn get_many(&self, family: Family, keys: &[Vec<u8>]) -> Result<Vec<Option<Vec<u8>>>> {
        // Without a snapshot, a row from the engine could be newer than a cached one. So all come from one source.
        let latest = self.latest();
        let cached = |key: &Vec<u8>| self.cache.get(&self.cache.locate(family, key)?, latest.at);
        if let Some(values) = keys.iter().map(cached).collect() {
            return Ok(values);
        }
        let values = self.engine.get_many(family, keys)?;
        for (key, value) in keys.iter().zip(&values) {
            if let Some(row) = self.cache.locate(family, key) {
                self.cache.fill(&row, value.as_deref(), latest.at);
            }
        }
        Ok(values)
    }

    fn get_many_once(&self, family: Family, keys: &[Vec<u8>]) -> Result<Vec<Option<Vec<u8>>>> {
        self.engine.get_many(family, keys)
    }

    fn visit_cached(&self, family: Family, key: &[u8], visit: &mut dyn FnMut(Option<&[u8]>)) -> bool {
        self.latest().visit(family, key, visit)
    }

    fn rows(&self, family: Family, range: Range<&[u8]>, direction: Direction) -> Result<Box<dyn Rows + '_>> {
        self.engine.rows(family, range, direction)
    }
}

impl CachedEngine {
    /// Keeps the caches right while `apply` changes the rows that `batch` names.
    fn change(&self, batch: WriteBatch, apply: impl FnOnce(WriteBatch) -> Result<()>) -> Result<()> {
        let marks = self.columns.as_ref().and_then(|columns| Some((columns, columns.begin_write(&batch)?)));
        let write = self.cache.begin_write(&batch);
        let written = apply(batch);
        let ended = self.cache.end_write(write, written.is_ok());
        if let Some((columns, marks)) = marks {
            columns.end_write(marks, ended);
        }
        written
    }
}

impl Engine for CachedEngine {
    fn write(&self, batch: WriteBatch) -> Result<()> {
        self.change(batch, |batch| self.engine.write(batch))
    }

    fn ingest(&self, family: Family, keyspace: Keyspace, rows: &mut dyn Rows) -> Result<()> {
        // The caches forget a deleted range, which includes the rows that they know to be absent.
        let mut changed = WriteBatch::default();
        changed.delete_range(family, crate::key::keyspace_range(keyspace));
        self.change(changed, |_| self.engine.ingest(family, keyspace, rows))
    }

    fn snapshot(&self) -> Arc<dyn Reader> {
        self.snapshot_with(|engine| engine.snapshot())
    }

    fn snapshot_pinned(&self) -> Arc<dyn Reader> {
        self.snapshot_with(|engine| engine.snapshot_pinned())
    }

    fn flush(&self) -> Result<()> {
        self.engine.flush()
    }

    fn compact(&self, family: Family, range: Option<Range<&[u8]>>) -> Result<()> {
        self.engine.compact(family, range)
    }

    fn take_sparse_range(&self) -> Option<SparseRange> {
        self.engine.take_sparse_range()
    }

    fn cancel_background_work(&self) {
        self.engine.cancel_background_work();
    }

    fn scrub(&self, throttle: &mut dyn FnMut(usize) -> Step) -> Result<bool> {
        self.engine.scrub(throttle)
    }

    fn set_gc_time(&self, keyspace: Keyspace, gc: Hlc) {
        self.engine.set_gc_time(keyspace, gc);
    }

    fn snapshot_mark(&self) -> u64 {
        self.engine.snapshot_mark()
    }

    fn has_snapshot_before(&self, mark: u64) -> bool {
        self.engine.has_snapshot_before(mark)
    }

    fn get_persisted(&self, family: Family, key: &[u8]) -> Result<Option<Vec<u8>>> {
        self.engine.get_persisted(family, key)
    }

    fn release_expired(&self, age_max: Duration) -> Option<Duration> {
        self.engine.release_expired(age_max)
    }

    fn file_bytes(&self, family: Family, range: &Range<Vec<u8>>) -> u64 {
        self.engine.file_bytes(family, range)
    }

    fn unflushed_bytes(&self, keyspace: Keyspace) -> u64 {
        self.engine.unflushed_bytes(keyspace)
    }

    fn load(&self) -> Result<Load> {
        let column_cache_bytes = self.columns.as_ref().map_or(0, |columns| columns.bytes() as u64);
        Ok(Load { row_cache_bytes: self.cache.bytes() as u64, column_cache_bytes, ..self.engine.load()? })
    }
}

/// A snapshot that uses the cached rows which have not changed since it was taken.
struct CachedSnapshot {
    snapshot: Arc<dyn Reader>,
    cache: Arc<RowCache>,
    columns: Option<Arc<ColumnCache>>,
    at: Tick,
}

impl CachedSnapshot {
    fn lookup(&self) -> Lookup<'_> {
        Lookup { reader: self.snapshot.as_ref(), cache: &self.cache, at: self.at }
    }
}

impl Reader for CachedSnapshot {
    fn pin(&self) -> Result<Pin> {
        self.snapshot.pin()
    }

    fn columns_stamp(&self, keyspace: Keyspace) -> Option<u64> {
        self.cache.columns_stamp(keyspace, self.at)
    }

    fn cached_columns(&self, keyspace: Keyspace) -> Option<CachedColumns> {
        Some(CachedColumns { cache: self.columns.clone()?, keyspace, at: self.at, patched: Vec::new() })
    }

    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Vec<u8>>> {
        self.lookup().get(family, key)
    }

    fn get_many(&self, family: Family, keys: &[Vec<u8>]) -> Result<Vec<Option<Vec<u8>>>> {
        self.lookup().get_many(family, keys)
    }

    fn get_many_once(&self, family: Family, keys: &[Vec<u8>]) -> Result<Vec<Option<Vec<u8>>>> {
        self.snapshot.get_many(family, keys)
    }

    fn visit_cached(&self, family: Family, key: &[u8], visit: &mut dyn FnMut(Option<&[u8]>)) -> bool {
        self.lookup().visit(family, key, visit)
    }

    fn rows(&self, family: Family, range: Range<&[u8]>, direction: Direction) -> Result<Box<dyn Rows + '_>> {
        self.snapshot.rows(family, range, direction)
    }
}
