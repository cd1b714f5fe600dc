//! Partials: in-memory aggregates of part of a chunk or segment, in the buckets of the narrowest tier.

use std::borrow::Cow;

use super::{
    cell::{Cell, cell_bytes, widened},
    group_limit::{Cells, add_copy, bound},
};
use crate::{
    Result,
    rollup::{Definition, maintain::fold::fold, read::Parts},
    scan::EventFilter,
    view::{Source, View},
};

/// In-memory cells, by cell key.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Partial {
    pub(in crate::features::rollup) cells: Cells,
}

impl Partial {
    /// Adds the events of a source. See [`fold`].
    pub(in crate::features::rollup) fn fold(
        &mut self,
        definition: &Definition,
        counted: &View,
        source: &Source,
        filter: EventFilter,
        bytes_max: usize,
    ) -> Result<bool> {
        fold(&mut [(definition, self)], Parts::ALL, counted, source, filter, bytes_max)
    }

    /// Applies the group limit, merging each bucket's excess groups into its overflow group.
    pub(in crate::features::rollup) fn bound(&mut self, definition: &Definition) {
        if let Some(groups_max) = definition.groups_max {
            bound(&mut self.cells, groups_max);
        }
    }

    /// Returns the cells in the buckets of `tier`.
    pub(in crate::features::rollup) fn of_tier(&self, definition: &Definition, tier: usize) -> Cow<'_, Self> {
        if tier == 0 { Cow::Borrowed(self) } else { Cow::Owned(self.widened(definition, tier)) }
    }

    /// Returns the cells merged into the buckets of `tier`. They may come from any narrower tier.
    pub(in crate::features::rollup) fn widened(&self, definition: &Definition, tier: usize) -> Self {
        let mut wider = Self::default();
        for (cell_key, cell) in &self.cells {
            add_copy(&mut wider.cells, &widened(cell_key, &definition.tiers[tier]), cell);
        }
        wider.bound(definition);
        wider
    }

    /// Merges the cells of `other` whose key is `wanted`.
    pub(in crate::features::rollup) fn merge(&mut self, other: &Self, wanted: impl Fn(&[u8]) -> bool) {
        let others = other.cells.iter().filter(|(cell_key, _)| wanted(cell_key));
        others.for_each(|(cell_key, cell)| add_copy(&mut self.cells, cell_key, cell));
    }

    /// Returns the cells sorted by key.
    pub(in crate::features::rollup) fn into_sorted(self) -> Vec<(Vec<u8>, Cell)> {
        let mut cells: Vec<_> = self.cells.into_iter().collect();
        // The token and the bucket decide most comparisons, and as one integer they need no call.
        let head = |cell_key: &[u8]| cell_key.first_chunk().map(|head| u128::from_be_bytes(*head));
        cells.sort_unstable_by(|(left, _), (right, _)| head(left).cmp(&head(right)).then_with(|| left.cmp(right)));
        cells
    }

    /// Creates a partial from cells with distinct keys.
    pub(in crate::features::rollup) fn of(cells: Vec<(Vec<u8>, Cell)>) -> Self {
        Self { cells: cells.into_iter().collect() }
    }

    /// Inserts a cell whose key is not yet present.
    pub(in crate::features::rollup) fn insert(&mut self, cell_key: Vec<u8>, cell: Cell) {
        self.cells.insert(cell_key, cell);
    }

    /// Returns the cell with the key `cell_key`.
    pub(in crate::features::rollup) fn get(&self, cell_key: &[u8]) -> Option<&Cell> {
        self.cells.get(cell_key)
    }

    /// Returns the cells in arbitrary order.
    pub fn cells(&self) -> impl Iterator<Item = (&Vec<u8>, &Cell)> {
        self.cells.iter()
    }

    /// Returns the approximate memory usage in bytes.
    pub(in crate::features::rollup) fn memory_bytes(&self) -> usize {
        self.cells.iter().map(|(cell_key, cell)| cell_bytes(cell_key, cell)).sum()
    }

    /// Returns the number of cells.
    pub fn len(&self) -> usize {
        self.cells.len()
    }

    /// Returns whether there are no cells.
    pub fn is_empty(&self) -> bool {
        self.cells.is_empty()
    }
}
