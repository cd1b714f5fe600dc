//! `POST /v1/games/GAME/sql`. The server supplies the engine as a [`SqlRunner`], so this crate does not link it.

use std::{net::SocketAddr, sync::Arc};

use axum::{
    Extension,
    extract::{ConnectInfo, Path, Request, State, rejection::PathRejection},
    http::{HeaderMap, HeaderValue, header},
    response::Response,
};
use futures::future::BoxFuture;
use galoo_node::{
    Node,
    access::{Action, Client, Credentials, Permission, Principal},
};
use galoo_proto::{limits::STALENESS_MS_MAX, value::Value};
use schemars::JsonSchema;
use serde::Deserialize;

use crate::{
    Context,
    access::Post,
    body, connections,
    error::{ApiError, ErrorCode},
    json::{self, List},
    openapi::{Routes, foreign::SqlResponse},
    value::Given,
};

/// Maximum parameters of a statement, as in the Postgres protocol.
const PARAMETERS_MAX: usize = 65_535;

/// Runs SQL for the HTTP API.
pub trait SqlRunner: Send + Sync {
    /// Authorizes and runs one statement, and returns `{"columns":[...],"rows":[...]}`.
    ///
    /// Dropping the future cancels the statement, unless it has begun to commit.
    fn run(&self, request: SqlRequest) -> BoxFuture<'static, Result<String, SqlFailure>>;
}

/// A statement and its sender.
pub struct SqlRequest {
    /// The game, which is the database.
    pub game: String,
    /// The client's address.
    pub addr: SocketAddr,
    /// The authenticated client.
    pub client: Client,
    /// The user name in its Basic credentials, on a node without certificates.
    pub user: Option<String>,
    /// The SQL text.
    pub query: String,
    /// The values of `$1`, `$2` and so on.
    pub parameters: Vec<Value>,
    /// The value of `galoo.max_staleness`, in milliseconds.
    pub max_staleness_ms: u64,
    /// Whether the statement was stored when event times had the type `timestamp`.
    pub has_plain_times: bool,
}

/// The error of a statement.
#[derive(Debug)]
pub struct SqlFailure {
    /// The five-character SQLSTATE.
    pub sqlstate: &'static str,
    /// The message, including any hint.
    pub message: String,
    /// The delay before a retry, if a rate limit was exceeded.
    pub retry_after_ms: Option<u64>,
}

impl From<SqlFailure> for ApiError {
    fn from(SqlFailure { sqlstate, message, retry_after_ms }: SqlFailure) -> Self {
        let mut error = match sqlstate {
            "28000" => Self::unauthenticated(message),
            "28P01" | "42501" => Self::denied(message),
            "3D000" => Self::not_found(message),
            "42P17" => Self::new(ErrorCode::AlreadyExists, message),
            "53100" | "53300" => Self::exhausted(message),
            "53400" if retry_after_ms.is_some() => Self::exhausted(message),
            "57P01" | "57P03" => Self::unavailable(message),
            "40001" => Self::new(ErrorCode::Aborted, message),
            "40003" => Self::new(ErrorCode::OutcomeUnknown, message),
            "XX000" => Self::new(ErrorCode::Internal, message),
            "XX001" => Self::new(ErrorCode::DataLoss, message),
            _ => Self::new(ErrorCode::SqlError, message),
        };
        error.retry_after_ms = retry_after_ms.or(error.retry_after_ms);
        error.details.sqlstate = Some(sqlstate);
        error
    }
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename = "SqlRequest")]
struct SqlJson<'a> {
    /// One statement.
    query: String,
    /// The values of `$1`, `$2` and so on.
    #[serde(default, borrow)]
    parameters: List<Given<'a>, PARAMETERS_MAX>,
    /// A query may read a snapshot of up to this age. With 0, it reads a new one. Writes ignore it.
    #[schemars(range(max = STALENESS_MS_MAX), extend("default" = 0))]
    max_staleness_ms: Option<u64>,
    /// The statement was stored before cluster version 5, and reads `event_time` and `ingest_time` as `timestamp` in
    /// UTC.
    #[serde(default)]
    plain_times: bool,
}

pub(crate) fn routes(runner: Arc<dyn SqlRunner>) -> Routes {
    let routes = Routes::tagged("SQL").post("/v1/games/{game}/sql", run, |route| {
        route
            .named("runSql", "Run one SQL statement")
            .about(
                "A statement can write, but this route refuses `Idempotency-Key`. After a 504 or a lost connection, \
                 check whether the write happened before you repeat it. Once a user exists, the route needs Basic \
                 credentials or a key whose role permits the statement. A result over 64 MiB is a 400.",
            )
            .accepts::<SqlJson<'_>>(&[
                r#"{"query": "SELECT count(*) AS n FROM events WHERE event_type = $1", "parameters": ["login"]}"#,
                r#"{"query": "SELECT count(*) AS n FROM events", "max_staleness_ms": 5000}"#,
            ])
            .returns::<SqlResponse>("The result, which is never truncated. A write returns no columns.")
            .writes()
    });
    routes.map(|router| router.layer(Extension(runner)))
}

/// Applies the login rule of the Postgres protocol: once a user exists, SQL needs credentials. The other routes need
/// them only from cluster version 5 on. Returns the user name that a trusted client gave.
pub(crate) fn log_in(node: &Node, client: &Client, headers: &HeaderMap) -> Result<Option<String>, ApiError> {
    if client.principal != Principal::Anonymous {
        return Ok(None);
    }
    if node.meta().users().len() > 0 {
        return Err(ApiError::unauthenticated(
            "this cluster has users, so a call needs Basic credentials or an API key",
        ));
    }
    Ok(match Credentials::of_header(headers.get(header::AUTHORIZATION).map(HeaderValue::as_bytes))? {
        Credentials::Password(user, _) => Some(user),
        Credentials::None | Credentials::Key(_) => None,
    })
}

async fn run(
    State(context): State<Context>,
    Extension(runner): Extension<Arc<dyn SqlRunner>>,
    ConnectInfo(peer): ConnectInfo<connections::Client>,
    path: Result<Path<String>, PathRejection>,
    request: Request,
) -> Result<Response, ApiError> {
    let Path(game) = path?;
    // The runner checks the permissions of the statement, and applies the rate limits.
    let post = Post::accept(&context, &game, Action::Describe, request).await?;
    let node = context.service.node()?;
    let (client, user) = (post.client.clone(), log_in(node, &post.client, &post.headers)?);
    if post.idempotency_key()?.is_some() {
        return Err(ApiError::invalid(
            "SQL does not accept an Idempotency-Key; to make a write safe to repeat, use a named job or the routes \
             for events and state",
        ));
    }
    node.access().authorize(&client.principal, Permission::Game(&game, Action::Describe)).await?;
    let SqlJson { query, parameters, max_staleness_ms, plain_times: has_plain_times } = json::parse(&post.body)?;
    let parameters = parameters.convert("parameters", Given::decode)?;
    let max_staleness_ms = max_staleness_ms.unwrap_or(0);
    // SQL sees only the games that this node already knows, and the game may have just been created on another.
    node.dispatcher().game(&game).await?;
    let result = runner
        .run(SqlRequest { game, addr: peer.addr, client, user, query, parameters, max_staleness_ms, has_plain_times })
        .await?;
    body::respond(&context, result)
}
