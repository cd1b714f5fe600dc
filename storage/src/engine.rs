//! The minimal interface to the ordered key-value store that holds shards.
//!
//! There are two implementations: [`rocks`] (RocksDB without a write-ahead log, for production) and [`memory`] (for
//! tests and the simulator). A node puts a row cache ([`cached`]) in front of its engine.
//!
//! A write is atomic across column families. It is guaranteed durable only after
//! [`Engine::flush`], and the Raft log covers unflushed writes. The persisted state is always a prefix of the writes:
//! if a row is persisted, so is every earlier write in every column family (INV-S1). The exception is a keyspace that
//! is being imported, which nothing references yet ([`Engine::ingest`]).

pub(crate) mod bounded;
pub mod cached;
pub mod combined;
mod gc;
mod manifest;
pub mod memory;
pub(crate) mod patched;
pub(crate) mod reports;
pub mod rocks;

use std::{ops::Range, sync::Arc, time::Duration};

use galoo_proto::{Hlc, Keyspace};

use crate::{Result, scan::Step};

/// A column family. Each holds one kind of row and has its own options.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Family {
    /// Shard state, chunk and segment records, the property catalog.
    Meta,
    /// Cells of player state.
    Cells,
    /// Events in chunks that are not yet in a segment.
    Chunks,
    /// Producers, outcomes of their batches, registered sources, transactions, leaderboards, topic partitions.
    Producers,
    /// Rollup cells and watermarks.
    Rollups,
    /// Former values of player state cells.
    History,
}

impl Family {
    /// All column families. A flush must include every one.
    pub const ALL: [Self; 6] = [Self::Meta, Self::Cells, Self::Chunks, Self::Producers, Self::Rollups, Self::History];

    /// The family's name in the engine.
    pub fn name(self) -> &'static str {
        match self {
            Self::Meta => "meta",
            Self::Cells => "cells",
            Self::Chunks => "chunks",
            Self::Producers => "producers",
            Self::Rollups => "rollups",
            Self::History => "history",
        }
    }

    /// Returns the family's number on the wire, as used in snapshot blocks and remote reads.
    pub fn number(self) -> u8 {
        match self {
            Self::Meta => 0,
            Self::Cells => 1,
            Self::Chunks => 2,
            Self::Producers => 3,
            Self::Rollups => 4,
            Self::History => 5,
        }
    }

    /// Returns the family with this wire number.
    pub fn numbered(number: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|family| family.number() == number)
    }
}

/// The direction of a scan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// By ascending key.
    Forward,
    /// By descending key.
    Backward,
}

/// One operation in a [`WriteBatch`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Sets a row.
    Put(Family, Vec<u8>, Vec<u8>),
    /// Removes a row if it exists.
    Delete(Family, Vec<u8>),
    /// Removes all rows of a key range.
    DeleteRange(Family, Range<Vec<u8>>),
}

impl Change {
    /// Returns the column family of the changed rows.
    pub fn family(&self) -> Family {
        let (Self::Put(family, ..) | Self::Delete(family, _) | Self::DeleteRange(family, _)) = self;
        *family
    }
}

/// Changes that are applied atomically and in order.
#[derive(Clone, Debug, Default)]
pub struct WriteBatch {
    changes: Vec<Change>,
    bytes: usize,
}

impl WriteBatch {
    /// Returns a batch that sets `rows`.
    pub(crate) fn of_rows(family: Family, rows: &mut dyn Rows) -> Result<Self> {
        let mut batch = Self::default();
        while let Some((key, value)) = rows.next()? {
            batch.put(family, key.to_vec(), value.to_vec());
        }
        Ok(batch)
    }

    /// Sets a row.
    pub fn put(&mut self, family: Family, key: Vec<u8>, value: Vec<u8>) {
        self.bytes += key.len() + value.len();
        self.changes.push(Change::Put(family, key, value));
    }

    /// Removes a row if it exists.
    pub fn delete(&mut self, family: Family, key: Vec<u8>) {
        self.bytes += key.len();
        self.changes.push(Change::Delete(family, key));
    }

    /// Removes all rows of a key range.
    pub fn delete_range(&mut self, family: Family, range: Range<Vec<u8>>) {
        self.bytes += range.start.len() + range.end.len();
        self.changes.push(Change::DeleteRange(family, range));
    }

    /// Appends the changes of another batch.
    pub fn append(&mut self, other: Self) {
        self.bytes += other.bytes;
        self.changes.extend(other.changes);
    }

    /// Returns the total size of the batch's keys and values, in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns whether the batch has no changes.
    pub fn is_empty(&self) -> bool {
        self.changes.is_empty()
    }

    /// The changes in order.
    pub fn changes(&self) -> &[Change] {
        &self.changes
    }
}

/// A cursor over the rows of one scan, in key order.
pub trait Rows {
    /// Returns the next row; its bytes are valid until the next call.
    fn next(&mut self) -> Result<Option<(&[u8], &[u8])>>;
}

/// A key range in which a scan has skipped many deleted rows.
pub type SparseRange = (Family, Range<Vec<u8>>);

/// A guard that keeps a snapshot alive.
pub type Pin = Arc<dyn Send + Sync>;

/// A consistent view of all column families.
pub trait Reader: Send + Sync {
    /// Keeps the snapshot, and the segment files that it references, alive until the pin is dropped.
    ///
    /// # Errors
    /// [`crate::Error::SnapshotTooOld`] if the snapshot was already released. Its files may have been deleted.
    fn pin(&self) -> Result<Pin> {
        Ok(Arc::new(()))
    }

    /// Returns a row's value.
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Vec<u8>>>;

    /// Returns the value of each key at one instant, in order. Cheaper than separate lookups.
    fn get_many(&self, family: Family, keys: &[Vec<u8>]) -> Result<Vec<Option<Vec<u8>>>> {
        keys.iter().map(|key| self.get(family, key)).collect()
    }

    /// Like [`Self::get_many`] for rows that will not be needed again soon. They neither use nor evict the row cache.
    fn get_many_once(&self, family: Family, keys: &[Vec<u8>]) -> Result<Vec<Option<Vec<u8>>>> {
        self.get_many(family, keys)
    }

    /// Passes what [`Self::get`] would return to `visit` without copying it, if the row is in the row cache. Returns
    /// whether it was. `visit` runs under a lock of the cache, so it must be short and must not read the engine.
    fn visit_cached(&self, _family: Family, _key: &[u8], _visit: &mut dyn FnMut(Option<&[u8]>)) -> bool {
        false
    }

    /// Returns what [`Self::get`] would if the row is in the row cache, and otherwise `None`.
    fn get_cached(&self, family: Family, key: &[u8]) -> Option<Option<Vec<u8>>> {
        let mut found = None;
        self.visit_cached(family, key, &mut |value| found = value.map(<[u8]>::to_vec)).then_some(found)
    }

    /// Returns a number that is equal in two snapshots of an engine only if a keyspace has the same [column
    /// catalog](crate::columns) in both. Returns `None` if the reader cannot tell.
    fn columns_stamp(&self, _keyspace: Keyspace) -> Option<u64> {
        None
    }

    /// Returns the snapshot's access to the cached columns of a keyspace's player state, if it has any.
    fn cached_columns(&self, _keyspace: Keyspace) -> Option<cached::CachedColumns> {
        None
    }

    /// Returns the rows of `[range.start, range.end)`.
    fn rows(&self, family: Family, range: Range<&[u8]>, direction: Direction) -> Result<Box<dyn Rows + '_>>;
}

/// An engine's memory use and write stall state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Load {
    /// The size of all memtables, in bytes.
    pub memtable_bytes: u64,
    /// The size of the block cache's contents, in bytes.
    pub block_cache_bytes: u64,
    /// The part of `block_cache_bytes` that readers have pinned, as of up to a few seconds ago.
    pub pinned_bytes: u64,
    /// The size of the row cache's entries, in bytes.
    pub row_cache_bytes: u64,
    /// The size of the cached columns of player state, in bytes.
    pub column_cache_bytes: u64,
    /// The memory of table readers outside the block cache, in bytes.
    pub table_reader_bytes: u64,
    /// Whether writes are stalled until flushes or compactions catch up.
    pub writes_stopped: bool,
    /// The rate to which writes are throttled, in bytes per second, or 0 if they are not throttled.
    pub slowed_to: u64,
}

/// A writable key-value store.
pub trait Engine: Reader {
    /// Applies a batch atomically. It survives a crash only once flushed.
    fn write(&self, batch: WriteBatch) -> Result<()>;

    /// Adds many rows of one keyspace, in ascending key order, to a family. Nothing else may write their range.
    ///
    /// The rows may become durable before earlier writes, so nothing may reference the keyspace until the next flush.
    fn ingest(&self, family: Family, _keyspace: Keyspace, rows: &mut dyn Rows) -> Result<()> {
        self.write(WriteBatch::of_rows(family, rows)?)
    }

    /// Takes a snapshot, which stays readable until it is dropped or [released](Self::release_expired).
    fn snapshot(&self) -> Arc<dyn Reader>;

    /// Takes a snapshot that never expires. The caller must bound its lifetime.
    fn snapshot_pinned(&self) -> Arc<dyn Reader> {
        self.snapshot()
    }

    /// Makes all writes so far durable, atomically across column families.
    fn flush(&self) -> Result<()>;

    /// Compacts a key range, or the whole family if `range` is `None`, to reclaim deleted and unreadable rows.
    ///
    /// This can take a long time. Do not call it on a thread that serves requests.
    ///
    /// # Errors
    /// [`crate::Error::Cancelled`] after [`Self::cancel_background_work`]. An engine error if this compaction, or a
    /// concurrent flush or compaction, failed. After any error, deleted rows may still be on disk.
    fn compact(&self, family: Family, range: Option<Range<&[u8]>>) -> Result<()>;

    /// Removes and returns the oldest range that scans have found worth [compacting](Self::compact).
    fn take_sparse_range(&self) -> Option<SparseRange> {
        None
    }

    /// Cancels running compactions and waits for them to stop. Call it only at shutdown: nothing becomes durable
    /// afterwards.
    fn cancel_background_work(&self) {}

    /// Reads every row to detect corruption on disk. Returns false if cancelled.
    ///
    /// Cached blocks are not read from disk; their checksums are verified when they are next loaded. `throttle` is
    /// called periodically with the number of bytes read, and may block or cancel.
    fn scrub(&self, throttle: &mut dyn FnMut(usize) -> Step) -> Result<bool>;

    /// Allows compactions to permanently drop a keyspace's state rows that are unreadable at `gc` or later
    /// ([`crate::cell::is_readable`]).
    ///
    /// `gc` must already be persisted in the shard's state, so that a crash cannot restore an earlier time. Live
    /// snapshots keep their data.
    fn set_gc_time(&self, keyspace: Keyspace, gc: Hlc);

    /// Returns a mark that separates the snapshots taken so far from later ones.
    fn snapshot_mark(&self) -> u64;

    /// Returns whether a snapshot taken before `mark` is still alive.
    fn has_snapshot_before(&self, mark: u64) -> bool;

    /// Returns a row's value as it would be read after a crash.
    fn get_persisted(&self, family: Family, key: &[u8]) -> Result<Option<Vec<u8>>>;

    /// Releases snapshots that have reached the maximum age, and returns the age of the oldest one still in use.
    ///
    /// A released snapshot stops holding files and memory, and new reads from it fail with
    /// [`crate::Error::SnapshotTooOld`]. Scans that are already open run to completion.
    fn release_expired(&self, _age_max: Duration) -> Option<Duration> {
        None
    }

    /// Estimates the size of a key range in the engine's files. It includes overwritten and deleted rows that no
    /// compaction has dropped yet.
    fn file_bytes(&self, _family: Family, _range: &Range<Vec<u8>>) -> u64 {
        0
    }

    /// Estimates the size of a keyspace's rows that are not in files yet, other than events and metadata.
    fn unflushed_bytes(&self, _keyspace: Keyspace) -> u64 {
        0
    }

    /// Returns the engine's memory use and write stall state. Cheap to call.
    fn load(&self) -> Result<Load> {
        Ok(Load::default())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::{memory::MemoryEngine, rocks::RocksEngine, *};

    fn collect(reader: &dyn Reader, range: Range<&[u8]>, direction: Direction) -> Vec<(Vec<u8>, Vec<u8>)> {
        let mut rows = reader.rows(Family::Cells, range, direction).expect("scan");
        let mut all = Vec::new();
        while let Some((key, value)) = rows.next().expect("row") {
            all.push((key.to_vec(), value.to_vec()));
        }
        all
    }

    fn change() -> impl Strategy<Value = (u8, u8, u8)> {
        (0u8..4, 0u8..12, 0u8..12)
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(24))]
        /// Both engines return the same results, from the latest state and from older snapshots.
        #[test]
        fn engines_agree(batches in prop::collection::vec(prop::collection::vec(change(), 0..6), 1..12)) {
            let dir = tempfile::tempdir().expect("a directory");
            let rocks = RocksEngine::open(dir.path(), &rocks::Options::default()).expect("open");
            let memory = MemoryEngine::default();
            let mut snapshots = Vec::new();
            for (round, changes) in batches.into_iter().enumerate() {
                let mut batch = WriteBatch::default();
                for (kind, a, b) in changes {
                    match kind {
                        0 => batch.delete(Family::Cells, vec![a]),
                        1 => batch.delete_range(Family::Cells, vec![a.min(b)]..vec![a.max(b)]),
                        _ => batch.put(Family::Cells, vec![a], vec![b, round as u8]),
                    }
                }
                rocks.write(batch.clone()).expect("write");
                memory.write(batch).expect("write");
                if round % 3 == 0 {
                    snapshots.push((rocks.snapshot(), memory.snapshot()));
                }
            }
            snapshots.push((rocks.snapshot(), memory.snapshot()));
            for (left, right) in &snapshots {
                for direction in [Direction::Forward, Direction::Backward] {
                    let all = collect(left.as_ref(), &[]..&[255], direction);
                    prop_assert_eq!(&all, &collect(right.as_ref(), &[]..&[255], direction));
                    let part = collect(left.as_ref(), &[3]..&[9], direction);
                    prop_assert_eq!(&part, &collect(right.as_ref(), &[3]..&[9], direction));
                    let keys: Vec<_> = (0..12).rev().map(|key| vec![key]).collect();
                    let many = left.get_many(Family::Cells, &keys).expect("get");
                    prop_assert_eq!(&many, &right.get_many(Family::Cells, &keys).expect("get"));
                    prop_assert_eq!(many.iter().flatten().count(), all.len());
                    for (key, value) in all {
                        prop_assert_eq!(left.get(Family::Cells, &key).expect("get"), Some(value));
                    }
                }
            }
        }
    }

    #[test]
    fn only_flushed_rows_are_persisted() {
        let dir = tempfile::tempdir().expect("a directory");
        let rocks = RocksEngine::open(dir.path(), &rocks::Options::default()).expect("open");
        let memory = MemoryEngine::default();
        for engine in [&rocks as &dyn Engine, &memory] {
            let mut batch = WriteBatch::default();
            batch.put(Family::Meta, b"a".to_vec(), b"1".to_vec());
            batch.put(Family::Chunks, b"b".to_vec(), b"2".to_vec());
            engine.write(batch).expect("write");
            assert_eq!(engine.get_persisted(Family::Meta, b"a").expect("get"), None);
            engine.flush().expect("flush");
            assert_eq!(engine.get_persisted(Family::Meta, b"a").expect("get"), Some(b"1".to_vec()));
            assert_eq!(engine.get_persisted(Family::Chunks, b"b").expect("get"), Some(b"2".to_vec()));
        }
    }

    /// Shutdown does not wait for a compaction to finish, and a cancelled compaction does not report success.
    #[test]
    fn cancellation_stops_a_manual_compaction() {
        let dir = tempfile::tempdir().expect("a directory");
        let engine = RocksEngine::open(dir.path(), &rocks::Options::default()).expect("open");
        let mut batch = WriteBatch::default();
        (0..1_000u16).for_each(|key| batch.put(Family::Cells, key.to_be_bytes().to_vec(), vec![0; 100]));
        engine.write(batch).expect("writes");
        engine.flush().expect("flushes");
        let rewrite = || loop {
            if let Err(error) = engine.compact(Family::Cells, None) {
                return error;
            }
        };
        std::thread::scope(|scope| {
            let rewriting = scope.spawn(rewrite);
            engine.cancel_background_work();
            let error = rewriting.join().expect("ends");
            assert!(matches!(error, crate::Error::Cancelled), "{error}");
        });
        assert_eq!(collect(&engine, &[]..&[255], Direction::Forward).len(), 1_000);
    }

    /// An expired snapshot fails new reads and releases its resources, but open scans continue.
    #[test]
    fn expired_snapshots_are_released() {
        let dir = tempfile::tempdir().expect("a directory");
        let engine = RocksEngine::open(dir.path(), &rocks::Options::default()).expect("open");
        let put = |key: &[u8]| {
            let mut batch = WriteBatch::default();
            batch.put(Family::Cells, key.to_vec(), b"1".to_vec());
            engine.write(batch).expect("writes");
        };
        put(b"a");
        put(b"b");
        let old = engine.snapshot();
        let mark = engine.snapshot_mark();
        let mut rows = old.rows(Family::Cells, b"a"..b"z", Direction::Forward).expect("begins");
        assert!(rows.next().expect("reads").is_some());
        assert!(engine.release_expired(Duration::from_secs(3_600)).is_some(), "it is young");
        old.get(Family::Cells, b"a").expect("reads");
        put(b"c");
        assert!(engine.release_expired(Duration::ZERO).is_some(), "rows that are read hold it");
        assert!(engine.has_snapshot_before(mark), "a read that has begun");
        assert_eq!(rows.next().expect("reads on").map(|(key, _)| key.to_vec()), Some(b"b".to_vec()));
        assert!(rows.next().expect("reads on").is_none(), "what came later");
        drop(rows);
        assert_eq!(engine.release_expired(Duration::ZERO), None);
        assert!(!engine.has_snapshot_before(mark));
        let results = [
            old.pin().map(drop),
            old.get(Family::Cells, b"a").map(drop),
            old.get_many(Family::Cells, &[b"a".to_vec()]).map(drop),
            old.rows(Family::Cells, b"a"..b"z", Direction::Forward).map(drop),
        ];
        assert!(
            results.iter().all(|results| matches!(results, Err(crate::Error::SnapshotTooOld { .. }))),
            "{results:?}"
        );
        let (young, pinned) = (engine.snapshot(), engine.snapshot_pinned());
        let pin = young.pin().expect("is young");
        assert!(engine.release_expired(Duration::ZERO).is_some(), "the pin holds it");
        assert!(engine.has_snapshot_before(engine.snapshot_mark()));
        assert!(young.pin().is_err());
        drop(pin);
        assert_eq!(engine.release_expired(Duration::ZERO), None);
        assert!(pinned.get(Family::Cells, b"c").expect("reads").is_some());
    }
}
