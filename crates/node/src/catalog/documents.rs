//! Reads and changes [documents](galoo_proto::document), which the meta group stores. Reads are linearizable.

use std::sync::Arc;

use galoo_cluster::META_GROUP;
use galoo_proto::{
    ShardId,
    document::{self, CLUSTER_BYTES_MAX, GAME_BYTES_MAX, GAME_DOCUMENTS_MAX},
    meta::{
        ChangeDocument, Document, change_document::Change, document_outcome::Status, meta_command::Body, meta_outcome,
    },
};

use crate::{Catalog, NodeError, ObjectKind};

/// The result of a request to change a document. It has the document without its body.
#[derive(Debug)]
pub enum DocumentChange {
    /// The document is stored, or was deleted. `None` if there was none to delete.
    Done(Option<Document>),
    /// Nothing changed, because the stored document has another version, or there is none.
    Conflict(Option<Document>),
}

impl Catalog {
    /// Returns a game's documents in id order.
    pub async fn documents(&self, game: &str) -> Result<Vec<Arc<Document>>, NodeError> {
        let (meta, game_id) = self.read_latest_meta(game).await?;
        Ok(meta.documents(game_id).cloned().collect())
    }

    /// Looks up a document.
    pub async fn document(&self, game: &str, id: &str) -> Result<Option<Arc<Document>>, NodeError> {
        document::check_id(id)?;
        let (meta, game_id) = self.read_latest_meta(game).await?;
        Ok(meta.document(game_id, id).cloned())
    }

    /// Replaces the document that has `expected_version`, or creates it if that is 0. The call is idempotent.
    pub async fn put_document(
        self: &Arc<Self>,
        game: &str,
        document: Document,
        expected_version: u64,
    ) -> Result<DocumentChange, NodeError> {
        document.check()?;
        self.change_document(game, Change::Put(document), expected_version).await
    }

    /// Deletes a document if it has `expected_version`, or whatever its version if that is 0.
    pub async fn delete_document(
        self: &Arc<Self>,
        game: &str,
        id: &str,
        expected_version: u64,
    ) -> Result<DocumentChange, NodeError> {
        document::check_id(id)?;
        self.change_document(game, Change::Delete(id.to_owned()), expected_version).await
    }

    async fn change_document(
        self: &Arc<Self>,
        game: &str,
        change: Change,
        expected_version: u64,
    ) -> Result<DocumentChange, NodeError> {
        let (_, game_id) = self.read_latest_meta(game).await?;
        let command = ChangeDocument { game: game_id.0, change: Some(change), expected_version };
        let outcome = match self.dispatcher.propose_meta(Body::ChangeDocument(command)).await?.result {
            Some(meta_outcome::Result::Document(outcome)) => outcome,
            Some(meta_outcome::Result::Rejected(_)) => {
                return Err(NodeError::NotFound(ObjectKind::Game, game.to_owned()));
            }
            _ => return Err(NodeError::OutcomeUnknown { shard: ShardId(META_GROUP) }),
        };
        let limit = match outcome.status() {
            Status::Done => return Ok(DocumentChange::Done(outcome.document)),
            Status::Conflict => return Ok(DocumentChange::Conflict(outcome.document)),
            Status::OtherKind => {
                let Document { id, kind, .. } = outcome.document.unwrap_or_default();
                let message = format!("document {id:?} has the kind {kind:?}, which cannot change");
                return Err(NodeError::InvalidRequest(message));
            }
            Status::TooMany => format!("game {game:?} has {GAME_DOCUMENTS_MAX} documents, which is the limit"),
            Status::GameFull => format!("the documents of game {game:?} would exceed {GAME_BYTES_MAX} bytes"),
            Status::ClusterFull => format!("the documents of all games would exceed {CLUSTER_BYTES_MAX} bytes"),
        };
        Err(NodeError::InvalidState(format!("{limit}; delete dashboards or saved queries")))
    }
}
