//! Lookup tables. They are stored only in the meta group, of which every node has a replica.

use std::sync::Arc;

use galoo_cluster::META_GROUP;
use galoo_proto::{
    GameId, ShardId,
    limits::LOOKUP_COMMIT_BYTES_MAX,
    meta::{ChangeLookupTables, LookupChange, LookupTable, meta_command, meta_outcome, rejection::Reason},
};
use prost::Message;

use crate::{Catalog, NodeError, ObjectKind};

impl Catalog {
    /// Returns a game's lookup tables from this node's meta replica, sorted by name.
    pub fn lookup_tables(&self, game: &str) -> Vec<Arc<LookupTable>> {
        let meta = self.local.meta_watch().borrow();
        meta.game(game).map_or_else(Vec::new, |game| meta.lookup_tables(GameId(game.id)).cloned().collect())
    }

    /// Waits until this node's meta replica has every acknowledged change.
    pub async fn sync_catalog(&self) -> Result<(), NodeError> {
        self.dispatcher.wait_for_barrier(ShardId(META_GROUP)).await.map(drop)
    }

    /// Records the present time in the changed tables, so that `AS OF` can tell whether they had the same rows.
    pub(super) fn date_tables(&self, changes: &mut [LookupChange]) {
        if self.local.cluster_version() >= galoo_proto::ClusterVersion::V5 {
            let now_ms = self.clock.cluster_time_ms();
            changes.iter_mut().filter_map(|change| change.table.as_mut()).for_each(|table| table.changed_ms = now_ms);
        }
    }

    /// Creates, replaces and drops lookup tables atomically. Returns `false`, and changes nothing, if a table does not
    /// have its expected revision.
    pub async fn change_lookup_tables(
        self: &Arc<Self>,
        game: &str,
        mut changes: Vec<LookupChange>,
    ) -> Result<bool, NodeError> {
        self.date_tables(&mut changes);
        let names: Vec<String> = changes.iter().map(|change| change.name.clone()).collect();
        let command = ChangeLookupTables { game: game.to_owned(), changes };
        let bytes = command.encoded_len();
        if bytes > LOOKUP_COMMIT_BYTES_MAX {
            return Err(NodeError::InvalidRequest(format!(
                "the changed lookup tables take {bytes} bytes after compression; the limit is {LOOKUP_COMMIT_BYTES_MAX}"
            )));
        }
        let outcome = self.dispatcher.propose_meta(meta_command::Body::ChangeLookupTables(command)).await?;
        let Some(meta_outcome::Result::Rejected(rejection)) = outcome.result else {
            // The change is committed, so a lagging local replica is no reason to report a failure.
            let _lags = self.sync_catalog().await;
            return Ok(true);
        };
        let limit = rejection.limit;
        let found = rejection.found;
        Err(match rejection.reason() {
            Reason::TableChanged => return Ok(false),
            Reason::GameUnknown => NodeError::NotFound(ObjectKind::Game, game.to_owned()),
            Reason::TableExists => NodeError::Exists(ObjectKind::Table, names.join(", ")),
            Reason::TableIsRead => {
                let unknown = || NodeError::HasDependents { name: names.join(", "), by: "unknown".to_owned() };
                self.dependent_view(game, &names).unwrap_or_else(unknown)
            }
            Reason::TooManyTables => {
                NodeError::InvalidState(format!("game {game:?} would have {found} lookup tables; the limit is {limit}"))
            }
            _ => NodeError::InvalidState(format!(
                "the cluster's lookup tables would take {found} bytes after compression; the limit is {limit}"
            )),
        })
    }
}
