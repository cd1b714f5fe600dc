//! Applies pending erasures: removes forgotten players from a rollup's cells according to its erasure policy.
//!
//! A rollup with policy `keep` has no pending erasures. With `subtract` or `recompute`, the rollup counts a forgotten
//! player until the erasure is applied. Erasures are applied in log order, each from the oldest events to the newest.
//! The watermark records the progress, so the rollup always counts exactly the events that the watermark describes,
//! both in its cells and among unmaterialized events (P4, rollup = raw).
//!
//! Each step is one write batch ([`StepLimits`]), and the player's events stay stored until the erasure is applied.
//! Replicas apply erasures independently. Until all have done so, whether a result includes a forgotten player depends
//! on the replica that serves it. A shard cannot correct cells that a split has separated from their events. Those are
//! left to a [`super::rebuild`].
//!
//! `subtract` aggregates only the player's events and subtracts them from the cells. A step may end at any event time.
//! `recompute` rebuilds each bucket of the widest tier in which the player has events, from the events of all other
//! players, and skips the remaining buckets.

use std::{borrow::Cow, collections::HashMap, ops::Range};

use galoo_proto::{Hlc, record::RollupMark, rollup::Erasure};

use super::{
    materialize::{Materialization, StepLimits, StoredCells},
    scope::ScopedView,
};
use crate::{
    Error, Result,
    engine::{Direction, Family},
    key,
    rollup::{
        Definition, Tier,
        aggregate::{
            cell::{Cell, bucket_key, bucket_of},
            partial::Partial,
        },
    },
    scan::{Column, EventFilter},
    view::View,
};

/// The maximum number of buckets recomputed in one step.
const RUN_BUCKETS_MAX: usize = 64;

/// Returns whether any rollup of a shard has a pending erasure.
pub fn has_pending_erasures(view: &View) -> Result<bool> {
    if view.erasures()?.is_empty() {
        return Ok(false);
    }
    for rollup in view.rollups()?.iter().filter(|rollup| rollup.erasure() != Erasure::Keep) {
        let shard = ScopedView::stored(view, &Definition::of_row(rollup)?)?;
        if view.erasures()?.first_after(shard.counts.erased()).is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Prepares the next step of a rollup's pending erasures. Returns `None` if there are none.
pub(in crate::features::rollup) fn prepare(
    shard: &ScopedView,
    definition: &Definition,
    piece: &StepLimits,
) -> Result<Option<Materialization>> {
    if definition.erasure == Erasure::Keep {
        return Ok(None);
    }
    let view = &shard.view;
    let watermark = &shard.watermark;
    let erasures = view.erasures()?;
    let step_to = |to, changes| Materialization::new(definition, view, watermark.clone(), to, changes);
    let mut advanced = watermark.clone();
    let mut applied_hlc = shard.counts.erased();
    // Erasures that have no events to remove are applied together in one step.
    let (left, first_ms, time) = loop {
        let Some((player, time)) = erasures.first_after(applied_hlc) else {
            return Ok((advanced != *watermark).then(|| step_to(advanced, HashMap::new())));
        };
        let from_ms = shard.counts.erased_from(definition, &time);
        let left = EventFilter {
            time_ms: from_ms.max(advanced.erased_to_ms.unwrap_or(i64::MIN))..i64::MAX,
            event_types: definition.event_types.clone(),
            seqs: shard.counts.from_seq..=watermark.seq.min(time.through_seq),
            ..EventFilter::player(player)
        };
        match first_of(shard, &left)? {
            Some(_) if advanced != *watermark => return Ok(Some(step_to(advanced, HashMap::new()))),
            Some(first_ms) => break (left, first_ms, time),
            None => advanced = RollupMark { erased_hlc: time.hlc, erased_to_ms: None, ..advanced },
        }
        applied_hlc = Hlc(time.hlc);
    };
    let unit = match definition.erasure {
        Erasure::Recompute => definition.widest().clone(),
        Erasure::Keep | Erasure::Subtract => Tier::fixed(1),
    };
    let start_ms = unit.start(first_ms);
    let mut end_ms = match definition.erasure {
        Erasure::Recompute => {
            piece_end(shard, definition, start_ms, piece.cells)?.min(run_end(shard, &left, start_ms, &unit)?)
        }
        Erasure::Keep | Erasure::Subtract => i64::MAX,
    };
    let mut folded = Partial::default();
    loop {
        let half_ms = half(view, &unit, start_ms..end_ms)?;
        // One bucket of the widest tier, or one millisecond, cannot be divided further, so it has no memory limit.
        let bytes_max = if half_ms.is_some() { piece.bytes } else { usize::MAX };
        let fits = match definition.erasure {
            Erasure::Recompute => {
                let others = ScopedView::events(view, definition, &shard.counts.with_erased_to(end_ms))?;
                let seqs = shard.counts.from_seq..=watermark.seq;
                let filter = EventFilter { time_ms: start_ms..end_ms, seqs, ..EventFilter::default() };
                fold(&mut folded, &others, definition, &filter, bytes_max)?
            }
            _ => {
                let filter = EventFilter { time_ms: first_ms..end_ms, ..left.clone() };
                fold(&mut folded, &shard.events, definition, &filter, bytes_max)?
            }
        };
        match half_ms.filter(|_| !fits) {
            Some(half_ms) => (end_ms, folded) = (half_ms, Partial::default()),
            None => break,
        }
    }
    let mut cells = HashMap::new();
    match definition.erasure {
        Erasure::Keep => {}
        Erasure::Subtract => {
            for (tier, stored, partial) in tiers(view, definition, &folded) {
                for (cell_key, out) in partial.cells().filter(|(cell_key, _)| shard.keeps(tier, cell_key)) {
                    let stored_cell = stored.cell(cell_key)?;
                    let rest = stored_cell.map(|mut cell| cell.subtract(out).then_some(cell)).unwrap_or_default();
                    let rest = rest
                        .ok_or_else(|| Error::row("rollup cell", "the cell does not contain the events to subtract"))?;
                    cells.insert(stored.key(cell_key), Some(rest).filter(|cell| cell.events > 0));
                }
            }
        }
        Erasure::Recompute => cells = recomputed_cells(shard, definition, start_ms..end_ms, &folded)?,
    }
    let later = EventFilter { time_ms: end_ms..i64::MAX, ..left };
    let next_ms = if end_ms == i64::MAX { None } else { first_of(shard, &later)? };
    let to = match next_ms {
        Some(next_ms) => RollupMark { erased_to_ms: Some(unit.start(next_ms)), ..watermark.clone() },
        None => RollupMark { erased_hlc: time.hlc, erased_to_ms: None, ..watermark.clone() },
    };
    Ok(Some(step_to(to, cells)))
}

/// Returns the changes that replace the unpacked cells of the buckets in `buckets_ms` with `folded`.
pub(super) fn recomputed_cells(
    shard: &ScopedView,
    definition: &Definition,
    buckets_ms: Range<i64>,
    folded: &Partial,
) -> Result<HashMap<Vec<u8>, Option<Cell>>> {
    let mut cells = HashMap::new();
    for (tier, stored, partial) in tiers(&shard.view, definition, folded) {
        for cell_key in stored.keys_between(buckets_ms.start, buckets_ms.end)? {
            cells.insert(stored.key(&cell_key), None);
        }
        let retained = partial.cells().filter(|(cell_key, _)| shard.keeps(tier, cell_key));
        cells.extend(retained.map(|(cell_key, cell)| (stored.key(cell_key), Some(cell.clone()))));
    }
    Ok(cells)
}

/// Returns the time of the first event that passes a single-player filter.
fn first_of(shard: &ScopedView, filter: &EventFilter) -> Result<Option<i64>> {
    let page = shard.events.player_page(filter, &Column::event(Some(&[])), Direction::Forward, None, 1)?;
    Ok(page.events.first().and_then(|first| first.event.as_ref()).map(|event| event.event_time_ms))
}

/// Returns the end of the consecutive buckets from `start_ms` in which the player has events, up to [`RUN_BUCKETS_MAX`]
/// buckets.
fn run_end(shard: &ScopedView, left: &EventFilter, start_ms: i64, unit: &Tier) -> Result<i64> {
    let mut end_ms = unit.end(start_ms);
    for _ in 1..RUN_BUCKETS_MAX {
        let next = EventFilter { time_ms: end_ms..unit.end(end_ms), ..left.clone() };
        if first_of(shard, &next)?.is_none() {
            break;
        }
        end_ms = next.time_ms.end;
    }
    Ok(end_ms)
}

/// Folds the events that pass `filter`. Returns false, leaving `folded` incomplete, if it uses more than `bytes_max`.
pub(super) fn fold(
    folded: &mut Partial,
    events: &View,
    definition: &Definition,
    filter: &EventFilter,
    bytes_max: usize,
) -> Result<bool> {
    for source in events.sources()?.iter().filter(|source| source.first_seq().0 <= *filter.seqs.end()) {
        if !folded.fold(definition, events, source, filter.clone(), bytes_max)? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Returns the bucket boundary that halves `piece_ms`, or `None` if the range covers only one bucket.
pub(super) fn half(view: &View, unit: &Tier, piece_ms: Range<i64>) -> Result<Option<i64>> {
    let last_ms = view.sources()?.iter().map(|source| source.times().1).max().unwrap_or(piece_ms.start);
    let end_ms = piece_ms.end.min(last_ms.saturating_add(1));
    let first_end_ms = unit.end(piece_ms.start);
    let middle_ms = unit.start(piece_ms.start + end_ms.saturating_sub(piece_ms.start) / 2);
    Ok((end_ms > first_end_ms).then(|| middle_ms.max(first_end_ms)))
}

/// Returns, for each tier, its stored cells and `partial` widened to its buckets.
fn tiers<'a>(
    view: &'a View,
    definition: &'a Definition,
    partial: &'a Partial,
) -> impl Iterator<Item = (usize, StoredCells<'a>, Cow<'a, Partial>)> {
    let tiers = 0..definition.tiers.len();
    tiers.map(move |tier| (tier, StoredCells::of(view, definition, tier), partial.of_tier(definition, tier)))
}

/// Returns the end of a step that starts at `start_ms` and covers about `piece_cells` cells. The end is a bucket
/// boundary of the widest tier, or `i64::MAX`.
///
/// Cells are counted in the narrowest tier that retains them.
pub(super) fn piece_end(shard: &ScopedView, definition: &Definition, start_ms: i64, piece_cells: usize) -> Result<i64> {
    let keeps = |tier: &usize| shard.retained_from[*tier].is_none_or(|from_ms| from_ms <= start_ms);
    let tier = (0..definition.tiers.len()).find(keeps).unwrap_or(definition.tiers.len() - 1);
    let view = &shard.view;
    let range = definition.cells(shard.view.keyspace(), tier);
    let from = bucket_key(&range.start, start_ms);
    let mut rows = view.reader().rows(Family::Rollups, from.as_slice()..&range.end, Direction::Forward)?;
    let mut cells = 0;
    while let Some((key, _)) = rows.next()? {
        cells += 1;
        if cells <= piece_cells {
            continue;
        }
        let bucket = bucket_of(&key[key::ROLLUP_CELL_PREFIX_BYTES..]);
        let bucket = bucket.ok_or_else(|| Error::row("rollup cell key", "malformed"))?;
        let end_ms = definition.widest().start(bucket);
        if end_ms > start_ms {
            return Ok(end_ms);
        }
    }
    Ok(i64::MAX)
}
