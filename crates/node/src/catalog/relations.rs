//! Atomic changes to a game's tables, views, schemas and comments.

use std::sync::Arc;

use galoo_proto::{
    limits::LOOKUP_COMMIT_BYTES_MAX,
    meta::{ChangeRelations, meta_command, meta_outcome, rejection::Reason},
};
use prost::Message;

use crate::{Catalog, NodeError, ObjectKind};

impl Catalog {
    /// Applies all changes or none. Returns `false`, and changes nothing, if a table, a view or the namespace is not
    /// the expected one.
    pub async fn change_relations(self: &Arc<Self>, mut command: ChangeRelations) -> Result<bool, NodeError> {
        self.date_tables(&mut command.tables);
        let bytes = command.encoded_len();
        if bytes > LOOKUP_COMMIT_BYTES_MAX {
            return Err(NodeError::InvalidState(format!(
                "the changed tables, views and comments take {bytes} bytes; the limit is {LOOKUP_COMMIT_BYTES_MAX}"
            )));
        }
        let game = command.game.clone();
        let tables = command.tables.iter().map(|change| change.name.as_str());
        let names: Vec<&str> = tables.chain(command.views.iter().map(|change| change.name.as_str())).collect();
        let listed = names.join(", ");

        let outcome = self.dispatcher.propose_meta(meta_command::Body::ChangeRelations(command)).await?;
        let Some(meta_outcome::Result::Rejected(rejection)) = outcome.result else {
            // The change is committed, so a lagging local replica is no reason to report a failure.
            let _lags = self.sync_catalog().await;
            return Ok(true);
        };
        let limit = rejection.limit;
        let found = rejection.found;
        Err(match rejection.reason() {
            Reason::TableChanged => return Ok(false),
            Reason::GameUnknown => NodeError::NotFound(ObjectKind::Game, game),
            Reason::TableExists => NodeError::Exists(ObjectKind::Table, listed),
            Reason::ViewInvalid => NodeError::InvalidRequest(format!(
                "after the change to {listed}, a view would read a dropped table, be recursive, or expand to more \
                 than {limit} views"
            )),
            Reason::TooManyViews => {
                NodeError::InvalidState(format!("game {game:?} would have {found} views; the limit is {limit}"))
            }
            Reason::TooManyTables => {
                NodeError::InvalidState(format!("game {game:?} would have {found} tables; the limit is {limit}"))
            }
            _ => NodeError::InvalidState(format!(
                "the cluster's tables would take {found} bytes in the meta group; the limit is {limit}"
            )),
        })
    }
}
