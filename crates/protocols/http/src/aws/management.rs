//! The routes that manage applications and their authorizations.
//!
//! [`super::guard`] authorizes and audits their requests.

use std::sync::Arc;

use axum::{
    Extension,
    extract::{FromRequestParts, Path},
    http::{StatusCode, request::Parts},
    response::{IntoResponse, Response},
};
use chrono::{DateTime, SecondsFormat};
use galoo_node::{ApiKeyScope, Node, NodeError, ObjectKind};
use galoo_proto::{
    admin::{ApiKey, CreateApiKeyRequest},
    limits::{DESCRIPTION_BYTES_MAX, DISPLAY_NAME_BYTES_MAX, PLAYER_PATH_BYTES_MAX},
    meta::Application,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::{error::AwsError, guard::Affected};
use crate::{
    Context,
    body::Body,
    json::{Json, utf8},
    openapi::Routes,
};

pub(super) fn routes() -> Routes {
    super::group()
        .post("/applications", create_application, |route| {
            route
                .named("createApplication", "Create an application and its game")
                .accepts::<Labels>(&[r#"{"Name": "RPG", "Description": "The live game"}"#])
                .returns::<AwsApplication>("The application.")
                .fails_with(&[409, 504])
        })
        .get("/applications", list_applications, |route| {
            let route = route.named("listApplications", "List the applications");
            route.returns::<AwsApplications>("All applications.").fails_with(&[504])
        })
        .put("/applications/{id}", put_application, |route| {
            route
                .named("putApplication", "Replace an application's settings, or make a game an application")
                .accepts::<Labels>(&[r#"{"Name": "RPG", "PlayerPath": "account.id"}"#])
                .returns::<AwsApplication>("The application.")
                .fails_with(&[409, 504])
        })
        .get("/applications/{id}", get_application, |route| {
            let route = route.named("getApplication", "Read an application");
            route.returns::<AwsApplication>("The application.").fails_with(&[504])
        })
        .delete("/applications/{id}", delete_application, |route| {
            route
                .named("deleteApplication", "Delete an application and its keys")
                .about("The game and its events remain. A missing application is no error.")
                .returns::<Deleted>("The application does not exist any more.")
                .writes()
        })
        .post("/applications/{id}/authorizations", create_key, |route| {
            route
                .named("createAuthorization", "Create an ingest key")
                .accepts::<Labels>(&[r#"{"Name": "android", "Description": "The Android client"}"#])
                .returns::<AwsCreatedAuthorization>("The authorization and its key.")
                .fails_with(&[409, 504])
        })
        .get("/applications/{id}/authorizations", list_keys, |route| {
            route
                .named("listAuthorizations", "List the ingest keys")
                .returns::<AwsAuthorizations>("The authorizations, or none if the application does not exist.")
                .fails_with(&[504])
        })
        .get("/applications/{id}/authorizations/{key}", get_key, |route| {
            let route = route.named("getAuthorization", "Read an ingest key");
            route.returns::<AwsAuthorization>("The authorization.").fails_with(&[504])
        })
        .put("/applications/{id}/authorizations/{key}", put_key, |route| {
            route
                .named("putAuthorization", "Enable or disable an ingest key")
                .accepts::<KeyState>(&[r#"{"Enabled": false}"#])
                .returns::<AwsAuthorization>("The authorization.")
                .fails_with(&[409, 504])
        })
        .delete("/applications/{id}/authorizations/{key}", delete_key, |route| {
            let route = route.named("deleteAuthorization", "Revoke an ingest key").about("A missing one is no error.");
            route.returns::<AwsDeletedAuthorization>("The authorization does not exist any more.").writes()
        })
}

/// The node, for a management request. Its meta replica has every acknowledged change.
struct Manager(Arc<Node>);

impl FromRequestParts<Context> for Manager {
    type Rejection = AwsError;

    async fn from_request_parts(_: &mut Parts, context: &Context) -> Result<Self, AwsError> {
        let node = context.service.node()?;
        node.catalog().sync_catalog().await?;
        Ok(Self(node.clone()))
    }
}

/// The name and the description of an application or an authorization.
#[derive(Deserialize, JsonSchema)]
#[serde(rename = "AwsApplicationRequest", rename_all = "PascalCase", expecting = "an object")]
struct Labels {
    #[schemars(required, length(min = 1, max = DISPLAY_NAME_BYTES_MAX))]
    name: Option<String>,
    #[schemars(length(max = DESCRIPTION_BYTES_MAX))]
    description: Option<String>,
    /// Only for an application: the dotted path of the player id in `event_data`.
    #[schemars(length(max = PLAYER_PATH_BYTES_MAX))]
    player_path: Option<String>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(rename = "AwsAuthorizationState", rename_all = "PascalCase", expecting = "an object")]
struct KeyState {
    enabled: bool,
}

fn parse<T: DeserializeOwned>(bytes: &Body) -> Result<T, AwsError> {
    serde_json::from_str(utf8(bytes)?).map_err(|error| {
        if error.is_data() { AwsError::invalid_parameter(error) } else { AwsError::new(StatusCode::BAD_REQUEST, error) }
    })
}

fn parse_labels(bytes: &Body) -> Result<Application, AwsError> {
    let labels: Labels = parse(bytes)?;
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

#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase")]
struct AwsApplication {
    application_id: String,
    application_name: String,
    description: String,
    #[schemars(extend("format" = "date-time"))]
    created_at: String,
    #[schemars(extend("format" = "date-time"))]
    updated_at: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    player_path: String,
}

impl AwsApplication {
    fn of(id: String, application: Application) -> Self {
        Self {
            application_id: id,
            application_name: application.name,
            description: application.description,
            created_at: time_text(application.created_ms),
            updated_at: time_text(application.updated_ms),
            player_path: application.player_path,
        }
    }
}

impl IntoResponse for AwsApplication {
    fn into_response(self) -> Response {
        (Extension(Affected { game: Some(self.application_id.clone()), key: None }), Json(self)).into_response()
    }
}

#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase")]
struct AwsApplications {
    count: usize,
    applications: Vec<AwsApplication>,
}

#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase")]
struct AwsAuthorization {
    api_key_id: String,
    api_key_name: String,
    api_key_description: String,
    application_id: String,
    enabled: bool,
    #[schemars(extend("format" = "date-time"))]
    created_at: String,
    #[schemars(extend("format" = "date-time"))]
    updated_at: String,
}

impl AwsAuthorization {
    fn of(key: ApiKey) -> Self {
        Self {
            api_key_id: key.id,
            api_key_name: key.name,
            api_key_description: key.description,
            application_id: key.game,
            enabled: key.enabled,
            created_at: time_text(key.created_ms),
            updated_at: time_text(key.updated_ms),
        }
    }

    fn affected(&self) -> Extension<Affected> {
        let key = format!("key {}, {}", self.api_key_id, if self.enabled { "enabled" } else { "disabled" });
        Extension(Affected { game: Some(self.application_id.clone()), key: Some(key) })
    }
}

#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase")]
struct AwsCreatedAuthorization {
    #[serde(flatten)]
    authorization: AwsAuthorization,
    /// The ingest key. No other response contains it.
    api_key_value: String,
}

#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase")]
struct AwsAuthorizations {
    count: usize,
    authorizations: Vec<AwsAuthorization>,
}

#[derive(Serialize, JsonSchema)]
#[schemars(inline)]
enum Deleted {
    #[serde(rename = "Delete successful")]
    Application,
}

#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase")]
struct AwsDeletedAuthorization {
    #[schemars(extend("enum" = ["Deleted"]))]
    result: &'static str,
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

async fn create_application(
    Manager(node): Manager,
    Extension(body): Extension<Arc<Body>>,
) -> Result<impl IntoResponse, AwsError> {
    let labels = parse_labels(&body)?;
    let (id, application) = node.catalog().create_application(labels).await?;
    Ok(AwsApplication::of(id, application))
}

async fn list_applications(Manager(node): Manager) -> Json<AwsApplications> {
    let games = node.catalog().games().into_iter();
    let all: Vec<_> =
        games.filter_map(|game| Some(AwsApplication::of(game.name.clone(), game.application.clone()?))).collect();
    Json(AwsApplications { count: all.len(), applications: all })
}

async fn get_application(Manager(node): Manager, Path(id): Path<String>) -> Result<impl IntoResponse, AwsError> {
    Ok(AwsApplication::of(id.clone(), application_of(&node, &id)?))
}

/// Replaces an application's settings, or makes an existing game an application. The AWS product has no such route.
async fn put_application(
    Manager(node): Manager,
    Path(id): Path<String>,
    Extension(body): Extension<Arc<Body>>,
) -> Result<impl IntoResponse, AwsError> {
    let labels = parse_labels(&body)?;
    let application = node.catalog().register_application(&id, labels).await?;
    Ok(AwsApplication::of(id, application))
}

/// Deletes the registration and its keys. As on AWS, the events remain, and a missing application is no error.
async fn delete_application(Manager(node): Manager, Path(id): Path<String>) -> Result<impl IntoResponse, AwsError> {
    if node.catalog().application(&id).is_some() {
        node.catalog().deregister_application(&id).await?;
    }
    Ok(Json(Deleted::Application))
}

async fn create_key(
    Manager(node): Manager,
    Path(id): Path<String>,
    Extension(body): Extension<Arc<Body>>,
) -> Result<impl IntoResponse, AwsError> {
    let Application { name, description, .. } = parse_labels(&body)?;
    application_of(&node, &id)?;
    let request = CreateApiKeyRequest { game: id, scope: ApiKeyScope::Ingest.into(), name, description };
    let created = node.catalog().create_api_key(request).await?;
    let authorization = AwsAuthorization::of(created.key.unwrap_or_default());
    Ok((authorization.affected(), Json(AwsCreatedAuthorization { authorization, api_key_value: created.secret })))
}

async fn list_keys(Manager(node): Manager, Path(id): Path<String>) -> Result<impl IntoResponse, AwsError> {
    let all: Vec<_> = authorizations(&node, &id).await?.into_iter().map(AwsAuthorization::of).collect();
    Ok(Json(AwsAuthorizations { count: all.len(), authorizations: all }))
}

async fn get_key(
    Manager(node): Manager,
    Path((id, key_id)): Path<(String, String)>,
) -> Result<impl IntoResponse, AwsError> {
    Ok(Json(AwsAuthorization::of(authorization(&node, &id, &key_id).await?)))
}

async fn put_key(
    Manager(node): Manager,
    Path((id, key_id)): Path<(String, String)>,
    Extension(body): Extension<Arc<Body>>,
) -> Result<impl IntoResponse, AwsError> {
    let state: KeyState = parse(&body)?;
    authorization(&node, &id, &key_id).await?;
    let changed = AwsAuthorization::of(node.catalog().enable_api_key(&id, &key_id, state.enabled).await?);
    Ok((changed.affected(), Json(changed)))
}

/// Revokes a key. As on AWS, a missing authorization is no error.
async fn delete_key(
    Manager(node): Manager,
    Path((id, key_id)): Path<(String, String)>,
) -> Result<impl IntoResponse, AwsError> {
    if galoo_auth::ApiKeyHash::of(&key_id).is_some() {
        return Err(AwsError::invalid_parameter("the path has a key's ApiKeyValue; give its ApiKeyId"));
    }
    let keys = authorizations(&node, &id).await?;
    if keys.iter().any(|key| key.id == key_id) {
        match node.catalog().revoke_api_key(&id, &key_id).await {
            Ok(_) | Err(NodeError::NotFound(ObjectKind::ApiKey, _)) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(Json(AwsDeletedAuthorization { result: "Deleted" }))
}
