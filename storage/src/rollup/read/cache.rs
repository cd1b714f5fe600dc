//! What reads of rollups leave in memory for the next ones: partials of what is not covered, and merged cells.
//!
//! One bound in bytes holds for both; what was used longest ago goes first. Whatever is not here is made anew from the
//! store, so the cache decides what a read costs and never what it answers: an entry names the events that are in it (a
//! partial from its first seq through its last, merged cells at the marks of their shards), and a reader adds exactly those
//! of its own view that are not.
//!
//! Many ask at once, each of a view that is a little older or newer than the others'. So of what grows some versions are kept,
//! for a view that the newest one is ahead of; and of those who lack the same events one folds them while the others wait.

use std::{
    hash::BuildHasher,
    ops::Range,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use galoo_proto::{Keyspace, RollupId, Seq};

use super::{Parts, Slice, merged::Merged, warm::LastReads};
use crate::{
    Result,
    lru::Lru,
    rollup::{
        Definition,
        aggregate::partial::Partial,
        maintain::scope::{RollupScope, ScopedView},
    },
    view::Source,
};

/// An entry's share of the bound beside its cells, so that their number is bounded too.
const ENTRY_BYTES: usize = 1 << 10;

/// Of what grows, so many versions.
const VERSIONS_MAX: usize = 4;
/// All of them take at most so many times what one may.
const VERSIONS_BYTES: usize = 2;
/// Of the partial of an open chunk the newest so many are all kept: who asks at the same time as others finds one that lacks next to nothing.
const VERSIONS_RECENT: usize = 8;
/// As far as they take no more.
const RECENT_BYTES_MAX: usize = 512 << 10;
/// Events between two of its older versions, at least.
const VERSION_EVENTS: u64 = 4_096;

/// Entries that are made at once, at most.
const TURNS: usize = 64;

/// Merged cells of one rollup take at most this share of the cache, each version of them.
const MERGED_SHARE: usize = 4;

/// What the cache may hold.
#[derive(Clone, Debug)]
pub struct Limits {
    /// Bytes of all entries; beyond it those go that were used longest ago.
    pub bytes_max: usize,
    /// Bytes of one rollup's merged cells. A rollup with more is streamed from the store.
    pub merged_bytes_max: usize,
}

impl Limits {
    /// Shares out so many bytes.
    pub fn of(bytes_max: usize) -> Self {
        Self { bytes_max, merged_bytes_max: bytes_max / MERGED_SHARE }
    }
}

impl Default for Limits {
    fn default() -> Self {
        Self::of(64 << 20)
    }
}

/// The events that count of a shard: a keyspace is never used for another.
type Content = (Keyspace, RollupScope);
/// A partial's source: its shard, the rollup, and the first seq that is in it.
type PartialKey = (Content, RollupId, u64);
/// Parts of a rollup's tier over these shards, with the first bucket that each keeps: cells of earlier ones are gone from the store.
type MergedKey = (RollupId, usize, Parts, Vec<(Content, Option<i64>)>);

fn content(shard: &ScopedView) -> Content {
    (shard.view.keyspace(), shard.counts)
}

fn merged_key(slice: &Slice, shards: &[ScopedView]) -> MergedKey {
    let of_shards = shards.iter().map(|shard| (content(shard), shard.kept_from[slice.tier])).collect();
    (slice.definition.id, slice.tier, slice.parts, of_shards)
}

#[derive(Clone, PartialEq, Eq, Hash)]
enum Key {
    Partial(PartialKey),
    Merged(MergedKey),
    /// That there are too many.
    TooLarge(MergedKey),
}

/// What grows, as it was at some time.
#[derive(Clone)]
struct Version<T> {
    value: T,
    bytes: usize,
}

/// Versions of what grows, the newest last.
type Versions<T> = Vec<Version<T>>;

/// Adds the newest version. The oldest ones go while there are more than `count_max`, or while all take more than so many bytes.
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
    /// Each with the last seq that is in it.
    Partial(Versions<(u64, Arc<Partial>)>),
    Merged(Versions<Arc<Merged>>),
    /// These buckets have more cells than are kept.
    TooLarge(Range<i64>),
}

impl Value {
    fn bytes(&self) -> usize {
        ENTRY_BYTES
            + match self {
                Self::Partial(versions) => bytes(versions),
                Self::Merged(versions) => bytes(versions),
                Self::TooLarge(_) => 0,
            }
    }
}

/// What is kept of merged cells for a reader.
enum MergedLookup {
    /// All that will not grow any more is in them.
    Current(Arc<Merged>),
    /// Some of it is not.
    Stale(Arc<Merged>),
    /// Nothing that can be used; these buckets are to be read.
    Missing(Range<i64>),
    /// The reader's view is older than all that is kept.
    TooNew,
}

/// Partials and merged cells, kept between reads: a dashboard that refreshes folds only what is new.
pub struct RollupCache {
    merged_bytes_max: usize,
    kept: Mutex<Lru<Key, Value>>,
    /// Whoever makes an entry has its turn in hand: one for partials, one for merged cells, which are made of them.
    turns: [Vec<Mutex<()>>; 2],
    hashes: foldhash::fast::RandomState,
    last_reads: LastReads,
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
    /// Makes an empty cache.
    pub fn new(limits: Limits) -> Self {
        let turns = || (0..TURNS).map(|_| Mutex::default()).collect();
        Self {
            merged_bytes_max: limits.merged_bytes_max,
            kept: Mutex::new(Lru::new(limits.bytes_max)),
            turns: [turns(), turns()],
            hashes: foldhash::fast::RandomState::default(),
            last_reads: LastReads::default(),
        }
    }

    /// Bytes that it holds, about, and may hold.
    pub fn memory(&self) -> (usize, usize) {
        let kept = self.lock();
        (kept.size(), kept.size_max())
    }

    /// What was read through it lately.
    pub fn last_reads(&self) -> &LastReads {
        &self.last_reads
    }

    fn lock(&self) -> MutexGuard<'_, Lru<Key, Value>> {
        self.kept.lock().expect("the rollup cache lock is not poisoned")
    }

    fn get(&self, key: &Key) -> Option<Value> {
        self.lock().get(key).cloned()
    }

    fn put(&self, key: Key, value: Value) {
        let bytes = value.bytes();
        self.lock().put(key, value, bytes);
    }

    /// The turn of who makes an entry.
    fn turn(&self, key: &Key) -> &Mutex<()> {
        let turns = &self.turns[usize::from(!matches!(key, Key::Partial(_)))];
        &turns[self.hashes.hash_one(key) as usize % TURNS]
    }

    /// The newest version of a partial that has no event behind `last`, and the last event that it has.
    fn version(&self, key: &Key, last: u64) -> Option<(u64, Arc<Partial>)> {
        match self.lock().get(key)? {
            Value::Partial(versions) => {
                versions.iter().rev().map(|version| &version.value).find(|(through, _)| *through <= last).cloned()
            }
            _ => None,
        }
    }

    /// Returns how many events of a shard behind a mark a reader of a rollup would have to fold.
    pub(in crate::rollup) fn behind(&self, definition: &Definition, shard: &ScopedView, watermark: u64) -> Result<u64> {
        let behind = shard.view.sources_after(Seq(watermark))?.into_iter().map(|source| {
            let (from, last) = (source.first_seq().0.max(watermark + 1), source.last_seq().0);
            let known = self.version(&Key::Partial((content(shard), definition.id, from)), last);
            source.rows().min(known.map_or(last + 1 - from, |(through, _)| last - through))
        });
        Ok(behind.sum())
    }

    /// Returns the partial of a source's events from `from` on, all that the view holds.
    pub(in crate::rollup) fn partial(
        &self,
        definition: &Definition,
        shard: &ScopedView,
        source: &Source,
        from: u64,
    ) -> Result<Arc<Partial>> {
        let (key, last) = (Key::Partial((content(shard), definition.id, from)), source.last_seq().0);
        let whole = |(through, known)| (through == last).then_some(known);
        if let Some(known) = self.version(&key, last).and_then(whole) {
            return Ok(known);
        }
        let _turn = self.turn(&key).lock().unwrap_or_else(PoisonError::into_inner);
        let (through, known) = self.version(&key, last).unwrap_or((from - 1, Arc::default()));
        if through == last {
            return Ok(known);
        }
        let mut partial = Partial::clone(&known);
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
            // One that is not recent any more goes, if it is only a little newer than the one before.
            let older = (versions.len() + 1).saturating_sub(recent);
            if let [.., before, one] = &versions[..older]
                && one.value.0 - before.value.0 < VERSION_EVENTS
            {
                versions.remove(older - 1);
            }
            push_version(&mut versions, newest, VERSIONS_MAX - 1 + recent, VERSIONS_BYTES * self.merged_bytes_max);
            self.put(key, Value::Partial(versions));
        }
        Ok(partial)
    }

    /// Gives the partials of all that lies behind a shard's mark, one after the other.
    pub(in crate::rollup) fn partials_after(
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

    /// Returns the merged cells of these buckets, or more, at marks that the views have reached.
    ///
    /// `None` if there are too many cells to keep, or if a view is older than all that is kept: then the rollup is streamed.
    pub(in crate::rollup) fn merged(&self, slice: &Slice, shards: &[ScopedView]) -> Result<Option<Arc<Merged>>> {
        let merged_key = merged_key(slice, shards);
        let (key, too_large) = (Key::Merged(merged_key.clone()), Key::TooLarge(merged_key));
        let is_too_large = |buckets_ms: &Range<i64>| match self.get(&too_large) {
            Some(Value::TooLarge(large)) => buckets_ms.start <= large.start && large.end <= buckets_ms.end,
            _ => false,
        };
        if is_too_large(&slice.buckets_ms) {
            return Ok(None);
        }
        let turn = self.turn(&key);
        let _turn = match self.find_merged(&key, slice, shards)? {
            MergedLookup::Current(merged) => return Ok(Some(merged)),
            MergedLookup::TooNew => return Ok(None),
            // One adds to them what they lack. The others fold that for themselves, which is little.
            MergedLookup::Stale(merged) if !merged.is_far_behind(shards, self)? => match turn.try_lock() {
                Ok(turn) => turn,
                Err(_) => return Ok(Some(merged)),
            },
            MergedLookup::Stale(_) | MergedLookup::Missing(_) => turn.lock().unwrap_or_else(PoisonError::into_inner),
        };
        if is_too_large(&slice.buckets_ms) {
            return Ok(None);
        }
        // Somebody may have done it meanwhile.
        let (mut buckets_ms, mut known) = match self.find_merged(&key, slice, shards)? {
            MergedLookup::Current(merged) => return Ok(Some(merged)),
            MergedLookup::TooNew => return Ok(None),
            MergedLookup::Stale(merged) => (merged.buckets_ms().clone(), Some(merged)),
            MergedLookup::Missing(buckets_ms) if is_too_large(&buckets_ms) => (slice.buckets_ms.clone(), None),
            MergedLookup::Missing(buckets_ms) => (buckets_ms, None),
        };
        let mut versions = self.merged_versions(&key);
        let merged = loop {
            if let Some(merged) = self.make_merged(slice, &buckets_ms, known.as_deref(), shards)? {
                break Arc::new(merged);
            }
            self.put(too_large.clone(), Value::TooLarge(buckets_ms.clone()));
            if buckets_ms == slice.buckets_ms {
                return Ok(None);
            }
            // With what others asked for it has grown too large.
            versions.retain(|version| !version.value.holds(&buckets_ms));
            (buckets_ms, known) = (slice.buckets_ms.clone(), None);
        };
        if versions.last().is_none_or(|newest| !newest.value.is_ahead_of(&merged)) {
            let newest = Version { bytes: merged.memory_bytes(), value: merged.clone() };
            push_version(&mut versions, newest, VERSIONS_MAX, VERSIONS_BYTES * self.merged_bytes_max);
            self.put(key, Value::Merged(versions));
        }
        Ok(Some(merged))
    }

    /// Folds what is new for the merged cells of a slice. Those that had to make room for others are not brought back.
    pub(in crate::rollup) fn warm(&self, slice: &Slice, shards: &[ScopedView]) -> Result<()> {
        let slice = slice.kept(shards);
        let versions = self.merged_versions(&Key::Merged(merged_key(&slice, shards)));
        if !versions.iter().any(|version| version.value.holds(&slice.buckets_ms)) {
            return Ok(());
        }
        let Some(merged) = self.merged(&slice, shards)? else { return Ok(()) };
        for (watermark, shard) in merged.watermarks().iter().zip(shards) {
            self.partials_after(&slice.definition, shard, *watermark, |_| ())?;
        }
        Ok(())
    }

    /// Merges the cells of these buckets, or goes on from what is known; `None` if there are too many.
    fn make_merged(
        &self,
        slice: &Slice,
        buckets_ms: &Range<i64>,
        known: Option<&Merged>,
        shards: &[ScopedView],
    ) -> Result<Option<Merged>> {
        let merged = match known {
            Some(known) if !known.is_far_behind(shards, self)? => Some(known.clone()),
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

    /// Looks for merged cells that no view of these shards is behind.
    fn find_merged(&self, key: &Key, slice: &Slice, shards: &[ScopedView]) -> Result<MergedLookup> {
        let (wanted_ms, versions) = (&slice.buckets_ms, self.merged_versions(key));
        if versions.is_empty() {
            return Ok(MergedLookup::Missing(wanted_ms.clone()));
        }
        let newest_first = versions.iter().rev().map(|version| &version.value);
        let mut reached = newest_first.filter(|one| one.is_reached_by(shards)).peekable();
        let Some(newest) = reached.peek().copied() else { return Ok(MergedLookup::TooNew) };
        match reached.find(|one| one.holds(wanted_ms)) {
            // Whoever asked for the others will ask again.
            None => Ok(MergedLookup::Missing(newest.with_buckets(wanted_ms))),
            Some(merged) if merged.is_cut_off(shards)? => Ok(MergedLookup::Missing(merged.buckets_ms().clone())),
            Some(merged) if merged.is_complete(shards)? => Ok(MergedLookup::Current(merged.clone())),
            Some(merged) => Ok(MergedLookup::Stale(merged.clone())),
        }
    }
}
