//! The one way in which events leave a rollup: after a [deletion](crate::deletion), an update, whose replacements are
//! ordinary new events, or an [erasure](super::pending_erasure).
//!
//! Unmaterialized events are folded without the deleted ones, so only the stored cells need a *correction*. The
//! watermark records the last deletion that they reflect. While a later one is pending, the rollup takes no other step
//! and the shard removes no events from its files. Readers apply the same correction in memory ([`corrected`]), so it
//! is visible as soon as its command is.
//!
//! | State of a cell | Correction |
//! |---|---|
//! | counts, sums and quantiles | the removed events are subtracted |
//! | other aggregates | recomputed if they may stem from a removed event |
//! | the groups of a rollup with a group limit | the bucket is recomputed, because an overflowed group may move up |
//! | any state, if it resolves the alias of a removed event | the bucket is recomputed, because the alias may be gone |
//! | any state that a split has left in another shard | the removed events become [debits](super::debits) |
//!
//! A bucket that has lost events to retention cannot be recomputed, so it gets only the subtraction. So do all buckets
//! of a rollup that needs a [rebuild](super::rebuild), because it continues to serve the oldest ones.

use std::{
    collections::BTreeSet,
    ops::{Range, RangeInclusive},
    sync::Arc,
};

use arrow::{
    array::AsArray,
    datatypes::{Int64Type, TimestampMillisecondType},
};
use galoo_proto::{
    Hlc, Keyspace, RollupId, Seq,
    record::RollupMark,
    rollup::{Erasure, Rollup},
};

use super::{
    aliases::player_of,
    debits,
    materialize::{Materialization, StepLimits, StoredCells},
    pending_erasure,
    scope::ScopedView,
    watermark,
};
use crate::{
    Result,
    alias::{Attribution, moved::Form},
    deletion::{Deletions, Pending},
    engine::{Reader, WriteBatch, patched::PatchedReader},
    erasure::{ALWAYS, Erasures},
    rollup::{
        Definition,
        aggregate::{
            cell::{Cell, bucket_of, is_sum, overflow_key, sum_key},
            group_limit::{Cells, add},
            packed,
            partial::Partial,
        },
        definition::Part,
    },
    scan::{Column, EventFilter},
    view::{Source, View},
};

/// The maximum number of buckets that are recomputed in one pass over the events.
const PASS_BUCKETS_MAX: i64 = 64;
/// The maximum number of players whose events are searched in one pass.
pub(super) const PASS_PLAYERS_MAX: usize = 1_024;

/// Returns the time of the last deletion that a rollup's stored cells reflect.
fn applied(rollup: &Rollup, watermark: &RollupMark) -> Hlc {
    Hlc(rollup.defined_hlc.max(watermark.deleted_hlc))
}

/// Returns the time of the last deletion that the stored cells of all `rollups` reflect.
pub(crate) fn applied_by_all(reader: &dyn Reader, keyspace: Keyspace, rollups: &[Rollup]) -> Result<Hlc> {
    let mut by_all = Hlc(u64::MAX);
    for rollup in rollups {
        by_all = by_all.min(applied(rollup, &watermark::read(reader, keyspace, RollupId(rollup.id))?));
    }
    Ok(by_all)
}

/// Returns the number of deleted events that the stored cells of some of `rollups` may still count.
pub(crate) fn pending_events(view: &View, rollups: &[Rollup]) -> Result<u64> {
    let Some(deletions) = view.deletions()? else { return Ok(0) };
    Ok(deletions.count_after(applied_by_all(view.reader(), view.keyspace(), rollups)?))
}

impl Definition {
    /// Returns whether subtraction alone corrects the rollup, so that it needs no bucket to have all its events.
    pub fn subtracts(&self) -> bool {
        self.groups_max.is_none() && self.parts.iter().all(Part::subtracts)
    }
}

/// Returns the shard as it will be once the rollup has applied its pending deletions and erasures, or `None` if there
/// are none.
pub(super) fn corrected(stored: &ScopedView, definition: &Definition) -> Result<Option<ScopedView>> {
    let view = &stored.view;
    let has_deletions = view.deleted().0 > stored.watermark.deleted_hlc && view.deletions()?.is_some();
    if !has_deletions && !pending_erasure::is_pending(stored, definition)? {
        return Ok(None);
    }
    let next_step = |shard: &ScopedView| match prepare(shard, definition, &StepLimits::default())? {
        None => pending_erasure::prepare(shard, definition, &StepLimits::default()),
        step => Ok(step),
    };
    let patched = |batch: &WriteBatch| {
        let reader = Arc::new(PatchedReader::new(view.snapshot().clone(), batch.clone()));
        ScopedView::stored(&View { reader, ..view.clone() }, definition)
    };

    // A query opens a rollup several times, so its view remembers the changes.
    if let Some(batch) = view.rollups.corrections().get(&definition.id) {
        return patched(batch).map(Some);
    }
    let mut batch = WriteBatch::default();
    let mut shard = None;
    while let Some(step) = next_step(shard.as_ref().unwrap_or(stored))? {
        step.write_to(view.keyspace(), &mut batch);
        shard = Some(patched(&batch)?);
    }
    if shard.is_some() {
        view.rollups.corrections().insert(definition.id, batch);
    }
    Ok(shard)
}

/// Prepares the correction for a rollup's next pending deletions. Returns `None` if there are none.
pub(super) fn prepare(
    shard: &ScopedView,
    definition: &Definition,
    piece: &StepLimits,
) -> Result<Option<Materialization>> {
    let ScopedView { view, watermark, .. } = shard;
    let Some(deletions) = view.deletions()? else { return Ok(None) };
    let Some(rollup) = view.rollup(definition.id)? else { return Ok(None) };
    let Some(removed) = deletions.next_after(applied(&rollup, watermark), piece.cells as u64) else { return Ok(None) };

    // No recomputation can restore the players that the policy `keep` has retained. It omits all of them, so that its
    // result does not depend on which ones this replica still stores.
    let erased = if definition.erasure == Erasure::Keep { view.erasures()? } else { scoped_erasures(shard) };
    let remaining = hiding(shard, &erased, deletions.until(removed.hlc));
    let complete_from_ms = view.state().events_from_ms;
    let to = RollupMark { deleted_hlc: removed.hlc.0, ..watermark.clone() };
    Correction { shard, definition, removed, remaining, complete_from_ms }.prepare(to).map(Some)
}

fn scoped_erasures(shard: &ScopedView) -> Arc<Erasures> {
    shard.events.hidden.clone().unwrap_or_default()
}

/// Returns the rollup's events with other erasures and deletions.
fn hiding(shard: &ScopedView, erased: &Erasures, deletions: Deletions) -> View {
    let hidden = erased.clone().with_deletions(Some(Arc::new(deletions)));
    View { hidden: Some(Arc::new(hidden)), ..shard.events.clone() }
}

/// The removal of some events from a rollup in one shard.
pub(super) struct Correction<'c> {
    pub shard: &'c ScopedView,
    pub definition: &'c Definition,
    pub removed: Pending,
    /// The events that are left after the step.
    pub remaining: View,
    /// Buckets that start before this time cannot be recomputed. No event has expired if it is not positive.
    pub complete_from_ms: i64,
}

/// The changed cells of a tier by engine key, where `None` deletes one.
type Changes = Vec<(Vec<u8>, Option<Cell>)>;

impl Correction<'_> {
    /// Prepares the step, which advances the watermark to `to`.
    pub(super) fn prepare(&self, to: RollupMark) -> Result<Materialization> {
        let Self { shard, definition, .. } = *self;
        let ScopedView { view, counts, watermark, .. } = shard;
        let only_removed = hiding(shard, &scoped_erasures(shard), self.removed.all_others());
        let counted = counts.from_seq..=watermark.seq;
        let removed = self.fold_removed(&only_removed, counted.clone())?;
        let resolved_ms = self.resolved_times(&only_removed, counted)?;
        let mut inherited = Partial::default();
        if counts.from_seq > 1 && debits::are_stored(shard, definition)? {
            inherited = self.fold_removed(&only_removed, 1..=counts.from_seq - 1)?;
        }

        let mut cells = Vec::new();
        let mut packed_rows = Vec::new();
        for (tier, unit) in definition.tiers.iter().enumerate() {
            // A split leaves the sum cells of the departing players in the parent.
            let mut removed = removed.of_tier(definition, tier).into_owned().cells;
            let has_sums = !definition.groups_by_player() || view.state().split.is_none();
            removed.retain(|cell_key, _| shard.keeps(tier, cell_key) && (has_sums || !is_sum(cell_key)));

            let mut refolded: BTreeSet<i64> = resolved_ms.iter().map(|time_ms| unit.start(*time_ms)).collect();
            if definition.groups_max.is_some() {
                refolded.extend(removed.keys().filter_map(|cell_key| bucket_of(cell_key)));
            }
            refolded.retain(|start_ms| self.is_complete(*start_ms) && shard.keeps(tier, &sum_key(*start_ms)));

            let starts_ms = removed.keys().filter_map(|cell_key| bucket_of(cell_key)).chain(refolded.iter().copied());
            let is_taken = |cell_key: &[u8]| removed.contains_key(cell_key) || is_in(&refolded, cell_key);
            let (unpacked, rows) = packed::take(view, definition, tier, &span(starts_ms), &is_taken)?;
            packed_rows.extend(rows);
            cells.extend(self.changes(tier, &removed, &refolded, unpacked)?);

            let inherited = inherited.of_tier(definition, tier).into_owned().cells;
            cells.extend(debits::with_removed(shard, definition, tier, inherited)?);
        }
        Ok(Materialization::new(definition, view, watermark.clone(), to, cells).with_rows(packed_rows))
    }

    /// Returns the scans that find the removed events among `seqs`.
    fn scans(&self, seqs: RangeInclusive<u64>) -> Result<Vec<(&Source, EventFilter)>> {
        let mut scans = Vec::new();
        for source in self.shard.view.sources()? {
            let within = source.first_seq().0.max(*seqs.start())..=source.last_seq().0.min(*seqs.end());
            let Some(seqs) = self.removed.bounds_within(within) else { continue };
            for tokens in self.removed.token_ranges() {
                let filter = EventFilter { seqs: seqs.clone(), tokens, time_ms: ALWAYS, ..EventFilter::default() };
                scans.push((source, filter));
            }
        }
        Ok(scans)
    }

    /// Returns the cells of the removed events among `seqs`.
    fn fold_removed(&self, only_removed: &View, seqs: RangeInclusive<u64>) -> Result<Partial> {
        let mut folded = Partial::default();
        for (source, filter) in self.scans(seqs)? {
            folded.fold(self.definition, only_removed, source, filter, usize::MAX)?;
        }
        Ok(folded)
    }

    /// Returns the times of the removed events among `seqs` that the rollup may have counted under the player of an
    /// alias. The alias may have been removed or erased since, so a fold need not find the cell that has the event.
    fn resolved_times(&self, only_removed: &View, seqs: RangeInclusive<u64>) -> Result<BTreeSet<i64>> {
        let mut times_ms = BTreeSet::new();
        if self.definition.attribution() != Attribution::Resolved || only_removed.state().moves == 0 {
            return Ok(times_ms);
        }
        let columns = Arc::from([Column::EventTime, Column::Seq]);
        for (source, filter) in self.scans(seqs)? {
            let Some(originals) = only_removed.moved_in(Form::Original, source, &filter)? else { continue };
            let filter = Arc::new(EventFilter { event_types: self.definition.event_types.clone(), ..filter });
            for batch in only_removed.source_batches(source, &columns, &filter)? {
                let batch = batch?;
                let times = batch.column(0).as_primitive::<TimestampMillisecondType>().values();
                let seqs = batch.column(1).as_primitive::<Int64Type>().values();
                let moved = times.iter().zip(seqs).filter(|(_, seq)| originals.contains(Seq(seq.cast_unsigned())));
                times_ms.extend(moved.map(|(time_ms, _)| self.definition.tiers[0].start(*time_ms)));
            }
        }
        Ok(times_ms)
    }

    /// Returns the changes of a tier. The buckets that start at `refolded` are recomputed, and `cells` are those that have
    /// been taken out of packed rows.
    fn changes(&self, tier: usize, removed: &Cells, refolded: &BTreeSet<i64>, mut cells: Cells) -> Result<Changes> {
        let definition = self.definition;
        let stored = StoredCells::of(&self.shard.view, definition, tier);
        let is_limited = definition.groups_max.is_some();
        let subtracted = || removed.iter().filter(|(cell_key, _)| !is_in(refolded, cell_key));

        let mut keys: BTreeSet<Vec<u8>> = subtracted().map(|(cell_key, _)| cell_key.clone()).collect();
        keys.extend(subtracted().filter(|_| is_limited).map(|(cell_key, _)| overflow_key(cell_key)));
        for cell_key in &keys {
            stored.cell(cell_key)?.into_iter().for_each(|cell| add(&mut cells, cell_key.clone(), cell));
        }

        let mut stale = BTreeSet::new();
        for (cell_key, removed) in subtracted() {
            let has_overflowed = is_limited && !is_sum(cell_key) && !cells.contains_key(cell_key);
            let cell_key = if has_overflowed { overflow_key(cell_key) } else { cell_key.clone() };
            // A cell may be absent, because a move deletes the cells of its alias.
            let Some(cell) = cells.get_mut(&cell_key) else { continue };
            cell.subtract_partly(removed);
            let is_complete = bucket_of(&cell_key).is_some_and(|start_ms| self.is_complete(start_ms));
            if is_complete && cell.events > 0 && cell.may_stem_from(removed, definition.parts_at(&cell_key)) {
                stale.insert(cell_key);
            }
        }
        cells.retain(|cell_key, cell| cell.events > 0 && !is_in(refolded, cell_key));

        // The other parts of a stale cell may count players whom the policy `keep` has retained, so they stay.
        let mut recomputed = self.recompute(tier, &stale, refolded)?;
        for (cell_key, cell) in cells.iter_mut().filter(|(cell_key, _)| stale.contains(*cell_key)) {
            let complete = recomputed.remove(cell_key).unwrap_or_else(|| Cell::new(&definition.parts));
            let parts = definition.parts.iter().zip(cell.parts.iter_mut().zip(complete.parts));
            parts.filter(|(part, _)| !part.subtracts()).for_each(|(_, (part, complete))| *part = complete);
        }
        for start_ms in refolded {
            keys.extend(stored.keys_between(*start_ms, start_ms + 1)?);
        }
        keys.extend(recomputed.keys().cloned());
        cells.extend(recomputed);
        Ok(keys.into_iter().map(|cell_key| (stored.key(&cell_key), cells.remove(&cell_key))).collect())
    }

    fn is_complete(&self, start_ms: i64) -> bool {
        !self.shard.counts.misses_deletions && (self.complete_from_ms <= 0 || start_ms >= self.complete_from_ms)
    }

    /// Folds the remaining events into the cells with the keys `stale`, and all cells of the buckets at `refolded`.
    fn recompute(&self, tier: usize, stale: &BTreeSet<Vec<u8>>, refolded: &BTreeSet<i64>) -> Result<Cells> {
        let Self { shard, definition, .. } = *self;
        let unit = &definition.tiers[tier];
        let mut passes: Vec<(Option<Vec<String>>, Range<i64>)> = Vec::new();
        if definition.groups_by_player() {
            let cell_keys: Vec<_> = stale.iter().collect();
            let players: Vec<_> = cell_keys.chunk_by(|left, right| left[..8] == right[..8]).collect();
            for players in players.chunks(PASS_PLAYERS_MAX) {
                let cell_keys = players.concat();
                let ids = cell_keys.iter().filter_map(|cell_key| player_of(definition, cell_key).transpose());
                let ids: BTreeSet<String> = ids.collect::<Result<_>>()?;
                let starts_ms = span(cell_keys.iter().filter_map(|cell_key| bucket_of(cell_key)));
                passes.push((Some(ids.into_iter().collect()), starts_ms.start..unit.end(starts_ms.end - 1)));
            }
        } else {
            let starts_ms = stale.iter().filter_map(|cell_key| bucket_of(cell_key)).chain(refolded.iter().copied());
            for start_ms in starts_ms.collect::<BTreeSet<_>>() {
                match passes.last_mut() {
                    Some((_, pass_ms)) if (start_ms - pass_ms.start) / unit.bucket_ms < PASS_BUCKETS_MAX => {
                        pass_ms.end = unit.end(start_ms);
                    }
                    _ => passes.push((None, start_ms..unit.end(start_ms))),
                }
            }
        }

        // Merging after each source keeps only the wanted cells in memory.
        let is_wanted = |cell_key: &[u8]| stale.contains(cell_key) || is_in(refolded, cell_key);
        let mut cells = Partial::default();
        for (players, time_ms) in passes {
            let seqs = shard.counts.from_seq..=shard.watermark.seq;
            let filter = EventFilter { players, time_ms, seqs, ..EventFilter::default() };
            for source in self.remaining.sources()?.iter().filter(|source| source.may_match(&filter)) {
                let mut folded = Partial::default();
                folded.fold(definition, &self.remaining, source, filter.clone(), usize::MAX)?;
                cells.merge(&folded.of_tier(definition, tier), is_wanted);
                cells.bound(definition);
            }
        }
        Ok(cells.cells)
    }
}

/// Returns whether a cell is in one of the buckets that start at `starts_ms`.
fn is_in(starts_ms: &BTreeSet<i64>, cell_key: &[u8]) -> bool {
    bucket_of(cell_key).is_some_and(|start_ms| starts_ms.contains(&start_ms))
}

/// Returns the smallest range that contains `times_ms`.
fn span(times_ms: impl Iterator<Item = i64> + Clone) -> Range<i64> {
    times_ms.clone().min().zip(times_ms.max()).map_or(0..0, |(first_ms, last_ms)| first_ms..last_ms + 1)
}
