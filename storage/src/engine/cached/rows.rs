//! The row cache: the current value, or the absence, of recently read rows.
//!
//! A logical clock orders writes and reads. An entry is the row's value from a tick on, so it serves every reader whose
//! state includes that tick, also a snapshot.
//!
//! - A write hides the entries of its rows *before* it changes the engine, and shows their new values afterwards. An
//!   entry is therefore never older than the engine, and a batch stays atomic.
//! - A reader fills an entry only if no write to the keyspace is in progress or has ended since its state. Otherwise it
//!   could insert a value that the write has replaced.
//! - A range delete invalidates all entries of the keyspace at once, by raising its *floor*.
//!
//! Writes only update existing entries. Apply reads a row before it changes it, so its rows are cached, while a
//! snapshot import or the copy for a split does not evict anything.

use std::{
    hash::BuildHasher,
    ops::Range,
    sync::{
        Mutex, MutexGuard,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
};

use foldhash::quality::FixedState;
use galoo_proto::Keyspace;
use smallvec::SmallVec;

use super::clock::ClockCache;
use crate::{
    columns,
    engine::{Change, Family, WriteBatch},
    key::{self, RowKind},
    leaderboard::layout,
};

/// A time of the cache's logical clock.
pub(crate) type Tick = u64;

/// Marks a hidden entry, together with the tick at which its write began. No reader's tick reaches it.
const HIDDEN: Tick = 1 << 63;
/// Marks an entry without a valid value, which stays until it is replaced or evicted.
const INVALID: Tick = Tick::MAX;
/// The number of independently locked parts of a pool.
const STRIPES: usize = 32;
/// The number of [`Guard`]s. Keyspaces that share one only invalidate each other's entries more often.
const GUARDS: usize = 1 << 10;
/// A larger row is not cached, because copying it costs more than finding it.
const ROW_BYTES_MAX: usize = 16 << 10;
/// The memory of an entry besides its key and value.
const ENTRY_OVERHEAD_BYTES: usize = 128;

/// The shared pool may use half of the memory, and the players get the rest. Reads of many players therefore do not
/// evict the rows that all requests need.
#[derive(Clone, Copy)]
enum Pool {
    /// Cells, row headers and leaderboard entries.
    Players,
    /// Shard metadata, lock tables and the nodes of leaderboard trees.
    Shared,
}

/// Returns the pool of a row, or `None` if such rows are not cached.
fn pool_of(family: Family, key: &[u8]) -> Option<Pool> {
    match (family, RowKind::of(key)) {
        (Family::Cells, _) => Some(Pool::Players),
        (Family::Producers, Some(RowKind::Leaderboard)) if layout::is_player_key(key) => Some(Pool::Players),
        (Family::Meta, _) | (Family::Producers, Some(RowKind::Leaderboard | RowKind::Locks)) => Some(Pool::Shared),
        _ => None,
    }
}

/// Returns whether a range may contain a row for which [`pool_of`] has a pool.
fn may_be_cached(family: Family, range: &Range<Vec<u8>>) -> bool {
    let Some(keyspace) = key::keyspace_of(&range.start).filter(|_| is_in_one_keyspace(range)) else {
        return matches!(family, Family::Cells | Family::Meta | Family::Producers);
    };
    let overlaps = |kind: RowKind| {
        let rows = kind.all(keyspace);
        range.start < rows.end && rows.start < range.end
    };
    match family {
        Family::Cells | Family::Meta => true,
        Family::Producers => overlaps(RowKind::Leaderboard) || overlaps(RowKind::Locks),
        Family::Chunks | Family::Rollups | Family::History => false,
    }
}

fn is_in_one_keyspace(range: &Range<Vec<u8>>) -> bool {
    let Some(keyspace) = key::keyspace_of(&range.start) else { return false };
    // The end of a keyspace can be shorter than a key, and then precedes every key of the next one.
    range.end <= key::keyspace_range(keyspace).end
}

/// Returns the index of the [`Guard`] of a key's keyspace.
fn guard_of(key: &[u8]) -> Option<usize> {
    key::keyspace_of(key).map(guard_index)
}

fn guard_index(keyspace: Keyspace) -> usize {
    // Keyspace ids have a constant stride, which Fibonacci hashing spreads evenly.
    (keyspace.0.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (u64::BITS - GUARDS.ilog2())) as usize
}

/// The writes to a keyspace.
#[derive(Default)]
#[repr(align(64))]
struct Guard {
    /// The number of writes in progress.
    writers: AtomicU64,
    /// When the last write ended.
    written: AtomicU64,
    /// Entries from before this tick are invalid.
    floor: AtomicU64,
}

impl Guard {
    /// Returns whether no write has ended after `since`, and none is in progress besides the caller's `own`.
    fn is_unchanged(&self, since: Tick, own: u64) -> bool {
        // A write updates `written` before it leaves `writers`, so this order cannot miss it.
        self.writers.load(SeqCst) == own && self.written.load(SeqCst) <= since
    }
}

struct Entry {
    /// The key, followed by the value.
    bytes: Box<[u8]>,
    key_bytes: u16,
    family: Family,
    exists: bool,
    /// The row has had this value since this tick.
    since: Tick,
}

impl Entry {
    fn is_of(&self, row: &Row<'_>) -> bool {
        self.family == row.family && self.bytes[..self.key_bytes.into()] == *row.key
    }

    fn value(&self) -> Option<&[u8]> {
        self.exists.then(|| &self.bytes[self.key_bytes.into()..])
    }
}

/// Entries by the hash of their keys. Of two keys with the same hash, only one is cached.
type Stripe = ClockCache<Entry>;

/// A row that can be cached, and its location in the cache.
pub(super) struct Row<'a> {
    family: Family,
    key: &'a [u8],
    hash: u64,
    stripe: usize,
    guard: usize,
}

/// A write in progress. It must be passed to [`RowCache::end_write`].
pub(super) struct Write {
    began: Tick,
    guards: SmallVec<usize, 8>,
    /// The guards of the column catalogs that the write may change.
    catalogs: Vec<usize>,
    /// The stripe, hash and guard of each entry that the write has hidden.
    hidden: Vec<(usize, u64, usize)>,
    /// A range delete may remove a row that the same batch has put.
    deletes_range: bool,
}

pub(super) struct RowCache {
    clock: AtomicU64,
    hasher: FixedState,
    stripes: Box<[Mutex<Stripe>]>,
    /// The memory of a stripe of the shared pool and of the players' stripe with the same number.
    pair_bytes_max: usize,
    guards: Box<[Guard]>,
    /// Like `guards`, for only the writes to column catalogs.
    catalogs: Box<[Guard]>,
}

impl RowCache {
    pub(super) fn new(bytes_max: usize, seed: u64) -> Self {
        let count = 2 * STRIPES;
        let pair_bytes_max = bytes_max / STRIPES;
        let limit_of = |stripe| if stripe < STRIPES { pair_bytes_max } else { pair_bytes_max / 2 };
        Self {
            clock: AtomicU64::new(0),
            hasher: FixedState::with_seed(seed),
            stripes: (0..count).map(|stripe| Mutex::new(ClockCache::new(limit_of(stripe)))).collect(),
            pair_bytes_max,
            guards: (0..GUARDS).map(|_| Guard::default()).collect(),
            catalogs: (0..GUARDS).map(|_| Guard::default()).collect(),
        }
    }

    /// Returns a tick by which every write that has returned so far has ended.
    pub(super) fn now(&self) -> Tick {
        self.clock.load(SeqCst)
    }

    fn tick(&self) -> Tick {
        self.clock.fetch_add(1, SeqCst) + 1
    }

    /// Returns the approximate memory of the entries.
    pub(super) fn bytes(&self) -> usize {
        (0..self.stripes.len()).map(|stripe| self.lock(stripe).bytes()).sum()
    }

    fn lock(&self, stripe: usize) -> MutexGuard<'_, Stripe> {
        self.stripes[stripe].lock().expect("row cache lock poisoned")
    }

    /// Returns the location of a row, or `None` if such rows are not cached.
    pub(super) fn locate<'a>(&self, family: Family, key: &'a [u8]) -> Option<Row<'a>> {
        let pool = pool_of(family, key)?;
        let hash = self.hasher.hash_one((family.number(), key));
        // The table of a stripe uses the lowest and the highest bits of the hash.
        let stripe = pool as usize * STRIPES + (hash >> 32) as usize % STRIPES;
        Some(Row { family, key, hash, stripe, guard: guard_of(key)? })
    }

    /// Passes a row's value to `visit`, if it is cached for a reader whose state includes the writes up to `at`.
    pub(super) fn visit<T>(&self, row: &Row<'_>, at: Tick, visit: impl FnOnce(Option<&[u8]>) -> T) -> Option<T> {
        let mut stripe = self.lock(row.stripe);
        let entry = stripe.get(row.hash).filter(|entry| entry.is_of(row))?;
        let is_valid = (self.guards[row.guard].floor.load(SeqCst)..=at).contains(&entry.since);
        is_valid.then(|| visit(entry.value()))
    }

    /// Returns a copy of the value that [`Self::visit`] would pass.
    pub(super) fn get(&self, row: &Row<'_>, at: Tick) -> Option<Option<Vec<u8>>> {
        self.visit(row, at, |value| value.map(<[u8]>::to_vec))
    }

    /// Caches a value that was read from a state that includes the writes up to `at`, unless it may be outdated.
    pub(super) fn fill(&self, row: &Row<'_>, value: Option<&[u8]>, at: Tick) {
        // The check is made under the lock: a write that begins after it finds the entry, and hides it.
        let mut stripe = self.lock(row.stripe);
        if self.guards[row.guard].is_unchanged(at, 0) {
            self.store(&mut stripe, row, value, at);
        }
    }

    fn store(&self, stripe: &mut Stripe, row: &Row<'_>, value: Option<&[u8]>, since: Tick) {
        let bytes = row.key.len() + value.map_or(0, <[u8]>::len);
        if bytes > ROW_BYTES_MAX.min(stripe.bytes_max() / 2) {
            if let Some(entry) = stripe.peek_mut(row.hash) {
                entry.since = INVALID;
            }
            return;
        }
        let entry = Entry {
            bytes: [row.key, value.unwrap_or_default()].concat().into(),
            key_bytes: row.key.len() as u16,
            family: row.family,
            exists: value.is_some(),
            since,
        };
        let bytes_before = stripe.bytes();
        stripe.put(row.hash, entry, (bytes + ENTRY_OVERHEAD_BYTES) as u32);
        // No thread locks a shared stripe while it holds one of the players, so this cannot deadlock.
        if let Some(players) = row.stripe.checked_sub(STRIPES).filter(|_| stripe.bytes() != bytes_before) {
            self.lock(players).limit_to(self.pair_bytes_max - stripe.bytes());
        }
    }

    /// Hides the entries that a batch changes. Call it before the batch is written.
    pub(super) fn begin_write(&self, batch: &WriteBatch) -> Write {
        let mut write = Write {
            began: self.tick(),
            guards: SmallVec::new(),
            catalogs: Vec::new(),
            hidden: Vec::new(),
            deletes_range: false,
        };
        for change in batch.changes() {
            match change {
                Change::Put(family, key, value) => self.hide(&mut write, *family, key, Some(value)),
                Change::Delete(family, key) => self.hide(&mut write, *family, key, None),
                Change::DeleteRange(family, range) if may_be_cached(*family, range) => {
                    write.deletes_range = true;
                    let only = guard_of(&range.start).filter(|_| is_in_one_keyspace(range));
                    for guard in only.map_or(0..GUARDS, |guard| guard..guard + 1) {
                        self.enter(&mut write, guard);
                        if *family == Family::Meta {
                            self.enter_catalog(&mut write, guard);
                        }
                        // This tick follows that of every fill that has passed the guard.
                        self.guards[guard].floor.fetch_max(self.tick(), SeqCst);
                    }
                }
                Change::DeleteRange(..) => {}
            }
        }
        write
    }

    /// Blocks the fills of a keyspace until the write ends.
    fn enter(&self, write: &mut Write, guard: usize) {
        // The changes of one keyspace are usually adjacent.
        if !write.guards.iter().rev().any(|entered| *entered == guard) {
            write.guards.push(guard);
            self.guards[guard].writers.fetch_add(1, SeqCst);
        }
    }

    fn enter_catalog(&self, write: &mut Write, guard: usize) {
        if write.catalogs.last() != Some(&guard) {
            write.catalogs.push(guard);
            self.catalogs[guard].writers.fetch_add(1, SeqCst);
        }
    }

    /// Returns when a keyspace's column catalog last changed, if a state with the writes up to `at` has that catalog.
    pub(super) fn columns_stamp(&self, keyspace: Keyspace, at: Tick) -> Option<Tick> {
        let guard = &self.catalogs[guard_index(keyspace)];
        // As in `is_unchanged`, this order cannot miss a write.
        (guard.writers.load(SeqCst) == 0).then(|| guard.written.load(SeqCst)).filter(|written| *written <= at)
    }

    /// Replaces a row's entry, if it has one, with a hidden entry of the new value.
    fn hide(&self, write: &mut Write, family: Family, key: &[u8], value: Option<&[u8]>) {
        let Some(row) = self.locate(family, key) else { return };
        self.enter(write, row.guard);
        if family == Family::Meta && columns::is_catalog_key(key) {
            self.enter_catalog(write, row.guard);
        }
        let mut stripe = self.lock(row.stripe);
        if stripe.peek_mut(row.hash).is_some_and(|entry| entry.is_of(&row)) {
            self.store(&mut stripe, &row, value, HIDDEN | write.began);
            write.hidden.push((row.stripe, row.hash, row.guard));
        }
    }

    /// Shows the new values of a write, or invalidates its entries if it has failed. Returns when it ended.
    pub(super) fn end_write(&self, write: Write, succeeded: bool) -> Tick {
        let ended = self.tick();
        for (stripe, hash, guard) in write.hidden {
            let mut stripe = self.lock(stripe);
            let Some(entry) = stripe.peek_mut(hash).filter(|entry| entry.since == HIDDEN | write.began) else {
                continue;
            };
            // If another write overlapped, the engine may have ordered the two either way.
            let is_known = succeeded && !write.deletes_range && self.guards[guard].is_unchanged(write.began, 1);
            entry.since = if is_known { ended } else { INVALID };
        }
        let catalogs = write.catalogs.into_iter().map(|guard| &self.catalogs[guard]);
        for guard in write.guards.into_iter().map(|guard| &self.guards[guard]).chain(catalogs) {
            guard.written.fetch_max(ended, SeqCst);
            guard.writers.fetch_sub(1, SeqCst);
        }
        ended
    }
}
