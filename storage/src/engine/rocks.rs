//! The production engine, built on RocksDB. No other module uses the `rocksdb` crate.
//!
//! The write-ahead log is disabled, because the Raft log covers unflushed writes. Atomic flush is enabled and
//! [`RocksEngine::flush`] lists every column family, so the persisted state is always a prefix of the writes (INV-S1).
//! RocksDB's plain `flush()` would flush only one family. All families share one memtable budget and one block cache.

mod families;
mod ingest;
mod rows;
mod snapshots;
mod unflushed;

use std::{
    ops::Range,
    path::Path,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use galoo_proto::{Hlc, Keyspace};
use rocksdb::{
    BottommostLevelCompaction, BoundColumnFamily, Cache, CompactOptions, DBWithThreadMode, FlushOptions, MultiThreaded,
    ReadOptions, ReadTier, WaitForCompactOptions, WriteOptions, properties,
};

use self::{rows::IteratorRows, snapshots::Snapshots, unflushed::Unflushed};
use super::{
    Change, Direction, Engine, Family, Load, Reader, Rows, SparseRange, WriteBatch, gc::GcTimes, manifest,
    reports::Reports,
};
use crate::{Error, Result, scan::Step};

type Db = DBWithThreadMode<MultiThreaded>;

/// Memory and thread limits of the engine.
#[derive(Clone, Debug)]
pub struct Options {
    /// The total memtable size that triggers a flush, in bytes. If flushes fall behind, memtables grow to a multiple of
    /// this before writes stall (see [`Engine::load`]).
    pub memtable_bytes_max: usize,
    /// The capacity of the block cache, in bytes.
    pub block_cache_bytes_max: usize,
    /// The number of threads for flushes and compactions.
    pub background_jobs_max: i32,
}

impl Default for Options {
    fn default() -> Self {
        Self { memtable_bytes_max: 256 << 20, block_cache_bytes_max: 128 << 20, background_jobs_max: 2 }
    }
}

/// An open RocksDB; clones share it.
#[derive(Clone)]
pub struct RocksEngine {
    db: Arc<Db>,
    cache: Cache,
    gc_times: Arc<GcTimes>,
    snapshots: Snapshots,
    unflushed: Arc<Unflushed>,
    sparse: Arc<Reports<SparseRange>>,
    /// When the block cache's pinned bytes were last counted, and their number.
    pinned: Arc<Mutex<Option<(Instant, u64)>>>,
    /// Set once background work has been cancelled.
    ended: Arc<AtomicBool>,
}

impl From<rocksdb::Error> for Error {
    fn from(error: rocksdb::Error) -> Self {
        match error.kind() {
            rocksdb::ErrorKind::Corruption => Self::CorruptEngine(error.into_string()),
            _ => Self::Engine(error.into_string()),
        }
    }
}

/// The number of bytes that a scrub reads with one iterator.
const SCRUB_BYTES: usize = 1 << 20;

impl RocksEngine {
    /// Opens the database in `dir`, creating it if the directory is empty.
    ///
    /// Dropping the engine does not flush, so it leaves the same state as a crash.
    pub fn open(dir: &Path, options: &Options) -> Result<Self> {
        if let Some(torn) = manifest::check(dir)? {
            torn.truncate()?;
        }
        ingest::remove_leftovers(dir)?;
        // The manifest has the first and the last key of each file, and so ids of players. With these limits, every
        // change starts a new manifest, which forgets the files that earlier changes have deleted.
        let settings = "avoid_flush_during_shutdown=true;max_manifest_file_size=1;max_manifest_space_amp_pct=0";
        let mut database = rocksdb::Options::default().get_options_from_string(settings)?;
        database.create_if_missing(true);
        database.create_missing_column_families(true);
        database.set_atomic_flush(true);
        database.set_db_write_buffer_size(options.memtable_bytes_max);
        database.set_max_background_jobs(options.background_jobs_max);
        database.set_keep_log_file_num(4);
        database.set_max_open_files(1024);
        database.set_bytes_per_sync(1 << 20);
        // The default preallocates 4 MiB, however small the manifest is.
        database.set_manifest_preallocation_size(256 << 10);
        database.set_paranoid_checks(true);
        // A lookup in the clock cache takes no lock and reorders no list. An entry size of 0 lets it size its table.
        let cache = Cache::new_hyper_clock_cache(options.block_cache_bytes_max, 0);
        let gc_times = Arc::default();
        let db = Db::open_cf_descriptors(&database, dir, families::descriptors(options, &cache, &gc_times))?;
        Ok(Self {
            db: Arc::new(db),
            cache,
            gc_times,
            snapshots: Snapshots::default(),
            unflushed: Arc::default(),
            sparse: Arc::default(),
            pinned: Arc::default(),
            ended: Arc::default(),
        })
    }

    /// Opens the database in `dir` for inspection. No file is modified, and writes fail.
    pub fn open_read_only(dir: &Path) -> Result<Self> {
        let torn = manifest::check(dir)?;
        let options = Options::default();
        let cache = Cache::new_lru_cache(options.block_cache_bytes_max);
        let gc_times = Arc::default();
        let families = families::descriptors(&options, &cache, &gc_times);
        let opened = Db::open_cf_descriptors_read_only(&rocksdb::Options::default(), dir, families, false);
        let db =
            opened.map_err(|error| torn.map_or_else(|| error.into(), manifest::TornManifest::into_read_only_error))?;
        Ok(Self {
            db: Arc::new(db),
            cache,
            gc_times,
            snapshots: Snapshots::default(),
            unflushed: Arc::default(),
            sparse: Arc::default(),
            pinned: Arc::default(),
            ended: Arc::default(),
        })
    }
}

impl RocksEngine {
    /// Returns the block cache's pinned bytes. Counting visits every block, so a count is reused for a while.
    fn pinned_bytes(&self) -> u64 {
        const COUNT_AGE_MAX: Duration = Duration::from_secs(5);
        let mut pinned = self.pinned.lock().unwrap_or_else(PoisonError::into_inner);
        pinned.take_if(|(counted_at, _)| counted_at.elapsed() > COUNT_AGE_MAX);
        pinned.get_or_insert_with(|| (Instant::now(), self.cache.get_pinned_usage() as u64)).1
    }

    /// Waits until the memtables that are immutable now have been flushed.
    ///
    /// An atomic flush can return too early while another flush runs, because RocksDB's `AtomicFlushMemTables` pairs
    /// its column families with the memtable ids of an unordered map.
    fn wait_for_immutable_memtables(&self) -> Result<()> {
        const POLL_INTERVAL: Duration = Duration::from_millis(1);
        let count = |family: Family| -> Result<u64> {
            let property = properties::NUM_IMMUTABLE_MEM_TABLE;
            Ok(self.db.property_int_value_cf(&handle(&self.db, family), property)?.unwrap_or(0))
        };
        let mut waiting = Vec::new();
        for family in Family::ALL {
            let pending = count(family)?;
            waiting.push((family, pending, pending));
        }
        while waiting.iter().any(|(_, pending, _)| *pending > 0) {
            self.background_failures()?;
            std::thread::sleep(POLL_INTERVAL);
            // The count may never reach 0 under load. Memtables are flushed oldest first, so decreases are enough.
            for (family, pending, previous) in &mut waiting {
                let current = count(*family)?;
                *pending = pending.saturating_sub(previous.saturating_sub(current));
                *previous = current;
            }
        }
        Ok(())
    }

    /// Returns how many flushes and compactions have failed since the database was opened.
    ///
    /// # Errors
    /// Background work was cancelled, or RocksDB has a background error from which it has not recovered.
    fn background_failures(&self) -> Result<u64> {
        // This wait is the only call that returns the background error without writing. It times out only if there is
        // no such error.
        let mut wait = WaitForCompactOptions::default();
        let timeout_us = 1;
        wait.set_timeout(timeout_us);
        let waited = self.db.wait_for_compact(&wait);
        if self.ended.load(Ordering::Acquire) {
            return Err(Error::Cancelled);
        }
        match waited {
            Err(error) if error.kind() != rocksdb::ErrorKind::TimedOut => Err(error.into()),
            _ => Ok(self.db.property_int_value(properties::BACKGROUND_ERRORS)?.unwrap_or(0)),
        }
    }
}

fn handle(db: &Db, family: Family) -> Arc<BoundColumnFamily<'_>> {
    db.cf_handle(family.name()).expect("open() creates every column family")
}

fn read_options(range: &Range<Vec<u8>>) -> ReadOptions {
    let mut options = ReadOptions::default();
    options.set_iterate_range(range.clone());
    options
}

fn get_many(db: &Db, family: Family, keys: &[Vec<u8>], options: &ReadOptions) -> Result<Vec<Option<Vec<u8>>>> {
    let is_sorted = false;
    let found = db.batched_multi_get_cf_opt(&handle(db, family), keys, is_sorted, options);
    found.into_iter().map(|found| Ok(found?.map(|value| value.to_vec()))).collect()
}

struct NoRows;

impl Rows for NoRows {
    fn next(&mut self) -> Result<Option<(&[u8], &[u8])>> {
        Ok(None)
    }
}

impl Reader for RocksEngine {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Vec<u8>>> {
        Ok(self.db.get_cf(&handle(&self.db, family), key)?)
    }

    fn get_many(&self, family: Family, keys: &[Vec<u8>]) -> Result<Vec<Option<Vec<u8>>>> {
        get_many(&self.db, family, keys, &ReadOptions::default())
    }

    fn rows(&self, family: Family, range: Range<&[u8]>, direction: Direction) -> Result<Box<dyn Rows + '_>> {
        if range.start >= range.end {
            return Ok(Box::new(NoRows));
        }
        let range = range.start.to_vec()..range.end.to_vec();
        let iterator = self.db.raw_iterator_cf_opt(&handle(&self.db, family), read_options(&range));
        Ok(Box::new(IteratorRows::new(iterator, (family, range), direction, &self.sparse)))
    }
}

impl Engine for RocksEngine {
    fn write(&self, batch: WriteBatch) -> Result<()> {
        let handles = Family::ALL.map(|family| handle(&self.db, family));
        let of = |family: Family| &handles[family as usize];
        // Each change also has a type, a family and two lengths.
        let mut rows = rocksdb::WriteBatch::with_capacity_bytes(batch.bytes() + 12 * (batch.changes().len() + 1));
        for change in batch.changes() {
            match change {
                Change::Put(family, key, value) => rows.put_cf(of(*family), key, value),
                Change::Delete(family, key) => rows.delete_cf(of(*family), key),
                Change::DeleteRange(family, range) => rows.delete_range_cf(of(*family), &range.start, &range.end),
            }
        }
        let mut options = WriteOptions::default();
        options.disable_wal(true);
        self.unflushed.add(&batch);
        Ok(self.db.write_opt(rows, &options)?)
    }

    fn ingest(&self, family: Family, _: Keyspace, rows: &mut dyn Rows) -> Result<()> {
        // Only the options of the table format matter to the file.
        let options = families::family_options(family, 0, &self.cache, &self.gc_times);
        ingest::write(&self.db, family, &options, rows)
    }

    fn snapshot(&self) -> Arc<dyn Reader> {
        self.snapshots.take(self)
    }

    fn snapshot_pinned(&self) -> Arc<dyn Reader> {
        snapshots::take_pinned(self)
    }

    fn release_expired(&self, age_max: Duration) -> Option<Duration> {
        self.snapshots.release_expired(age_max)
    }

    fn flush(&self) -> Result<()> {
        let handles = Family::ALL.map(|family| handle(&self.db, family));
        let named: Vec<_> = handles.iter().collect();
        self.unflushed.clear();
        self.db.flush_cfs_opt(&named, &FlushOptions::default())?;
        self.wait_for_immutable_memtables()
    }

    fn compact(&self, family: Family, range: Option<Range<&[u8]>>) -> Result<()> {
        let (start, end) = range.map(|range| (range.start, range.end)).unzip();
        // RocksDB first flushes this family's memtable and, because of atomic flush, those of all other families.
        let mut options = CompactOptions::default();
        // By default RocksDB may skip the bottommost level, which would leave unreadable rows there. `Force` would also
        // rewrite the files that this compaction has just written.
        options.set_bottommost_level_compaction(BottommostLevelCompaction::ForceOptimized);
        // RocksDB's C API discards the compaction's status. A compaction either cannot start because of a background
        // error, or counts as a background failure when it fails.
        let failures = self.background_failures()?;
        self.db.compact_range_cf_opt(&handle(&self.db, family), start, end, &options);
        if self.background_failures()? == failures {
            return Ok(());
        }
        Err(Error::Engine(format!("compaction of {} failed; RocksDB's LOG file has the cause", family.name())))
    }

    fn take_sparse_range(&self) -> Option<SparseRange> {
        self.sparse.take()
    }

    fn cancel_background_work(&self) {
        self.ended.store(true, Ordering::Release);
        let waits = true;
        self.db.cancel_all_background_work(waits);
    }

    fn scrub(&self, throttle: &mut dyn FnMut(usize) -> Step) -> Result<bool> {
        for family in Family::ALL {
            let mut from = Some(Vec::new());
            // An iterator pins its files, so use a series of short-lived iterators.
            while let Some(start) = from.take() {
                // Cached blocks and pinned indexes and filters are not read from disk, and no read option bypasses the
                // cache. RocksDB can verify files without the cache, but only all of them at once, and the Rust binding
                // does not expose that.
                let mut options = ReadOptions::default();
                options.set_verify_checksums(true);
                options.fill_cache(false);
                let mut iterator = self.db.raw_iterator_cf_opt(&handle(&self.db, family), options);
                iterator.seek(&start);
                let mut bytes = 0;
                while let Some((key, value)) = iterator.item() {
                    if bytes >= SCRUB_BYTES {
                        from = Some(key.to_vec());
                        break;
                    }
                    bytes += key.len() + value.len();
                    iterator.next();
                }
                iterator.status()?;
                drop(iterator);
                if throttle(bytes) == Step::Cancel {
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }

    fn set_gc_time(&self, keyspace: Keyspace, gc: Hlc) {
        self.gc_times.set(keyspace, gc);
    }

    fn snapshot_mark(&self) -> u64 {
        self.gc_times.mark()
    }

    fn has_snapshot_before(&self, mark: u64) -> bool {
        self.gc_times.has_snapshot_before(mark)
    }

    fn get_persisted(&self, family: Family, key: &[u8]) -> Result<Option<Vec<u8>>> {
        let mut options = ReadOptions::default();
        options.set_read_tier(ReadTier::Persisted);
        Ok(self.db.get_cf_opt(&handle(&self.db, family), key, &options)?)
    }

    fn file_bytes(&self, family: Family, range: &Range<Vec<u8>>) -> u64 {
        if range.start >= range.end {
            return 0;
        }
        let range = rocksdb::Range::new(&range.start, &range.end);
        self.db.get_approximate_sizes_cf(&handle(&self.db, family), &[range]).into_iter().sum()
    }

    fn unflushed_bytes(&self, keyspace: Keyspace) -> u64 {
        self.unflushed.bytes(keyspace, || self.load().map_or(0, |load| load.memtable_bytes))
    }

    fn load(&self) -> Result<Load> {
        let all = |property: &std::ffi::CStr| -> Result<u64> {
            let of = |family| Ok(self.db.property_int_value_cf(&handle(&self.db, family), property)?.unwrap_or(0));
            Family::ALL.into_iter().map(of).sum()
        };
        Ok(Load {
            memtable_bytes: all(properties::CUR_SIZE_ALL_MEM_TABLES)?,
            block_cache_bytes: self.cache.get_usage() as u64,
            pinned_bytes: self.pinned_bytes(),
            row_cache_bytes: 0,
            column_cache_bytes: 0,
            table_reader_bytes: all(properties::ESTIMATE_TABLE_READERS_MEM)?,
            writes_stopped: self.db.property_int_value(properties::IS_WRITE_STOPPED)?.unwrap_or(0) > 0,
            slowed_to: self.db.property_int_value(properties::ACTUAL_DELAYED_WRITE_RATE)?.unwrap_or(0),
        })
    }
}

#[cfg(test)]
mod tests {
    use rocksdb::perf::{PerfContext, PerfMetric, PerfStatsLevel, set_perf_stats};

    use super::*;

    #[test]
    fn a_flush_persists_earlier_writes_while_other_flushes_run() {
        let dir = tempfile::tempdir().expect("a directory");
        let engine = &RocksEngine::open(dir.path(), &Options::default()).expect("opens");
        std::thread::scope(|scope| {
            for family in [Family::Meta, Family::Rollups, Family::Chunks] {
                scope.spawn(move || {
                    for row in 0..100_u32 {
                        let (key, mut batch) = (row.to_be_bytes(), WriteBatch::default());
                        batch.put(family, key.to_vec(), vec![1]);
                        engine.write(batch).expect("writes");
                        engine.flush().expect("flushes");
                        assert!(engine.get_persisted(family, &key).expect("reads").is_some(), "row {row}");
                    }
                });
            }
        });
    }

    /// Per-player rollup cells are deleted individually. Scans must skip each tombstone until a compaction removes it,
    /// which by default happens only when more files are written.
    #[test]
    fn point_tombstones_trigger_a_compaction() {
        const ROWS: u32 = 20_000;
        let dir = tempfile::tempdir().expect("a directory");
        let engine = RocksEngine::open(dir.path(), &Options::default()).expect("opens");
        let write = |change: &dyn Fn(&mut WriteBatch, u32)| {
            let mut batch = WriteBatch::default();
            (0..ROWS).for_each(|row| change(&mut batch, row));
            engine.write(batch).expect("writes");
            engine.flush().expect("flushes");
        };
        write(&|batch, row| batch.put(Family::Rollups, row.to_be_bytes().to_vec(), vec![1]));
        engine.compact(Family::Rollups, None).expect("compacts");
        write(&|batch, row| {
            if row % 100 != 0 {
                batch.delete(Family::Rollups, row.to_be_bytes().to_vec());
            }
        });
        engine.db.wait_for_compact(&WaitForCompactOptions::default()).expect("ends");
        set_perf_stats(PerfStatsLevel::EnableCount);
        let mut passed = PerfContext::default();
        passed.reset();
        let mut rows = engine.rows(Family::Rollups, &[]..&[0xff; 4], Direction::Forward).expect("reads");
        let mut count = 0;
        while rows.next().expect("reads").is_some() {
            count += 1;
        }
        assert_eq!((count, passed.metric(PerfMetric::InternalDeleteSkippedCount)), (ROWS / 100, 0));
    }
}
