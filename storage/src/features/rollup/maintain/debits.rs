//! Debits: how a rollup loses events whose cells are in another shard.
//!
//! A split leaves the cells of a rollup that is not grouped by player in the parent, and the departing players' events
//! in the child. If the child later deletes or erases one of those events, it has no cell to subtract it from. It adds
//! the event to a *debit* instead: an ordinary cell under another tag, which readers subtract from the sum of all shards.
//!
//! Debits correct counts, sums and quantiles, also in buckets that have lost events to retention. A rollup with other
//! aggregates needs a [rebuild](super::rebuild) as well. Debits stay where they are in a further split, and expire with
//! their buckets.

use galoo_proto::ClusterVersion;

use super::{materialize::StoredCells, scope::ScopedView};
use crate::{
    Result,
    alias::Attribution,
    engine::{Direction, Family},
    key,
    rollup::{
        Definition,
        aggregate::{
            cell::{Cell, bucket_key, is_group, overflow_key},
            group_limit::{Cells, add},
        },
        read::Slice,
    },
};

impl Definition {
    /// Returns whether debits alone correct the rollup after a split.
    pub fn is_corrected_by_debits(&self) -> bool {
        self.subtracts() && self.attribution() == Attribution::AsSent
    }
}

/// Returns whether a shard stores debits. The previous release would not read them.
pub(super) fn are_stored(shard: &ScopedView, definition: &Definition) -> Result<bool> {
    Ok(shard.view.state().version >= ClusterVersion::V5.shard_format()
        || shard.view.rollup(definition.id)?.is_some_and(|rollup| rollup.uses_debits))
}

/// Returns the rows of a tier's debits after `removed` has been added to them.
pub(super) fn with_removed(
    shard: &ScopedView,
    definition: &Definition,
    tier: usize,
    removed: Cells,
) -> Result<Vec<(Vec<u8>, Option<Cell>)>> {
    let stored = StoredCells::debits(&shard.view, definition, tier);
    let mut rows = Vec::new();
    for (cell_key, removed) in removed.into_iter().filter(|(cell_key, _)| shard.keeps(tier, cell_key)) {
        // The other parts are useless here, and would keep values of a forgotten player.
        let mut debit = removed.subtractable(definition.parts_at(&cell_key));
        stored.cell(&cell_key)?.iter().for_each(|earlier| debit.merge(earlier));
        rows.push((stored.key(&cell_key), Some(debit)));
    }
    Ok(rows)
}

/// The debits of all shards in a slice.
pub(in crate::features::rollup) struct Debits {
    cells: Cells,
    is_limited: bool,
}

impl Debits {
    pub(in crate::features::rollup) fn read(shards: &[ScopedView], slice: &Slice) -> Result<Self> {
        let mut cells = Cells::default();
        for ScopedView { view, .. } in shards.iter().filter(|shard| shard.counts.from_seq > 1) {
            let tier = slice.definition.debits(view.keyspace(), slice.tier).start;
            let [start, end] = [slice.buckets_ms.start, slice.buckets_ms.end].map(|at_ms| bucket_key(&tier, at_ms));
            let mut rows = view.reader().rows(Family::Rollups, &start..&end, Direction::Forward)?;
            while let Some((key, value)) = rows.next()? {
                let cell_key = &key[key::ROLLUP_CELL_PREFIX_BYTES..];
                add(&mut cells, cell_key.to_vec(), Cell::decode(slice.definition.parts_at(cell_key), value)?);
            }
        }
        Ok(Self { cells, is_limited: slice.definition.groups_max.is_some() })
    }

    pub(in crate::features::rollup) fn is_empty(&self) -> bool {
        self.cells.is_empty()
    }

    /// Subtracts its debit from a cell that has all events from before the splits. Returns whether any events remain.
    ///
    /// The cells of a bucket must be passed in key order.
    pub(in crate::features::rollup) fn apply(&mut self, cell_key: &[u8], cell: &mut Cell) -> bool {
        if self.cells.is_empty() {
            return true;
        }
        let mut debits = Vec::new();
        if self.is_limited && cell_key == overflow_key(cell_key) {
            // The events of the groups that no cell has covered are in the overflow group.
            let is_left = |other: &Vec<u8>, _: &mut Cell| is_group(other) && overflow_key(other) == cell_key;
            debits.extend(self.cells.extract_if(is_left).map(|(_, debit)| debit));
        }
        if self.cells.get(cell_key).is_some_and(|debit| !self.is_limited || debit.events <= cell.events) {
            debits.extend(self.cells.remove(cell_key));
        }
        debits.iter().for_each(|debit| cell.subtract_partly(debit));
        cell.events > 0
    }
}
