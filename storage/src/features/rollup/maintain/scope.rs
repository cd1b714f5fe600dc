//! Rollup scopes, which determine the events of a shard that a rollup counts.

use std::{ops::Range, sync::Arc};

use galoo_proto::{
    Hlc, TokenRange,
    record::{RollupMark, erasure::Time},
    rollup::{Erasure, Rollup, Split},
};

use super::{corrections, rebuild, watermark};
use crate::{
    Result,
    alias::Attribution,
    erasure::ALWAYS,
    rollup::{Definition, aggregate::cell::bucket_of},
    view::View,
};

/// The bounds on the events that a rollup counts in a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(in crate::features::rollup) struct RollupScope {
    /// Earlier events are excluded. They had already been dropped when the shard applied the definition.
    from_ms: i64,
    /// Events at or after this time are excluded, because another rollup has replaced this one.
    to_ms: i64,
    /// When the shard applied the definition. All events that were hidden by then are excluded.
    defined: Hlc,
    /// Players forgotten up to this timestamp are excluded, to the extent of the rollup's erasure policy.
    erased: Hlc,
    /// For the first player forgotten after `erased`, events before this time are also excluded.
    erased_to_ms: i64,
    /// The tokens of the players that are counted, including players that have since moved to another shard.
    tokens: TokenRange,
    /// Events with a lower sequence number are excluded, because another shard counts them.
    pub(in crate::features::rollup) from_seq: u64,
    /// Since the last split, buckets that start before this time may have events in another shard.
    whole_from_ms: i64,
    split: Hlc,
    /// The number of the shard's last move, unless the rollup counts events as they were sent.
    pub(in crate::features::rollup) moves: u64,
    /// The progress of the recomputation for moves, which changes the stored cells.
    round: (u64, i64),
    /// The time of the shard's last deletion.
    deleted: Hlc,
    /// Whether the rollup may count deleted events that only a rebuild can remove.
    pub(in crate::features::rollup) misses_deletions: bool,
}

impl RollupScope {
    fn of(view: &View, definition: &Definition, stored: Option<&Rollup>, watermark: &RollupMark) -> Self {
        let split = stored.and_then(|rollup| rollup.split);
        let tokens = split.map_or(view.range(), |split| TokenRange { start: split.start, end: split.end });
        let Split { from_seq, whole_from_ms, hlc, .. } = split.unwrap_or_default();
        let split = Hlc(hlc);
        let to_ms = stored.and_then(|rollup| rollup.ends_ms).unwrap_or(i64::MAX);
        let last_move = view.state().moves;
        let moves = if last_move > 0 && definition.attribution() != Attribution::AsSent { last_move } else { 0 };
        let round = (watermark.moves.max(watermark.round_moves), watermark.round_to_ms);
        let (from_ms, defined, erased, erased_to_ms) = match stored {
            Some(rollup) => {
                let defined = Hlc(rollup.defined_hlc);
                let now = if definition.groups_by_player() { view.erased() } else { Hlc(watermark.erased_hlc) };
                (rollup.events_from_ms, defined, defined.max(now), watermark.erased_to_ms.unwrap_or(i64::MIN))
            }
            // The shard may not have applied the definition yet. It will then count from its current state on.
            None => (view.state().events_from_ms, view.last_hidden(), view.last_hidden(), i64::MIN),
        };
        Self {
            from_ms,
            to_ms,
            defined,
            erased,
            erased_to_ms,
            tokens,
            from_seq,
            whole_from_ms,
            split,
            moves,
            round,
            deleted: view.deleted(),
            misses_deletions: stored.is_some_and(|rollup| rebuild::precedes_deletion(view.state(), rollup)),
        }
    }

    /// Returns this scope with the erasures that `watermark` has applied.
    pub(in crate::features::rollup) fn with_erased(self, watermark: &RollupMark) -> Self {
        let erased = self.erased.max(Hlc(watermark.erased_hlc));
        Self { erased, erased_to_ms: watermark.erased_to_ms.unwrap_or(i64::MIN), ..self }
    }

    /// Returns the time from which a removal at `at` finds all events of a bucket's cells in this shard, or 0 for all.
    /// A parent keeps the departed players' events for the removals from before its split.
    pub(super) fn whole_from_ms_at(&self, at: Hlc) -> i64 {
        if at > self.split { self.whole_from_ms } else { 0 }
    }

    /// Returns the timestamp of the last erasure that the rollup reflects.
    pub(in crate::features::rollup) fn erased(&self) -> Hlc {
        self.erased
    }

    /// Returns the range of event times that the erasure at `time` hides from the rollup, or `None` if it hides
    /// nothing.
    ///
    /// `next` is the timestamp of the first erasure that has not been fully applied.
    fn hidden_ms(&self, definition: &Definition, next: Option<u64>, time: &Time) -> Option<Range<i64>> {
        if definition.groups_by_player() && time.hlc <= self.erased.0 || time.hlc <= self.defined.0 {
            return Some(ALWAYS);
        }
        if definition.erasure == Erasure::Keep {
            return None;
        }
        let from_ms = erased_from_ms(time);
        if time.hlc <= self.erased.0 {
            return Some(from_ms..ALWAYS.end);
        }
        (Some(time.hlc) == next && from_ms < self.erased_to_ms).then_some(from_ms..self.erased_to_ms)
    }
}

/// Returns the time from which an erasure removes its player's events from a rollup. Earlier ones had expired.
pub(super) fn erased_from_ms(time: &Time) -> i64 {
    if time.events_from_ms > 0 { time.events_from_ms } else { i64::MIN }
}

/// Returns the time from which all aggregates of a rollup are free of forgotten players, given that events before
/// `dropped_ms` have been dropped.
///
/// Dropped events cannot be subtracted, and a bucket of any tier cannot be recomputed if any of its events were
/// dropped.
pub(in crate::features::rollup) fn complete_from(definition: &Definition, dropped_ms: i64) -> i64 {
    if dropped_ms <= 0 {
        // No events have been dropped yet.
        return i64::MIN;
    }
    match definition.erasure {
        Erasure::Recompute => definition.widest().first_from(dropped_ms),
        _ => dropped_ms,
    }
}

/// A view of a shard restricted to the events that a rollup counts. It includes events that were dropped or hidden
/// after the rollup was defined, for as long as they are still stored.
pub(in crate::features::rollup) struct ScopedView {
    /// The unrestricted view of the shard.
    pub view: View,
    /// The events that the rollup counts.
    pub events: View,
    /// The scope that selects `events`.
    pub counts: RollupScope,
    /// The rollup's materialization progress.
    pub watermark: RollupMark,
    /// The first retained bucket of each tier.
    pub retained_from: Vec<Option<i64>>,
}

impl ScopedView {
    /// Opens the shard for a reader, to whom the cells appear with all pending [`corrections`].
    pub(in crate::features::rollup) fn open(view: &View, definition: &Definition) -> Result<Self> {
        let stored = Self::stored(view, definition)?;
        Ok(corrections::corrected(&stored, definition)?.unwrap_or(stored))
    }

    /// Opens the shard with the cells as they are stored.
    pub(in crate::features::rollup) fn stored(view: &View, definition: &Definition) -> Result<Self> {
        let watermark = watermark::of(view, definition.id)?;
        let stored = view.rollup(definition.id)?;
        let counts = RollupScope::of(view, definition, stored.as_ref(), &watermark);
        let events = Self::events(view, definition, &counts)?;
        let tiers = stored.as_ref().map_or(&[][..], |stored| stored.tiers.as_slice());
        let retained_from = (0..definition.tiers.len()).map(|tier| tiers.get(tier)?.from_ms).collect();
        Ok(Self { view: view.clone(), events, counts, watermark, retained_from })
    }

    /// Opens a scoped view of each shard.
    pub(in crate::features::rollup) fn all(views: &[View], definition: &Definition) -> Result<Vec<Self>> {
        views.iter().map(|view| Self::open(view, definition)).collect()
    }

    /// Returns whether another rollup counts the same events of the same shard, after the same watermark.
    pub(in crate::features::rollup) fn is_like(&self, other: &Self) -> bool {
        self.watermark.seq == other.watermark.seq && self.events.reads_as(&other.events)
    }

    /// Returns whether `tier` retains the bucket of the cell key `cell_key`.
    pub(in crate::features::rollup) fn keeps(&self, tier: usize, cell_key: &[u8]) -> bool {
        self.retained_from[tier].is_none_or(|from_ms| bucket_of(cell_key).is_some_and(|bucket| bucket >= from_ms))
    }

    /// Returns a view of the events in scope `counts`.
    pub(in crate::features::rollup) fn events(
        view: &View,
        definition: &Definition,
        counts: &RollupScope,
    ) -> Result<View> {
        let all = view.erasures()?;
        let next = all.first_after(counts.erased).map(|(_, time)| time.hlc);
        let hidden =
            if all.is_empty() { all } else { Arc::new(all.narrowed(|time| counts.hidden_ms(definition, next, time))) };
        Ok(view.reading(counts.from_ms..counts.to_ms, counts.tokens, hidden).attributed(definition.attribution()))
    }

    /// Returns the counted events of the players that this shard currently owns, regardless of which shard's cells
    /// count them.
    pub(in crate::features::rollup) fn own_events(&self, definition: &Definition) -> Result<View> {
        let own = RollupScope { tokens: self.view.range(), ..self.counts };
        Self::events(&self.view, definition, &own)
    }

    /// Returns whether the stored cells have all events from before the shard's last split.
    pub(in crate::features::rollup) fn has_materialized_split(&self) -> bool {
        self.view.state().split.is_none_or(|split| split.seq <= self.watermark.seq)
    }

    /// Returns the time before which buckets may still count players forgotten after a split, because a shard other
    /// than the player's current one holds those cells. Returns 0 if there are no such buckets.
    pub(in crate::features::rollup) fn pending_erasure_ms(shards: &[Self], definition: &Definition) -> Result<i64> {
        for Self { view, .. } in shards {
            let is_split = view.state().split.is_some_and(|split| view.erased().0 > split.hlc);
            let is_missed = rebuild::misses_erasures(std::slice::from_ref(view), definition.id)?;
            let may_keep = definition.erasure == Erasure::Keep && (is_split || !view.erasures()?.is_empty());
            if is_missed || may_keep {
                return Ok(shards.iter().map(|shard| shard.counts.whole_from_ms).max().unwrap_or(0));
            }
        }
        Ok(0)
    }
}
