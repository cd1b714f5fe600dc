//! The HTTP endpoints: Prometheus metrics at `/metrics`, liveness at `/healthz`, and live rollups for web pages.
//!
//! `/games/GAME/rollups/TABLE/live` sends each changed bucket as a server-sent event
//! (<https://html.spec.whatwg.org/multipage/server-sent-events.html>).

use std::{convert::Infallible, future::Future, sync::Arc};

use axum::{
    Router,
    extract::{Path, RawQuery, State},
    http::{HeaderMap, HeaderValue, StatusCode, header::ACCESS_CONTROL_ALLOW_ORIGIN},
    response::{
        Sse,
        sse::{Event, KeepAlive},
    },
    routing::get,
};
use futures::{Stream, StreamExt};
use galoo_node::{NodeError, NodeHandle, service::Watcher};
use galoo_proto::{
    data::{RollupBucket, WatchRollupRequest},
    json::bucket_json,
};
use metrics_exporter_prometheus::PrometheusHandle;
use serde_json::json;
use tokio::net::TcpListener;
use tonic::{Code, Status};

/// The state of the request handlers.
#[derive(Clone)]
struct Context {
    node_handle: Arc<NodeHandle>,
    allow_origin: Option<HeaderValue>,
}

/// Serves until `stopped` resolves. `allow_origin` is the value of the `Access-Control-Allow-Origin` response header.
pub async fn serve(
    node_handle: Arc<NodeHandle>,
    listener: TcpListener,
    metrics: PrometheusHandle,
    allow_origin: Option<HeaderValue>,
    stopped: impl Future<Output = ()> + Send + 'static,
) -> std::io::Result<()> {
    let routes = Router::new()
        .route("/healthz", get(|| async { "ok\n" }))
        .route("/metrics", get(move || async move { metrics.render() }))
        .route("/games/{game}/rollups/{table}/live", get(live))
        .with_state(Context { node_handle, allow_origin });
    axum::serve(listener, routes).with_graceful_shutdown(stopped).await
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
    let node = node_handle.node().map_err(|status| refusal(&status))?.clone();
    let watcher = Watcher::new(node, WatchRollupRequest { game, table, from_ms }).await;
    let watcher = watcher.map_err(|error| refusal(&error.into()))?;
    let events = watcher.buckets(node_handle.stopping()).map(|bucket| Ok(event(bucket)));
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
