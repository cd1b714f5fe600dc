//! The column cache: player state as Arrow columns, for scans of all rows of a shard.
//!
//! A [`Block`] holds the rows of some [buckets](Grid) as one snapshot saw them. No write changes a block. Instead, it
//! stamps the buckets of its rows ([`Stamps`]), and a scan reads those buckets again from its own snapshot.
//!
//! - A write marks its buckets *before* it changes the engine, and stamps them with the tick at which it ended. Two
//!   snapshots can therefore differ only in the buckets that are marked, or stamped after the older one was taken.
//! - A shard gets its stamps at the first scan. No write is in progress then, so each write either precedes them or
//!   updates them.
//! - A range delete that spans several tokens discards the shard's stamps and blocks.
//!
//! When the cache is full, it keeps the tables that are still in use. Scans are cyclic, so evicting the least recently
//! used block would evict each one just before its next use.

use std::{
    collections::{BTreeMap, HashMap},
    ops::Range,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::SeqCst},
    },
};

use galoo_proto::{Keyspace, Token};

use super::rows::Tick;
use crate::{
    engine::{Change, Family, WriteBatch},
    key,
    state::read::block::{BUCKETS, Block, Grid},
    view::{Ids, RowColumn},
};

/// Added to a stamp for each write in progress, which makes it larger than any tick.
const MARK: u64 = 1 << 56;
/// The approximate memory of a table without its blocks, for each of its columns and once more.
const TABLE_BYTES: usize = 512;
/// A table may be evicted after this many scans of other tables, multiplied by the number of tables.
const IDLE_SCANS: u64 = 8;

/// Bytes that count towards the cache's limit until this value is dropped.
struct Charge {
    total: Arc<AtomicUsize>,
    bytes: usize,
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.total.fetch_sub(self.bytes, SeqCst);
    }
}

/// When each bucket of a shard was last written.
struct Stamps {
    keyspace: Keyspace,
    grid: Grid,
    /// The writes that ended by this tick have no stamp, so an older snapshot cannot use the cache.
    floor: Tick,
    buckets: Box<[AtomicU64]>,
    is_discarded: AtomicBool,
    _charge: Charge,
}

/// The cached blocks of some columns of one shard.
struct Table {
    id: u64,
    stamps: Arc<Stamps>,
    ids: Ids,
    columns: Arc<[RowColumn]>,
    /// Disjoint blocks by their first bucket, each with the tick of its snapshot.
    blocks: BTreeMap<u32, (Arc<Block>, Tick, Charge)>,
    /// The value of [`Tables::scans`] at the last use.
    used: u64,
    _charge: Charge,
}

impl Table {
    fn is_complete(&self) -> bool {
        self.blocks.values().map(|(block, ..)| block.buckets.len()).sum::<usize>() == BUCKETS as usize
    }
}

#[derive(Default)]
struct Tables {
    all: Vec<Table>,
    scans: u64,
}

type StampsByKeyspace = HashMap<Keyspace, Arc<Stamps>>;

/// The cached columns of all shards of an engine.
#[derive(Default)]
pub(super) struct ColumnCache {
    bytes_max: usize,
    bytes: Arc<AtomicUsize>,
    /// A write holds the read lock until it ends. The lock of `tables` may be taken under this one, but not vice versa.
    stamps: RwLock<StampsByKeyspace>,
    /// When the last write to any cell ended.
    written: AtomicU64,
    tables: Mutex<Tables>,
}

/// A write to cells in progress. It must be passed to [`ColumnCache::end_write`].
pub(super) struct Write<'c> {
    stamps: RwLockReadGuard<'c, StampsByKeyspace>,
    /// Sorted and distinct.
    marked: Vec<(Keyspace, u32)>,
}

/// Returns the keyspace and the token of the only rows that a change of cells affects, if there are such.
pub(in crate::engine) fn changed_token(change: &Change) -> Option<(Keyspace, Token)> {
    let row_of = |key: &[u8]| key::keyspace_of(key).zip(key::cell_token(key));
    match change {
        Change::Put(_, key, _) | Change::Delete(_, key) => row_of(key),
        Change::DeleteRange(_, range) => row_of(&range.start).filter(|row| Some(*row) == row_of(&range.end)),
    }
}

impl ColumnCache {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self { bytes_max, ..Self::default() }
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes.load(SeqCst)
    }

    fn tables(&self) -> MutexGuard<'_, Tables> {
        self.tables.lock().expect("column cache lock poisoned")
    }

    /// Marks the buckets that a batch changes. Returns `None` if it changes no cell.
    pub(super) fn begin_write(&self, batch: &WriteBatch) -> Option<Write<'_>> {
        let mut changes = batch.changes().iter().filter(|change| change.family() == Family::Cells).peekable();
        changes.peek()?;
        let stamps = self.stamps.read().unwrap_or_else(PoisonError::into_inner);
        let mut marked = Vec::new();
        for change in changes.take_while(|_| !stamps.is_empty()) {
            match (changed_token(change), change) {
                (Some((keyspace, token)), _) => {
                    marked.extend(stamps.get(&keyspace).map(|stamps| (keyspace, stamps.grid.bucket(token))));
                }
                (None, Change::DeleteRange(_, range)) => self.discard(&stamps, range),
                // The key is too short to belong to a row.
                (None, _) => {}
            }
        }

        // A bucket has space for only a few marks.
        marked.sort_unstable();
        marked.dedup();
        for (keyspace, bucket) in &marked {
            stamps[keyspace].buckets[*bucket as usize].fetch_add(MARK, SeqCst);
        }
        Some(Write { stamps, marked })
    }

    /// Replaces the marks of a write with the tick at which it ended, also if it has failed.
    pub(super) fn end_write(&self, Write { stamps, marked }: Write<'_>, ended: Tick) {
        for (keyspace, bucket) in marked {
            let stamped = |stamp: u64| Some((stamp - MARK) / MARK * MARK + (stamp % MARK).max(ended));
            let _always = stamps[&keyspace].buckets[bucket as usize].try_update(SeqCst, SeqCst, stamped);
        }
        self.written.fetch_max(ended, SeqCst);
    }

    /// Discards the stamps and the tables of the keyspaces that overlap `keys`.
    fn discard(&self, all: &StampsByKeyspace, keys: &Range<Vec<u8>>) {
        for stamps in all.values() {
            let own = key::keyspace_range(stamps.keyspace);
            if keys.start < own.end && own.start < keys.end {
                stamps.is_discarded.store(true, SeqCst);
            }
        }
        self.tables().all.retain(|table| !table.stamps.is_discarded.load(SeqCst));
    }

    /// Counts `bytes` towards the limit, and evicts idle tables if necessary. Returns `None` if they do not fit.
    fn charge(&self, tables: &mut Tables, bytes: usize) -> Option<Charge> {
        while self.bytes() + bytes > self.bytes_max {
            let used_min = tables.scans.saturating_sub(IDLE_SCANS * tables.all.len() as u64);
            let idle = tables.all.iter().enumerate().filter(|(_, table)| table.used < used_min);
            let (position, _) = idle.min_by_key(|(_, table)| table.used)?;
            tables.all.swap_remove(position);
        }
        self.bytes.fetch_add(bytes, SeqCst);
        Some(Charge { total: self.bytes.clone(), bytes })
    }

    /// Returns a shard's stamps, and starts them if it has none.
    fn stamps_of(&self, keyspace: Keyspace, grid: Grid) -> Option<Arc<Stamps>> {
        let current = |all: &StampsByKeyspace| {
            all.get(&keyspace).filter(|stamps| stamps.grid == grid && !stamps.is_discarded.load(SeqCst)).cloned()
        };
        if let Some(stamps) = current(&self.stamps.read().unwrap_or_else(PoisonError::into_inner)) {
            return Some(stamps);
        }

        let mut all = self.stamps.write().unwrap_or_else(PoisonError::into_inner);
        if let Some(stamps) = current(&all) {
            return Some(stamps);
        }
        // Writes do not update stamps that have left the map.
        if let Some(replaced) = all.remove(&keyspace) {
            replaced.is_discarded.store(true, SeqCst);
        }
        let mut tables = self.tables();
        tables.all.retain(|table| !table.stamps.is_discarded.load(SeqCst));
        all.retain(|_, stamps| Arc::strong_count(stamps) > 1);
        let stamps = Arc::new(Stamps {
            keyspace,
            grid,
            floor: self.written.load(SeqCst),
            _charge: self.charge(&mut tables, BUCKETS as usize * size_of::<AtomicU64>())?,
            buckets: (0..BUCKETS).map(|_| AtomicU64::new(0)).collect(),
            is_discarded: AtomicBool::new(false),
        });
        all.insert(keyspace, stamps.clone());
        Some(stamps)
    }
}

/// A snapshot's access to the column cache, for one keyspace.
pub struct CachedColumns {
    pub(super) cache: Arc<ColumnCache>,
    pub(super) keyspace: Keyspace,
    /// The snapshot has every write that ended by this tick.
    pub(super) at: Tick,
    /// The tokens whose rows the reader shows with changes that the engine lacks.
    pub(in crate::engine) patched: Vec<Token>,
}

impl CachedColumns {
    /// Returns a table that has at least `columns`, or `None` if this snapshot cannot use the cache.
    pub(crate) fn table(self, grid: Grid, ids: &Ids, columns: &[RowColumn]) -> Option<CachedTable> {
        let Self { cache, keyspace, at, patched } = self;
        cache.tables().scans += 1;
        let stamps = cache.stamps_of(keyspace, grid)?;

        // A wider table that does not fit into the cache must not keep a narrower one out.
        let mut tables = cache.tables();
        let scans = tables.scans;
        let serves = |table: &&mut Table| {
            Arc::ptr_eq(&table.stamps, &stamps)
                && table.ids == *ids
                && columns.iter().all(|column| table.columns.contains(column))
                && (table.columns.len() == columns.len() || table.is_complete())
        };
        let (id, columns) = match tables.all.iter_mut().filter(serves).min_by_key(|table| table.columns.len()) {
            Some(table) => {
                table.used = scans;
                (table.id, table.columns.clone())
            }
            None => {
                // Concurrent scans can have the same count of scans, so this takes one of its own for the id.
                tables.scans += 1;
                let id = tables.scans;
                let columns: Arc<[RowColumn]> = columns.into();
                let charge = cache.charge(&mut tables, (columns.len() + 1) * TABLE_BYTES)?;
                tables.all.push(Table {
                    id,
                    stamps: stamps.clone(),
                    ids: ids.clone(),
                    columns: columns.clone(),
                    blocks: BTreeMap::new(),
                    used: id,
                    _charge: charge,
                });
                (id, columns)
            }
        };
        drop(tables);

        let mut patched: Vec<u32> = patched.into_iter().map(|token| grid.bucket(token)).collect();
        patched.sort_unstable();
        (stamps.floor <= at).then_some(CachedTable { cache, stamps, id, at, patched, columns })
    }
}

/// One snapshot's view of a cached table.
pub(crate) struct CachedTable {
    cache: Arc<ColumnCache>,
    stamps: Arc<Stamps>,
    id: u64,
    at: Tick,
    /// The sorted buckets of [`CachedColumns::patched`].
    patched: Vec<u32>,
    /// The columns of the table's blocks.
    pub(crate) columns: Arc<[RowColumn]>,
}

impl CachedTable {
    /// Returns the first block that starts at `bucket` or later, and the tick of its snapshot.
    pub(crate) fn block_from(&self, bucket: u32) -> Option<(Arc<Block>, Tick)> {
        let tables = self.cache.tables();
        let table = tables.all.iter().find(|table| table.id == self.id)?;
        table.blocks.range(bucket..).next().map(|(_, (block, at, _))| (block.clone(), *at))
    }

    /// Returns the buckets that the reader shows with changes that the engine lacks.
    pub(crate) fn patched(&self, buckets: &Range<u32>) -> impl Iterator<Item = u32> {
        self.patched.iter().copied().filter(move |bucket| buckets.contains(bucket))
    }

    /// Returns those of `buckets` in which the engine's rows may differ between this snapshot and one from `tick`.
    pub(crate) fn written(&self, buckets: Range<u32>, tick: Tick) -> impl Iterator<Item = u32> {
        let since = self.at.min(tick);
        buckets.filter(move |bucket| self.stamps.buckets[*bucket as usize].load(SeqCst) > since)
    }

    /// Caches a block of this snapshot in place of those that it overlaps, unless one of them is newer.
    pub(crate) fn insert(&self, block: &Arc<Block>) {
        let mut tables = self.cache.tables();
        let Some(table) = tables.all.iter_mut().find(|table| table.id == self.id) else { return };
        let earlier = table.blocks.range(..block.buckets.end).rev();
        let overlapped = earlier.take_while(|(_, (other, ..))| other.buckets.end > block.buckets.start);
        let overlapped: Vec<(u32, Tick)> = overlapped.map(|(start, (_, at, _))| (*start, *at)).collect();
        if overlapped.iter().any(|(_, at)| *at > self.at) {
            return;
        }
        for (start, _) in overlapped {
            table.blocks.remove(&start);
        }

        let charge = if block.is_oversized() { None } else { self.cache.charge(&mut tables, block.memory_bytes()) };
        if let Some((table, charge)) = tables.all.iter_mut().find(|table| table.id == self.id).zip(charge) {
            table.blocks.insert(block.buckets.start, (block.clone(), self.at, charge));
        }
    }
}
