//! The production engine, built on RocksDB. No other module uses the `rocksdb` crate.
//!
//! The write-ahead log is disabled, because the Raft log covers unflushed writes. Atomic flush is enabled and
//! [`RocksEngine::flush`] lists every column family, so the persisted state is always a prefix of the writes (INV-S1).
//! RocksDB's plain `flush()` would flush only one family. All families share one memtable budget and one block cache.
//!
//! A compaction filter drops unreadable player state. Compaction filters ignore snapshots, so `super::gc` protects the
//! rows that live snapshots can read.

use std::{
    cell::Cell,
    collections::HashMap,
    ffi::CStr,
    ops::Range,
    path::Path,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError, RwLock, Weak,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use galoo_proto::{Hlc, Keyspace};
use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, BottommostLevelCompaction, BoundColumnFamily, Cache,
    ColumnFamilyDescriptor, CompactOptions, CompactionDecision, DBCompactionStyle, DBCompressionType,
    DBRawIteratorWithThreadMode, DBWithThreadMode, DataBlockIndexType, FlushOptions, MultiThreaded, ReadOptions,
    ReadTier, SnapshotWithThreadMode, UniversalCompactOptions, WaitForCompactOptions, WriteOptions,
    compaction_filter::CompactionFilter,
    compaction_filter_factory::{CompactionFilterContext, CompactionFilterFactory},
    properties,
};
use self_cell::self_cell;

use super::{
    Change, Direction, Engine, Family, Load, Pin, Reader, Rows, WriteBatch,
    gc::{GcGuard, GcTimes},
    manifest,
};
use crate::{Error, Result, cell, key::keyspace_of, scan::Step};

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
    snapshots: Arc<Mutex<Snapshots>>,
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

/// The minimum size at which a family switches to a new memtable. A quarter of the total budget is used if larger.
const MEMTABLE_BYTES_MIN: usize = 64 << 20;
/// The number of memtables per family at which RocksDB stalls writes. This is a multiple of the budget, so callers of
/// [`Engine::load`] can apply backpressure long before.
const MEMTABLES_MAX: i32 = 12;
/// A file is compacted if half of any window of this many adjacent rows are tombstones.
const SPARSE_WINDOW_ROWS: usize = 4_096;
/// The number of bytes that a scrub reads with one iterator.
const SCRUB_BYTES: usize = 1 << 20;
/// See [`lookup_options`].
const LOOKUPS_PER_FILL: u64 = 8;
/// The age at which files of player state are compacted, so that deleted data also disappears from ranges that receive
/// no writes.
const REWRITE_SECONDS: u64 = 24 * 60 * 60;

/// Creates compaction filters that drop unreadable rows, using the garbage collection times in effect when each
/// compaction starts.
struct GcFilterFactory {
    family: Family,
    times: Arc<GcTimes>,
}

impl CompactionFilterFactory for GcFilterFactory {
    type Filter = GcFilter;

    fn create(&mut self, _: CompactionFilterContext) -> GcFilter {
        GcFilter { family: self.family, allowed: self.times.allowed() }
    }

    fn name(&self) -> &CStr {
        c"galoo.gc"
    }
}

/// The filter for one compaction.
struct GcFilter {
    family: Family,
    allowed: HashMap<Keyspace, Hlc>,
}

impl CompactionFilter for GcFilter {
    fn filter(&mut self, _: u32, key: &[u8], value: &[u8]) -> CompactionDecision {
        match keyspace_of(key).and_then(|keyspace| self.allowed.get(&keyspace)) {
            Some(gc) if !cell::is_readable(self.family, value, *gc) => CompactionDecision::Remove,
            _ => CompactionDecision::Keep,
        }
    }

    fn name(&self) -> &CStr {
        c"galoo.gc"
    }
}

fn family_options(
    family: Family,
    memtable_bytes_max: usize,
    cache: &Cache,
    gc_times: &Arc<GcTimes>,
) -> rocksdb::Options {
    let mut options = rocksdb::Options::default();
    let mut table = BlockBasedOptions::default();
    table.set_block_cache(cache);
    table.set_format_version(6);
    table.set_cache_index_and_filter_blocks(true);
    table.set_pin_l0_filter_and_index_blocks_in_cache(true);
    table.set_block_size(16 << 10);
    options.set_compression_type(DBCompressionType::Lz4);
    options.set_max_write_buffer_number(MEMTABLES_MAX);
    let write_buffer_bytes = MEMTABLE_BYTES_MIN.max(memtable_bytes_max / 4);
    options.set_write_buffer_size(write_buffer_bytes);
    if matches!(family, Family::Cells | Family::Producers) {
        // Most reads of these families are lookups, and each one that misses the caches decompresses a whole block.
        table.set_block_size(4 << 10);
        table.set_data_block_index_type(DataBlockIndexType::BinaryAndHash);
        // The filter of a memtable is allocated up front and counts against the budget, so it must scale with that.
        options.set_memtable_whole_key_filtering(true);
        options.set_memtable_prefix_bloom_ratio(memtable_bytes_max as f64 / 512.0 / write_buffer_bytes as f64);
    }
    match family {
        Family::Cells | Family::History => {
            // The history is only scanned, and a scan cannot use a filter.
            if family == Family::Cells {
                filter(&mut table)
            } else {
                partition_index(&mut table)
            }
            // Most cells that are looked up exist, and an absent one would be in the block of its row's header, which
            // a write reads anyway. A filter on the last level would therefore rarely save a read.
            options.set_optimize_filters_for_hits(true);
            options.set_compaction_filter_factory(GcFilterFactory { family, times: gc_times.clone() });
            options.set_periodic_compaction_seconds(REWRITE_SECONDS);
        }
        Family::Producers => {
            filter(&mut table);
            // Expired topic records must also leave the files of partitions that receive no writes.
            options.set_periodic_compaction_seconds(REWRITE_SECONDS);
        }
        Family::Rollups => {
            filter(&mut table);
            // Compact a file with many point tombstones regardless of its size, because scans must skip each tombstone
            // until then.
            options.add_compact_on_deletion_collector_factory(SPARSE_WINDOW_ROWS, SPARSE_WINDOW_ROWS / 2, 0.0);
        }
        Family::Meta => {}
        Family::Chunks => {
            // Chunks are short-lived: they become segments and are range-deleted, and their files are then reclaimed.
            // Minimize rewrites until that happens.
            options.set_compaction_style(DBCompactionStyle::Universal);
            let mut universal = UniversalCompactOptions::default();
            universal.set_size_ratio(20);
            universal.set_min_merge_width(4);
            options.set_universal_compaction_options(&universal);
            options.set_level_zero_file_num_compaction_trigger(24);
            // The default slows writes down at 20 files.
            options.set_level_zero_slowdown_writes_trigger(48);
            options.set_level_zero_stop_writes_trigger(64);
        }
    }
    options.set_block_based_table_factory(&table);
    options
}

/// Enables partitioned bloom filters. A large file's unpartitioned filter exceeds a block cache shard, and would be
/// read again for every key.
fn filter(table: &mut BlockBasedOptions) {
    table.set_bloom_filter(10.0, false);
    table.set_partition_filters(true);
    partition_index(table);
}

fn partition_index(table: &mut BlockBasedOptions) {
    table.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
    table.set_pin_top_level_index_and_filter(true);
}

impl RocksEngine {
    /// Opens the database in `dir`, creating it if the directory is empty.
    ///
    /// Dropping the engine does not flush, so it leaves the same state as a crash.
    pub fn open(dir: &Path, options: &Options) -> Result<Self> {
        if let Some(torn) = manifest::check(dir)? {
            torn.truncate()?;
        }
        let mut database = rocksdb::Options::default().get_options_from_string("avoid_flush_during_shutdown=true")?;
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
        let db = Db::open_cf_descriptors(&database, dir, families(options, &cache, &gc_times))?;
        Ok(Self {
            db: Arc::new(db),
            cache,
            gc_times,
            snapshots: Arc::default(),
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
        let families = families(&options, &cache, &gc_times);
        let opened = Db::open_cf_descriptors_read_only(&rocksdb::Options::default(), dir, families, false);
        let db =
            opened.map_err(|error| torn.map_or_else(|| error.into(), manifest::TornManifest::into_read_only_error))?;
        Ok(Self {
            db: Arc::new(db),
            cache,
            gc_times,
            snapshots: Arc::default(),
            pinned: Arc::default(),
            ended: Arc::default(),
        })
    }
}

impl RocksEngine {
    fn new_slot(&self) -> SnapshotSlot {
        let gc_guard = self.gc_times.hold();
        let seen = Arc::new(PinnedSnapshot {
            snapshot: OwnedSnapshot::new(self.db.clone(), |db| db.snapshot()),
            _gc_guard: gc_guard,
        });
        SnapshotSlot { taken: Instant::now(), holds: Arc::downgrade(&seen), seen: RwLock::new(Some(seen)) }
    }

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

/// Returns descriptors for all column families, including RocksDB's mandatory `default`.
fn families(options: &Options, cache: &Cache, gc_times: &Arc<GcTimes>) -> Vec<ColumnFamilyDescriptor> {
    let of = |family: Family| {
        let options = family_options(family, options.memtable_bytes_max, cache, gc_times);
        ColumnFamilyDescriptor::new(family.name(), options)
    };
    let default = ColumnFamilyDescriptor::new("default", rocksdb::Options::default());
    Family::ALL.map(of).into_iter().chain([default]).collect()
}

fn handle(db: &Db, family: Family) -> Arc<BoundColumnFamily<'_>> {
    db.cf_handle(family.name()).expect("open() creates every column family")
}

struct IteratorRows<'a, D: rocksdb::DBAccess> {
    iterator: DBRawIteratorWithThreadMode<'a, D>,
    range: Range<Vec<u8>>,
    direction: Direction,
    started: bool,
}

impl<D: rocksdb::DBAccess> Rows for IteratorRows<'_, D> {
    fn next(&mut self) -> Result<Option<(&[u8], &[u8])>> {
        match (self.started, self.direction) {
            (false, Direction::Forward) => self.iterator.seek(&self.range.start),
            (false, Direction::Backward) => self.iterator.seek_to_last(),
            (true, _) if !self.iterator.valid() => {}
            (true, Direction::Forward) => self.iterator.next(),
            (true, Direction::Backward) => self.iterator.prev(),
        }
        self.started = true;
        if !self.iterator.valid() {
            self.iterator.status()?;
            return Ok(None);
        }
        Ok(self.iterator.item())
    }
}

fn read_options(range: &Range<Vec<u8>>) -> ReadOptions {
    let mut options = ReadOptions::default();
    options.set_iterate_range(range.clone());
    options
}

/// Returns the options of a lookup, of which one in [`LOOKUPS_PER_FILL`] adds its blocks to the block cache.
///
/// Indexes, filters and popular blocks are read often, so they still get there soon. A block that is read once usually
/// stays out: inserting it would cost about as much as reading it, and would evict a more useful one.
fn lookup_options() -> ReadOptions {
    thread_local!(static PHASE: Cell<u64> = const { Cell::new(0) });
    // Steps of the golden ratio do not resonate with any repeating pattern of lookups.
    let phase = PHASE.get().wrapping_add(0x9e37_79b9_7f4a_7c15);
    PHASE.set(phase);
    let mut options = ReadOptions::default();
    options.fill_cache(phase < u64::MAX / LOOKUPS_PER_FILL);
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
        Ok(self.db.get_cf_opt(&handle(&self.db, family), key, &lookup_options())?)
    }

    fn get_many(&self, family: Family, keys: &[Vec<u8>]) -> Result<Vec<Option<Vec<u8>>>> {
        get_many(&self.db, family, keys, &lookup_options())
    }

    fn rows(&self, family: Family, range: Range<&[u8]>, direction: Direction) -> Result<Box<dyn Rows + '_>> {
        if range.start >= range.end {
            return Ok(Box::new(NoRows));
        }
        let range = range.start.to_vec()..range.end.to_vec();
        let iterator = self.db.raw_iterator_cf_opt(&handle(&self.db, family), read_options(&range));
        Ok(Box::new(IteratorRows { iterator, range, direction, started: false }))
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
        Ok(self.db.write_opt(rows, &options)?)
    }

    fn snapshot(&self) -> Arc<dyn Reader> {
        let slot = Arc::new(self.new_slot());
        let mut all = lock(&self.snapshots);
        let number = all.next;
        all.next += 1;
        all.live.insert(number, Arc::downgrade(&slot));
        Arc::new(SnapshotReader { slot, listed: Some((number, self.snapshots.clone())) })
    }

    fn snapshot_pinned(&self) -> Arc<dyn Reader> {
        Arc::new(SnapshotReader { slot: Arc::new(self.new_slot()), listed: None })
    }

    fn release_expired(&self, age_max: Duration) -> Option<Duration> {
        // Collect first, so that snapshots are dropped after the list's lock is released.
        let live: Vec<_> = lock(&self.snapshots).live.values().filter_map(Weak::upgrade).collect();
        for old in live.iter().filter(|slot| slot.taken.elapsed() >= age_max) {
            drop(old.seen.write().unwrap_or_else(PoisonError::into_inner).take());
        }
        let holding = live.iter().filter(|slot| slot.holds.strong_count() > 0);
        holding.map(|slot| slot.taken.elapsed()).max()
    }

    fn flush(&self) -> Result<()> {
        let handles = Family::ALL.map(|family| handle(&self.db, family));
        let named: Vec<_> = handles.iter().collect();
        self.db.flush_cfs_opt(&named, &FlushOptions::default())?;
        self.wait_for_immutable_memtables()
    }

    fn compact(&self, family: Family, range: Option<Range<&[u8]>>) -> Result<()> {
        let (start, end) = range.map(|range| (range.start, range.end)).unzip();
        // RocksDB first flushes this family's memtable and, because of atomic flush, those of all other families.
        let mut options = CompactOptions::default();
        // By default RocksDB may skip the bottommost level, which would leave unreadable rows there.
        options.set_bottommost_level_compaction(BottommostLevelCompaction::Force);
        // RocksDB's C API discards the compaction's status. A compaction either cannot start because of a background
        // error, or counts as a background failure when it fails.
        let failures = self.background_failures()?;
        self.db.compact_range_cf_opt(&handle(&self.db, family), start, end, &options);
        if self.background_failures()? == failures {
            return Ok(());
        }
        Err(Error::Engine(format!("compaction of {} failed; RocksDB's LOG file has the cause", family.name())))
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
            table_reader_bytes: all(properties::ESTIMATE_TABLE_READERS_MEM)?,
            writes_stopped: self.db.property_int_value(properties::IS_WRITE_STOPPED)?.unwrap_or(0) > 0,
            slowed_to: self.db.property_int_value(properties::ACTUAL_DELAYED_WRITE_RATE)?.unwrap_or(0),
        })
    }
}

type Snapshot<'a> = SnapshotWithThreadMode<'a, Db>;

self_cell!(
    struct OwnedSnapshot {
        owner: Arc<Db>,
        #[not_covariant]
        dependent: Snapshot,
    }
);

/// The live snapshots that can expire, by id.
#[derive(Default)]
struct Snapshots {
    next: u64,
    live: HashMap<u64, Weak<SnapshotSlot>>,
}

fn lock(snapshots: &Mutex<Snapshots>) -> MutexGuard<'_, Snapshots> {
    snapshots.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A RocksDB snapshot, with the guard that delays garbage collection for it.
struct PinnedSnapshot {
    snapshot: OwnedSnapshot,
    _gc_guard: GcGuard,
}

/// Holds a snapshot until it is released. Reads in progress keep their own reference.
struct SnapshotSlot {
    taken: Instant,
    seen: RwLock<Option<Arc<PinnedSnapshot>>>,
    /// Stays upgradable as long as the slot or any read holds the snapshot.
    holds: Weak<PinnedSnapshot>,
}

/// A [`Reader`] over a snapshot.
struct SnapshotReader {
    slot: Arc<SnapshotSlot>,
    /// The snapshot's id and the list of snapshots that can expire. `None` if it never expires.
    listed: Option<(u64, Arc<Mutex<Snapshots>>)>,
}

impl Drop for SnapshotReader {
    fn drop(&mut self) {
        if let Some((number, all)) = &self.listed {
            lock(all).live.remove(number);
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
        self.seen()?
            .snapshot
            .with_dependent(|db, snapshot| Ok(snapshot.get_cf_opt(&handle(db, family), key, lookup_options())?))
    }

    fn get_many(&self, family: Family, keys: &[Vec<u8>]) -> Result<Vec<Option<Vec<u8>>>> {
        self.seen()?.snapshot.with_dependent(|db, snapshot| {
            let mut options = lookup_options();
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
                Box::new(IteratorRows { iterator, range: range.clone(), direction, started: false }) as BoxedRows<'_>
            })
        });
        Ok(Box::new(rows))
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
