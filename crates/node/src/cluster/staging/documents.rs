//! Copies the documents of a backup to a staged game. They keep their ids, so links to them keep working.

use std::sync::Arc;

use galoo_proto::{
    GameId,
    meta::{ChangeDocument, Document, change_document::Change, meta_command::Body},
};

use super::{Staging, discarded, rejection};
use crate::NodeError;

impl Staging {
    /// Stores `documents` in the staged game `game`.
    pub async fn stage_documents(
        self: &Arc<Self>,
        game: GameId,
        documents: Vec<Arc<Document>>,
    ) -> Result<(), NodeError> {
        for document in documents {
            let change = Some(Change::Restore(Arc::unwrap_or_clone(document)));
            let command = ChangeDocument { game: game.0, change, expected_version: 0 };
            if rejection(&self.propose_idempotent(Body::ChangeDocument(command)).await?).is_some() {
                return Err(discarded());
            }
        }
        Ok(())
    }
}
