//! The ingest listener, which may face the internet.
//!
//! It serves only appends with an API key, their CORS preflights and `/healthz`. No other route is in its router, so
//! not even a backend key can read or change anything here.

use std::sync::Arc;

use axum::routing::get;
use futures::future::BoxFuture;
use galoo_node::{NodeHandle, transport::listener::Listener};

use crate::{Context, aws, events, serve_routes};

/// Serves the ingest routes until `stopped` resolves.
pub fn serve_ingest(
    node_handle: Arc<NodeHandle>,
    listener: Listener,
    stopped: BoxFuture<'static, ()>,
) -> BoxFuture<'static, std::io::Result<()>> {
    let routes = events::append_routes().merge(aws::event_routes()).route("/healthz", get(|| async { "ok\n" }));
    serve_routes(routes, Context::for_ingest(node_handle), listener, stopped)
}
