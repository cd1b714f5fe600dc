//! The ingest listener, which may face the internet.
//!
//! With an API key it serves only appends, so not even a backend key can read or change anything here. It also has the
//! routes that accept a player token, but only for such a token. Preflights and `/healthz` need no credentials.

use std::sync::Arc;

use axum::middleware;
use futures::future::BoxFuture;
use galoo_node::{NodeHandle, transport::listener::Listener};

use crate::{
    Context, Shared, aliases, aws, changes, events, liveness, player_tokens::require_token, serve_routes, state,
};

/// Serves the ingest routes until `stopped` resolves.
pub fn serve_ingest(
    node_handle: Arc<NodeHandle>,
    listener: Listener,
    stopped: BoxFuture<'static, ()>,
) -> BoxFuture<'static, std::io::Result<()>> {
    let routes = events::append_routes().merge(aws::event_routes()).merge(liveness()).into_router();
    let for_tokens = state::routes().merge(aliases::routes()).merge(changes::routes()).into_router();
    let routes = routes.merge(for_tokens.route_layer(middleware::from_fn(require_token)));
    serve_routes(routes, Context(Arc::new(Shared::for_ingest(node_handle))), listener, stopped)
}
