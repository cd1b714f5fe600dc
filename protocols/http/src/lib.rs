//! The HTTP endpoints: Prometheus metrics at `/metrics`, liveness at `/healthz`, readiness at `/readyz`, and live
//! rollups for web pages.
//!
//! `/games/GAME/rollups/TABLE/live` sends each changed bucket as a server-sent event
//! (<https://html.spec.whatwg.org/multipage/server-sent-events.html>).

mod connections;

use std::{convert::Infallible, future::Future, sync::Arc};

use axum::{
    Router,
    extract::{ConnectInfo, Path, RawQuery, State},
    http::{HeaderMap, HeaderValue, StatusCode, header::ACCESS_CONTROL_ALLOW_ORIGIN},
    middleware,
    response::{
        Sse,
        sse::{Event, KeepAlive},
    },
    routing::get,
};
use futures::{Stream, StreamExt};
use galoo_node::{NodeError, NodeHandle, service::Watcher, transport::listener::Listener};
use galoo_proto::{
    data::{RollupBucket, WatchRollupRequest},
    json::bucket_json,
};
use metrics_exporter_prometheus::PrometheusHandle;
use serde_json::json;
use tonic::{Code, Status};

use self::connections::{Client, HttpListener};

/// The state of the request handlers.
#[derive(Clone)]
struct Context {
    node_handle: Arc<NodeHandle>,
    allow_origin: Option<HeaderValue>,
}

/// Serves until `stopped` resolves. `allow_origin` is the value of the `Access-Control-Allow-Origin` response header.
pub async fn serve(
    node_handle: Arc<NodeHandle>,
    listener: Listener,
    metrics: PrometheusHandle,
    allow_origin: Option<HeaderValue>,
    stopped: impl Future<Output = ()> + Send + 'static,
) -> std::io::Result<()> {
    let routes = Router::new()
        .route("/healthz", get(|| async { "ok\n" }))
        .route("/readyz", get(ready))
        .route("/metrics", get(move || async move { metrics.render() }))
        .route("/games/{game}/rollups/{table}/live", get(live))
        .layer(middleware::from_fn(connections::touch))
        .with_state(Context { node_handle, allow_origin });
    let service = routes.into_make_service_with_connect_info::<Client>();
    axum::serve(HttpListener(listener), service).with_graceful_shutdown(stopped).await
}

/// Responds with 200 if the node is ready, and otherwise with 503 and one `reason: message` line per problem.
async fn ready(State(context): State<Context>) -> (StatusCode, String) {
    let problems = context.node_handle.readiness().await;
    if problems.is_empty() {
        return (StatusCode::OK, "ok\n".to_owned());
    }
    let lines: Vec<_> = problems.iter().map(|problem| format!("{}: {}\n", problem.reason, problem.message)).collect();
    (StatusCode::SERVICE_UNAVAILABLE, lines.concat())
}

/// Maps a gRPC error to an HTTP status code and response body.
fn refusal(status: &Status) -> (StatusCode, String) {
    let code = match status.code() {
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::InvalidArgument | Code::FailedPrecondition => StatusCode::BAD_REQUEST,
        Code::Unavailable | Code::ResourceExhausted => StatusCode::SERVICE_UNAVAILABLE,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    };
    (code, format!("{}\n", status.message()))
}

/// Streams a rollup's buckets, starting at the optional `?from_ms=` timestamp.
async fn live(
    State(Context { node_handle, allow_origin }): State<Context>,
    ConnectInfo(client): ConnectInfo<Client>,
    Path((game, table)): Path<(String, String)>,
    RawQuery(query): RawQuery,
) -> Result<(HeaderMap, Sse<impl Stream<Item = Result<Event, Infallible>>>), (StatusCode, String)> {
    let from_ms = match query.as_deref() {
        None | Some("") => None,
        Some(query) => {
            let from_ms = query.strip_prefix("from_ms=").and_then(|text| text.parse().ok());
            let said = || format!("invalid query string {query:?}: expected from_ms=<Unix milliseconds>\n");
            Some(from_ms.ok_or_else(|| (StatusCode::BAD_REQUEST, said()))?)
        }
    };
    let in_flight = client.0.begin_request().map_err(|full| (StatusCode::SERVICE_UNAVAILABLE, format!("{full}\n")))?;
    let node = node_handle.node().map_err(|status| refusal(&status))?.clone();
    let watcher = Watcher::new(node, WatchRollupRequest { game, table, from_ms }).await;
    let watcher = watcher.map_err(|error| refusal(&error.into()))?;
    let events = watcher.buckets(node_handle.stopping()).map(move |bucket| {
        // The stream owns the guard, which keeps the connection open.
        let _in_flight = &in_flight;
        Ok(event(bucket))
    });
    let headers = allow_origin.into_iter().map(|origin| (ACCESS_CONTROL_ALLOW_ORIGIN, origin)).collect();
    Ok((headers, Sse::new(events).keep_alive(KeepAlive::default())))
}

/// Encodes a bucket, or the error that ends the stream, as a server-sent event.
fn event(bucket: Result<RollupBucket, NodeError>) -> Event {
    match bucket {
        Ok(RollupBucket { bucket_ms, rows }) => Event::default().event("bucket").data(bucket_json(bucket_ms, &rows)),
        Err(error) => Event::default().event("failed").data(json!({"message": error.to_string()}).to_string()),
    }
}
