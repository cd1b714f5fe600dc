//! The routes that manage applications and their authorizations.
//!
//! [`super::guard`] authorizes and audits their requests.

use std::sync::Arc;

use axum::{
    extract::{FromRequestParts, Path, Request, State},
    http::{StatusCode, request::Parts},
};
use chrono::{DateTime, SecondsFormat};
use galoo_node::{
    ApiKeyScope, Node, NodeError,
    access::{Permission, Principal},
};
use galoo_proto::{
    admin::{ApiKey, CreateApiKeyRequest},
    meta::Application,
};
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::{Value, json};

use super::error::{AwsError, Reply};
use crate::{Context, body, json::utf8};

/// The node, for a management request. Its meta replica has every acknowledged change.
pub(super) struct Manager(Arc<Node>);

impl FromRequestParts<Context> for Manager {
    type Rejection = AwsError;

    async fn from_request_parts(_: &mut Parts, context: &Context) -> Result<Self, AwsError> {
        let node = context.service.node()?;
        node.catalog().sync_catalog().await?;
        Ok(Self(node.clone()))
    }
}

/// The body that describes an application or an authorization.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase", expecting = "an object")]
struct Labels {
    name: Option<String>,
    description: Option<String>,
    /// Galoo's extension for applications.
    player_path: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase", expecting = "an object")]
struct KeyState {
    enabled: bool,
}

async fn parse<T: DeserializeOwned>(context: &Context, request: Request) -> Result<T, AwsError> {
    let principal = request.extensions().get::<Principal>().cloned();
    let principal = principal
        .ok_or_else(|| AwsError::new(StatusCode::INTERNAL_SERVER_ERROR, "the request was not authenticated"))?;
    let bytes = body::read(context, request).await?;
    // The role may have been revoked while the body arrived.
    context.service.node()?.access().authorize(&principal, Permission::Operate).await?;
    serde_json::from_str(utf8(&bytes)?).map_err(|error| {
        if error.is_data() { AwsError::invalid_parameter(error) } else { AwsError::new(StatusCode::BAD_REQUEST, error) }
    })
}

async fn parse_labels(context: &Context, request: Request) -> Result<Application, AwsError> {
    let labels: Labels = parse(context, request).await?;
    let name = labels.name.filter(|name| !name.is_empty());
    Ok(Application {
        name: name.ok_or_else(|| AwsError::invalid_parameter("Name is missing or empty"))?,
        description: labels.description.unwrap_or_default(),
        player_path: labels.player_path.unwrap_or_default(),
        ..Application::default()
    })
}

fn time_text(unix_ms: u64) -> String {
    let time = i64::try_from(unix_ms).ok().and_then(DateTime::from_timestamp_millis);
    time.unwrap_or_default().to_rfc3339_opts(SecondsFormat::Secs, true)
}

fn application_json(id: &str, application: &Application) -> Value {
    let mut object = json!({
        "ApplicationId": id,
        "ApplicationName": application.name,
        "Description": application.description,
        "CreatedAt": time_text(application.created_ms),
        "UpdatedAt": time_text(application.updated_ms),
    });
    if !application.player_path.is_empty() {
        object["PlayerPath"] = Value::from(application.player_path.as_str());
    }
    object
}

fn key_json(key: &ApiKey) -> Value {
    json!({
        "ApiKeyId": key.id,
        "ApiKeyName": key.name,
        "ApiKeyDescription": key.description,
        "ApplicationId": key.game,
        "Enabled": key.enabled,
        "CreatedAt": time_text(key.created_ms),
        "UpdatedAt": time_text(key.updated_ms),
    })
}

fn application_of(node: &Node, id: &str) -> Result<Application, AwsError> {
    node.catalog()
        .application(id)
        .ok_or_else(|| AwsError::new(StatusCode::NOT_FOUND, format!("application {id:?} does not exist")))
}

/// Returns the ingest keys of a game, or none if it is not an application. These routes never touch a backend key.
async fn authorizations(node: &Node, id: &str) -> Result<Vec<ApiKey>, AwsError> {
    if node.catalog().application(id).is_none() {
        return Ok(Vec::new());
    }
    let mut keys = node.catalog().api_keys(id).await?;
    keys.retain(|key| key.scope() == ApiKeyScope::Ingest);
    Ok(keys)
}

async fn authorization(node: &Node, id: &str, key_id: &str) -> Result<ApiKey, AwsError> {
    let key = authorizations(node, id).await?.into_iter().find(|key| key.id == key_id);
    key.ok_or_else(|| AwsError::new(StatusCode::NOT_FOUND, format!("application {id:?} has no such authorization")))
}

pub(super) async fn create_application(
    Manager(node): Manager,
    State(context): State<Context>,
    request: Request,
) -> Result<Reply, AwsError> {
    let labels = parse_labels(&context, request).await?;
    let (id, application) = node.catalog().create_application(labels).await?;
    Ok(Reply(application_json(&id, &application)))
}

pub(super) async fn list_applications(Manager(node): Manager) -> Reply {
    let games = node.catalog().games().into_iter();
    let all: Vec<Value> =
        games.filter_map(|game| Some(application_json(&game.name, game.application.as_ref()?))).collect();
    Reply(json!({"Count": all.len(), "Applications": all}))
}

pub(super) async fn get_application(Manager(node): Manager, Path(id): Path<String>) -> Result<Reply, AwsError> {
    Ok(Reply(application_json(&id, &application_of(&node, &id)?)))
}

/// Replaces an application's settings, or makes an existing game an application. The AWS product has no such route.
pub(super) async fn put_application(
    Manager(node): Manager,
    State(context): State<Context>,
    Path(id): Path<String>,
    request: Request,
) -> Result<Reply, AwsError> {
    let labels = parse_labels(&context, request).await?;
    let application = node.catalog().register_application(&id, labels).await?;
    Ok(Reply(application_json(&id, &application)))
}

/// Deletes the registration and its keys. As on AWS, the events remain, and a missing application is no error.
pub(super) async fn delete_application(Manager(node): Manager, Path(id): Path<String>) -> Result<Reply, AwsError> {
    if node.catalog().application(&id).is_some() {
        node.catalog().deregister_application(&id).await?;
    }
    Ok(Reply(json!("Delete successful")))
}

pub(super) async fn create_key(
    Manager(node): Manager,
    State(context): State<Context>,
    Path(id): Path<String>,
    request: Request,
) -> Result<Reply, AwsError> {
    let Application { name, description, .. } = parse_labels(&context, request).await?;
    application_of(&node, &id)?;
    let request = CreateApiKeyRequest { game: id, scope: ApiKeyScope::Ingest.into(), name, description };
    let created = node.catalog().create_api_key(request).await?;
    let mut object = key_json(&created.key.unwrap_or_default());
    object["ApiKeyValue"] = Value::from(created.secret);
    Ok(Reply(object))
}

pub(super) async fn list_keys(Manager(node): Manager, Path(id): Path<String>) -> Result<Reply, AwsError> {
    let all: Vec<Value> = authorizations(&node, &id).await?.iter().map(key_json).collect();
    Ok(Reply(json!({"Count": all.len(), "Authorizations": all})))
}

pub(super) async fn get_key(
    Manager(node): Manager,
    Path((id, key_id)): Path<(String, String)>,
) -> Result<Reply, AwsError> {
    Ok(Reply(key_json(&authorization(&node, &id, &key_id).await?)))
}

pub(super) async fn put_key(
    Manager(node): Manager,
    State(context): State<Context>,
    Path((id, key_id)): Path<(String, String)>,
    request: Request,
) -> Result<Reply, AwsError> {
    let state: KeyState = parse(&context, request).await?;
    authorization(&node, &id, &key_id).await?;
    Ok(Reply(key_json(&node.catalog().enable_api_key(&id, &key_id, state.enabled).await?)))
}

/// Revokes a key. As on AWS, a missing authorization is no error.
pub(super) async fn delete_key(
    Manager(node): Manager,
    Path((id, key_id)): Path<(String, String)>,
) -> Result<Reply, AwsError> {
    let keys = authorizations(&node, &id).await?;
    if keys.iter().any(|key| key.id == key_id) {
        match node.catalog().revoke_api_key(&id, &key_id).await {
            Ok(_) | Err(NodeError::UnknownApiKey(_)) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(Reply(json!({"Result": "Deleted"})))
}
