//! `POST /v1/games/GAME/events`: stores a batch and reports a result for each event.
//!
//! The node validates every batch, and rejects it as a whole. Events are therefore checked one by one only after such a
//! rejection, and a valid batch is validated once. The events that reach the node depend only on the body, so a retry
//! with the same idempotency key has the same content.

pub(crate) mod parse;
pub(crate) mod sender;

use std::collections::HashMap;

use axum::{
    extract::{Path, Request, State, rejection::PathRejection},
    http::StatusCode,
    response::{IntoResponse, Response},
};
use galoo_node::{
    NodeError,
    access::{Action, Permission, only_player},
    service::{AppendOptions, PartResult, check_event},
};
use galoo_proto::{
    Token, TokenRange,
    access::is_reserved,
    data::{AppendRequest, event_notice::Status},
    validate,
    value::Event,
};
use schemars::{JsonSchema, Schema};
use serde::Serialize;
use serde_json::json;

use crate::{
    Context,
    access::{Post, limit_player, limit_rate},
    error::ApiError,
    json::Json,
    openapi::{Routes, Union},
    route::RouteHeader,
};

/// Returns the route that stores events.
pub(crate) fn append_routes() -> Routes {
    Routes::tagged("Events").post("/v1/games/{game}/events", append, |route| {
        let sent_at = "The client's clock when it sent this attempt. If it is wrong by more than a minute, the node \
            shifts the event times by the difference.";
        route
            .named("appendEvents", "Store events")
            .about(
                "An invalid event fails alone, unless the body is a single event object. If a result is `retryable`, \
                 resend the same body with the same idempotency key. NDJSON has one event per line. The ingest \
                 listener also serves this route, and requires a key.",
            )
            .idempotency_key()
            .header("Galoo-Sent-At-Ms", sent_at, json!({"type": "integer", "format": "int64"}))
            .accepts::<parse::Parsed>(&[
                r#"{"player_id": "ann", "event_type": "login", "properties": {"level": 3}}"#,
                r#"[{"player_id": 42, "event_type": "login", "event_time_ms": 1767225600000, "event_id": "42-1"}]"#,
                r#"{"events": [{"player_id": "ann", "event_type": "login"}]}"#,
            ])
            .accepts_text("application/x-ndjson", "{\"player_id\":\"bob\",\"event_type\":\"login\"}\n")
            .returns::<AppendResponse>("The result of each event. Check `failed`.")
            .writes()
    })
}

#[derive(Debug, Serialize, JsonSchema)]
struct AppendResponse {
    /// Events that were stored now or earlier.
    stored: usize,
    failed: usize,
    /// Whether the idempotency key was seen before.
    duplicate: bool,
    /// One result per event, in order.
    results: Vec<AppendResult>,
}

/// The result of one event.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(transform = result_forms)]
struct AppendResult {
    #[schemars(extend("enum" = ["ok", "error"]))]
    status: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    notice: Option<Box<EventNotice>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<Box<ApiError>>,
}

fn result_forms(schema: &mut Schema) {
    let union = Union::of(schema, "status").or("AcceptedEvent", &["ok"], &[], &["notice"]);
    union.or("FailedEvent", &["error"], &["error"], &[]).discriminate();
}

/// Present if the game's ingest policy has flagged the event. A quarantined or dropped event does not count as
/// `stored`.
#[derive(Debug, Serialize, JsonSchema)]
struct EventNotice {
    #[schemars(extend("enum" = ["warned", "quarantined", "dropped"]))]
    action: String,
    message: String,
}

/// For each event of a request, its player's token or the reason that it is invalid.
type Slots = Vec<Result<Token, ApiError>>;

async fn append(
    State(context): State<Context>,
    path: Result<Path<String>, PathRejection>,
    request: Request,
) -> Result<Response, ApiError> {
    let Path(game) = path?;
    let post = Post::accept_role_or_token(&context, &game, Action::Append, request).await?;
    let (node, key) = (context.service.node()?, post.idempotency_key()?);
    let now_ms = node.clock().cluster_time_ms().cast_signed();
    let sent_at_ms = sender::sent_at_ms(&post.headers)?;
    let address = sender::player_address(node, &post.client, &post.headers, &game);
    let parse::Parsed { events, is_single } = parse::events(&post.body, post.is_ndjson)?;
    let store = |events: Vec<Event>| {
        let options = AppendOptions {
            key: key.clone().filter(|_| !events.is_empty()),
            default_time_ms: Some(now_ms),
            sent_at_ms,
            address,
            rejects_singly: !is_single,
            is_exempt: false,
        };
        node.writes().append_with(AppendRequest { game: game.clone(), producer: None, events }, options)
    };
    if let Some(token) = post.client.principal.player_token() {
        token.check_append(&game, events.iter().flatten())?;
        node.access().limit_token(token, events.len(), post.body.len())?;
    } else if events.iter().flatten().any(is_reserved) {
        node.access().authorize(&post.client.principal, Permission::Game(&game, Action::Write)).await?;
    }
    let player = only_player(events.iter().flatten().map(|event| event.player_id.as_str()));
    let route = RouteHeader::of(&context, &game, player);
    limit_player(&context, &post.client, &game, player)?;
    limit_rate(&context, &post.client, &game, events.len())?;
    let (events, mut slots) = separate(events, false);
    let mut parts = store(events).await;
    if matches!(parts, Err(NodeError::Invalid(_))) && !is_single {
        let (events, checked) = separate(parse::events(&post.body, post.is_ndjson)?.events, true);
        validate::batch(&events).map_err(|error| ApiError::too_large(error.to_string()))?;
        slots = checked;
        parts = store(events).await;
    }
    let parts = parts.map_err(|error| ApiError::of_write(error, key.is_some()))?;
    Ok((route, Json(report(&slots, parts, key.is_some(), is_single)?)).into_response())
}

/// Returns the events to store and the slots of all events. With `validates`, invalid events are left out.
fn separate(parsed: Vec<Result<Event, ApiError>>, validates: bool) -> (Vec<Event>, Slots) {
    let mut events = Vec::with_capacity(parsed.len());
    let slot = |event: Result<Event, ApiError>| -> Result<Token, ApiError> {
        let event = event?;
        if validates {
            check_event(&event)?;
        }
        let token = Token::of(&event.player_id);
        events.push(event);
        Ok(token)
    };
    let slots = parsed.into_iter().map(slot).collect();
    (events, slots)
}

/// Builds the response from the results of the shards, or returns the error of the whole request.
fn report(
    slots: &[Result<Token, ApiError>],
    parts: Vec<PartResult>,
    has_key: bool,
    is_single: bool,
) -> Result<AppendResponse, ApiError> {
    let (part_count, mut is_duplicate) = (parts.len(), false);
    let mut failures: Vec<(TokenRange, ApiError)> = Vec::new();
    let mut notices = HashMap::new();
    for part in parts {
        notices.extend(part.notices.into_iter().map(|notice| (notice.index, notice)));
        match part.result {
            Ok(Ok(appended)) => is_duplicate |= appended.duplicate,
            Ok(Err(rejection)) => failures.push((part.range, rejection.into())),
            Err(error) => failures.push((part.range, ApiError::of_write(error, has_key))),
        }
    }
    if failures.len() == part_count
        && let Some((_, error)) = failures.iter().max_by_key(|(_, error)| precedence(error))
        && (is_single || precedence(error) > 0)
    {
        return Err(error.clone());
    }
    let (mut results, mut failed) = (Vec::with_capacity(slots.len()), 0);
    // A notice has an event's index among those that reached the node.
    let mut indexes = 0u32..;
    let mut withheld = 0;
    for slot in slots {
        let notice = slot.as_ref().ok().and_then(|_| notices.get(&indexes.next()?));
        let rejected = notice.filter(|notice| notice.status() == Status::Rejected);
        let rejected = rejected.map(|notice| ApiError::invalid(notice.message.as_str()));
        let error = match slot {
            Ok(token) => failures.iter().find(|(range, _)| range.contains(*token)).map(|(_, error)| error),
            Err(error) => Some(error),
        };
        if let Some(error) = error.cloned().or(rejected) {
            failed += 1;
            results.push(AppendResult { status: "error", notice: None, error: Some(Box::new(error)) });
            continue;
        }
        // With a notice, the status stays `ok`, because clients resend or report events with any other.
        withheld += usize::from(notice.is_some_and(|notice| notice.status() != Status::Warned));
        let notice = notice.map(|notice| {
            let action = notice.status().as_str_name().to_ascii_lowercase();
            Box::new(EventNotice { action, message: notice.message.clone() })
        });
        results.push(AppendResult { status: "ok", notice, error: None });
    }
    Ok(AppendResponse { stored: slots.len() - failed - withheld, failed, duplicate: is_duplicate, results })
}

/// Ranks the errors that can stand for a whole batch; others have rank 0. An unknown outcome ranks highest, because
/// every other error promises that nothing was stored.
fn precedence(error: &ApiError) -> u8 {
    match error.status {
        StatusCode::GATEWAY_TIMEOUT => 4,
        StatusCode::UNPROCESSABLE_ENTITY => 3,
        StatusCode::TOO_MANY_REQUESTS => 2,
        StatusCode::SERVICE_UNAVAILABLE => 1,
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use galoo_proto::{ShardId, command::Appended};

    use super::*;

    /// Reports on three events: one in each of two shards, and an invalid one between them.
    fn reported(results: [Result<Appended, NodeError>; 2]) -> Result<AppendResponse, ApiError> {
        let part = |(range, result): (TokenRange, Result<Appended, NodeError>)| {
            PartResult::new(ShardId(1), range, 1, result.map(Ok))
        };
        let parts = TokenRange::cut(2).into_iter().zip(results).map(part).collect();
        report(&[Ok(Token(u64::MAX)), Err(ApiError::invalid("no")), Ok(Token(0))], parts, true, false)
    }

    #[test]
    fn each_event_has_the_result_of_its_shard() {
        let response = json!(reported([Ok(Appended::default()), Err(NodeError::Stopping)]).unwrap());
        let codes = [0, 1, 2].map(|index| response["results"][index]["error"]["code"].as_str());
        assert_eq!(codes, [Some("unavailable"), Some("invalid_argument"), None]);
        assert_eq!((response["stored"].as_u64(), response["failed"].as_u64()), (Some(1), Some(2)));
    }

    #[test]
    fn an_unknown_outcome_is_never_reported_as_a_definite_failure() {
        let unknown = NodeError::OutcomeUnknown { shard: ShardId(1) };
        assert_eq!(reported([Err(unknown), Err(NodeError::Stopping)]).unwrap_err().status.as_u16(), 504);
        assert_eq!(reported([Err(NodeError::Stopping), Err(NodeError::Stopping)]).unwrap_err().status.as_u16(), 503);
    }
}
