//! Tracks the rows in which reads skip many cells that are still stored.
//!
//! Without that, reads of a player whose cells keep expiring would get steadily slower. The node's background
//! maintenance [retires](crate::state::retirement) the expired cells of a reported row. It compacts a row with many
//! cells that not even a read of the past can see, such as the tombstones of formats before 13.

use std::ops::Range;

use galoo_proto::{Hlc, ShardId, Token};

use crate::{
    cell::{CurrentCell, is_readable},
    engine::{Family, reports::Reports},
    key,
    view::View,
};

/// The number of unreadable cells that a read must skip before it reports the range.
const DEAD_CELLS_MIN: usize = 1_000;
/// The number of expired cells that a read must skip before it reports the player.
const EXPIRED_CELLS_MIN: usize = 256;

/// The reports of a node's reads.
#[derive(Debug, Default)]
pub struct SparseRanges {
    dead: Reports<Range<Vec<u8>>>,
    expired: Reports<(ShardId, String)>,
}

impl SparseRanges {
    /// Removes and returns the oldest key range in the cells column family that needs compaction.
    pub fn take(&self) -> Option<Range<Vec<u8>>> {
        self.dead.take()
    }

    /// Removes and returns the oldest report of a player with many expired cells.
    pub fn take_expired(&self) -> Option<(ShardId, String)> {
        self.expired.take()
    }
}

/// Counts the cells without a value that one read of a player passes, and reports them when it is dropped.
pub(super) struct Skipped<'r> {
    view: &'r View,
    player: &'r str,
    dead: usize,
    expired: usize,
}

impl<'r> Skipped<'r> {
    pub(super) fn new(view: &'r View, player: &'r str) -> Self {
        Self { view, player, dead: 0, expired: 0 }
    }

    pub(super) fn count(&mut self, row: &[u8]) {
        self.dead += usize::from(!is_readable(Family::Cells, row, Hlc(self.view.state.gc_hlc)));
        let has_expired = |expires: Hlc| expires > Hlc(0) && expires <= self.view.now;
        self.expired += usize::from(CurrentCell::expiry_of(row).is_ok_and(has_expired));
    }
}

impl Drop for Skipped<'_> {
    fn drop(&mut self) {
        let Self { view, player, dead, expired } = *self;
        if dead >= DEAD_CELLS_MIN {
            view.sparse.dead.add(key::players(view.keyspace, Token::of(player)));
        }
        if expired >= EXPIRED_CELLS_MIN {
            view.sparse.expired.add((view.shard(), player.to_owned()));
        }
    }
}
