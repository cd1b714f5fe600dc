//! The HTTP server: the JSON data API under `/v1`, Prometheus metrics at `/metrics`, liveness at `/healthz`, readiness
//! at `/readyz`, and live rollups for web pages. `docs/reference/http.md` is the reference of the data API.
//!
//! A data handler checks access, parses its request, calls the node's [`Service`] and encodes the result. Event
//! properties and JSON cells pass through as text, so no number is ever rounded.
//!
//! | module | responsibility |
//! |---|---|
//! | `connections`, `cors` | connection limits and request metrics; cross-origin headers |
//! | `calls` | many requests over one WebSocket |
//! | `openapi` | the declaration of a route, and the document that describes all routes |
//! | `access`, `admin`, `monitoring` | credentials, roles and origin checks; the table of operations; the metrics |
//! | `player_tokens` | issuing and revoking player tokens; authenticating game clients |
//! | `body`, `query` | bodies and their limits; query strings |
//! | `json`, `value`, `error` | JSON parsing and output; cell values; the error response |
//! | `events`, `scan`, `stream`, `changes` | appends; scans; the event stream; state changes |
//! | `state`, `route` | reads, mutations and transactions; the header that names a player's leader |
//! | `indexes`, `property_indexes` | indexes on state and their queries; indexes on event properties |
//! | `leaderboards`, `sql`, `rollups` | leaderboard reads; SQL through [`SqlRunner`]; live rollups |
//! | `table_metrics` | a view or a rollup as Prometheus metrics |
//! | `documents` | dashboards and saved queries |
//! | `console`, `rpc` | the web console's files; gRPC-Web through [`RpcRunner`] |
//! | `ingest`, `aws` | the listener for game clients; the AWS Game Analytics Pipeline's routes and the Kinesis API |

/// Implements `JsonSchema` for a type whose schema has a name but cannot be derived.
macro_rules! named_schema {
    ($type:ty, $name:literal, |$generator:ident| $schema:expr) => {
        impl schemars::JsonSchema for $type {
            fn schema_name() -> std::borrow::Cow<'static, str> {
                $name.into()
            }

            fn json_schema($generator: &mut schemars::SchemaGenerator) -> schemars::Schema {
                $schema
            }
        }
    };
}

mod access;
mod admin;
mod aliases;
mod aws;
mod body;
mod calls;
mod changes;
mod connections;
mod console;
mod cors;
mod documents;
mod entity_kinds;
mod error;
mod events;
mod indexes;
mod ingest;
mod json;
mod leaderboards;
mod monitoring;
mod openapi;
mod player_tokens;
mod property_indexes;
mod query;
mod rollups;
mod route;
mod rpc;
mod scan;
mod sql;
mod state;
mod stream;
mod table_metrics;
mod value;

use std::{
    ops::Deref,
    sync::{Arc, OnceLock},
};

use axum::{
    Router,
    extract::State,
    http::{HeaderValue, Method, StatusCode, Uri, header::AUTHORIZATION},
    response::Response,
};
use futures::future::BoxFuture;
use galoo_node::{NodeHandle, access::Security, service::Service, transport::listener::Listener};

use self::{
    access::Caller,
    body::Budget,
    error::{ApiError, ErrorCode},
    openapi::{Document, Routes},
};
pub use self::{
    aws::kinesis::fuzz_kinesis,
    ingest::serve_ingest,
    rpc::RpcRunner,
    sql::{SqlFailure, SqlRequest, SqlRunner},
    stream::STREAMS_MAX,
};

/// The protocol's name in metrics and in the audit log.
const PROTOCOL: &str = "http";

/// The state of the request handlers of one listener. The router clones it several times for each request.
#[derive(Clone)]
struct Context(Arc<Shared>);

impl Deref for Context {
    type Target = Shared;

    fn deref(&self) -> &Shared {
        &self.0
    }
}

#[derive(Clone)]
struct Shared {
    service: Service,
    /// Whether every request needs an API key or a player token.
    key_required: bool,
    /// Whether the listener accepts requests without a key and is bound to a loopback address.
    is_loopback: bool,
    /// The origin whose pages may use the API without a key, or `*` to allow all pages that have one.
    allow_origin: Option<HeaderValue>,
    /// The memory of request bodies.
    requests: Budget,
    /// The memory of responses that clients have not read yet.
    responses: Budget,
}

impl Shared {
    fn new(node_handle: Arc<NodeHandle>, allow_origin: Option<HeaderValue>) -> Self {
        let requests = Budget::new("request bodies", node_handle.memory_budget());
        let responses = Budget::new("unread responses", node_handle.memory_budget());
        let service = Service::new(node_handle);
        Self { service, key_required: false, is_loopback: false, allow_origin, requests, responses }
    }

    /// Creates the state of the ingest listener, which requires a key and therefore allows every origin.
    fn for_ingest(node_handle: Arc<NodeHandle>) -> Self {
        Self { key_required: true, ..Self::new(node_handle, Some(HeaderValue::from_static("*"))) }
    }

    fn security(&self) -> &Security {
        &self.service.node_handle().config().security
    }

    /// Returns whether a request must be authenticated on a route that is open to pages of any origin.
    fn checks_public_route(&self, Caller { headers, origin }: &Caller) -> bool {
        let node_handle = self.service.node_handle();
        (headers.contains_key(AUTHORIZATION) && node_handle.checks_passwords())
            || access::foreign_host(self, headers).is_some()
            || node_handle.without_credentials(PROTOCOL, *origin).is_err()
            || self.security().is_enforced()
    }
}

/// Serves until `stopped` resolves. `allow_origin` is the value of the `Access-Control-Allow-Origin` response header.
pub fn serve(
    node_handle: Arc<NodeHandle>,
    listener: Listener,
    metrics: fn() -> String,
    allow_origin: Option<HeaderValue>,
    sql: Arc<dyn SqlRunner>,
    rpc: RpcRunner,
    stopped: BoxFuture<'static, ()>,
) -> BoxFuture<'static, std::io::Result<()>> {
    let is_loopback = match listener.local_addr() {
        Ok(addr) => addr.ip().to_canonical().is_loopback(),
        Err(error) => return Box::pin(std::future::ready(Err(error))),
    };
    let context = Context(Arc::new(Shared { is_loopback, ..Shared::new(node_handle, allow_origin) }));
    let routes = liveness()
        .get("/readyz", ready, |route| {
            route
                .named("checkReadiness", "Check readiness")
                .public()
                .returns_text(200, "text/plain", "The node is ready.")
                .returns_text(503, "text/plain", "One `reason: message` line per problem.")
        })
        .get("/safe-to-stop", safe_to_stop, |route| {
            route
                .named("checkSafeToStop", "Check whether the node may stop")
                .public()
                .returns_text(200, "text/plain", "Every shard keeps a majority of working replicas without this node.")
                .returns_text(503, "text/plain", "One line per reason why the node must not stop.")
        })
        .merge(rollups::routes())
        .merge(monitoring::routes(metrics))
        .merge(events::append_routes())
        .merge(scan::routes())
        .merge(property_indexes::routes())
        .merge(stream::routes())
        .merge(changes::routes())
        .merge(state::routes())
        .merge(indexes::routes())
        .merge(aliases::routes())
        .merge(documents::routes())
        .merge(entity_kinds::routes())
        .merge(player_tokens::routes())
        .merge(leaderboards::routes())
        .merge(table_metrics::routes(sql.clone()))
        .merge(sql::routes(sql))
        .merge(rpc::routes(rpc))
        .merge(console::routes())
        .merge(aws::routes(&context));
    // The document also describes its own route.
    let document = Arc::new(OnceLock::new());
    let handler = {
        let document = document.clone();
        move |context, caller| openapi(context, caller, document)
    };
    let routes = routes.get("/v1/openapi.json", handler, |route| {
        let route = route.named("readOpenApi", "Read this document").returns::<json::AnyObject>("The document.");
        route.fails_with(&[401, 403, 429, 503])
    });
    document.get_or_init(|| routes.document());
    serve_routes(routes.into_router(), context, listener, stopped)
}

fn liveness() -> Routes {
    Routes::tagged("Monitoring").get(
        "/healthz",
        async || "ok\n",
        |route| {
            let route =
                route.named("checkLiveness", "Check liveness").about("The ingest listener also serves this route.");
            route.public().returns_text(200, "text/plain", "The process is running.")
        },
    )
}

/// Serves `routes` with CORS, connection accounting and JSON errors for unknown paths and methods.
///
/// The futures are boxed, so that the server's code is compiled in this crate, at its optimisation level.
fn serve_routes(
    routes: Router<Context>,
    context: Context,
    listener: Listener,
    stopped: BoxFuture<'static, ()>,
) -> BoxFuture<'static, std::io::Result<()>> {
    let routes: Router =
        routes.fallback(unknown_path).method_not_allowed_fallback(unknown_method).with_state(context.clone());
    Box::pin(connections::serve(routes, context, listener, stopped))
}

/// Returns whether a path is a probe, the metrics or a live rollup. The API's middleware does not apply to these.
fn is_monitoring(path: &str) -> bool {
    matches!(path, "/healthz" | "/readyz" | "/safe-to-stop" | "/metrics") || is_live_rollup(path)
}

fn is_live_rollup(path: &str) -> bool {
    path.starts_with("/games/")
}

async fn openapi(
    State(context): State<Context>,
    caller: Caller,
    document: Arc<OnceLock<Document>>,
) -> Result<Response, ApiError> {
    if context.checks_public_route(&caller) {
        access::authenticate(&context, &caller.headers, caller.origin).await?;
    }
    Ok(json::response(document.get().map(|text| String::clone(text)).unwrap_or_default()))
}

async fn unknown_path(uri: Uri) -> ApiError {
    ApiError::not_found(format!("this listener has no route {}", uri.path()))
}

async fn unknown_method(method: Method, uri: Uri) -> ApiError {
    ApiError::new(ErrorCode::MethodNotAllowed, format!("{} does not accept {method}", uri.path()))
}

/// Responds with 200 if the node is ready, and otherwise with 503 and one `reason: message` line per problem.
async fn ready(State(context): State<Context>) -> (StatusCode, String) {
    let problems = context.service.node_handle().readiness().await;
    if galoo_node::is_ready(&problems) {
        return (StatusCode::OK, "ok\n".to_owned());
    }
    let lines: Vec<_> = problems.iter().map(|problem| format!("{}: {}\n", problem.reason, problem.message)).collect();
    (StatusCode::SERVICE_UNAVAILABLE, lines.concat())
}

/// Responds with 200 if every group keeps a working majority without this node, and otherwise with 503 and the reasons.
async fn safe_to_stop(State(context): State<Context>) -> (StatusCode, String) {
    let risks = match context.service.node() {
        Ok(node) => node.status().stop_risks().await,
        Err(status) => vec![status.message().to_owned()],
    };
    let status = if risks.is_empty() { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    (status, if risks.is_empty() { "ok\n".to_owned() } else { risks.join("\n") + "\n" })
}
