//! Makes an id an alias of another player.

use axum::{
    Router,
    extract::{Path, Request, State, rejection::PathRejection},
    http::StatusCode,
    response::Response,
    routing::post,
};
use galoo_node::access::{Action, PlayerToken};
use galoo_proto::data::{AliasPair, AliasRequest, alias_result::Status};
use serde::Deserialize;

use crate::{
    Context,
    access::{Post, limit_rate},
    error::ApiError,
    json::{self, PlayerId},
    player_tokens::check_token,
};

pub(crate) fn routes() -> Router<Context> {
    Router::new().route("/v1/games/{game}/players/{player}/alias", post(alias))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct AliasJson {
    to: PlayerId,
}

async fn alias(
    State(context): State<Context>,
    path: Result<Path<(String, String)>, PathRejection>,
    request: Request,
) -> Result<Response, ApiError> {
    let Path((game, from_id)) = path?;
    let post = Post::accept_role_or_token(&context, &game, Action::Write, request).await?;
    let AliasJson { to } = json::parse(&post.body)?;

    let request = AliasRequest { game, aliases: vec![AliasPair { from_id, to_id: to.0 }], ..AliasRequest::default() };
    check_token(&context, &post.client, &request)?;
    limit_rate(&context, &post.client, &request.game, 1)?;
    let results = context.service.node()?.writes().alias(request).await;
    // The request is idempotent, so an unknown outcome is retryable.
    let mut results = results.map_err(|error| ApiError::of_write(error, true))?;
    if post.client.principal.player_token().is_some() {
        PlayerToken::redact_aliases(&mut results);
    }
    let result = results.remove(0);
    if result.status() == Status::Refused {
        return Err(ApiError::new(StatusCode::CONFLICT, "alias_refused", result.reason));
    }
    let player = json::string(&result.player_id);
    let created = result.status() == Status::Created;
    Ok(json::response(format!(r#"{{"player_id":{player},"created":{created},"pending":{}}}"#, result.pending)))
}
