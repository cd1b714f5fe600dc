//! The activity index: daily, weekly and monthly active players and retention, at a cost that follows the number of
//! days.
//!
//! The index of a shard is derived from a rollup with one cell per player and UTC day, and exists only in memory. It
//! holds the [`counts`] of each day, and the active days of all [`players`], from which it updates the counts when
//! events arrive ([`index`]). A player belongs to one shard, so the counts of a game are the sums of its shards'.
//!
//! An index is built only while the shard has no [summary](crate::rollup::summary) that can be brought up to date.
//!
//! Indexes use up to three quarters of the rollup cache, and take precedence over its other entries. If a shard's
//! players do not fit, only its counts are cached, and each read after a write scans the shard's cells again.

pub mod counts;
mod index;
mod players;

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use galoo_proto::{Keyspace, RollupId};

use self::{counts::Counts, index::Index};
use super::cache::RollupCache;
use crate::{
    Error, Result,
    rollup::{
        Definition,
        maintain::scope::ScopedView,
        summary::{ALL_DAYS, Subject, Summary, ended_before},
    },
    scan::Step,
    view::View,
};

/// The length of a UTC day in milliseconds.
pub const DAY_MS: i64 = 86_400_000;

/// An index that was read within this period is not displaced by another. Otherwise a game that does not fit would
/// evict each of its indexes just before it is read again.
const PROTECTED: Duration = Duration::from_secs(300);
/// An index that was not read for this period is released, because its shard may be gone.
const IDLE_MAX: Duration = Duration::from_secs(6 * 3_600);

/// A callback that is told the current size of an index in bytes while it grows. It may cancel the read.
pub type Reserve<'a> = &'a dyn Fn(usize) -> Step;

/// Returns whether an id is one of `anonymous-0` to `anonymous-255`, which hold the AWS pipeline's events without a
/// player. The game metrics do not count them as players.
pub fn is_pseudo_player(player_id: &str) -> bool {
    player_id
        .strip_prefix("anonymous-")
        .is_some_and(|digits| digits.parse::<u8>().is_ok_and(|number| number.to_string() == digits))
}

/// Returns whether the game metrics count an id as a player: it is neither a [pseudo-player](is_pseudo_player) nor has
/// one of `entity_prefixes`.
pub fn is_player(id: &str, entity_prefixes: &[String]) -> bool {
    !is_pseudo_player(id) && !entity_prefixes.iter().any(|prefix| id.starts_with(prefix.as_str()))
}

/// Returns whether a rollup counts all events by player and UTC day, and retains all days.
pub fn can_index(definition: &Definition) -> bool {
    definition.groups.len() == 1
        && definition.groups_by_player()
        && definition.event_types.is_none()
        && definition.predicates.is_empty()
        && definition.groups_max.is_none()
        && definition.tiers.first().is_some_and(|tier| tier.bucket_ms == DAY_MS && tier.retention_ms.is_none())
}

/// Returns the counts of the players in a view of a shard, exactly as the rows of `rollup` in that view imply.
/// It counts only [players](is_player). A change of `entity_prefixes` rebuilds the index.
///
/// # Errors
/// [`Error::Cancelled`] if the view's cancellation check or `reserve` cancels. The read also fails if the shard has no
/// such rollup, or [`can_index`] rejects it.
pub fn read(
    view: &View,
    rollup: RollupId,
    entity_prefixes: &[String],
    cache: &RollupCache,
    reserve: Reserve<'_>,
) -> Result<Counts> {
    let stored = view.rollup(rollup)?;
    if let Some(stored) = &stored
        && !ended_before(view, stored)?.is_empty()
    {
        // An index reads only one version.
        let totals = Summary::open(view, rollup, entity_prefixes, Subject::Days)?.read(ALL_DAYS, reserve)?;
        return Ok(Counts::of_summary(&totals));
    }
    let definition = stored.as_ref().map(Definition::of_row).transpose()?;
    let definition = definition.filter(can_index).ok_or_else(|| Error::row("rollup", "not one of player days"))?;
    let shard = ScopedView::open(view, &definition)?;
    let key = (view.keyspace(), rollup);
    let indexes = cache.activity();
    let (slot, available_bytes) = indexes.slot(key);
    let mut cached = slot.lock().unwrap_or_else(PoisonError::into_inner);
    drop(cached.take_if(|index| index.entity_prefixes() != entity_prefixes));
    if let Some(index) = cached.as_ref() {
        if let Some(counts) = index.counts_at(&shard) {
            return Ok(counts);
        }
        if index.is_newer_than(view) {
            drop(cached);
            return Ok(Index::build(&shard, &definition, entity_prefixes, 0, reserve)?.into_counts());
        }
    }
    // The slot is empty during the update, so a failure leaves no partly updated index.
    let mut index = match cached.take() {
        Some(index) if index.can_advance_to(&shard)? => index.advance(&shard, reserve)?,
        stale => {
            drop(stale);
            let summary = Summary::open(view, rollup, entity_prefixes, Subject::Days)?;
            if let Some(totals) = summary.read_stored(ALL_DAYS, reserve)? {
                indexes.resize(key, 0);
                return Ok(Counts::of_summary(&totals));
            }
            Index::build(&shard, &definition, entity_prefixes, available_bytes, reserve)?
        }
    };
    if index.memory_bytes() > available_bytes {
        index.release_players();
    }
    let counts = index.counts().clone();
    let bytes = index.memory_bytes();
    *cached = Some(index);
    indexes.resize(key, bytes);
    cache.trim();
    Ok(counts)
}

impl View {
    /// Returns whether the node that holds the shard can run the scans of the game metrics.
    pub fn scans_metrics(&self) -> bool {
        self.remote_folds().is_none_or(|there| there.scans_metrics())
    }
}

type Key = (Keyspace, RollupId);
/// The lock is held while the index is updated, so concurrent readers share the work.
type Slot = Arc<Mutex<Option<Index>>>;

struct Entry {
    slot: Slot,
    bytes: usize,
    used: Instant,
}

/// The cached activity indexes of a node.
pub(super) struct Indexes {
    bytes_max: usize,
    entries: Mutex<HashMap<Key, Entry>>,
}

impl Indexes {
    /// Creates the indexes of a rollup cache with a total size of `cache_bytes_max`.
    pub(super) fn within(cache_bytes_max: usize) -> Self {
        Self { bytes_max: cache_bytes_max / 4 * 3, entries: Mutex::default() }
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<Key, Entry>> {
        self.entries.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Releases idle indexes and returns the size of the others in bytes.
    pub(super) fn bytes(&self) -> usize {
        let mut entries = self.lock();
        entries.retain(|_, entry| entry.used.elapsed() < IDLE_MAX);
        entries.values().map(|entry| entry.bytes).sum()
    }

    /// Returns the slot of an index, and the bytes that the index may use.
    fn slot(&self, key: Key) -> (Slot, usize) {
        let mut entries = self.lock();
        let used = Instant::now();
        let protected = entries.iter().filter(|(other, entry)| **other != key && entry.used.elapsed() < PROTECTED);
        let available_bytes = self.bytes_max.saturating_sub(protected.map(|(_, entry)| entry.bytes).sum());
        let entry = entries.entry(key).or_insert_with(|| Entry { slot: Slot::default(), bytes: 0, used });
        entry.used = used;
        (entry.slot.clone(), available_bytes)
    }

    /// Records the size of an index, and evicts the least recently read ones down to the limit.
    fn resize(&self, key: Key, bytes: usize) {
        let mut entries = self.lock();
        if let Some(entry) = entries.get_mut(&key) {
            entry.bytes = bytes;
        }
        while entries.values().map(|entry| entry.bytes).sum::<usize>() > self.bytes_max
            && let Some(oldest) = entries.iter().min_by_key(|(_, entry)| entry.used).map(|(key, _)| *key)
        {
            entries.remove(&oldest);
        }
    }
}
