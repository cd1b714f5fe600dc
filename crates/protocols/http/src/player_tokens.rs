//! Issues and revokes player tokens, and authenticates the game clients that present one.
//!
//! A token is accepted only in the `Authorization` header, because URLs end up in logs and histories.

use axum::{
    extract::Request,
    http::{HeaderMap, header::CACHE_CONTROL},
    middleware::Next,
    response::{IntoResponse, Response},
};
use galoo_node::access::{Action, Client, DataRequest};
use galoo_operations::Operation;
use galoo_proto::access::{
    IssuePlayerTokenRequest, RevokePlayerTokensRequest, TOKEN_FAMILIES_MAX, TOKEN_RATE_MAX, TOKEN_TTL_MS_MAX,
    is_player_token,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    Context, PROTOCOL,
    access::{Authorization, Caller, authorize},
    admin::Admin,
    body,
    error::ApiError,
    json::{self, AnyObject, Json, List, PlayerId},
    openapi::Routes,
};

pub(crate) fn routes() -> Routes {
    Routes::tagged("Player tokens")
        .post("/v1/games/{game}/players/{player}/tokens", issue, |route| {
            route
                .named("issuePlayerToken", "Issue a token for a game client")
                .about(
                    "With the token, a client appends the player's events and uses the chosen families of the player's \
                     row. Needs an API key with the backend role. Safe to repeat.",
                )
                .accepts::<PlayerTokenRequest>(&[r#"{"read_families": ["wallet"], "write_families": ["save"],
                    "anonymous_id": "device-3f9a6c1e5b7d48a0b2c4e6f81a3c5e79", "ttl_ms": 900000}"#])
                .returns::<PlayerTokenResponse>("The token.")
                .writes()
        })
        .delete("/v1/games/{game}/players/{player}/tokens", revoke, |route| {
            route
                .named("revokePlayerTokens", "End the tokens that a player has now")
                .about("Takes effect on every node within five seconds. Tokens that are issued later are valid.")
                .returns::<AnyObject>("The tokens are revoked.")
                .writes()
        })
}

fn presented_token(headers: &HeaderMap) -> Option<&str> {
    match Authorization::of(headers) {
        Ok(Authorization::Key(text)) if is_player_token(text) => Some(text),
        _ => None,
    }
}

/// Like [`authorize`], but also accepts any valid player token. The handler must then call [`check_token`].
pub(crate) async fn authorize_role_or_token(
    context: &Context,
    caller: &Caller,
    game: &str,
    action: Action,
) -> Result<Client, ApiError> {
    let Some(token) = presented_token(&caller.headers) else { return authorize(context, caller, game, action).await };
    let node = context.service.node()?;
    // Boxed, so that the future of every request does not have room for this login.
    Ok(Box::pin(node.access().authenticate_player(PROTOCOL, caller.origin, token)).await?)
}

/// Checks `request` against the scope and the rate limit of a player token, if any. Call it before `limit_rate`.
pub(crate) fn check_token(context: &Context, client: &Client, request: &impl DataRequest) -> Result<(), ApiError> {
    if client.principal.player_token().is_some() {
        context.service.node()?.access().check_token_request(&client.principal, request)?;
    }
    Ok(())
}

/// The middleware of the ingest listener's routes for player tokens. For other clients, they do not exist.
pub(crate) async fn require_token(request: Request, next: Next) -> Response {
    if presented_token(request.headers()).is_some() {
        return next.run(request).await;
    }
    let message = format!("this listener serves {} only to player tokens", request.uri().path());
    body::discard(request.into_body().into_data_stream()).await;
    ApiError::not_found(message).into_response()
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct PlayerTokenRequest {
    /// The client may read and watch these. The limit applies to both lists together.
    #[serde(default)]
    read_families: List<String, TOKEN_FAMILIES_MAX>,
    /// The client may write, read and watch these.
    #[serde(default)]
    write_families: List<String, TOKEN_FAMILIES_MAX>,
    anonymous_id: Option<PlayerId>,
    /// 0 or absent means one hour.
    #[schemars(range(max = TOKEN_TTL_MS_MAX))]
    ttl_ms: Option<u64>,
    /// The player's rate limit on each node. 0 or absent means 100.
    #[schemars(range(max = TOKEN_RATE_MAX))]
    operations_per_second: Option<u64>,
}

#[derive(Serialize, JsonSchema)]
struct PlayerTokenResponse {
    /// The client sends it as `Authorization: Bearer TOKEN`.
    token: String,
    expires_ms: u64,
    /// Null if the request had none, or if that id cannot become an alias of the player.
    anonymous_id: Option<String>,
}

async fn issue(mut admin: Admin) -> Result<Response, ApiError> {
    let request =
        IssuePlayerTokenRequest { game: admin.game.clone(), player_id: admin.name.clone(), ..Default::default() };
    let given: PlayerTokenRequest = json::parse(&admin.body(request.rule()).await?)?;
    let request = IssuePlayerTokenRequest {
        read_families: given.read_families.into_vec("read_families")?,
        write_families: given.write_families.into_vec("write_families")?,
        anonymous_id: given.anonymous_id.map(|id| id.0).unwrap_or_default(),
        ttl_ms: given.ttl_ms.unwrap_or_default(),
        operations_per_second: given.operations_per_second.unwrap_or_default(),
        ..request
    };
    let issued = admin.run(request).await?;
    let anonymous_id = Some(issued.anonymous_id).filter(|id| !id.is_empty());
    let response = PlayerTokenResponse { token: issued.token, expires_ms: issued.expires_ms, anonymous_id };
    Ok(([(CACHE_CONTROL, "no-store")], Json(response)).into_response())
}

async fn revoke(admin: Admin) -> Result<Json<AnyObject>, ApiError> {
    let request = RevokePlayerTokensRequest { game: admin.game.clone(), player_id: admin.name.clone(), all: false };
    admin.run(request).await?;
    Ok(Json(AnyObject::new()))
}
