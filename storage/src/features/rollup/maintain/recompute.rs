//! Recomputes ranges of a rollup's buckets from their events, in pieces of limited size.

use std::{collections::HashMap, ops::Range};

use super::{materialize::StoredCells, scope::ScopedView};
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
    scan::EventFilter,
    view::View,
};

/// Returns the changes that replace the unpacked cells of the buckets in `buckets_ms` with `folded`.
pub(super) fn recomputed_cells(
    shard: &ScopedView,
    definition: &Definition,
    buckets_ms: Range<i64>,
    folded: &Partial,
) -> Result<HashMap<Vec<u8>, Option<Cell>>> {
    let mut cells = HashMap::new();
    for tier in 0..definition.tiers.len() {
        let stored = StoredCells::of(&shard.view, definition, tier);
        let partial = folded.of_tier(definition, tier);
        for cell_key in stored.keys_between(buckets_ms.start, buckets_ms.end)? {
            cells.insert(stored.key(&cell_key), None);
        }
        let retained = partial.cells().filter(|(cell_key, _)| shard.keeps(tier, cell_key));
        cells.extend(retained.map(|(cell_key, cell)| (stored.key(cell_key), Some(cell.clone()))));
    }
    Ok(cells)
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
