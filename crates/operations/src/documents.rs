//! A game's documents, such as the console's dashboards and saved queries.

use std::sync::Arc;

use galoo_node::{DocumentChange, NodeError, access::Action};
use galoo_proto::{document::check_kind, meta::Document};
use tonic::Status;

use crate::{Error, Result, Rule};

/// Lists documents.
pub struct ListDocuments {
    /// The game.
    pub game: String,
    /// The only kind to list.
    pub kind: Option<String>,
}

/// Reads a document.
pub struct GetDocument {
    /// The game.
    pub game: String,
    /// The document's id.
    pub id: String,
}

/// Stores a document.
pub struct PutDocument {
    /// The game.
    pub game: String,
    /// The document's id, kind, title and body.
    pub document: Document,
    /// The version to replace, or 0 if the document must be new.
    pub version: u64,
}

/// Deletes a document.
pub struct DeleteDocument {
    /// The game.
    pub game: String,
    /// The document's id.
    pub id: String,
    /// The version to delete, or 0 for any.
    pub version: u64,
}

fn done(change: DocumentChange) -> Result<Option<Document>> {
    match change {
        DocumentChange::Done(document) => Ok(document),
        DocumentChange::Conflict(found) => Err(Error::DocumentChanged(found.map(Box::new))),
    }
}

operations! { |r, call|
    list_documents(ListDocuments) -> Vec<Arc<Document>>, Rule::on_game(&r.game, Action::Read) => {
        r.kind.as_deref().map_or(Ok(()), check_kind).map_err(NodeError::from)?;
        let mut documents = call.catalog()?.documents(&r.game).await?;
        documents.retain(|document| r.kind.as_ref().is_none_or(|kind| document.kind == *kind));
        documents
    }

    get_document(GetDocument) -> Arc<Document>, Rule::on_game(&r.game, Action::Read) => {
        let missing = || Status::not_found(format!("game {:?} has no document {:?}", r.game, r.id));
        call.catalog()?.document(&r.game, &r.id).await?.ok_or_else(missing)?
    }

    put_document(PutDocument) -> Document, Rule::on_game(&r.game, Action::Analyze).audited(&r.document.id) => {
        let document = Document { updated_by: call.client.principal.to_string(), ..r.document };
        done(call.catalog()?.put_document(&r.game, document, r.version).await?)?.unwrap_or_default()
    }

    // The result tells whether the document existed.
    delete_document(DeleteDocument) -> bool, Rule::on_game(&r.game, Action::Analyze).audited(&r.id) => {
        done(call.catalog()?.delete_document(&r.game, &r.id, r.version).await?)?.is_some()
    }
}
