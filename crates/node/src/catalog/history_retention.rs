//! A game's history retention: how long its past player state stays readable. Only the meta group stores it, and
//! [`crate::maintenance::history_gc`] applies it.

use std::sync::Arc;

use galoo_proto::{
    meta::{GameRecord, SetHistoryRetention, meta_command::Body},
    validate,
};

use super::games::{self, protected_error};
use crate::{Catalog, NodeError};

impl Catalog {
    /// Sets a game's history retention in milliseconds. 0 selects the nodes' setting `storage.history_ms`.
    pub async fn set_history_retention(
        self: &Arc<Self>,
        game: &str,
        retention_ms: u64,
    ) -> Result<GameRecord, NodeError> {
        validate::history_retention(retention_ms)?;
        // The meta group protects a game's own retention, but does not know the setting of the nodes.
        let has_default = |record: &GameRecord| record.protected && record.history_retention_ms == 0;
        if (1..self.local.config().compaction.history_ms).contains(&retention_ms)
            && self.read_latest_meta(game).await?.0.game(game).is_some_and(has_default)
        {
            return Err(protected_error(game));
        }
        let set = SetHistoryRetention { game: game.to_owned(), retention_ms };
        games::game(game, self.dispatcher.propose_meta(Body::SetHistoryRetention(set)).await?)
    }
}
