//! Rollup verification: compares a rollup's cells with the result of aggregating the raw events again.
//!
//! Each bucket has a sum cell with its event count and the order-independent sum of its events' hashes. It reveals lost
//! or double-counted events even if no aggregate would, and gives a second number to compare between clusters. Every
//! other cell is compared as well.

use std::{collections::BTreeSet, ops::Range};

use galoo_proto::{Hlc, Token, rollup::Erasure};

use super::{
    CellRows, Parts, Slice,
    cache::{Limits, RollupCache},
};
use crate::{
    Error, Result,
    key::take_u64,
    rollup::{
        Definition,
        aggregate::{
            accumulator::Accumulator,
            cell::{Cell, bucket_of, cell_bytes, is_sum},
            partial::Partial,
        },
        definition::versions::RollupVersions,
        maintain::scope::{ScopedView, complete_from},
    },
    scan::EventFilter,
    view::View,
};

/// The maximum number of differing buckets that are listed.
const DIFFERENT_MAX: usize = 100;
/// The memory limit for the cells being compared, applied separately to the rollup's cells and to those folded from
/// events. A larger slice is rejected.
pub const CELL_BYTES_MAX: usize = 256 << 20;

/// The result of a verification.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Verified {
    /// The range of bucket starts that were compared, in Unix milliseconds. It covers only buckets whose raw events are
    /// all still stored.
    pub buckets_ms: Range<i64>,
    /// The number of non-empty buckets in the rollup.
    pub buckets: u64,
    /// The number of events that the rollup counts in those buckets.
    pub events: u64,
    /// The sum of the events' hashes, modulo 2^64. It is 0 if the rollup is grouped by player and a shard has forgotten
    /// a player or been split.
    pub hash: u64,
    /// The starts of the first 100 buckets in which any cell differs from the raw events, in Unix milliseconds.
    pub different_ms: Vec<i64>,
    /// The total number of buckets that differ.
    pub different: u64,
}

/// The reason why buckets cannot be compared with their raw events.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SkipReason {
    /// Retention has dropped some of the buckets' events.
    #[error("their events have expired")]
    Expired,
    /// The buckets precede a split, and legitimately count forgotten players, because the policy is `keep`.
    #[error("they precede a shard split and may count forgotten players")]
    Erasure,
}

/// The buckets of a rollup table that [`verify`] does not compare.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Skipped {
    /// The number of non-empty buckets.
    pub buckets: u64,
    /// The start of the first one, in Unix milliseconds.
    pub first_ms: Option<i64>,
    /// The reason that applies to the latest ones, or `None` if no bucket is skipped.
    pub reason: Option<SkipReason>,
}

/// Returns the time before which any shard has dropped events.
fn dropped_ms(shards: &[ScopedView]) -> i64 {
    shards.iter().map(|shard| shard.view.state().events_from_ms).max().unwrap_or(0)
}

/// Returns the first bucket that can be compared with its raw events, and the reason why earlier ones cannot.
///
/// Buckets that a split has kept from being corrected are compared, because their difference is a fault.
fn comparable_from(shards: &[ScopedView], definition: &Definition) -> Result<(i64, SkipReason)> {
    let erasure_ms = match definition.erasure {
        Erasure::Keep => ScopedView::pending_erasure_ms(shards, definition)?,
        Erasure::Subtract | Erasure::Recompute => 0,
    };
    let expired_ms = dropped_ms(shards);
    let reason = if erasure_ms > expired_ms { SkipReason::Erasure } else { SkipReason::Expired };
    Ok((complete_from(definition, erasure_ms.max(expired_ms)), reason))
}

/// Counts the buckets of a tier in `buckets_ms` that [`verify`] skips, including those that earlier versions serve.
pub fn skipped(views: &[View], rollup: &RollupVersions, tier: usize, buckets_ms: &Range<i64>) -> Result<Skipped> {
    let (from_ms, reason) = comparable_from(&ScopedView::all(views, &rollup.newest)?, &rollup.newest)?;
    let skipped_ms = buckets_ms.start..buckets_ms.end.min(from_ms);
    let nothing = RollupCache::new(Limits { bytes_max: 0, merged_bytes_max: 0 });
    let mut found = Skipped::default();
    let mut made = (Vec::new(), Cell::new(&[]));
    for (definition, buckets_ms) in rollup.stretches(views, tier, usize::MAX, &skipped_ms)? {
        let parts = Parts::of(&definition, std::iter::empty());
        let slice = Slice { definition, tier, buckets_ms, parts };
        let mut cells = CellRows::open(views, &slice, Partial::default(), &nothing)?;
        while let Some((cell_key, _)) = cells.next(&mut made)? {
            // Every bucket has one sum cell, and those come in bucket order.
            if is_sum(cell_key) {
                found.buckets += 1;
                found.first_ms = found.first_ms.or(bucket_of(cell_key));
                found.reason = Some(reason);
            }
        }
    }
    Ok(found)
}

/// Returns, for each tier, the first bucket from which the rollup equals its `SELECT` over the stored events. Returns
/// `None` while the rollup counts forgotten players or deleted events, or does not follow aliases.
pub(in crate::features::rollup) fn equal_from(
    shards: &[ScopedView],
    definition: &Definition,
) -> Result<Option<Vec<i64>>> {
    if shards.iter().any(|shard| shard.view.erased() > shard.counts.erased() || shard.counts.misses_deletions) {
        return Ok(None);
    }
    // Earlier buckets may lack raw events, or may count forgotten players whose events are gone.
    let erasure_ms = ScopedView::pending_erasure_ms(shards, definition)?;
    let mut raw_from_ms = match erasure_ms.max(dropped_ms(shards)) {
        // Without a removal, the narrow tiers are exact also within a wide bucket that has lost events.
        from_ms if from_ms > 0 && shards.iter().all(|shard| shard.view.last_hidden() == Hlc(0)) => from_ms,
        from_ms => complete_from(definition, from_ms),
    };
    for shard in shards {
        raw_from_ms = raw_from_ms.max(shard.follows_moves_from(definition)?);
    }
    if raw_from_ms == i64::MAX {
        return Ok(None);
    }
    let retained_from =
        |tier: usize| shards.iter().filter_map(|shard| shard.retained_from[tier]).fold(raw_from_ms, i64::max);
    Ok(Some((0..definition.tiers.len()).map(retained_from).collect()))
}

/// The cells that may differ from their events until the rollup has caught up with its aliases.
#[derive(Default)]
struct InTransit {
    /// The buckets that may still count an alias beside its player.
    buckets_ms: Vec<Range<i64>>,
    /// The tokens of the aliases that are partly moved, in a rollup that groups by player.
    tokens: BTreeSet<u64>,
    /// Whether the number of events in a bucket is independent of their players.
    has_exact_totals: bool,
}

impl InTransit {
    fn of(shards: &[ScopedView], definition: &Definition) -> Result<Self> {
        let mut found = Self { has_exact_totals: !definition.may_filter_players(), ..Self::default() };
        for shard in shards {
            found.buckets_ms.extend(shard.unresolved_ms(definition)?);
            if definition.groups_by_player() {
                found.tokens.extend(shard.view.pending_aliases(usize::MAX)?.iter().map(|alias| Token::of(alias).0));
            }
        }
        Ok(found)
    }

    fn differs(&self, cell_key: &[u8], cell: &Cell, other: Option<&Cell>) -> bool {
        let is_in = |bucket: i64| self.buckets_ms.iter().any(|range| range.contains(&bucket));
        if other == Some(cell) || take_u64(&mut &*cell_key).is_some_and(|token| self.tokens.contains(&token)) {
            return false;
        }
        !bucket_of(cell_key).is_some_and(is_in)
            || (self.has_exact_totals && is_sum(cell_key) && other.is_none_or(|other| other.events != cell.events))
    }
}

/// Compares a slice with its raw events, in one read snapshot of its shards.
///
/// Reads all events in the slice's time range. [`skipped`] counts the buckets that are left out. A rollup with
/// erasure policy `keep` still counts players forgotten after its creation, so it differs once their events are gone.
///
/// # Errors
/// Fails if the cells use more than [`CELL_BYTES_MAX`].
pub fn verify(views: &[View], slice: &Slice) -> Result<Verified> {
    verify_within(views, slice, CELL_BYTES_MAX)
}

/// Like [`verify`], with another limit on the cells.
pub(crate) fn verify_within(views: &[View], slice: &Slice, bytes_max: usize) -> Result<Verified> {
    let shards = ScopedView::all(views, &slice.definition)?;
    let from_ms = slice.buckets_ms.start.max(comparable_from(&shards, &slice.definition)?.0);
    let slice = Slice { buckets_ms: from_ms..slice.buckets_ms.end.max(from_ms), ..slice.clone() }.retained(&shards);
    let buckets_ms = slice.buckets_ms.clone();
    let too_many = Error::TooManyCells { bytes_max };
    // The cells of a forgotten or moved player are deleted immediately, but the sum cells still count the player's
    // events.
    let moved = |view: &View| view.erased() > Hlc(0) || view.state().split.is_some() || view.state().moves > 0;
    let has_sums = !(slice.definition.groups_by_player() && shards.iter().any(|shard| moved(&shard.view)));
    let wanted = |cell_key: &[u8]| slice.holds(cell_key) && (has_sums || !is_sum(cell_key));
    let mut raw = Partial::default();
    let mut stored = Partial::default();
    for shard in &shards {
        let events = shard.own_events(&slice.definition)?;
        for source in events.sources()? {
            let time_ms = buckets_ms.start..slice.definition.tiers[slice.tier].end(buckets_ms.end);
            let mut partial = Partial::default();
            let filter = EventFilter { time_ms, ..EventFilter::default() };
            let fits = partial.fold(&slice.definition, &events, source, filter, bytes_max)?;
            raw.merge(&partial.of_tier(&slice.definition, slice.tier), wanted);
            raw.bound(&slice.definition);
            if !fits || raw.memory_bytes() > bytes_max {
                return Err(too_many);
            }
        }
    }
    // Use an empty cache, so that the comparison sees the cells in the store.
    let nothing = RollupCache::new(Limits { bytes_max: 0, merged_bytes_max: 0 });
    let mut cells = CellRows::open(views, &slice, Partial::default(), &nothing)?;
    let mut made = (Vec::new(), Cell::new(&[]));
    let mut stored_bytes = 0;
    while let Some((cell_key, cell)) = cells.next(&mut made)? {
        if wanted(cell_key) {
            stored_bytes += cell_bytes(cell_key, cell);
            stored.insert(cell_key.to_vec(), cell.clone());
        }
        if stored_bytes > bytes_max {
            return Err(too_many);
        }
    }
    stored.bound(&slice.definition);
    let in_transit = InTransit::of(&shards, &slice.definition)?;
    let mut different = BTreeSet::new();
    let differing_buckets = |cells: &Partial, others: &Partial| {
        let unlike = cells.cells().filter(|(cell_key, cell)| in_transit.differs(cell_key, cell, others.get(cell_key)));
        unlike.filter_map(|(cell_key, _)| bucket_of(cell_key)).collect::<Vec<_>>()
    };
    different.extend(differing_buckets(&stored, &raw));
    different.extend(differing_buckets(&raw, &stored));
    let mut verified = Verified { buckets_ms, different: different.len() as u64, ..Verified::default() };
    verified.different_ms = different.into_iter().take(DIFFERENT_MAX).collect();
    let mut buckets = BTreeSet::new();
    for (cell_key, cell) in stored.cells().filter(|(cell_key, _)| is_sum(cell_key) == has_sums) {
        buckets.extend(bucket_of(cell_key));
        verified.events += cell.events;
        if let ([Accumulator::Hash(hash)], true) = (cell.parts.as_slice(), has_sums) {
            verified.hash = verified.hash.wrapping_add(*hash);
        }
    }
    verified.buckets = buckets.len() as u64;
    Ok(verified)
}
