//! `POST /v1/games/GAME/sql`. The server supplies the engine as a [`SqlRunner`], so this crate does not link it.

use std::{net::SocketAddr, sync::Arc};

use axum::{
    Extension, Router,
    extract::{ConnectInfo, Path, Request, State, rejection::PathRejection},
    http::{HeaderMap, StatusCode},
    response::Response,
    routing::post,
};
use base64::{Engine, engine::general_purpose::STANDARD};
use futures::future::BoxFuture;
use galoo_node::access::Action;
use galoo_proto::value::Value;
use serde::Deserialize;
use serde_json::value::RawValue;

use crate::{
    Context,
    access::{Authorization, Post},
    body,
    connections::Client,
    error::ApiError,
    json::{self, List},
    value,
};

/// Maximum parameters of a statement, as in the Postgres protocol.
const PARAMETERS_MAX: usize = 65_535;

/// Runs SQL for the HTTP API.
pub trait SqlRunner: Send + Sync {
    /// Authenticates the client, runs one statement and returns `{"columns":[...],"rows":[...]}`.
    ///
    /// Dropping the future cancels the statement, unless it has begun to commit.
    fn run(&self, request: SqlRequest) -> BoxFuture<'static, Result<String, SqlFailure>>;
}

/// A statement and its sender.
pub struct SqlRequest {
    /// The game, which is the database.
    pub game: String,
    /// The client's address.
    pub client: SocketAddr,
    /// The client's proof of identity.
    pub credentials: SqlCredentials,
    /// The SQL text.
    pub query: String,
    /// The values of `$1`, `$2` and so on.
    pub parameters: Vec<Value>,
}

/// The credentials of a [`SqlRequest`].
pub enum SqlCredentials {
    /// None, which suffices only while no SQL user exists.
    Anonymous,
    /// A backend key of the game, which has been verified.
    BackendKey,
    /// HTTP Basic credentials, which have not been verified.
    Password {
        /// The SQL user's name.
        user: String,
        /// The password in clear text.
        password: String,
    },
}

/// The error of a statement.
#[derive(Debug)]
pub struct SqlFailure {
    /// The five-character SQLSTATE.
    pub sqlstate: &'static str,
    /// The message, including any hint.
    pub message: String,
}

impl From<SqlFailure> for ApiError {
    fn from(SqlFailure { sqlstate, message }: SqlFailure) -> Self {
        let error = match sqlstate {
            "28000" => Self::unauthenticated(message),
            "28P01" | "42501" => Self::denied(message),
            "3D000" => Self::not_found(message),
            "53100" | "53300" => Self::exhausted(message),
            "57P01" | "57P03" => Self::unavailable(message),
            "40001" => Self::new(StatusCode::SERVICE_UNAVAILABLE, "aborted", message),
            "40003" => Self::new(StatusCode::GATEWAY_TIMEOUT, "outcome_unknown", message),
            "XX000" => Self::new(StatusCode::INTERNAL_SERVER_ERROR, "internal", message),
            "XX001" => Self::new(StatusCode::INTERNAL_SERVER_ERROR, "data_loss", message),
            _ => Self::new(StatusCode::BAD_REQUEST, "sql_error", message),
        };
        error.with("sqlstate", &json::string(sqlstate))
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct SqlJson<'a> {
    query: String,
    #[serde(default, borrow)]
    parameters: List<&'a RawValue, PARAMETERS_MAX>,
}

pub(crate) fn routes(runner: Arc<dyn SqlRunner>) -> Router<Context> {
    Router::new().route("/v1/games/{game}/sql", post(run)).layer(Extension(runner))
}

/// Returns the credentials of a request that has been authorized, so that any key in it is a backend key of the game.
fn credentials(headers: &HeaderMap) -> Result<SqlCredentials, ApiError> {
    match Authorization::of(headers)? {
        Authorization::Absent => Ok(SqlCredentials::Anonymous),
        Authorization::Key(_) => Ok(SqlCredentials::BackendKey),
        Authorization::Basic(encoded) => {
            let text = STANDARD.decode(encoded).ok().and_then(|bytes| String::from_utf8(bytes).ok());
            let Some((user, password)) = text.as_deref().and_then(|text| text.split_once(':')) else {
                return Err(ApiError::unauthenticated("Basic credentials must be USER:PASSWORD in base64"));
            };
            Ok(SqlCredentials::Password { user: user.to_owned(), password: password.to_owned() })
        }
    }
}

async fn run(
    State(context): State<Context>,
    Extension(runner): Extension<Arc<dyn SqlRunner>>,
    ConnectInfo(client): ConnectInfo<Client>,
    path: Result<Path<String>, PathRejection>,
    request: Request,
) -> Result<Response, ApiError> {
    let Path(game) = path?;
    let post = Post::accept(&context, &game, Action::Write, request).await?;
    let SqlJson { query, parameters } = json::parse(&post.body)?;
    let (parameters, credentials) = (parameters.convert("parameters", value::decode)?, credentials(&post.headers)?);
    // SQL sees only the games that this node already knows, and the game may have just been created on another.
    let node = context.service.node()?;
    node.game(&game).await?;
    let result = runner.run(SqlRequest { game, client: client.addr, credentials, query, parameters }).await?;
    body::respond(&context, result)
}
