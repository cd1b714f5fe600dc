//! Cross-origin resource sharing (<https://fetch.spec.whatwg.org/#http-cors-protocol>).
//!
//! These headers only decide whether a page may read a response. [`crate::access::authenticate`] decides whether
//! a request runs at all.

use axum::{
    extract::Request,
    http::{HeaderValue, Method, StatusCode, header},
    response::{IntoResponse, Response},
};

use crate::{Context, is_live_rollup, is_monitoring};

/// How long a browser may cache a preflight, in seconds. Chromium accepts no more.
const PREFLIGHT_CACHE_SECONDS: &str = "7200";

/// Answers preflights, and adds the allowed origin to every API response, including errors.
pub(crate) async fn apply<F: Future<Output = Response>>(
    context: &Context,
    request: Request,
    run: impl FnOnce(Request) -> F,
) -> Response {
    let (path, is_preflight) = (request.uri().path(), *request.method() == Method::OPTIONS);
    // Where it needs credentials, a page sends a key for a live rollup, which needs a preflight.
    let takes_key = is_live_rollup(path) && context.service.node_handle().checks_passwords();
    if is_monitoring(path) && !(is_preflight && takes_key) {
        return run(request).await;
    }
    // A game client compares `Date` with its own clock.
    let is_grpc_web = path.starts_with("/v1/rpc/");
    let exposed = if is_grpc_web { "grpc-status, grpc-message" } else { "Retry-After, Galoo-Route, Date" };
    let has_origin = request.headers().contains_key(header::ORIGIN);
    let requested_headers = request.headers().get(header::ACCESS_CONTROL_REQUEST_HEADERS).cloned();
    let mut response = if is_preflight { StatusCode::NO_CONTENT.into_response() } else { run(request).await };
    let Some(origin) = context.allow_origin.clone() else { return response };
    let headers = response.headers_mut();
    headers.append(header::VARY, HeaderValue::from_static("Origin"));
    // A request without `Origin` needs no key. With `*` in its response, any page could read a cached copy.
    if origin == "*" && !has_origin {
        return response;
    }
    headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
    if is_preflight {
        headers.insert(header::ACCESS_CONTROL_ALLOW_METHODS, HeaderValue::from_static("GET, POST, PUT, DELETE"));
        headers.insert(header::ACCESS_CONTROL_MAX_AGE, HeaderValue::from_static(PREFLIGHT_CACHE_SECONDS));
        // The wildcard would not cover `Authorization`.
        if let Some(requested) = requested_headers {
            headers.insert(header::ACCESS_CONTROL_ALLOW_HEADERS, requested);
        }
    } else {
        headers.insert(header::ACCESS_CONTROL_EXPOSE_HEADERS, HeaderValue::from_static(exposed));
    }
    response
}
