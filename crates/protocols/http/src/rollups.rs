//! `/games/GAME/rollups/TABLE/live`, which sends each changed bucket of a rollup as a server-sent event. Its errors are
//! plain text, except those of access control.

use std::convert::Infallible;

use axum::{
    extract::{ConnectInfo, Path, RawQuery, State},
    http::{HeaderMap, StatusCode, header::ACCESS_CONTROL_ALLOW_ORIGIN},
    response::{
        IntoResponse, Response, Sse,
        sse::{Event, KeepAlive},
    },
};
use futures::{Stream, StreamExt};
use galoo_node::{NodeError, access::Principal, service::Watcher};
use galoo_proto::{
    data::{RollupBucket, WatchRollupRequest},
    json::bucket_json,
};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::json;
use tonic::{Code, Status};

use crate::{
    Context,
    access::{Caller, admit_read, until_revoked},
    connections::Client,
    json,
    openapi::{Routes, foreign::BucketMessage},
};

pub(crate) fn routes() -> Routes {
    Routes::tagged("Monitoring").get("/games/{game}/rollups/{table}/live", live, |route| {
        route
            .named("watchRollup", "Follow a rollup: one server-sent event for each changed bucket")
            .query("from_ms", "The start time.", json!({"type": "integer", "format": "int64", "example": 0}))
            .streams::<BucketMessage>("bucket")
            .streams::<RollupFailedMessage>("failed")
            .returns_text(400, "text/plain", "The request is invalid.")
            .returns_text(404, "text/plain", "The game or the rollup does not exist.")
            .returns_text(500, "text/plain", "An internal error.")
            .returns_text(503, "text/plain", "The node is unavailable or at a limit.")
            .fails_with(&[401, 403, 429])
    })
}

#[derive(Serialize, JsonSchema)]
struct RollupFailedMessage {
    message: String,
}

/// Maps a gRPC error to an HTTP status code and response body.
fn refusal(status: &Status) -> (StatusCode, String) {
    let code = match status.code() {
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::InvalidArgument | Code::FailedPrecondition => StatusCode::BAD_REQUEST,
        Code::Unavailable | Code::ResourceExhausted => StatusCode::SERVICE_UNAVAILABLE,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    };
    (code, format!("{}\n", status.message()))
}

/// Streams a rollup's buckets, starting at the optional `?from_ms=` timestamp.
async fn live(
    State(context): State<Context>,
    ConnectInfo(client): ConnectInfo<Client>,
    Path((game, table)): Path<(String, String)>,
    RawQuery(query): RawQuery,
    caller: Caller,
) -> Response {
    let principal = if context.checks_public_route(&caller) {
        match admit_read(&context, &caller, &game).await {
            Ok(admitted) => admitted.principal,
            Err(error) => return error.into_response(),
        }
    } else {
        Principal::Anonymous
    };
    subscribe(context, client, principal, game, table, query).await.into_response()
}

async fn subscribe(
    context: Context,
    client: Client,
    principal: Principal,
    game: String,
    table: String,
    query: Option<String>,
) -> Result<(HeaderMap, Sse<impl Stream<Item = Result<Event, Infallible>>>), (StatusCode, String)> {
    let from_ms = match query.as_deref() {
        None | Some("") => None,
        Some(query) => {
            let from_ms = query.strip_prefix("from_ms=").and_then(|text| text.parse().ok());
            let message = || format!("invalid query string {query:?}: expected from_ms=<Unix milliseconds>\n");
            Some(from_ms.ok_or_else(|| (StatusCode::BAD_REQUEST, message()))?)
        }
    };
    let in_flight =
        client.connection.begin_request().map_err(|full| (StatusCode::SERVICE_UNAVAILABLE, format!("{full}\n")))?;
    let node_handle = context.service.node_handle();
    let node = node_handle.node().map_err(|status| refusal(&status))?.clone();
    let watcher = Watcher::new(node.clone(), WatchRollupRequest { game: game.clone(), table, from_ms }).await;
    let watcher = watcher.map_err(|error| refusal(&error.into()))?;
    let events = until_revoked(watcher.buckets(node_handle.stopping()), node, principal, game).map(move |bucket| {
        // The stream owns the guard, which keeps the connection open.
        let _in_flight = &in_flight;
        Ok(event(bucket))
    });
    let headers = context.allow_origin.iter().map(|origin| (ACCESS_CONTROL_ALLOW_ORIGIN, origin.clone())).collect();
    Ok((headers, Sse::new(events).keep_alive(KeepAlive::default())))
}

/// Encodes a bucket, or the error that ends the stream, as a server-sent event.
fn event(bucket: Result<RollupBucket, NodeError>) -> Event {
    match bucket {
        Ok(RollupBucket { bucket_ms, rows }) => Event::default().event("bucket").data(bucket_json(bucket_ms, &rows)),
        Err(error) => {
            Event::default().event("failed").data(json::line(&RollupFailedMessage { message: error.to_string() }))
        }
    }
}
