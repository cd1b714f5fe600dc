//! The rollup read cache, which holds partials of unmaterialized events, merged cells and the changes of summaries.
//!
//! All kinds of entry share one byte limit, with least-recently-used eviction. Missing entries are rebuilt from the
//! store, so the cache affects the cost of a read but never its result. Each entry identifies the events that it
//! contains: a partial by its first and last sequence number, and merged cells by their shards' watermarks. A reader
//! adds exactly the events of its own view that the entry lacks.
//!
//! Concurrent readers have views of slightly different ages. The cache therefore retains several versions of a growing
//! entry, for views that are older than the newest version. If several readers lack the same events, one folds them
//! while the others wait.

use std::{
    hash::BuildHasher,
    ops::Range,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use galoo_proto::{Keyspace, RollupId, Seq};

use super::{Parts, Slice, merged::Merged, warm::LastReads};
use crate::{
    Result,
    erasure::ALWAYS,
    lru::Lru,
    rollup::{
        Definition,
        aggregate::partial::Partial,
        maintain::{
            debits::Debits,
            scope::{RollupScope, ScopedView},
        },
        summary::Changes,
    },
    view::Source,
};

/// The fixed overhead charged per entry, so that the byte limit also limits the number of entries.
const ENTRY_BYTES: usize = 1 << 10;

/// The maximum number of versions of an entry, not counting the extra recent versions of an open chunk.
const VERSIONS_MAX: usize = 4;
/// All versions of an entry together may use this multiple of the byte limit for one version.
const VERSIONS_BYTES: usize = 2;
/// The number of most recent versions of an open chunk's partial that are all retained, so that concurrent readers find
/// one that lacks very few events.
const VERSIONS_RECENT: usize = 8;
/// The maximum total size of those recent versions.
const RECENT_BYTES_MAX: usize = 512 << 10;
/// The minimum number of events between two older versions of a partial.
const VERSION_EVENTS: u64 = 4_096;

/// The number of lock stripes per kind of entry, which limits how many entries are built concurrently.
const LOCK_STRIPES: usize = 64;

/// One version of a rollup's merged cells may use at most `1 / MERGED_SHARE` of the cache.
const MERGED_SHARE: usize = 4;

/// The size limits of the cache.
#[derive(Clone, Debug)]
pub struct Limits {
    /// The maximum size of all entries. Above it, the least recently used entries are evicted.
    pub bytes_max: usize,
    /// The maximum size of one rollup's merged cells. A larger rollup is streamed from the store.
    pub merged_bytes_max: usize,
}

impl Limits {
    /// Derives the limits from a total size of `bytes_max`.
    pub fn of(bytes_max: usize) -> Self {
        Self { bytes_max, merged_bytes_max: bytes_max / MERGED_SHARE }
    }
}

impl Default for Limits {
    fn default() -> Self {
        Self::of(64 << 20)
    }
}

/// Identifies the events counted in a shard. A keyspace is never reused for another shard.
type Content = (Keyspace, RollupScope);
/// Identifies a partial by its shard, its rollup and its first sequence number.
type PartialKey = (Content, RollupId, u64);
/// Identifies merged cells by rollup, tier, parts and shards. It includes each shard's first retained bucket, because
/// earlier cells have been deleted from the store.
type MergedKey = (RollupId, usize, Parts, Vec<(Content, Option<i64>)>);

fn content(shard: &ScopedView) -> Content {
    (shard.view.keyspace(), shard.counts)
}

fn merged_key(slice: &Slice, shards: &[ScopedView]) -> MergedKey {
    let of_shards = shards.iter().map(|shard| (content(shard), shard.retained_from[slice.tier])).collect();
    (slice.definition.id, slice.tier, slice.parts, of_shards)
}

#[derive(Clone, PartialEq, Eq, Hash)]
enum Key {
    Partial(PartialKey),
    Merged(MergedKey),
    /// A marker that the merged cells are too large to cache.
    TooLarge(MergedKey),
    /// The changes of the summary with this key in the store.
    Changes(Vec<u8>, Origin),
}

/// The reader that has used the changes of a summary. Each has its own versions, so that those of the background task
/// do not displace that of a snapshot which stale reads still use.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(in crate::features::rollup) enum Origin {
    Query,
    Background,
}

/// One version of a growing entry.
#[derive(Clone)]
struct Version<T> {
    value: T,
    bytes: usize,
}

/// The versions of a growing entry, newest last.
type Versions<T> = Vec<Version<T>>;

/// Appends a version, then drops the oldest ones while there are more than `count_max` or they use more than
/// `bytes_max`. The newest version is always retained.
fn push_version<T>(versions: &mut Versions<T>, newest: Version<T>, count_max: usize, bytes_max: usize) {
    versions.push(newest);
    while versions.len() > 1 && (versions.len() > count_max || bytes(versions) > bytes_max) {
        versions.remove(0);
    }
}

fn bytes<T>(versions: &Versions<T>) -> usize {
    versions.iter().map(|version| version.bytes).sum()
}

#[derive(Clone)]
enum Value {
    /// The versions of a partial, each with its last sequence number.
    Partial(Versions<(u64, Arc<Partial>)>),
    Merged(Versions<Arc<Merged>>),
    /// A range of buckets that has too many cells to cache.
    TooLarge(Range<i64>),
    Changes(Versions<Arc<Changes>>),
}

impl Value {
    fn bytes(&self) -> usize {
        ENTRY_BYTES
            + match self {
                Self::Partial(versions) => bytes(versions),
                Self::Merged(versions) => bytes(versions),
                Self::Changes(versions) => bytes(versions),
                Self::TooLarge(_) => 0,
            }
    }
}

/// The result of looking up merged cells for a reader.
enum MergedLookup {
    /// The cells contain all sealed chunks and segments.
    Current(Arc<Merged>),
    /// The cells lack some sealed chunks or segments.
    Stale(Arc<Merged>),
    /// No cached version is usable. These buckets must be read from the store.
    Missing(Range<i64>),
    /// The reader's view is older than every cached version.
    TooNew,
}

/// A cache of partials and merged cells, so that a refreshing dashboard folds only new events.
pub struct RollupCache {
    merged_bytes_max: usize,
    entries: Mutex<Lru<Key, Value>>,
    /// Striped locks held while an entry is built. Partials and merged cells have separate sets, because building
    /// merged cells also builds partials.
    compute_locks: [Vec<Mutex<()>>; 2],
    hashes: foldhash::fast::RandomState,
    last_reads: LastReads,
    bytes_max: usize,
}

impl Default for RollupCache {
    fn default() -> Self {
        Self::new(Limits::default())
    }
}

impl std::fmt::Debug for RollupCache {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RollupCache").field("bytes", &self.lock().size()).finish_non_exhaustive()
    }
}

impl RollupCache {
    /// Creates an empty cache.
    pub fn new(limits: Limits) -> Self {
        let compute_locks = || (0..LOCK_STRIPES).map(|_| Mutex::default()).collect();
        Self {
            merged_bytes_max: limits.merged_bytes_max,
            entries: Mutex::new(Lru::new(limits.bytes_max)),
            compute_locks: [compute_locks(), compute_locks()],
            hashes: foldhash::fast::RandomState::default(),
            last_reads: LastReads::default(),
            bytes_max: limits.bytes_max,
        }
    }

    /// Returns the approximate current size and the size limit, in bytes.
    pub fn memory(&self) -> (usize, usize) {
        (self.lock().size(), self.bytes_max)
    }

    /// Returns the recent reads through this cache.
    pub fn last_reads(&self) -> &LastReads {
        &self.last_reads
    }

    fn lock(&self) -> MutexGuard<'_, Lru<Key, Value>> {
        self.entries.lock().expect("the rollup cache lock is not poisoned")
    }

    fn get(&self, key: &Key) -> Option<Value> {
        self.lock().get(key).cloned()
    }

    fn put(&self, key: Key, value: Value) {
        let bytes = value.bytes();
        self.lock().put(key, value, bytes);
    }

    /// Returns the lock to hold while building the entry for `key`.
    fn compute_lock(&self, key: &Key) -> &Mutex<()> {
        let compute_locks = &self.compute_locks[usize::from(!matches!(key, Key::Partial(_)))];
        &compute_locks[self.hashes.hash_one(key) as usize % LOCK_STRIPES]
    }

    /// Returns all cached changes of a summary.
    pub(in crate::features::rollup) fn changes(&self, summary: &[u8]) -> Vec<Arc<Changes>> {
        let keys = [Origin::Query, Origin::Background].map(|origin| Key::Changes(summary.to_vec(), origin));
        keys.iter().flat_map(|key| self.changes_versions(key)).map(|version| version.value).collect()
    }

    /// Caches the changes of a summary, unless they are too large.
    pub(in crate::features::rollup) fn put_changes(&self, summary: &[u8], origin: Origin, changes: &Arc<Changes>) {
        let key = Key::Changes(summary.to_vec(), origin);
        let newest = Version { bytes: changes.totals.memory_bytes(), value: changes.clone() };
        let bytes_max = self.merged_bytes_max / VERSIONS_MAX;
        let mut versions = self.changes_versions(&key);
        if newest.bytes <= bytes_max && !versions.iter().any(|version| Arc::ptr_eq(&version.value, changes)) {
            push_version(&mut versions, newest, VERSIONS_MAX, bytes_max);
            self.put(key, Value::Changes(versions));
        }
    }

    fn changes_versions(&self, key: &Key) -> Versions<Arc<Changes>> {
        if let Some(Value::Changes(versions)) = self.get(key) { versions } else { Vec::new() }
    }

    /// Returns the newest version of a partial that has no event after `last`, and its last sequence number.
    fn version(&self, key: &Key, last: u64) -> Option<(u64, Arc<Partial>)> {
        match self.lock().get(key)? {
            Value::Partial(versions) => {
                versions.iter().rev().map(|version| &version.value).find(|(through, _)| *through <= last).cloned()
            }
            _ => None,
        }
    }

    /// Returns how many of a shard's events after `watermark` a reader would have to fold, given the cached partials.
    pub(in crate::features::rollup) fn uncached_events(
        &self,
        definition: &Definition,
        shard: &ScopedView,
        watermark: u64,
    ) -> Result<u64> {
        let per_source = shard.view.sources_after(Seq(watermark))?.into_iter().map(|source| {
            let from = source.first_seq().0.max(watermark + 1);
            let last = source.last_seq().0;
            let cached = self.version(&Key::Partial((content(shard), definition.id, from)), last);
            source.rows().min(cached.map_or(last + 1 - from, |(through, _)| last - through))
        });
        Ok(per_source.sum())
    }

    /// Returns the partial of all of a source's events in the view, from sequence number `from` on.
    pub(in crate::features::rollup) fn partial(
        &self,
        definition: &Definition,
        shard: &ScopedView,
        source: &Source,
        from: u64,
    ) -> Result<Arc<Partial>> {
        let key = Key::Partial((content(shard), definition.id, from));
        let last = source.last_seq().0;
        let if_complete = |(through, cached)| (through == last).then_some(cached);
        if let Some(cached) = self.version(&key, last).and_then(if_complete) {
            return Ok(cached);
        }
        let _guard = self.compute_lock(&key).lock().unwrap_or_else(PoisonError::into_inner);
        let (through, cached) = self.version(&key, last).unwrap_or((from - 1, Arc::default()));
        if through == last {
            return Ok(cached);
        }
        let mut partial = Partial::clone(&cached);
        partial.fold_from(definition, shard, source, through + 1)?;
        let partial = Arc::new(partial);
        let mut versions = match self.get(&key) {
            Some(Value::Partial(versions)) => versions,
            _ => Vec::new(),
        };
        if versions.last().is_none_or(|newest| newest.value.0 < last) {
            let newest = Version { bytes: partial.memory_bytes(), value: (last, partial.clone()) };
            let recent_max = if shard.view.grows(source) { VERSIONS_RECENT } else { 1 };
            let recent = (RECENT_BYTES_MAX / newest.bytes.max(1)).clamp(1, recent_max);
            // Drop the version that is no longer recent if it is only slightly newer than its predecessor.
            let older = (versions.len() + 1).saturating_sub(recent);
            if let [.., before, middle] = &versions[..older]
                && middle.value.0 - before.value.0 < VERSION_EVENTS
            {
                versions.remove(older - 1);
            }
            push_version(&mut versions, newest, VERSIONS_MAX - 1 + recent, VERSIONS_BYTES * self.merged_bytes_max);
            self.put(key, Value::Partial(versions));
        }
        Ok(partial)
    }

    /// Calls `take` with the partial of each source after `watermark`, in order.
    pub(in crate::features::rollup) fn partials_after(
        &self,
        definition: &Definition,
        shard: &ScopedView,
        watermark: u64,
        mut take: impl FnMut(&Partial),
    ) -> Result<()> {
        for source in shard.view.sources_after(Seq(watermark))? {
            take(&*self.partial(definition, shard, &source, source.first_seq().0.max(watermark + 1))?);
        }
        Ok(())
    }

    /// Returns merged cells that cover at least the slice's buckets, at watermarks that all views have reached.
    ///
    /// Returns `None` if the cells are too large to cache, if a view is older than every cached version, or if a debit
    /// may cover events that no stored cell has yet. The caller then streams the rollup from the store.
    pub(in crate::features::rollup) fn merged(
        &self,
        slice: &Slice,
        shards: &[ScopedView],
    ) -> Result<Option<Arc<Merged>>> {
        // The cached range may be wider than the slice.
        let all = || Slice { buckets_ms: ALWAYS, ..slice.clone() };
        if !shards.iter().all(ScopedView::has_materialized_split) && !Debits::read(shards, &all())?.is_empty() {
            return Ok(None);
        }
        let merged_key = merged_key(slice, shards);
        let key = Key::Merged(merged_key.clone());
        let too_large = Key::TooLarge(merged_key);
        let is_too_large = |buckets_ms: &Range<i64>| match self.get(&too_large) {
            Some(Value::TooLarge(large)) => buckets_ms.start <= large.start && large.end <= buckets_ms.end,
            _ => false,
        };
        if is_too_large(&slice.buckets_ms) {
            return Ok(None);
        }
        let compute_lock = self.compute_lock(&key);
        let _turn = match self.find_merged(&key, slice, shards)? {
            MergedLookup::Current(merged) => return Ok(Some(merged)),
            MergedLookup::TooNew => return Ok(None),
            // One reader updates the entry. The others fold the few missing events themselves instead of waiting.
            MergedLookup::Stale(merged) if !merged.lags_far(shards, self)? => match compute_lock.try_lock() {
                Ok(guard) => guard,
                Err(_) => return Ok(Some(merged)),
            },
            MergedLookup::Stale(_) | MergedLookup::Missing(_) => {
                compute_lock.lock().unwrap_or_else(PoisonError::into_inner)
            }
        };
        if is_too_large(&slice.buckets_ms) {
            return Ok(None);
        }
        // Another reader may have built the entry before this one got the lock.
        let (mut buckets_ms, mut cached) = match self.find_merged(&key, slice, shards)? {
            MergedLookup::Current(merged) => return Ok(Some(merged)),
            MergedLookup::TooNew => return Ok(None),
            MergedLookup::Stale(merged) => (merged.buckets_ms().clone(), Some(merged)),
            MergedLookup::Missing(buckets_ms) if is_too_large(&buckets_ms) => (slice.buckets_ms.clone(), None),
            MergedLookup::Missing(buckets_ms) => (buckets_ms, None),
        };
        let mut versions = self.merged_versions(&key);
        let merged = loop {
            if let Some(merged) = self.make_merged(slice, &buckets_ms, cached.as_deref(), shards)? {
                break Arc::new(merged);
            }
            self.put(too_large.clone(), Value::TooLarge(buckets_ms.clone()));
            if buckets_ms == slice.buckets_ms {
                return Ok(None);
            }
            // The range that includes other readers' buckets is too large, so retry with only this slice.
            versions.retain(|version| !version.value.holds(&buckets_ms));
            (buckets_ms, cached) = (slice.buckets_ms.clone(), None);
        };
        if versions.last().is_none_or(|newest| !newest.value.is_ahead_of(&merged)) {
            let newest = Version { bytes: merged.memory_bytes(), value: merged.clone() };
            push_version(&mut versions, newest, VERSIONS_MAX, VERSIONS_BYTES * self.merged_bytes_max);
            self.put(key, Value::Merged(versions));
        }
        Ok(Some(merged))
    }

    /// Folds new events into the cache for a slice's merged cells. Missing ones are read only if `may_restore` agrees.
    pub(in crate::features::rollup) fn warm(
        &self,
        slice: &Slice,
        shards: &[ScopedView],
        may_restore: impl FnOnce() -> bool,
    ) -> Result<()> {
        let slice = slice.retained(shards);
        let versions = self.merged_versions(&Key::Merged(merged_key(&slice, shards)));
        if !versions.iter().any(|version| version.value.holds(&slice.buckets_ms)) && !may_restore() {
            return Ok(());
        }
        let Some(merged) = self.merged(&slice, shards)? else { return Ok(()) };
        for (watermark, shard) in merged.watermarks().iter().zip(shards) {
            self.partials_after(&slice.definition, shard, *watermark, |_| ())?;
        }
        Ok(())
    }

    /// Builds the merged cells of `buckets_ms`, from `cached` if that is cheaper than the store. Returns `None` if they
    /// are too large.
    fn make_merged(
        &self,
        slice: &Slice,
        buckets_ms: &Range<i64>,
        cached: Option<&Merged>,
        shards: &[ScopedView],
    ) -> Result<Option<Merged>> {
        let merged = match cached {
            Some(cached) if !cached.lags_far(shards, self)? => Some(cached.clone()),
            _ => {
                let wider = Slice { buckets_ms: buckets_ms.clone(), ..slice.clone() };
                Merged::read(wider, shards, self.merged_bytes_max)?
            }
        };
        merged.map_or(Ok(None), |merged| merged.advance(shards, self, self.merged_bytes_max))
    }

    fn merged_versions(&self, key: &Key) -> Versions<Arc<Merged>> {
        if let Some(Value::Merged(versions)) = self.get(key) { versions } else { Vec::new() }
    }

    /// Looks for merged cells whose watermarks all views have reached.
    fn find_merged(&self, key: &Key, slice: &Slice, shards: &[ScopedView]) -> Result<MergedLookup> {
        let wanted_ms = &slice.buckets_ms;
        let versions = self.merged_versions(key);
        if versions.is_empty() {
            return Ok(MergedLookup::Missing(wanted_ms.clone()));
        }
        let newest_first = versions.iter().rev().map(|version| &version.value);
        let mut reached = newest_first.filter(|candidate| candidate.is_reached_by(shards)).peekable();
        let Some(newest) = reached.peek().copied() else { return Ok(MergedLookup::TooNew) };
        match reached.find(|candidate| candidate.holds(wanted_ms)) {
            // Also cover the buckets that are already cached, because their readers are likely to return.
            None => Ok(MergedLookup::Missing(newest.with_buckets(wanted_ms))),
            Some(merged) if merged.misses_dropped_events(shards)? => {
                Ok(MergedLookup::Missing(merged.buckets_ms().clone()))
            }
            Some(merged) if merged.is_complete(shards)? => Ok(MergedLookup::Current(merged.clone())),
            Some(merged) => Ok(MergedLookup::Stale(merged.clone())),
        }
    }
}
