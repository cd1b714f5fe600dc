//! Counts the events in the overflow group of a rollup that has a group limit (see `group_limit`).
//!
//! The count uses the widest tier, whose buckets have the most groups. It covers only groups that exceed the limit
//! within one shard. A read merges all shards, so it may find more.

use super::{
    cell::{BUCKET_BYTES, is_other, overflow_key},
    group_limit::Cells,
};
use crate::{
    Result,
    engine::{Direction, Family},
    key,
    rollup::{Definition, maintain::materialize::StoredCells},
    view::View,
};

/// Counts the overflow events in a shard's cells, with two lookups per bucket regardless of the number of groups.
///
/// Events after the rollup's watermark are not included.
pub fn count(view: &View, definition: &Definition) -> Result<u64> {
    let tier = definition.tiers.len() - 1;
    let stored = StoredCells::of(view, definition, tier);
    let range = definition.cells(view.keyspace(), tier);
    let mut from = range.start;
    let mut events = 0;
    while let Some((key, _)) = view.reader().rows(Family::Rollups, &from..&range.end, Direction::Forward)?.next()? {
        let bucket = &key[..key::ROLLUP_CELL_PREFIX_BYTES + BUCKET_BYTES];
        let other = overflow_key(&bucket[key::ROLLUP_CELL_PREFIX_BYTES..]);
        events += stored.cell(&other)?.map_or(0, |cell| cell.events);
        from = key::prefix_end(bucket);
    }
    Ok(events)
}

/// Counts the events that `changed` adds to the stored overflow cells of a tier.
pub(in crate::features::rollup) fn count_new(stored: &StoredCells<'_>, changed: &Cells) -> Result<u64> {
    let mut events = 0;
    for (cell_key, cell) in changed.iter().filter(|(cell_key, _)| is_other(cell_key)) {
        events += cell.events - stored.cell(cell_key)?.map_or(0, |previous| previous.events);
    }
    Ok(events)
}
