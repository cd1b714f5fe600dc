//! The changes of a game's player state: as server-sent events, or as one JSON page that may wait for changes.
//!
//! A message and a page have the same form, and the id of a message is its cursor.

use std::{convert::Infallible, time::Duration};

use axum::{
    extract::{Path, RawQuery, State, rejection::PathRejection},
    http::{HeaderMap, header},
    response::{
        IntoResponse, Response, Sse,
        sse::{Event, KeepAlive},
    },
};
use futures::{StreamExt, stream};
use galoo_node::{
    access::{Action, only_player},
    service::{RequestContext, Responses},
};
use galoo_proto::{
    changes::change_json,
    data::{WatchRequest, WatchResponse, watch_request::Start},
    limits::{FAMILIES_MAX, SUBSCRIPTION_PLAYERS_MAX},
    lossless,
};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::json;
use tokio::time::{Instant, timeout_at};
use tonic::Status;

use crate::{
    Context,
    access::{Caller, limit_player, limit_rate, until_revoked},
    body,
    error::{ApiError, ErrorResponse},
    json::{self, Verbatim},
    openapi::{Routes, foreign::StateChange},
    player_tokens::authorize_role_or_token,
    query::Query,
    stream::{KEEP_ALIVE_INTERVAL, failure},
};

/// Changes per page if the request sets no limit.
const LIMIT_DEFAULT: u32 = 1_000;
/// Maximum changes per page.
const LIMIT_MAX: u32 = 10_000;
/// A page ends early after the node's response that reaches this size.
const PAGE_BYTES_MAX: usize = 4 << 20;
/// Maximum time for which a request waits for its first change.
const WAIT_MS_MAX: u64 = 60_000;
/// A page that has not caught up ends after this time, with the progress so far.
const CATCH_UP_TIME_MAX: Duration = Duration::from_secs(10);

pub(crate) fn routes() -> Routes {
    Routes::tagged("State").get("/v1/games/{game}/changes", watch, |route| {
        let from =
            json!({"type": "string", "enum": ["now", "snapshot", "start"], "default": "now", "example": "snapshot"});
        let limit = json!({"type": "integer", "minimum": 1, "maximum": LIMIT_MAX, "default": LIMIT_DEFAULT});
        let wait_ms = json!({"type": "integer", "minimum": 0, "maximum": WAIT_MS_MAX, "default": 0});
        route
            .named("watchChanges", "Follow state changes")
            .about(
                "Returns one page, or server-sent events if `Accept` has `text/event-stream`. Repeat the request with \
                 the last cursor, on any node, to receive each change exactly once.",
            )
            .repeated("player_id", "Selects these players.", SUBSCRIPTION_PLAYERS_MAX, &["ann"])
            .repeated("family", "Selects these families, which must be tracked.", FAMILIES_MAX, &["wallet"])
            .query("from", "Without a cursor: the next change, the current cells, or the oldest retained change.", from)
            .resumable("The cursor of the last page or message, from a request with the same players and families.")
            .query("limit", "Only for a page: the maximum number of changes.", limit)
            .query("wait_ms", "Only for a page: how long to wait if there is no change yet.", wait_ms)
            .streams::<Page>("changes")
            .streams::<ErrorResponse>("failed")
            .returns::<Page>("A page, or server-sent events whose `id` is their cursor. `failed` ends them.")
    })
}

/// Takes the parameters that streams and pages share.
fn watch_request(game: String, query: &mut Query, headers: &HeaderMap) -> Result<WatchRequest, ApiError> {
    let start = match query.take::<String>("from")?.as_deref() {
        None | Some("now") => Start::Now,
        Some("snapshot") => Start::Snapshot,
        Some("start") => Start::Oldest,
        Some(other) => return Err(ApiError::invalid(format!("from is {other:?}; expected now, snapshot or start"))),
    };
    // A browser reconnects to the original URL, so the header is newer than the query string.
    let in_header = headers.get("last-event-id").map(|id| String::from_utf8_lossy(id.as_bytes()).into_owned());
    let cursor = in_header.into_iter().chain(query.take::<String>("cursor")?).find(|text| !text.is_empty());
    Ok(WatchRequest {
        game,
        player_ids: query.take_all("player_id"),
        families: query.take_all("family"),
        cursor: cursor.unwrap_or_default(),
        start: start.into(),
        ..WatchRequest::default()
    })
}

/// Takes the parameters of a page. Returns its limit, and how long it waits for a change.
fn page_parameters(query: &mut Query) -> Result<(u32, Duration), ApiError> {
    let limit = query.take::<u32>("limit")?.unwrap_or(LIMIT_DEFAULT);
    if !(1..=LIMIT_MAX).contains(&limit) {
        return Err(ApiError::invalid(format!("limit is {limit}; it must be 1 to {LIMIT_MAX}")));
    }
    let wait_ms = query.take::<u64>("wait_ms")?.unwrap_or(0);
    if wait_ms > WAIT_MS_MAX {
        return Err(ApiError::invalid(format!("wait_ms is {wait_ms}; the limit is {WAIT_MS_MAX}")));
    }
    Ok((limit, Duration::from_millis(wait_ms)))
}

#[derive(Default, Serialize, JsonSchema)]
#[schemars(rename = "ChangePage")]
struct Page {
    #[schemars(with = "Vec<StateChange>")]
    changes: Vec<Verbatim<String>>,
    cursor: String,
    /// All changes from before the request have been returned.
    caught_up: bool,
    #[serde(skip)]
    bytes: usize,
}

impl Page {
    fn add(&mut self, response: WatchResponse) {
        for change in &response.changes {
            let text = change_json(change, lossless::encode);
            self.bytes += text.len();
            self.changes.push(Verbatim(text));
        }
        self.cursor = response.cursor;
        self.caught_up = response.caught_up;
    }
}

/// Joins responses until the page has caught up and has changes, or has waited long enough for them.
async fn collect(mut responses: Responses<WatchResponse>, wait: Duration) -> Result<Page, ApiError> {
    let began = Instant::now();
    let mut page = Page::default();
    while page.bytes < PAGE_BYTES_MAX && (!page.caught_up || page.changes.is_empty()) {
        let deadline = began + if page.caught_up { wait } else { CATCH_UP_TIME_MAX };
        if Instant::now() >= deadline {
            break;
        }
        match timeout_at(deadline, responses.next()).await {
            Ok(Some(Ok(response))) => page.add(response),
            Ok(Some(Err(status))) if page.changes.is_empty() => return Err(ApiError::of_read(status)),
            // After an error, the client gets the changes so far. Its next request meets the error if that persists.
            Ok(Some(Err(_)) | None) | Err(_) => break,
        }
    }
    if page.cursor.is_empty() {
        return Err(ApiError::unavailable("the node ended the subscription"));
    }
    Ok(page)
}

/// Sends each response as a message, up to and including the first error.
fn event_stream(responses: Responses<WatchResponse>) -> Response {
    let messages = stream::unfold(Some(responses), |responses| async move {
        let mut responses = responses?;
        let next = responses.next().await.unwrap_or_else(|| Err(Status::unavailable("the node ended the stream")));
        let (event, responses) = match next {
            Ok(response) => {
                let mut page = Page::default();
                page.add(response);
                (Event::default().event("changes").id(&page.cursor).data(json::line(&page)), Some(responses))
            }
            Err(status) => (failure(status), None),
        };
        Some((Ok::<Event, Infallible>(event), responses))
    });
    Sse::new(messages).keep_alive(KeepAlive::new().interval(KEEP_ALIVE_INTERVAL).text("keep-alive")).into_response()
}

fn accepts_event_stream(headers: &HeaderMap) -> bool {
    let mut accepted = headers.get_all(header::ACCEPT).iter().filter_map(|value| value.to_str().ok());
    accepted.any(|types| types.to_ascii_lowercase().contains("text/event-stream"))
}

async fn watch(
    State(context): State<Context>,
    path: Result<Path<String>, PathRejection>,
    RawQuery(query): RawQuery,
    caller: Caller,
) -> Result<Response, ApiError> {
    let Path(game) = path?;
    let client = authorize_role_or_token(&context, &caller, &game, Action::Read).await?;
    let mut query = Query::parse(query.as_deref());
    let mut request = watch_request(game.clone(), &mut query, &caller.headers)?;
    let page = if accepts_event_stream(&caller.headers) { None } else { Some(page_parameters(&mut query)?) };
    query.finish()?;
    request.limit = page.map_or(0, |(limit, _)| limit);
    let node = context.service.node()?.clone();
    let permit = node.access().check_token_watch(&client.principal, &request)?;
    limit_player(&context, &client, &game, only_player(request.player_ids.iter().map(String::as_str)))?;
    limit_rate(&context, &client, &game, 1)?;

    let responses = context.service.watch(RequestContext::default(), request).await.map_err(ApiError::of_read)?;
    let responses = responses.inspect(move |_| {
        // The stream owns the permit.
        let _permit = &permit;
    });
    let responses = until_revoked(responses.boxed(), node, client.principal, game).boxed();
    match page {
        None => Ok(event_stream(responses)),
        Some((_, wait)) => body::respond(&context, json::encode(&collect(responses, wait).await?)),
    }
}
