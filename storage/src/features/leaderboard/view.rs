//! The parts of a view that [`crate::leaderboard`] reads.

use galoo_proto::value::Leaderboard;

use crate::{Result, leaderboard::Boards, view::View};

impl View {
    /// Returns the revision of the shard's leaderboard declarations, or 0 if it has never had a leaderboard.
    pub fn leaderboards_revision(&self) -> Result<u64> {
        Ok(self.boards()?.revision)
    }

    /// Returns the shard's leaderboard declarations.
    pub fn leaderboard_definitions(&self) -> Result<Vec<Leaderboard>> {
        Ok(self.boards()?.boards.into_iter().map(|board| board.definition).collect())
    }

    /// Returns whether all leaderboards of the shard keep the history of their entries.
    pub fn leaderboards_keep_history(&self) -> Result<bool> {
        Ok(self.boards()?.boards.iter().all(|board| board.history_from.is_some()))
    }

    pub(crate) fn boards(&self) -> Result<Boards> {
        Boards::read(self.reader(), self.keyspace)
    }
}
