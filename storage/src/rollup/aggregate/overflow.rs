//! How many events a rollup that bounds its groups has in none of their own ([`super::group_limit`]).
//!
//! It is counted in the widest buckets, where most groups meet. What a shard has there are the events of groups that are too
//! many in the shard alone: a read, which merges all shards, may find more.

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

/// Counts those in a shard's cells: two looks a bucket, however many groups it has.
///
/// What lies behind the rollup's mark is not among them.
pub fn count(view: &View, definition: &Definition) -> Result<u64> {
    let tier = definition.tiers.len() - 1;
    let (stored, range) = (StoredCells::of(view, definition, tier), definition.cells(view.keyspace(), tier));
    let (mut from, mut events) = (range.start, 0);
    while let Some((key, _)) = view.reader().rows(Family::Rollups, &from..&range.end, Direction::Forward)?.next()? {
        let bucket = &key[..key::ROLLUP_CELL_PREFIX_BYTES + BUCKET_BYTES];
        let other = overflow_key(&bucket[key::ROLLUP_CELL_PREFIX_BYTES..]);
        events += stored.cell(&other)?.map_or(0, |cell| cell.events);
        from = key::prefix_end(bucket);
    }
    Ok(events)
}

/// Counts those that cells of the widest tier have more than the stored ones.
pub(in crate::rollup) fn count_new(stored: &StoredCells<'_>, changed: &Cells) -> Result<u64> {
    let mut events = 0;
    for (place, cell) in changed.iter().filter(|(place, _)| is_other(place)) {
        events += cell.events - stored.cell(place)?.map_or(0, |known| known.events);
    }
    Ok(events)
}
