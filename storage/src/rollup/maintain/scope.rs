//! Which of a shard's events a rollup counts.

use std::{ops::Range, sync::Arc};

use galoo_proto::{
    Hlc, TokenRange,
    record::{RollupMark, erasure::Time},
    rollup::{Erasure, Rollup, Split},
};

use super::watermark;
use crate::{
    Result,
    erasure::ALWAYS,
    rollup::{Definition, aggregate::cell::bucket_of, bucket_start},
    view::View,
};

/// What a rollup does not count of a shard's events.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(in crate::rollup) struct RollupScope {
    /// Events of an earlier time: they were dropped when the shard was told of the rollup.
    from_ms: i64,
    /// Events of this time or later: another rollup took its place.
    to_ms: i64,
    /// When that was: all events that were hidden by then.
    defined: Hlc,
    /// Those of players that were forgotten up to this stamp, as far as the rollup's policy goes.
    erased: Hlc,
    /// Of who was forgotten next, those before this time too.
    erased_to_ms: i64,
    /// Events of players with these tokens, also of those who went to another shard.
    tokens: TokenRange,
    /// Those with an earlier seq: another shard counts them.
    pub(in crate::rollup) from_seq: u64,
    /// Of buckets that begin earlier, another shard has some since then.
    whole_from_ms: i64,
    split: Hlc,
}

impl RollupScope {
    fn of(view: &View, definition: &Definition, told: Option<&Rollup>, watermark: &RollupMark) -> Self {
        let split = told.and_then(|rollup| rollup.split);
        let tokens = split.map_or(view.range(), |split| TokenRange { start: split.start, end: split.end });
        let Split { from_seq, whole_from_ms, hlc, .. } = split.unwrap_or_default();
        let split = Hlc(hlc);
        let to_ms = told.and_then(|rollup| rollup.ends_ms).unwrap_or(i64::MAX);
        match told {
            Some(rollup) => {
                let (from_ms, defined) = (rollup.events_from_ms, Hlc(rollup.defined_hlc));
                let now = if definition.groups_by_player() { view.erased() } else { Hlc(watermark.erased_hlc) };
                let erased_to_ms = watermark.erased_to_ms.unwrap_or(i64::MIN);
                Self {
                    from_ms,
                    to_ms,
                    defined,
                    erased: defined.max(now),
                    erased_to_ms,
                    tokens,
                    from_seq,
                    whole_from_ms,
                    split,
                }
            }
            // The shard may not have been told yet: then it will count from here on.
            None => {
                let (from_ms, now) = (view.state().events_from_ms, view.erased());
                let erased_to_ms = i64::MIN;
                Self { from_ms, to_ms, defined: now, erased: now, erased_to_ms, tokens, from_seq, whole_from_ms, split }
            }
        }
    }

    /// The same, but that whoever was forgotten behind `erased` was taken out of the buckets before a time.
    pub(in crate::rollup) fn with_erased_to(self, erased_to_ms: i64) -> Self {
        Self { erased_to_ms, ..self }
    }

    /// From which time on a forgotten player's events are taken out of the rollup: as far as nothing had been dropped, and for buckets that
    /// are made anew, none of their events was in another shard.
    pub(in crate::rollup) fn erased_from(&self, definition: &Definition, time: &Time) -> i64 {
        let is_apart = definition.erasure == Erasure::Recompute && time.hlc > self.split.0;
        complete_from(
            definition,
            if is_apart { time.events_from_ms.max(self.whole_from_ms) } else { time.events_from_ms },
        )
    }

    /// The stamp of the last command whose player is not counted.
    pub(in crate::rollup) fn erased(&self) -> Hlc {
        self.erased
    }

    /// Of which times the events are that the rollup does not count because of a command; `None` if it counts all.
    ///
    /// `next` is the stamp of the first command behind those that were settled.
    fn hidden_ms(&self, definition: &Definition, next: Option<u64>, time: &Time) -> Option<Range<i64>> {
        if definition.groups_by_player() && time.hlc <= self.erased.0 || time.hlc <= self.defined.0 {
            return Some(ALWAYS);
        }
        if definition.erasure == Erasure::Keep {
            return None;
        }
        let from_ms = self.erased_from(definition, time);
        if time.hlc <= self.erased.0 {
            return Some(from_ms..ALWAYS.end);
        }
        (Some(time.hlc) == next && from_ms < self.erased_to_ms).then_some(from_ms..self.erased_to_ms)
    }
}

/// From which time on a player's events are taken out of a rollup who is forgotten when events before `dropped_ms` were dropped.
///
/// What was dropped cannot be taken out, nor can buckets be made anew, of any tier, of which anything was.
pub(in crate::rollup) fn complete_from(definition: &Definition, dropped_ms: i64) -> i64 {
    if dropped_ms <= 0 {
        // Nothing was dropped yet.
        return i64::MIN;
    }
    let widest_ms = definition.widest_ms();
    match (definition.erasure, bucket_start(dropped_ms, widest_ms)) {
        (Erasure::Recompute, start) if start < dropped_ms => start.saturating_add(widest_ms),
        _ => dropped_ms,
    }
}

/// A shard as a rollup reads it: the events that it counts, also those that were dropped or hidden since it was made, as long
/// as they are there.
pub(in crate::rollup) struct ScopedView {
    /// All that the shard holds.
    pub view: View,
    /// The events that count.
    pub events: View,
    /// Which those are.
    pub counts: RollupScope,
    /// How far the cells are.
    pub watermark: RollupMark,
    /// For each tier, the first bucket that is kept.
    pub kept_from: Vec<Option<i64>>,
}

impl ScopedView {
    pub(in crate::rollup) fn open(view: &View, definition: &Definition) -> Result<Self> {
        let (watermark, told) = (watermark::of(view, definition.id)?, view.rollup(definition.id)?);
        let counts = RollupScope::of(view, definition, told.as_ref(), &watermark);
        let events = Self::events(view, definition, &counts)?;
        let tiers = told.as_ref().map_or(&[][..], |told| told.tiers.as_slice());
        let kept_from = (0..definition.tiers.len()).map(|tier| tiers.get(tier)?.from_ms).collect();
        Ok(Self { view: view.clone(), events, counts, watermark, kept_from })
    }

    /// Reads a rollup's shards.
    pub(in crate::rollup) fn all(views: &[View], definition: &Definition) -> Result<Vec<Self>> {
        views.iter().map(|view| Self::open(view, definition)).collect()
    }

    /// Whether another rollup counts the same events of the same shard behind the same mark.
    pub(in crate::rollup) fn is_like(&self, other: &Self) -> bool {
        self.watermark.seq == other.watermark.seq && self.events.reads_as(&other.events)
    }

    /// Whether a tier keeps the bucket of a place.
    pub(in crate::rollup) fn keeps(&self, tier: usize, place: &[u8]) -> bool {
        self.kept_from[tier].is_none_or(|from_ms| bucket_of(place).is_some_and(|bucket| bucket >= from_ms))
    }

    /// The events that count.
    pub(in crate::rollup) fn events(view: &View, definition: &Definition, counts: &RollupScope) -> Result<View> {
        let all = view.erasures()?;
        let next = all.first_after(counts.erased).map(|(_, time)| time.hlc);
        let hidden =
            if all.is_empty() { all } else { Arc::new(all.narrowed(|time| counts.hidden_ms(definition, next, time))) };
        Ok(view.reading(counts.from_ms..counts.to_ms, counts.tokens, hidden))
    }

    /// The events that count in any of the rollup's shards, each in the one that has its player.
    pub(in crate::rollup) fn own_events(&self, definition: &Definition) -> Result<View> {
        Self::events(&self.view, definition, &RollupScope { tokens: self.view.range(), ..self.counts })
    }

    /// Before which time buckets of these shards may have events of players who were forgotten since a split: another one than the shard
    /// that has a player by then may count them.
    pub(in crate::rollup) fn pending_erasure_ms(shards: &[Self]) -> Result<i64> {
        for Self { view, .. } in shards {
            let is_split = view.state().split.is_some_and(|split| view.erased().0 > split.hlc);
            if is_split || !view.erasures()?.is_empty() {
                return Ok(shards.iter().map(|shard| shard.counts.whole_from_ms).max().unwrap_or(0));
            }
        }
        Ok(0)
    }
}
