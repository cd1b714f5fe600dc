//! Authenticates every Flight call before its body is read, and puts an [`Access`] into the request's extensions.
//!
//! A call presents an API key, a user and password, a token from a handshake ([`crate::tokens`]) or a certificate.
//! Drivers insist on sending some user and password, so outside secure mode these are ignored where the node cannot
//! check them or promises not to: without certificates, and while no user exists.

use std::{
    convert::Infallible,
    sync::Arc,
    task::{Context, Poll},
};

use futures::future::BoxFuture;
use galoo_auth::ApiKeyHash;
use galoo_node::{
    Node, NodeError, NodeHandle,
    access::{Client, Credentials, Origin, Permission},
};
use galoo_proto::access::is_player_token;
use galoo_sql::access::Access;
use tonic::{
    Status,
    body::Body,
    codegen::http::{self, HeaderValue, header::AUTHORIZATION},
    server::NamedService,
    transport::server::TcpConnectInfo,
};
use tower::{Service, ServiceExt};

use crate::{
    calls::{Call, HANDSHAKE},
    tokens::{self, Tokens},
};

/// The protocol's name in metrics and in the audit log, and the user name of a client without credentials.
pub(super) const PROTOCOL: &str = "flight";
/// The token of a client that needs none. It counts as no credentials.
const NO_TOKEN: &str = "galoo";

/// A service whose calls are authenticated and counted.
#[derive(Clone)]
pub(super) struct Authenticated<S> {
    inner: S,
    node_handle: Arc<NodeHandle>,
    tokens: Arc<Tokens>,
}

impl<S: NamedService> NamedService for Authenticated<S> {
    const NAME: &'static str = S::NAME;
}

impl<S> Authenticated<S> {
    pub(super) fn new(inner: S, node_handle: Arc<NodeHandle>) -> Self {
        Self { inner, node_handle, tokens: Arc::new(Tokens::new()) }
    }
}

/// Returns the client, and the time of its login if it presented a token.
async fn authenticate(
    node: &Node,
    tokens: &Tokens,
    origin: Origin,
    header: Option<HeaderValue>,
) -> Result<(Client, Option<u64>), NodeError> {
    let security = &node.config().security;
    let is_insecure = !node.local().checks_passwords();
    let credentials = match Credentials::of_header(header.as_ref().map(HeaderValue::as_bytes)) {
        Ok(Credentials::Key(token)) if token.starts_with(tokens::PREFIX) => {
            let (principal, login_s) = tokens.check(&token, tokens.now_s())?;
            node.access().authorize(&principal, Permission::Login).await?;
            return Ok((Client { principal, protocol: PROTOCOL, ip: origin.ip }, Some(login_s)));
        }
        Ok(Credentials::Key(key) | Credentials::Password(_, key)) if ApiKeyHash::of(&key).is_some() => {
            Credentials::Key(key)
        }
        // The node refuses a player token, which must not count as no credentials.
        Ok(Credentials::Key(token) | Credentials::Password(_, token)) if is_player_token(&token) && is_insecure => {
            Credentials::Key(token)
        }
        _ if is_insecure => Credentials::None,
        Ok(Credentials::Key(token)) if token == NO_TOKEN => Credentials::None,
        Ok(Credentials::Password(..)) if !security.is_enforced() && node.meta().users().len() == 0 => Credentials::None,
        credentials => credentials?,
    };
    Ok((node.access().authenticate(PROTOCOL, origin, &credentials).await?, None))
}

fn origin_of(extensions: &http::Extensions) -> Result<Origin, Status> {
    let address = || Some(Origin { ip: extensions.get::<TcpConnectInfo>()?.remote_addr()?.ip(), certificate: None });
    extensions.get().copied().or_else(address).ok_or_else(|| Status::internal("the call has no connection"))
}

impl<S> Service<http::Request<Body>> for Authenticated<S>
where
    S: Service<http::Request<Body>, Response = http::Response<Body>, Error = Infallible> + Clone + Send + 'static,
    S::Future: Send,
{
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: http::Request<Body>) -> Self::Future {
        let (Self { inner, node_handle, tokens }, call) = (self.clone(), Call::begin(request.uri().path()));
        let is_handshake = call.name == HANDSHAKE;
        let serve = async move {
            let node = node_handle.node()?.clone();
            let origin = origin_of(request.extensions())?;
            let header = request.headers_mut().remove(AUTHORIZATION);
            let (client, login_s) = authenticate(&node, &tokens, origin, header).await?;
            let now_s = tokens.now_s();
            let token = login_s.or(is_handshake.then_some(now_s)).map(|login_s| {
                format!("Bearer {}", tokens.issue(&client.principal, login_s, now_s).as_deref().unwrap_or(NO_TOKEN))
            });
            request.extensions_mut().insert(Access::new(node, client));
            let Ok(mut response) = inner.oneshot(request).await;
            if let Some(mut token) = token.and_then(|token| HeaderValue::try_from(token).ok()) {
                token.set_sensitive(true);
                response.headers_mut().insert(AUTHORIZATION, token);
            }
            Ok::<_, Status>(response)
        };
        Box::pin(async move { Ok(call.respond(serve.await.unwrap_or_else(Status::into_http))) })
    }
}
