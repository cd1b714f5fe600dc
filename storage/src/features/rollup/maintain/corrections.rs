//! How a rollup follows [deletions](crate::deletion), and with them updates, whose replacements are ordinary new
//! events.
//!
//! Unmaterialized events are folded without the deleted ones, so only the stored cells need a *correction*. The
//! watermark records the last deletion that they reflect. While a later one is pending, the rollup takes no other step
//! and the shard removes no events from its files. Readers apply the same correction in memory ([`corrected`]), so it
//! is visible as soon as its command is.
//!
//! | State of a cell | Correction |
//! |---|---|
//! | counts, sums and quantiles | the deleted events are subtracted |
//! | other aggregates | recomputed from the bucket's events, or from the player's if the rollup groups by player |
//! | the groups of a rollup with a group limit | recomputed, because a vacant place goes to an overflowed group |
//! | any state, if the rollup resolves aliases and recomputes | recomputed, because an erased alias has no player |
//!
//! A bucket that has lost events to retention cannot be recomputed, so it gets only the subtraction. So do all buckets
//! of a rollup that needs a [rebuild](super::rebuild), because it continues to serve the oldest ones.

use std::{
    collections::{BTreeSet, HashSet},
    ops::Range,
    sync::Arc,
};

use galoo_proto::{
    Hlc, Keyspace, RollupId,
    record::RollupMark,
    rollup::{Erasure, Rollup},
};

use super::{
    aliases::player_of,
    materialize::{Materialization, StepLimits, StoredCells},
    pending_erasure::fold,
    scope::ScopedView,
    watermark,
};
use crate::{
    Result,
    alias::Attribution,
    deletion::{Deletions, Pending},
    engine::{Reader, WriteBatch, patched::PatchedReader},
    erasure::{ALWAYS, Erasures},
    rollup::{
        Definition,
        aggregate::{
            cell::{BUCKET_BYTES, Cell, bucket_of, is_sum, overflow_key},
            group_limit::{Cells, add},
            packed,
            partial::Partial,
        },
        definition::Part,
    },
    scan::EventFilter,
    view::View,
};

/// The maximum number of buckets that are recomputed in one pass over the events.
const PASS_BUCKETS_MAX: i64 = 64;
/// The maximum number of players whose cells are recomputed in one pass over the events.
const PASS_PLAYERS_MAX: usize = 1_024;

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

/// Returns the shard as it will be once the rollup has applied its pending deletions, or `None` if there are none.
pub(super) fn corrected(stored: &ScopedView, definition: &Definition) -> Result<Option<ScopedView>> {
    let view = &stored.view;
    if view.deleted().0 <= stored.watermark.deleted_hlc || view.deletions()?.is_none() {
        return Ok(None);
    }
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
    while let Some(step) = prepare(shard.as_ref().unwrap_or(stored), definition, &StepLimits::default())? {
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
    let Some(pending) = deletions.next_after(applied(&rollup, watermark), piece.cells as u64) else { return Ok(None) };

    // No recomputation can restore the players that the policy `keep` has retained. It omits all of them, so that its
    // result does not depend on which ones this replica still stores.
    let erased = if definition.erasure == Erasure::Keep { view.erasures()? } else { scoped_erasures(shard) };
    let remaining = hiding(shard, &erased, deletions.until(pending.hlc));
    let complete_from_ms = if shard.counts.misses_deletions { i64::MAX } else { view.state().events_from_ms };
    let correction = Correction { shard, definition, remaining, complete_from_ms };

    let deleted = correction.fold_deleted(&pending)?;
    let mut cells = Vec::new();
    let mut packed_rows = Vec::new();
    for tier in 0..definition.tiers.len() {
        let mut deleted = deleted.of_tier(definition, tier).into_owned().cells;

        // A split leaves the sum cells of the departing players in the parent.
        let has_sums = !definition.groups_by_player() || view.state().split.is_none();
        deleted.retain(|cell_key, _| shard.keeps(tier, cell_key) && (has_sums || !is_sum(cell_key)));
        let (unpacked, rows) = packed::take(view, definition, tier, &deleted)?;
        packed_rows.extend(rows);
        cells.extend(correction.changes(tier, &deleted, unpacked)?);
    }
    let to = RollupMark { deleted_hlc: pending.hlc.0, ..watermark.clone() };
    Ok(Some(Materialization::new(definition, view, watermark.clone(), to, cells).with_rows(packed_rows)))
}

fn scoped_erasures(shard: &ScopedView) -> Arc<Erasures> {
    shard.events.hidden.clone().unwrap_or_default()
}

/// Returns the rollup's events with other erasures and deletions.
fn hiding(shard: &ScopedView, erased: &Erasures, deletions: Deletions) -> View {
    let hidden = erased.clone().with_deletions(Some(Arc::new(deletions)));
    View { hidden: Some(Arc::new(hidden)), ..shard.events.clone() }
}

/// One step of a rollup in one shard.
struct Correction<'c> {
    shard: &'c ScopedView,
    definition: &'c Definition,
    /// The events that are left after the step.
    remaining: View,
    /// Buckets that start before this time cannot be recomputed. No event has expired if it is not positive.
    complete_from_ms: i64,
}

impl Correction<'_> {
    /// Returns the cells of those deleted events that the stored cells count.
    fn fold_deleted(&self, pending: &Pending) -> Result<Partial> {
        let Self { shard, definition, .. } = *self;
        let only_deleted = hiding(shard, &scoped_erasures(shard), pending.all_others());
        let mut folded = Partial::default();
        for source in shard.view.sources()? {
            let seqs = source.first_seq().0.max(shard.counts.from_seq)..=source.last_seq().0.min(shard.watermark.seq);
            let Some(seqs) = pending.bounds_within(seqs) else { continue };
            for tokens in pending.token_ranges() {
                let filter = EventFilter { seqs: seqs.clone(), tokens, time_ms: ALWAYS, ..EventFilter::default() };
                folded.fold(definition, &only_deleted, source, filter, usize::MAX)?;
            }
        }
        Ok(folded)
    }

    /// Returns the changed rows of a tier. `cells` are those that have been taken out of packed rows.
    fn changes(&self, tier: usize, deleted: &Cells, mut cells: Cells) -> Result<Vec<(Vec<u8>, Option<Cell>)>> {
        let definition = self.definition;
        let stored = StoredCells::of(&self.shard.view, definition, tier);
        let is_limited = definition.groups_max.is_some();

        let mut keys: BTreeSet<Vec<u8>> = deleted.keys().cloned().collect();
        if is_limited {
            let buckets: BTreeSet<&[u8]> = deleted.keys().map(|cell_key| &cell_key[..BUCKET_BYTES]).collect();
            for bucket in buckets {
                keys.extend(stored.cell_keys(bucket)?);
            }
        }
        for cell_key in &keys {
            stored.cell(cell_key)?.into_iter().for_each(|cell| add(&mut cells, cell_key.clone(), cell));
        }

        // A cell may be absent, because a move deletes the cells of its alias.
        for (cell_key, deleted) in deleted {
            let has_overflowed = is_limited && !is_sum(cell_key) && !cells.contains_key(cell_key);
            let cell_key = if has_overflowed { overflow_key(cell_key) } else { cell_key.clone() };
            cells.entry(cell_key).and_modify(|cell| cell.subtract_partly(deleted));
        }
        cells.retain(|_, cell| cell.events > 0);

        let is_whole = self.recomputes_whole_cells();
        let needs_events = |cell_key: &Vec<u8>| {
            is_whole || (!definition.subtracts() && !is_sum(cell_key) && (is_limited || cells.contains_key(cell_key)))
        };
        let stale: Vec<&Vec<u8>> = keys.iter().filter(|key| needs_events(key) && self.is_complete(key)).collect();
        let mut recomputed = self.recompute(tier, &stale)?;
        for cell_key in stale {
            if is_limited {
                cells.remove(cell_key);
            } else if is_whole {
                cells.remove(cell_key);
                cells.extend(recomputed.remove_entry(cell_key));
            } else if let Some(cell) = cells.get_mut(cell_key) {
                let complete = recomputed.remove(cell_key).unwrap_or_else(|| Cell::new(&definition.parts));
                let parts = definition.parts.iter().zip(cell.parts.iter_mut().zip(complete.parts));
                parts.filter(|(part, _)| !part.subtracts()).for_each(|(_, (part, complete))| *part = complete);
            }
        }
        if is_limited {
            keys.extend(recomputed.keys().cloned());
            cells.extend(recomputed);
        }
        Ok(keys.into_iter().map(|cell_key| (stored.key(&cell_key), cells.remove(&cell_key))).collect())
    }

    /// Returns whether a deleted event may now resolve to another player than the one under which it was added.
    fn recomputes_whole_cells(&self) -> bool {
        self.definition.erasure == Erasure::Recompute
            && self.definition.attribution() == Attribution::Resolved
            && self.shard.view.state().moves > 0
    }

    fn is_complete(&self, cell_key: &[u8]) -> bool {
        self.complete_from_ms <= 0 || bucket_of(cell_key).is_some_and(|start_ms| start_ms >= self.complete_from_ms)
    }

    /// Folds the remaining events of the buckets of `cell_keys`, which are sorted. If the rollup groups by player, a
    /// bucket belongs to one token. Returns sum cells only for [`Self::recomputes_whole_cells`].
    fn recompute(&self, tier: usize, cell_keys: &[&Vec<u8>]) -> Result<Cells> {
        let Self { shard, definition, .. } = *self;
        let unit = &definition.tiers[tier];
        let start_of = |cell_key: &[u8]| bucket_of(cell_key).unwrap_or_default();
        let mut passes: Vec<(Option<Vec<String>>, Range<i64>)> = Vec::new();
        if definition.groups_by_player() {
            let players: Vec<_> = cell_keys.chunk_by(|left, right| left[..8] == right[..8]).collect();
            for players in players.chunks(PASS_PLAYERS_MAX) {
                let cell_keys = players.concat();
                let ids = cell_keys.iter().filter_map(|cell_key| player_of(definition, cell_key).transpose());
                let ids: BTreeSet<String> = ids.collect::<Result<_>>()?;
                let starts_ms = || cell_keys.iter().map(|cell_key| start_of(cell_key));
                let time_ms = starts_ms().min().unwrap_or_default()..unit.end(starts_ms().max().unwrap_or_default());
                passes.push((Some(ids.into_iter().collect()), time_ms));
            }
        } else {
            for start_ms in cell_keys.iter().map(|cell_key| start_of(cell_key)) {
                match passes.last_mut() {
                    Some((_, pass_ms)) if (start_ms - pass_ms.start) / unit.bucket_ms < PASS_BUCKETS_MAX => {
                        pass_ms.end = unit.end(start_ms);
                    }
                    _ => passes.push((None, start_ms..unit.end(start_ms))),
                }
            }
        }

        let buckets: HashSet<&[u8]> = cell_keys.iter().map(|cell_key| &cell_key[..BUCKET_BYTES]).collect();
        let has_sums = self.recomputes_whole_cells();
        let mut cells = Partial::default();
        for (players, time_ms) in passes {
            let seqs = shard.counts.from_seq..=shard.watermark.seq;
            let filter = EventFilter { players, time_ms, seqs, ..EventFilter::default() };
            let mut folded = Partial::default();
            fold(&mut folded, &self.remaining, definition, &filter, usize::MAX)?;
            let is_wanted =
                |cell_key: &[u8]| (has_sums || !is_sum(cell_key)) && buckets.contains(&cell_key[..BUCKET_BYTES]);
            cells.merge(&folded.of_tier(definition, tier), is_wanted);
        }
        Ok(cells.cells)
    }
}
