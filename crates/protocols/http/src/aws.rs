//! The REST API of the AWS Game Analytics Pipeline (<https://github.com/awslabs/game-analytics-pipeline>).
//!
//! An application is a game, and an authorization is one of its ingest keys. Responses and errors have that product's
//! form, not the form of Galoo's own routes.
//!
//! The pipeline's game servers bypass this API and write to a stream, which [`kinesis`] serves.

mod error;
mod events;
mod guard;
pub(crate) mod kinesis;
mod management;
mod mapping;

use axum::{
    http::{HeaderMap, header::AUTHORIZATION},
    middleware,
    routing::post,
};

pub(crate) use self::{
    error::{error_response_name, error_responses},
    events::routes as event_routes,
};
use crate::{Context, openapi::Routes};

/// The path prefixes of every route. `/live` is the name of the product's API Gateway stage.
const PREFIXES: [&str; 2] = ["", "/live"];

fn group() -> Routes {
    Routes::tagged("AWS pipeline").with_prefixes(&PREFIXES)
}

/// Returns all routes, for the main HTTP port. The OpenAPI document omits the Kinesis API, which AWS describes.
pub(crate) fn routes(context: &Context) -> Routes {
    let guard = middleware::from_fn_with_state(context.clone(), guard::apply);
    let management = management::routes().map(|router| router.route_layer(guard));
    management.merge(event_routes()).map(|router| router.route("/", post(kinesis::handle)))
}

/// Returns the last word of the `Authorization` header, which is the key with or without a `Bearer` scheme.
fn presented_key(headers: &HeaderMap) -> Option<&str> {
    headers.get(AUTHORIZATION)?.to_str().ok()?.split_ascii_whitespace().next_back()
}
