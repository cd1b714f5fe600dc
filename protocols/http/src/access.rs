//! Decides whether a request may run, and reads the headers that accompany a body.
//!
//! A request with an API key has exactly the rights of that key. A request without one is trusted on the main listener,
//! unless a web page may have sent it. A page can make a browser send a GET or a `text/plain` POST to any address
//! without a preflight. With DNS rebinding, it can also make its own host name resolve to a loopback address, so that
//! its requests are not cross-origin at all.

use std::net::IpAddr;

use axum::{
    extract::Request,
    http::{HeaderMap, HeaderValue, header, uri::Authority},
};
use galoo_node::ApiKeyScope;
use galoo_proto::{limits::IDEMPOTENCY_KEY_BYTES_MAX, topic::SYSTEM_GAME};

use crate::{
    Context,
    body::{self, Body},
    error::ApiError,
    query::Query,
};

/// The class of a request, which determines the rights that it needs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Operation {
    /// Stores events. An ingest key allows nothing else.
    Append,
    /// Changes nothing.
    Read,
    /// Changes state or runs SQL.
    Write,
}

/// The content of the `Authorization` header.
pub(crate) enum Authorization<'a> {
    Absent,
    Key(&'a str),
    /// The base64 text of a SQL user's name and password. Only the SQL route checks it.
    Basic(&'a str),
}

impl<'a> Authorization<'a> {
    pub(crate) fn of(headers: &'a HeaderMap) -> Result<Self, ApiError> {
        let Some(value) = headers.get(header::AUTHORIZATION) else { return Ok(Self::Absent) };
        let text = value.to_str().map_err(|_| ApiError::denied("the Authorization header is not ASCII"))?.trim();
        Ok(match text.split_once(' ') {
            Some((scheme, key)) if scheme.eq_ignore_ascii_case("bearer") => Self::Key(key.trim_start()),
            Some((scheme, pair)) if scheme.eq_ignore_ascii_case("basic") => Self::Basic(pair.trim_start()),
            _ => Self::Key(text),
        })
    }
}

/// Checks that a request without an API key does not come from an untrusted web page.
pub(crate) fn check_keyless(context: &Context, headers: &HeaderMap) -> Result<(), ApiError> {
    if context.is_loopback
        && let Some(host) = headers.get(header::HOST)
        && !is_localhost_or_address(host)
    {
        return Err(ApiError::denied(format!(
            "the Host header is {host:?}; to prevent DNS rebinding, a request to a loopback listener without an API \
             key must use localhost or an IP address"
        )));
    }
    check_origin(context.allow_origin.as_ref(), headers)
}

/// Returns whether a `Host` header has a value that no DNS server controls.
fn is_localhost_or_address(host: &HeaderValue) -> bool {
    Authority::try_from(host.as_bytes()).is_ok_and(|authority| {
        let name = authority.host();
        name.eq_ignore_ascii_case("localhost") || name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
    })
}

/// Refuses a request from a web page, unless `allowed` is exactly its origin. `*` does not count, because it is set to
/// publish live rollups. Clients other than browsers send neither of the headers that this function reads.
fn check_origin(allowed: Option<&HeaderValue>, headers: &HeaderMap) -> Result<(), ApiError> {
    let Some(origin) = headers.get(header::ORIGIN) else {
        // The GET of a link, an image or a script has no `Origin`.
        if headers.get("sec-fetch-site").is_some_and(|site| site == "cross-site" || site == "same-site") {
            return Err(ApiError::denied("a page of another origin must use CORS, as fetch and EventSource do"));
        }
        return Ok(());
    };
    if allowed.is_some_and(|allowed| allowed != "*" && allowed.as_bytes().eq_ignore_ascii_case(origin.as_bytes())) {
        return Ok(());
    }
    Err(ApiError::denied(format!(
        "a page of the origin {origin:?} needs an API key, or http_allow_origin must name exactly that origin"
    )))
}

/// Checks that the client may perform `operation` on `game`.
pub(crate) async fn authorize(
    context: &Context,
    headers: &HeaderMap,
    game: &str,
    operation: Operation,
) -> Result<(), ApiError> {
    if game == SYSTEM_GAME {
        return Err(ApiError::denied(format!("game {game:?} stores Galoo's own data and has no HTTP routes")));
    }
    let Authorization::Key(key) = Authorization::of(headers)? else {
        if context.key_required {
            return Err(ApiError::unauthenticated("this listener requires the header Authorization: Bearer KEY"));
        }
        return check_keyless(context, headers);
    };
    let node = context.service.node()?;
    match node.check_api_key(key).await? {
        None => Err(ApiError::denied("the API key is unknown or disabled")),
        Some(grant) if grant.game != game => Err(ApiError::denied("the API key belongs to another game")),
        Some(grant) if matches!(grant.scope, ApiKeyScope::Ingest) && operation != Operation::Append => {
            Err(ApiError::denied("an ingest key can only append events"))
        }
        Some(_) => Ok(()),
    }
}

/// An authorized POST request.
pub(crate) struct Post {
    pub(crate) headers: HeaderMap,
    pub(crate) body: Body,
    /// Whether the body has one JSON text per line. Only an append accepts that.
    pub(crate) is_ndjson: bool,
}

impl Post {
    /// Authorizes a request and then reads its body, so a refused client takes no memory.
    pub(crate) async fn accept(
        context: &Context,
        game: &str,
        operation: Operation,
        request: Request,
    ) -> Result<Self, ApiError> {
        let headers = request.headers().clone();
        // No POST route has query parameters, and a client that sends one expects it to have an effect.
        let query = Query::parse(request.uri().query());
        let checked = authorize(context, &headers, game, operation).await.and_then(|()| query.finish());
        match checked.and_then(|()| is_ndjson(&headers, operation)) {
            Ok(is_ndjson) => Ok(Self { body: body::read(context, request).await?, headers, is_ndjson }),
            Err(error) => {
                body::discard(request.into_body().into_data_stream()).await;
                Err(error)
            }
        }
    }

    /// Returns the `Idempotency-Key` header.
    pub(crate) fn idempotency_key(&self) -> Result<Option<&str>, ApiError> {
        let Some(key) = self.headers.get("idempotency-key") else { return Ok(None) };
        let is_valid =
            (1..=IDEMPOTENCY_KEY_BYTES_MAX).contains(&key.len()) && key.as_bytes().iter().all(u8::is_ascii_graphic);
        key.to_str().ok().filter(|_| is_valid).map(Some).ok_or_else(|| {
            ApiError::invalid(format!(
                "Idempotency-Key must have 1 to {IDEMPOTENCY_KEY_BYTES_MAX} visible ASCII characters"
            ))
        })
    }
}

/// Checks the `Content-Type` header, and returns whether it names NDJSON instead of JSON.
fn is_ndjson(headers: &HeaderMap, operation: Operation) -> Result<bool, ApiError> {
    let Some(value) = headers.get(header::CONTENT_TYPE) else { return Ok(false) };
    let media_type = value.as_bytes().split(|byte| *byte == b';').next().unwrap_or_default();
    match media_type.trim_ascii().to_ascii_lowercase().as_slice() {
        b"application/json" | b"text/plain" => Ok(false),
        b"application/x-ndjson" | b"application/ndjson" | b"application/jsonl" if operation == Operation::Append => {
            Ok(true)
        }
        _ => Err(ApiError::unsupported_media(format!("Content-Type is {value:?}; send application/json"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_localhost_and_addresses_are_safe_hosts() {
        let is_safe = |host: &'static str| is_localhost_or_address(&HeaderValue::from_static(host));
        for host in ["localhost", "LocalHost:7480", "127.0.0.1", "127.0.0.2:7480", "[::1]", "[::1]:7480"] {
            assert!(is_safe(host), "{host}");
        }
        for host in ["", "galoo", "a.example:7480", "localhost.a.example", "127.0.0.1.a.example", "alocalhost", "["] {
            assert!(!is_safe(host), "{host}");
        }
    }
}
