//! `POST /applications/{id}/events`: checks the key, appends the events and reports a result for each.
//!
//! Every event has an id, so a client can resend a batch or any part of it after any failure.

use std::sync::Arc;

use axum::{
    extract::{Path, Request, State},
    http::StatusCode,
};
use galoo_node::{
    Node, NodeError,
    access::{Action, Client, Credentials, Permission},
    service::AppendOptions,
};
use galoo_proto::{
    Token,
    data::{AppendRequest, event_notice::Status},
    limits::{BATCH_BYTES_MAX, BATCH_EVENTS_MAX, EVENT_TIME_MS_END, EVENT_TYPE_BYTES_MAX},
    topic::SYSTEM_GAME,
    validate::event_bytes,
    value::Event,
};
use schemars::{JsonSchema, Schema, json_schema};
use serde::Serialize;
use serde_json::json;

use super::{
    error::{AwsCode, AwsError},
    mapping, presented_key,
};
use crate::{
    Context, PROTOCOL,
    access::{self, Caller},
    body,
    events::sender,
    json::{Json, utf8},
    openapi::{Routes, Union},
};

/// Returns the route that appends events. It always requires credentials.
pub(crate) fn routes() -> Routes {
    super::group().post("/applications/{id}/events", append, |route| {
        route
            .named("appendPipelineEvents", "Store events")
            .about(
                "One invalid event fails the request. Events are deduplicated by `event_id`, so a batch can be resent. \
                 The ingest listener also serves this route.",
            )
            .with("security", json!([{"bareKey": []}, {"bearerKey": []}, {"sqlUser": []}]))
            .accepts::<EventsRequest>(&[r#"{"events": [{"event_id": "34c74de5-69d9-4f06-86ac-4b98fef8bca9",
                "event_type": "login", "event_name": "login", "event_timestamp": 1767225600, "event_version": "1.0.0",
                "app_version": "2.1", "event_data": {"account": {"id": "ann"}}}]}"#])
            .returns::<AwsEventsResponse>("The result of each event, in order.")
            .fails_with(&[409])
            .writes()
    })
}

/// The body that [`mapping`] reads, in the pipeline's own schema.
struct EventsRequest;

named_schema!(EventsRequest, "AwsEventsRequest", |_generator| {
    let word = "^[A-Za-z0-9_.-]+$";
    let event = json!({
        "title": "AwsEvent",
        "description": "Times are in seconds. A field outside this schema is stored as a property.",
        "type": "object",
        "required": ["event_id", "event_type", "event_name", "event_timestamp"],
        "properties": {
            "event_id": {"type": "string", "pattern": "^[0-9A-Fa-f]{8}(-[0-9A-Fa-f]{4}){3}-[0-9A-Fa-f]{12}$"},
            "event_type": {"type": "string", "pattern": word, "maxLength": EVENT_TYPE_BYTES_MAX},
            "event_name": {"type": "string", "pattern": word},
            "event_timestamp": {"type": "number", "minimum": 0, "exclusiveMaximum": EVENT_TIME_MS_END / 1_000},
            "event_version": {"type": ["string", "null"], "pattern": word},
            "app_version": {"type": ["string", "null"], "pattern": word},
            "event_data": {"type": ["object", "null"]},
        },
    });
    let events = json!({"type": "array", "items": event, "minItems": 1, "maxItems": BATCH_EVENTS_MAX});
    json_schema!({"type": "object", "required": ["events"], "properties": {"events": events}})
});

#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase")]
struct AwsEventsResponse {
    total: usize,
    failed_record_count: usize,
    events: Vec<AwsEventResult>,
}

/// The result of one event.
#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase")]
#[schemars(transform = result_forms)]
struct AwsEventResult {
    #[schemars(extend("enum" = ["Ok", "Error"]))]
    result: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    error_code: Option<AwsCode>,
}

fn result_forms(schema: &mut Schema) {
    let union = Union::of(schema, "Result").or("AwsAcceptedEvent", &["Ok"], &[], &[]);
    union.or("AwsFailedEvent", &["Error"], &["ErrorCode"], &[]).discriminate();
}

async fn append(
    State(context): State<Context>,
    Path(game): Path<String>,
    caller: Caller,
    request: Request,
) -> Result<Json<AwsEventsResponse>, AwsError> {
    // The key comes first, so that a client without one cannot make the node buffer a body.
    let client = match authorize(&context, &caller, &game).await {
        Ok(client) => client,
        Err(error) => {
            body::discard(request.into_body().into_data_stream()).await;
            return Err(error);
        }
    };
    let node = context.service.node()?;
    let bytes = body::read(&context, request).await?;
    let player_path = node.catalog().application(&game).unwrap_or_default().player_path;
    let events = mapping::events(utf8(&bytes)?.as_bytes(), &game, &player_path)
        .map_err(|detail| AwsError::new(StatusCode::BAD_REQUEST, detail))?;
    access::limit_rate(&context, &client, &game, events.len())?;
    let mut results: Vec<Result<(), AwsError>> = Vec::with_capacity(events.len());
    let sent_at_ms = sender::sent_at_ms(&caller.headers)?;
    let address = sender::player_address(node, &client, &caller.headers, &game);
    for events in batches(events) {
        let request = AppendRequest { game: game.clone(), producer: None, events };
        let options = AppendOptions { sent_at_ms, address, rejects_singly: true, ..AppendOptions::default() };
        results.extend(store(node, request, options).await);
    }
    let failed = results.iter().filter(|result| result.is_err()).count();
    if failed == results.len()
        && let Some(Err(error)) = results.first()
    {
        return Err(error.clone());
    }
    let record = |result: &Result<(), AwsError>| match result {
        Ok(()) => AwsEventResult { result: "Ok", error_code: None },
        Err(error) => AwsEventResult { result: "Error", error_code: Some(error.code) },
    };
    let events = results.iter().map(record).collect();
    Ok(Json(AwsEventsResponse { total: results.len(), failed_record_count: failed, events }))
}

async fn authorize(context: &Context, caller: &Caller, game: &str) -> Result<Client, AwsError> {
    if context.security().is_enforced() {
        return Ok(access::authorize(context, caller, game, Action::Append).await?);
    }
    // Unlike the other routes, this one never trusts a client without a key.
    let node = context.service.node()?;
    let key = Credentials::Key(presented_key(&caller.headers).unwrap_or_default().to_owned());
    let checked = async {
        let client = node.access().authenticate(PROTOCOL, caller.origin, &key).await?;
        node.access().authorize(&client.principal, Permission::Game(game, Action::Append)).await?;
        Ok::<_, NodeError>(client)
    };
    match checked.await {
        Ok(client) if game != SYSTEM_GAME => Ok(client),
        Ok(_) | Err(NodeError::Unauthenticated(_) | NodeError::PermissionDenied(_)) => {
            let detail = "the Authorization header must have an enabled API key of this application";
            Err(AwsError::new(StatusCode::FORBIDDEN, detail))
        }
        Err(error) => Err(error.into()),
    }
}

/// Partitions events into append batches, in order. Stored events are larger than the request, so one may not suffice.
fn batches(events: Vec<Event>) -> Vec<Vec<Event>> {
    let (mut batches, mut batch, mut batch_bytes) = (Vec::new(), Vec::new(), 0);
    for event in events {
        let bytes = event_bytes(&event);
        if batch_bytes + bytes > BATCH_BYTES_MAX {
            batches.push(std::mem::take(&mut batch));
            batch_bytes = 0;
        }
        batch_bytes += bytes;
        batch.push(event);
    }
    batches.push(batch);
    batches
}

/// Appends one batch, and returns the result of each event.
async fn store(node: &Arc<Node>, request: AppendRequest, options: AppendOptions) -> Vec<Result<(), AwsError>> {
    let tokens: Vec<Token> = request.events.iter().map(|event| Token::of(&event.player_id)).collect();
    let parts = match node.writes().append_with(request, options).await {
        Ok(parts) => parts,
        Err(error) => return vec![Err(error.into()); tokens.len()],
    };
    let mut results = vec![Err(AwsError::new(StatusCode::GATEWAY_TIMEOUT, "the outcome is unknown")); tokens.len()];
    for part in parts {
        let outcome = match part.result {
            Ok(Ok(_)) => Ok(()),
            // Without a producer, a shard rejects a part only if its token range has changed.
            Ok(Err(rejection)) => Err(AwsError::new(StatusCode::SERVICE_UNAVAILABLE, rejection.detail)),
            Err(error) => Err(AwsError::from(error)),
        };
        for (result, token) in results.iter_mut().zip(&tokens) {
            if part.range.contains(*token) {
                result.clone_from(&outcome);
            }
        }
        for notice in part.notices.iter().filter(|notice| outcome.is_ok() && notice.status() == Status::Rejected) {
            results[notice.index as usize] = Err(AwsError::new(StatusCode::BAD_REQUEST, &notice.message));
        }
    }
    results
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_batch_exceeds_the_limit() {
        let event = Event { properties: " ".repeat(BATCH_BYTES_MAX / 4), ..Event::default() };
        assert!(batches(vec![event; 9]).iter().map(Vec::len).eq([4, 4, 1]));
    }
}
