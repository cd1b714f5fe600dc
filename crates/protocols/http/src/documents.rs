//! Lists, reads, stores and deletes a game's documents, such as the console's dashboards and saved queries.

use std::num::NonZeroU64;

use axum::{
    Router,
    extract::{Path, RawQuery, Request, State, rejection::PathRejection},
    http::StatusCode,
    response::Response,
    routing::get,
};
use galoo_node::{
    DocumentChange, Node, NodeError,
    access::{Action, AuditEntry, Client},
};
use galoo_proto::{document::check_kind, meta::Document};
use serde::Deserialize;
use serde_json::value::RawValue;
use tonic::{Code, Status};

use crate::{
    Context,
    access::{Caller, Post, admit_read, authorize, limit_rate},
    audit::Audited,
    error::ApiError,
    json,
    query::Query,
};

/// The actions in the audit log.
const PUT: &str = "put_document";
const DELETE: &str = "delete_document";

pub(crate) fn routes() -> Router<Context> {
    Router::new()
        .route("/v1/games/{game}/documents", get(list_documents))
        .route("/v1/games/{game}/documents/{document}", get(get_document).put(put_document).delete(delete_document))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct DocumentJson<'a> {
    kind: String,
    title: String,
    #[serde(borrow)]
    body: &'a RawValue,
    version: Option<String>,
}

/// Returns the members of a document's JSON object, except `body`.
fn members(document: &Document) -> String {
    let [id, kind, title, author, updated_by] =
        [&document.id, &document.kind, &document.title, &document.author, &document.updated_by]
            .map(|text| json::string(text));
    let Document { version, created_ms, .. } = document;
    let updated_ms = document.updated_ms();
    [
        format!(r#""id":{id},"kind":{kind},"title":{title},"author":{author},"updated_by":{updated_by}"#),
        format!(r#""version":"{version}","created_ms":{created_ms},"updated_ms":{updated_ms}"#),
    ]
    .join(",")
}

/// Parses the version that a change expects. Returns 0 if the request has none.
fn expected_version(text: Option<String>) -> Result<u64, ApiError> {
    let Some(text) = text else { return Ok(0) };
    let invalid = |_| ApiError::invalid(format!("version is {text:?}; expected the version of a stored document"));
    text.parse::<NonZeroU64>().map(NonZeroU64::get).map_err(invalid)
}

async fn list_documents(
    State(context): State<Context>,
    path: Result<Path<String>, PathRejection>,
    RawQuery(query): RawQuery,
    caller: Caller,
) -> Result<Response, ApiError> {
    let Path(game) = path?;
    admit_read(&context, &caller, &game).await?;
    let mut query = Query::parse(query.as_deref());
    let kind = query.take::<String>("kind")?;
    query.finish()?;
    kind.as_deref().map_or(Ok(()), check_kind)?;

    let mut documents = context.service.node()?.catalog().documents(&game).await?;
    documents.retain(|document| kind.as_ref().is_none_or(|kind| document.kind == *kind));
    let documents = json::array(documents.iter().map(|document| format!("{{{}}}", members(document))));
    Ok(json::response(format!(r#"{{"documents":{documents}}}"#)))
}

async fn get_document(
    State(context): State<Context>,
    path: Result<Path<(String, String)>, PathRejection>,
    RawQuery(query): RawQuery,
    caller: Caller,
) -> Result<Response, ApiError> {
    let Path((game, id)) = path?;
    admit_read(&context, &caller, &game).await?;
    Query::parse(query.as_deref()).finish()?;
    let document = context.service.node()?.catalog().document(&game, &id).await?;
    let document = document.ok_or_else(|| ApiError::not_found(format!("game {game:?} has no document {id:?}")))?;
    Ok(json::response(format!(r#"{{{},"body":{}}}"#, members(&document), document.body)))
}

async fn put_document(
    State(context): State<Context>,
    path: Result<Path<(String, String)>, PathRejection>,
    request: Request,
) -> Result<Response, ApiError> {
    let Path((game, id)) = path?;
    let caller = Caller::of(&request)?;
    let audited = Audited { context: &context, action: PUT, game: &game };
    let accepted = Post::accept(&context, &game, Action::Analyze, request).await;
    let post = audited.admit(&caller, &id, accepted).await?;
    limit_rate(&context, &post.client, &game, 1)?;

    let DocumentJson { kind, title, body, version } = json::parse(&post.body)?;
    let version = expected_version(version)?;
    let updated_by = post.client.principal.to_string();
    let document =
        Document { id: id.clone(), kind, title, body: body.get().to_owned(), updated_by, ..Document::default() };
    let node = context.service.node()?.clone();
    let client = post.client;
    let stored = complete(async move {
        let result = node.catalog().put_document(&game, document, version).await;
        conclude(&node, &client, PUT, &game, &id, result).await
    });
    let stored = stored.await?.unwrap_or_default();
    Ok(json::response(format!("{{{}}}", members(&stored))))
}

async fn delete_document(
    State(context): State<Context>,
    path: Result<Path<(String, String)>, PathRejection>,
    RawQuery(query): RawQuery,
    caller: Caller,
) -> Result<Response, ApiError> {
    let Path((game, id)) = path?;
    let audited = Audited { context: &context, action: DELETE, game: &game };
    let authorized = authorize(&context, &caller, &game, Action::Analyze).await;
    let client = audited.admit(&caller, &id, authorized).await?;
    limit_rate(&context, &client, &game, 1)?;

    let mut query = Query::parse(query.as_deref());
    let version = expected_version(query.take::<String>("version")?)?;
    query.finish()?;
    let node = context.service.node()?.clone();
    let deleted = complete(async move {
        let result = node.catalog().delete_document(&game, &id, version).await;
        conclude(&node, &client, DELETE, &game, &id, result).await
    });
    let deleted = deleted.await?.is_some();
    Ok(json::response(format!(r#"{{"deleted":{deleted}}}"#)))
}

/// Runs a change even if its client disconnects, so that no change is missing from the audit log.
async fn complete(
    change: impl Future<Output = Result<Option<Document>, ApiError>> + Send + 'static,
) -> Result<Option<Document>, ApiError> {
    tokio::spawn(change).await.map_err(|_| ApiError::from(Status::unknown("the node stopped during the request")))?
}

/// Audits the result of a change, and converts a conflict to its error response.
async fn conclude(
    node: &Node,
    client: &Client,
    action: &str,
    game: &str,
    id: &str,
    result: Result<DocumentChange, NodeError>,
) -> Result<Option<Document>, ApiError> {
    let code = match &result {
        Ok(DocumentChange::Done(_)) => Code::Ok,
        Err(NodeError::OutcomeUnknown { .. }) => Code::Unknown,
        Ok(DocumentChange::Conflict(_)) | Err(_) => Code::Aborted,
    };
    node.access().audit(AuditEntry::new(client, action, game, id, code)).await;

    let conflict = |message: String| ApiError::new(StatusCode::CONFLICT, "precondition_failed", message);
    // Both changes are idempotent, so the client may retry after an unknown outcome.
    match result.map_err(|error| ApiError::of_write(error, true))? {
        DocumentChange::Done(document) => Ok(document),
        DocumentChange::Conflict(None) => Err(conflict(format!("document {id:?} does not exist any more"))),
        DocumentChange::Conflict(Some(Document { version, updated_by, .. })) => {
            let message =
                format!("document {id:?} has the version {version}, which {updated_by} stored; read it again");
            Err(conflict(message).with("found_version", &format!(r#""{version}""#)))
        }
    }
}
