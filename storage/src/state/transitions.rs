//! The old and new values of the cells that a write changes, for the data that derives from them.
//!
//! Transitions copy their values, so they are collected only for the cells that are observed.

use crate::{cell::Version, shard::apply_batch::ApplyBatch};

/// The net effect of one write on one cell. At least one of `old` and `new` is present.
pub(crate) struct CellTransition {
    pub(crate) family: String,
    pub(crate) qualifier: String,
    /// The value before the write, or `None` if the cell was absent or had expired.
    pub(crate) old: Option<Version>,
    /// The stored value if it had expired. Replicas differ in whether they still have it.
    pub(crate) expired: Option<Version>,
    /// The value after the write, or `None` if the write deleted the cell.
    pub(crate) new: Option<Version>,
}

impl ApplyBatch {
    /// Returns whether any cell is observed.
    pub(super) fn observes_cells(&self) -> bool {
        self.tracks_changes() || !self.indexes.indexes.is_empty()
    }

    /// Returns whether the writes to a cell need a [`CellTransition`].
    pub(super) fn observes(&self, player: &str, family: &str, qualifier: &str) -> bool {
        self.tracks_family(family) || self.index_definitions().any(|(_, index)| index.covers(player, family, qualifier))
    }
}
