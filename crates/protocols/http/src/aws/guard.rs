//! The middleware of the management routes, which applies an operator's rule to each and reads its body.

use std::sync::Arc;

use axum::{
    extract::{Request, State},
    http::{HeaderMap, Method, StatusCode, header::AUTHORIZATION},
    middleware::Next,
    response::Response,
};
use galoo_auth::ApiKeyHash;
use galoo_node::{Node, access::Client};
use galoo_operations::Rule;
use galoo_proto::access::is_player_token;
use tonic::Code;

use super::{error::AwsError, presented_key};
use crate::{
    Context,
    access::{Authorization, Caller, authenticate},
    body,
    error::{ApiError, ErrorCode},
};

/// The application and the key that a request names or a response describes. A new one has no id before that.
#[derive(Clone, Default)]
pub(super) struct Affected {
    pub(super) game: Option<String>,
    pub(super) key: Option<String>,
}

impl Affected {
    fn rule(self, action: &'static str) -> Rule {
        Rule::operator(&self.game.unwrap_or_default()).named(action).audited(self.key.unwrap_or_default())
    }
}

/// Returns the name of a request in the audit log, and the objects in its path.
fn describe(method: &Method, path: &str) -> (&'static str, Affected) {
    let segments: Vec<&str> = path.split('/').skip_while(|segment| *segment != "applications").skip(1).collect();
    let action = match (method.as_str(), segments.len()) {
        ("POST", 0) => "create_application",
        ("PUT", 1) => "register_application",
        ("DELETE", 1) => "deregister_application",
        (_, 0 | 1) => "list_applications",
        ("POST", _) => "create_api_key",
        ("PUT", _) => "enable_api_key",
        ("DELETE", _) => "revoke_api_key",
        _ => "list_api_keys",
    };
    // A client may put a key's secret in place of an id.
    let id = |index: usize| segments.get(index).filter(|id| ApiKeyHash::of(id).is_none());
    (action, Affected { game: id(0).map(|id| (*id).to_owned()), key: id(2).map(|id| format!("key {id}")) })
}

/// Returns whether the `Authorization` header has credentials of Galoo, as opposed to an AWS signature.
fn has_credentials(headers: &HeaderMap) -> bool {
    matches!(Authorization::of(headers), Ok(Authorization::Basic))
        || presented_key(headers).is_some_and(|key| ApiKeyHash::of(key).is_some() || is_player_token(key))
}

pub(super) async fn apply(State(context): State<Context>, request: Request, next: Next) -> Result<Response, AwsError> {
    let Caller { mut headers, origin } = Caller::of(&request)?;
    if !has_credentials(&headers) {
        headers.remove(AUTHORIZATION);
    }
    let client = authenticate(&context, &headers, origin).await?;
    let node = context.service.node()?.clone();
    let (action, named) = describe(request.method(), request.uri().path());
    // The task outlives a disconnected client, so that no change is missing from the audit log.
    let task = tokio::spawn(async move {
        let is_read = request.method().is_safe();
        let request = admit(&context, &node, &client, &named.clone().rule(action), request).await?;
        let response = next.run(request).await;
        if !is_read {
            let code = match response.status() {
                StatusCode::OK => Code::Ok,
                StatusCode::GATEWAY_TIMEOUT => Code::Unknown,
                _ => Code::Aborted,
            };
            let Affected { game, key } = response.extensions().get().cloned().unwrap_or_default();
            let affected = Affected { game: game.or(named.game), key: key.or(named.key) };
            affected.rule(action).begin(&node, &client).finish(code).await;
        }
        Ok(response)
    });
    task.await.map_err(|_| ApiError::new(ErrorCode::OutcomeUnknown, "the node is stopping"))?
}

/// Authorizes a request, and returns it with its body as an extension.
async fn admit(
    context: &Context,
    node: &Arc<Node>,
    client: &Client,
    rule: &Rule,
    request: Request,
) -> Result<Request, AwsError> {
    if let Err(error) = rule.authorize(node, client).await {
        body::discard(request.into_body().into_data_stream()).await;
        return Err(error.into());
    }
    if !matches!(*request.method(), Method::POST | Method::PUT) {
        return Ok(request);
    }
    let (mut parts, unread) = request.into_parts();
    let bytes = body::read(context, Request::from_parts(parts.clone(), unread)).await?;
    // The role may have been revoked while the body arrived.
    rule.authorize(node, client).await?;
    parts.extensions.insert(Arc::new(bytes));
    Ok(Request::from_parts(parts, axum::body::Body::empty()))
}
