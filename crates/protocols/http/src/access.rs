//! Decides whether a request may run, and reads the headers that accompany a body.
//!
//! A request with credentials has exactly their rights. A request without any is trusted on the main listener of a node
//! that requires none, unless a web page may have sent it. A page can make a browser send a GET or a
//! `text/plain` POST to any address without a preflight, and the browser adds cached Basic credentials. With DNS
//! rebinding, a page can also make its own host name resolve to a loopback address, so that its requests are not
//! cross-origin at all.

use std::{net::IpAddr, sync::Arc};

use axum::{
    extract::{ConnectInfo, FromRequestParts, Request},
    http::{Extensions, HeaderMap, HeaderValue, header, request::Parts, uri::Authority},
};
use futures::{Stream, StreamExt, stream};
use galoo_node::{
    Node, NodeError,
    access::{Action, Client, Credentials, Origin, Permission, Principal},
};
use galoo_proto::{limits::IDEMPOTENCY_KEY_BYTES_MAX, topic::SYSTEM_GAME};

use crate::{
    Context, PROTOCOL, Shared,
    body::{self, Body},
    connections,
    error::{ApiError, ErrorCode},
    player_tokens::authorize_role_or_token,
    query::Query,
};

/// The parts of a request that identify its sender, before authentication.
pub(crate) struct Caller {
    pub(crate) headers: HeaderMap,
    pub(crate) origin: Origin,
}

impl Caller {
    pub(crate) fn of(request: &Request) -> Result<Self, ApiError> {
        Self::new(request.headers(), request.extensions())
    }

    fn new(headers: &HeaderMap, extensions: &Extensions) -> Result<Self, ApiError> {
        let Some(ConnectInfo(client)) = extensions.get::<ConnectInfo<connections::Client>>() else {
            return Err(ApiError::new(ErrorCode::Internal, "the request has no connection"));
        };
        Ok(Self { headers: headers.clone(), origin: client.connection.origin() })
    }
}

impl FromRequestParts<Context> for Caller {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &Context) -> Result<Self, ApiError> {
        Self::new(&parts.headers, &parts.extensions)
    }
}

/// The content of the `Authorization` header.
pub(crate) enum Authorization<'a> {
    Absent,
    Key(&'a str),
    /// A user's name and password. A node without certificates or users ignores them.
    Basic,
}

impl<'a> Authorization<'a> {
    pub(crate) fn of(headers: &'a HeaderMap) -> Result<Self, ApiError> {
        let Some(value) = headers.get(header::AUTHORIZATION) else { return Ok(Self::Absent) };
        let text = value.to_str().map_err(|_| ApiError::denied("the Authorization header is not ASCII"))?.trim();
        Ok(match text.split_once(' ') {
            Some((scheme, key)) if scheme.eq_ignore_ascii_case("bearer") => Self::Key(key.trim_start()),
            Some((scheme, _)) if scheme.eq_ignore_ascii_case("basic") => Self::Basic,
            _ => Self::Key(text),
        })
    }
}

/// Returns the `Host` header of a request to a loopback listener, if a DNS server controls that name.
pub(crate) fn foreign_host<'a>(context: &Shared, headers: &'a HeaderMap) -> Option<&'a HeaderValue> {
    headers.get(header::HOST).filter(|host| context.is_loopback && !is_localhost_or_address(host))
}

/// Checks that a request without an API key does not come from an untrusted web page.
pub(crate) fn check_keyless(context: &Context, headers: &HeaderMap) -> Result<(), ApiError> {
    if let Some(host) = foreign_host(context, headers) {
        return Err(ApiError::denied(format!(
            "the Host header is {host:?}; to prevent DNS rebinding, a request to a loopback listener without an API \
             key must use localhost or an IP address"
        )));
    }
    // With a host name, a page of the node's own origin could be another site's page after DNS rebinding.
    if is_same_origin(headers) && headers.get(header::HOST).is_some_and(is_localhost_or_address) {
        return Ok(());
    }
    check_origin(context.allow_origin.as_ref(), headers)
}

/// Returns whether a request comes from a page of the host and port that it is sent to, such as the console.
fn is_same_origin(headers: &HeaderMap) -> bool {
    let text = |name| headers.get(name).and_then(|value: &HeaderValue| value.to_str().ok());
    let page = text("origin").and_then(|origin| origin.split_once("://")).map(|(_, authority)| authority);
    // `Host` has no scheme. Browsers send `Sec-Fetch-Site` over TLS, where an `http` page of the same host must fail.
    page.is_some() && page == text("host") && text("sec-fetch-site").is_none_or(|site| site == "same-origin")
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

/// Returns the client that sent a request.
///
/// A node without certificates rejects an unknown key with 403 instead of 401.
pub(crate) async fn authenticate(context: &Context, headers: &HeaderMap, origin: Origin) -> Result<Client, ApiError> {
    let node_handle = context.service.node_handle();
    let credentials = match Authorization::of(headers)? {
        Authorization::Key(key) => Credentials::Key(key.to_owned()),
        _ if context.key_required => {
            return Err(ApiError::unauthenticated("this listener requires the header Authorization: Bearer KEY"));
        }
        Authorization::Basic if node_handle.checks_passwords() => {
            // A browser keeps credentials per origin, so a rebound host name has none.
            if !is_same_origin(headers) {
                check_origin(context.allow_origin.as_ref(), headers)?;
            }
            Credentials::of_header(headers.get(header::AUTHORIZATION).map(HeaderValue::as_bytes))?
        }
        Authorization::Basic | Authorization::Absent => {
            let principal = node_handle.without_credentials(PROTOCOL, origin)?;
            check_keyless(context, headers)?;
            return Ok(Client { principal, protocol: PROTOCOL, ip: origin.ip });
        }
    };
    let is_forbidden = matches!(credentials, Credentials::Key(_)) && context.security().certificates().is_none();
    context.service.node()?.access().authenticate(PROTOCOL, origin, &credentials).await.map_err(|error| match error {
        NodeError::Unauthenticated(reason) if is_forbidden => ApiError::denied(reason),
        error => error.into(),
    })
}

/// Authenticates a request to a route of `game`.
pub(crate) async fn authenticate_for(context: &Context, caller: &Caller, game: &str) -> Result<Client, ApiError> {
    let client = authenticate(context, &caller.headers, caller.origin).await?;
    if game == SYSTEM_GAME {
        return Err(ApiError::denied(format!("game {game:?} stores Galoo's own data and has no HTTP routes")));
    }
    Ok(client)
}

/// Authenticates a request, and checks that its client may perform `action` on `game`.
pub(crate) async fn authorize(
    context: &Context,
    caller: &Caller,
    game: &str,
    action: Action,
) -> Result<Client, ApiError> {
    let client = authenticate_for(context, caller, game).await?;
    if !client.principal.is_unrestricted() {
        context.service.node()?.access().authorize(&client.principal, Permission::Game(game, action)).await?;
    }
    Ok(client)
}

/// Counts `operations` against the rate limits of `client` and `game`.
pub(crate) fn limit_rate(context: &Context, client: &Client, game: &str, operations: usize) -> Result<(), ApiError> {
    // A request to a node that is not running fails later, after it has been validated.
    let Ok(node) = context.service.node() else { return Ok(()) };
    Ok(node.access().limit_rate(&client.principal, Some(game), operations as u64)?)
}

/// Counts a request against the limit of `player`, if that is its only one. Call it before [`limit_rate`].
pub(crate) fn limit_player(
    context: &Context,
    client: &Client,
    game: &str,
    player: Option<&str>,
) -> Result<(), ApiError> {
    let Ok(node) = context.service.node() else { return Ok(()) };
    Ok(node.access().limit_player(&client.principal, game, player)?)
}

/// Like [`admit_read`], for a read that also counts against the limit of `player`.
pub(crate) async fn admit_player_read(
    context: &Context,
    caller: &Caller,
    game: &str,
    player: &str,
) -> Result<(), ApiError> {
    let client = authorize(context, caller, game, Action::Read).await?;
    limit_player(context, &client, game, Some(player))?;
    limit_rate(context, &client, game, 1)
}

/// Authorizes a read of `game` that counts as one operation.
pub(crate) async fn admit_read(context: &Context, caller: &Caller, game: &str) -> Result<Client, ApiError> {
    let client = authorize(context, caller, game, Action::Read).await?;
    limit_rate(context, &client, game, 1)?;
    Ok(client)
}

/// Ends `items` with an error once `principal` may no longer read `game`, or its player token has ended.
pub(crate) fn until_revoked<T, E: From<NodeError>>(
    items: impl Stream<Item = Result<T, E>>,
    node: Arc<Node>,
    principal: Principal,
    game: String,
) -> impl Stream<Item = Result<T, E>> {
    let revoked =
        async move { node.access().wait_until_revoked(&principal, principal.role_or_token(&game, Action::Read)).await };
    stream::unfold(Some((Box::pin(items), Box::pin(revoked))), |state| async move {
        let (mut items, mut revoked) = state?;
        let item = tokio::select! {
            biased;
            error = &mut revoked => return Some((Err(error.into()), None)),
            item = items.next() => item?,
        };
        Some((item, Some((items, revoked))))
    })
}

/// An authorized POST request. Its handler applies the rate limits, because the body has the number of operations.
pub(crate) struct Post {
    pub(crate) client: Client,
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
        action: Action,
        request: Request,
    ) -> Result<Self, ApiError> {
        let caller = Caller::of(&request)?;
        let authorized = authorize(context, &caller, game, action).await;
        Self::read(context, game, action, caller, authorized, request).await
    }

    /// Like [`Self::accept`], but also accepts any valid player token. The handler must check the request against it.
    pub(crate) async fn accept_role_or_token(
        context: &Context,
        game: &str,
        action: Action,
        request: Request,
    ) -> Result<Self, ApiError> {
        let caller = Caller::of(&request)?;
        let authorized = authorize_role_or_token(context, &caller, game, action).await;
        Self::read(context, game, action, caller, authorized, request).await
    }

    /// Reads the body of an authorized request, or discards that of a refused one.
    async fn read(
        context: &Context,
        game: &str,
        action: Action,
        caller: Caller,
        authorized: Result<Client, ApiError>,
        request: Request,
    ) -> Result<Self, ApiError> {
        // No POST route has query parameters, and a client that sends one expects it to have an effect.
        let query = Query::parse(request.uri().query());
        let checked = authorized.and_then(|client| {
            query.finish()?;
            Ok((client, is_ndjson(&caller.headers, action)?))
        });
        match checked {
            Ok((client, is_ndjson)) => {
                let body = body::read(context, request).await?;
                // The permission may have been revoked while the body arrived.
                if !client.principal.is_unrestricted() {
                    context
                        .service
                        .node()?
                        .access()
                        .authorize(&client.principal, client.principal.role_or_token(game, action))
                        .await?;
                }
                Ok(Self { client, body, headers: caller.headers, is_ndjson })
            }
            Err(error) => {
                body::discard(request.into_body().into_data_stream()).await;
                Err(error)
            }
        }
    }

    /// Returns the `Idempotency-Key` header, in the scope of the client.
    pub(crate) fn idempotency_key(&self) -> Result<Option<String>, ApiError> {
        let Some(key) = self.headers.get("idempotency-key") else { return Ok(None) };
        let is_valid =
            (1..=IDEMPOTENCY_KEY_BYTES_MAX).contains(&key.len()) && key.as_bytes().iter().all(u8::is_ascii_graphic);
        let key = key.to_str().ok().filter(|_| is_valid).ok_or_else(|| {
            ApiError::invalid(format!(
                "Idempotency-Key must have 1 to {IDEMPOTENCY_KEY_BYTES_MAX} visible ASCII characters"
            ))
        })?;
        Ok(Some(self.client.principal.scoped_key(key.to_owned())?))
    }
}

/// Checks the `Content-Type` header, and returns whether it names NDJSON instead of JSON.
pub(crate) fn is_ndjson(headers: &HeaderMap, action: Action) -> Result<bool, ApiError> {
    let Some(value) = headers.get(header::CONTENT_TYPE) else { return Ok(false) };
    let media_type = value.as_bytes().split(|byte| *byte == b';').next().unwrap_or_default();
    match media_type.trim_ascii().to_ascii_lowercase().as_slice() {
        b"application/json" | b"text/plain" => Ok(false),
        b"application/x-ndjson" | b"application/ndjson" | b"application/jsonl" if action == Action::Append => Ok(true),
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
