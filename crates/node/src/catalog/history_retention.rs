//! A game's history retention: how long its past player state stays readable. Only the meta group stores it, and
//! [`crate::background::history_gc`] applies it.

use std::sync::Arc;

use galoo_cluster::META_GROUP;
use galoo_proto::{
    ClusterVersion, ShardId,
    meta::{GameRecord, SetHistoryRetention, meta_command::Body, meta_outcome},
    validate,
};

use crate::{Catalog, NodeError};

impl Catalog {
    /// Sets a game's history retention in milliseconds. 0 selects the nodes' setting `storage.history_ms`.
    pub async fn set_history_retention(
        self: &Arc<Self>,
        game: &str,
        retention_ms: u64,
    ) -> Result<GameRecord, NodeError> {
        validate::history_retention(retention_ms)?;
        self.local.require_version(ClusterVersion::V2, "a game's history retention")?;
        let set = SetHistoryRetention { game: game.to_owned(), retention_ms };
        match self.dispatcher.propose_meta(Body::SetHistoryRetention(set)).await?.result {
            Some(meta_outcome::Result::Game(record)) => Ok(record),
            Some(meta_outcome::Result::Rejected(_)) => Err(NodeError::UnknownGame(game.to_owned())),
            _ => Err(NodeError::OutcomeUnknown { shard: ShardId(META_GROUP) }),
        }
    }
}
