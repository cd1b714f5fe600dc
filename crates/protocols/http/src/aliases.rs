//! Makes an id an alias of another player.

use axum::extract::{Path, Request, State, rejection::PathRejection};
use galoo_node::access::{Action, PlayerToken};
use galoo_proto::data::{AliasPair, AliasRequest, alias_result::Status};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    Context,
    access::{Post, limit_rate},
    error::{ApiError, ErrorCode},
    json::{self, Json, PlayerId},
    openapi::Routes,
    player_tokens::check_token,
};

pub(crate) fn routes() -> Routes {
    Routes::tagged("Events").post("/v1/games/{game}/players/{player}/alias", alias, |route| {
        route
            .named("aliasPlayer", "Merge an id with another player")
            .about("The id's past and future events move to the player `to`. Idempotent. A refusal is `alias_refused`.")
            .accepts::<AliasJson>(&[r#"{"to": "bob"}"#])
            .returns::<AliasResponse>("The id is an alias.")
            .fails_with(&[409])
            .writes()
    })
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename = "AliasRequest")]
struct AliasJson {
    to: PlayerId,
}

#[derive(Serialize, JsonSchema)]
struct AliasResponse {
    /// The player, which differs from `to` if that is an alias.
    player_id: String,
    /// False if the alias existed before.
    created: bool,
    /// Some events still have to move, in the background.
    pending: bool,
}

async fn alias(
    State(context): State<Context>,
    path: Result<Path<(String, String)>, PathRejection>,
    request: Request,
) -> Result<Json<AliasResponse>, ApiError> {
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
        return Err(ApiError::new(ErrorCode::AliasRefused, result.reason));
    }
    let created = result.status() == Status::Created;
    Ok(Json(AliasResponse { player_id: result.player_id, created, pending: result.pending }))
}
