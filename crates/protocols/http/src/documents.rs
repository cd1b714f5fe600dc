//! Lists, reads, stores and deletes a game's documents, such as the console's dashboards and saved queries.

use std::num::NonZeroU64;

use galoo_operations::{DeleteDocument, GetDocument, ListDocuments, Operation, PutDocument};
use galoo_proto::meta::Document;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{json, value::RawValue};

use crate::{
    admin::Admin,
    error::ApiError,
    json::{self, AnyObject, Json, Verbatim},
    openapi::Routes,
    value::Version,
};

pub(crate) fn routes() -> Routes {
    Routes::tagged("Console")
        .get("/v1/games/{game}/documents", list, |route| {
            route
                .named("listDocuments", "List the dashboards and saved queries")
                .query("kind", "Lists only this kind.", json!({"type": "string", "example": "dashboard"}))
                .returns::<DocumentList>("The documents without their bodies, sorted by id.")
        })
        .get("/v1/games/{game}/documents/{document}", get, |route| {
            route.named("getDocument", "Read a dashboard or a saved query").returns::<StoredDocument>("The document.")
        })
        .put("/v1/games/{game}/documents/{document}", put, |route| {
            route
                .named("putDocument", "Create or replace a dashboard or a saved query")
                .about(
                    "If the stored document has this kind, title and body, nothing changes. Otherwise another version \
                     is a 409.",
                )
                .accepts::<DocumentRequest<'_>>(&[r#"{"kind": "dashboard", "title": "Launch", "body": {"tiles": []}}"#])
                .returns::<DocumentSummary>("The document is stored.")
                .fails_with(&[409])
                .writes()
        })
        .delete("/v1/games/{game}/documents/{document}", delete, |route| {
            route
                .named("deleteDocument", "Delete a dashboard or a saved query")
                .query("version", "Fails with 409 if the document has another version.", json!({"type": "string"}))
                .returns::<DeletedDocument>("The game does not have the document.")
                .fails_with(&[409])
                .writes()
        })
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct DocumentRequest<'a> {
    /// The console uses `dashboard` and `query`. It cannot change.
    #[schemars(pattern("^[a-z0-9_-]{1,32}$"))]
    kind: String,
    #[schemars(length(min = 1, max = 200))]
    title: String,
    /// Up to 64 KiB, which the cluster does not interpret.
    #[serde(borrow)]
    #[schemars(with = "AnyObject")]
    body: &'a RawValue,
    /// The version of the document to replace. If it is null or absent, the document must be new.
    version: Option<String>,
}

#[derive(Serialize, JsonSchema)]
struct DocumentSummary {
    id: String,
    kind: String,
    title: String,
    /// The principal that created the document.
    author: String,
    /// The principal that made the last change.
    updated_by: String,
    version: Version,
    created_ms: u64,
    updated_ms: u64,
}

impl DocumentSummary {
    fn of(document: &Document) -> Self {
        Self {
            id: document.id.clone(),
            kind: document.kind.clone(),
            title: document.title.clone(),
            author: document.author.clone(),
            updated_by: document.updated_by.clone(),
            version: Version(document.version),
            created_ms: document.created_ms,
            updated_ms: document.updated_ms(),
        }
    }
}

#[derive(Serialize, JsonSchema)]
struct StoredDocument {
    #[serde(flatten)]
    summary: DocumentSummary,
    #[schemars(with = "AnyObject")]
    body: Verbatim<String>,
}

#[derive(Serialize, JsonSchema)]
struct DocumentList {
    documents: Vec<DocumentSummary>,
}

#[derive(Serialize, JsonSchema)]
struct DeletedDocument {
    /// False if the game did not have the document.
    deleted: bool,
}

/// Parses the version that a change expects. Returns 0 if the request has none.
fn expected_version(text: Option<String>) -> Result<u64, ApiError> {
    let Some(text) = text else { return Ok(0) };
    let invalid = |_| ApiError::invalid(format!("version is {text:?}; expected the version of a stored document"));
    text.parse::<NonZeroU64>().map(NonZeroU64::get).map_err(invalid)
}

async fn list(mut admin: Admin) -> Result<Json<DocumentList>, ApiError> {
    let request = ListDocuments { game: admin.game.clone(), kind: admin.query.take("kind")? };
    Ok(Json(DocumentList {
        documents: admin.run(request).await?.iter().map(|each| DocumentSummary::of(each)).collect(),
    }))
}

async fn get(admin: Admin) -> Result<Json<StoredDocument>, ApiError> {
    let request = GetDocument { game: admin.game.clone(), id: admin.name.clone() };
    let document = admin.run(request).await?;
    Ok(Json(StoredDocument { body: Verbatim(document.body.clone()), summary: DocumentSummary::of(&document) }))
}

async fn put(mut admin: Admin) -> Result<Json<DocumentSummary>, ApiError> {
    let document = Document { id: admin.name.clone(), ..Document::default() };
    let mut request = PutDocument { game: admin.game.clone(), document, version: 0 };
    let bytes = admin.body(request.rule()).await?;
    let DocumentRequest { kind, title, body, version } = json::parse(&bytes)?;
    request.document = Document { kind, title, body: body.get().to_owned(), ..request.document };
    request.version = expected_version(version)?;
    Ok(Json(DocumentSummary::of(&admin.run(request).await?)))
}

async fn delete(mut admin: Admin) -> Result<Json<DeletedDocument>, ApiError> {
    let version = expected_version(admin.query.take("version")?)?;
    let request = DeleteDocument { game: admin.game.clone(), id: admin.name.clone(), version };
    Ok(Json(DeletedDocument { deleted: admin.run(request).await? }))
}
