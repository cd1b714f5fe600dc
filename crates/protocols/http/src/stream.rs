//! A game's new events as server-sent events (<https://html.spec.whatwg.org/multipage/server-sent-events.html>).
//!
//! The id of each message is a cursor with the position of every shard after that message, so any node can resume the
//! stream. The node announces a new shard's position before its events, and derives it for an older cursor.
//!
//! ```text
//! cursor = "1" ("." shard "-" seq)+          decimal numbers; 1 is the version of the format
//! ```

use std::{collections::BTreeMap, convert::Infallible, sync::Arc, time::Duration};

use axum::{
    Extension,
    extract::{Path, RawQuery, State, rejection::PathRejection},
    http::HeaderMap,
    response::{
        IntoResponse, Response, Sse,
        sse::{Event, KeepAlive},
    },
};
use futures::{Stream, StreamExt, stream};
use galoo_node::service::{Pages, RequestContext};
use galoo_proto::{
    data::{ScanResponse, ShardPosition, TailRequest},
    limits::{SUBSCRIPTION_PLAYERS_MAX, SUBSCRIPTION_TYPES_MAX},
};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::json;
use tokio::sync::Semaphore;
use tonic::Status;

use crate::{
    Context,
    access::{Caller, admit_read, until_revoked},
    error::{ApiError, ErrorResponse},
    json,
    openapi::Routes,
    query::Query,
    scan::StoredJson,
};

/// Maximum open event streams of all players per node. Each occupies a blocking thread while its client does not read,
/// so the runtime needs this many in addition to those for other requests.
pub const STREAMS_MAX: usize = 256;
/// An idle stream sends a comment at this interval.
pub(crate) const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(10);
const CURSOR_VERSION: &str = "1";

pub(crate) fn routes() -> Routes {
    let routes = Routes::tagged("Events").get("/v1/games/{game}/events/stream", subscribe, |route| {
        let from = json!({"type": "string", "enum": ["start", "now"], "default": "now", "example": "start"});
        route
            .named("streamEvents", "Follow events")
            .about(
                "The `id` of a message is a cursor. Reconnect to any node with the last one to receive each event \
                 exactly once. An idle stream sends a comment every 10 seconds.",
            )
            .query("from", "The starting point if there is no cursor.", from)
            .repeated("player_id", "Selects the events of these players.", SUBSCRIPTION_PLAYERS_MAX, &["ann"])
            .repeated("type", "Selects the events of these types.", SUBSCRIPTION_TYPES_MAX, &["login"])
            .resumable("The id of the last message received.")
            .streams::<PositionMessage>("position")
            .streams::<EventsMessage<'_>>("events")
            .streams::<ErrorResponse>("failed")
    });
    routes.map(|router| router.layer(Extension(Arc::new(Semaphore::new(STREAMS_MAX)))))
}

#[derive(Serialize, JsonSchema)]
struct PositionMessage {}

#[derive(Serialize, JsonSchema)]
struct EventsMessage<'a> {
    events: Vec<StoredJson<'a>>,
}

/// Returns the message that ends a stream.
pub(crate) fn failure(status: Status) -> Event {
    Event::default().event("failed").data(json::line(&ErrorResponse { error: ApiError::of_read(status) }))
}

/// The sequence number up to which each shard has been delivered.
#[derive(Default)]
struct Cursor(BTreeMap<u64, u64>);

impl Cursor {
    fn parse(text: &str) -> Option<Self> {
        let position = |text: &str| -> Option<(u64, u64)> {
            let (shard, seq) = text.split_once('-')?;
            Some((shard.parse().ok()?, seq.parse().ok()?))
        };
        let positions = text.strip_prefix(CURSOR_VERSION)?.strip_prefix('.')?;
        positions.split('.').map(position).collect::<Option<BTreeMap<_, _>>>().map(Self)
    }

    fn encode(&self) -> String {
        self.0.iter().fold(CURSOR_VERSION.to_owned(), |text, (shard, seq)| text + format!(".{shard}-{seq}").as_str())
    }

    /// Advances past a page and returns its message.
    fn advance(&mut self, page: &ScanResponse) -> Event {
        self.0.extend(page.positions.iter().map(|position| (position.shard, position.seq)));
        self.0.extend(page.events.iter().map(|event| (event.shard, event.seq)));
        if page.events.is_empty() {
            return Event::default().event("position").id(self.encode()).data(json::line(&PositionMessage {}));
        }
        let data = json::line(&EventsMessage { events: StoredJson::all(&page.events) });
        Event::default().event("events").id(self.encode()).data(data)
    }
}

fn tail_request(game: String, query: Option<&str>, headers: &HeaderMap) -> Result<TailRequest, ApiError> {
    let mut query = Query::parse(query);
    let from_start = match query.take::<String>("from")?.as_deref() {
        None | Some("now") => false,
        Some("start") => true,
        Some(other) => return Err(ApiError::invalid(format!("from is {other:?}; expected start or now"))),
    };
    let in_query = query.take::<String>("cursor")?;
    let player_ids = query.take_all("player_id");
    let request = TailRequest { game, player_ids, event_types: query.take_all("type"), ..TailRequest::default() };
    query.finish()?;
    // A browser reconnects to the original URL, so the header is newer than the query string.
    let in_header = headers.get("last-event-id").map(|id| String::from_utf8_lossy(id.as_bytes()).into_owned());
    let Some(text) = in_header.into_iter().chain(in_query).find(|text| !text.is_empty()) else {
        return Ok(TailRequest { from_start, ..request });
    };
    let cursor =
        Cursor::parse(&text).ok_or_else(|| ApiError::invalid("the cursor is not an id from an event stream"))?;
    let after = cursor.0.into_iter().map(|(shard, seq)| ShardPosition { shard, seq }).collect();
    Ok(TailRequest { after, from_start: true, ..request })
}

/// Converts pages to messages, up to and including the first error.
fn messages(pages: Pages) -> impl Stream<Item = Event> {
    stream::unfold(Some((pages, Cursor::default())), |state| async move {
        let (mut pages, mut cursor) = state?;
        let page = pages.next().await.unwrap_or_else(|| Err(Status::unavailable("the node ended the stream")));
        Some(match page {
            Ok(page) => (cursor.advance(&page), Some((pages, cursor))),
            Err(status) => (failure(status), None),
        })
    })
}

async fn subscribe(
    State(context): State<Context>,
    Extension(slots): Extension<Arc<Semaphore>>,
    path: Result<Path<String>, PathRejection>,
    RawQuery(query): RawQuery,
    caller: Caller,
) -> Result<Response, ApiError> {
    let Path(game) = path?;
    let client = admit_read(&context, &caller, &game).await?;
    let request = tail_request(game.clone(), query.as_deref(), &caller.headers)?;
    let full = |_| ApiError::exhausted(format!("too many open event streams: the limit is {STREAMS_MAX} per node"));
    let slot = request.player_ids.is_empty().then(|| slots.try_acquire_owned().map_err(full)).transpose()?;
    let pages = context.service.tail(RequestContext::default(), request).await.map_err(ApiError::of_read)?;
    let pages = until_revoked(pages, context.service.node()?.clone(), client.principal, game);
    // A stream that another node serves would otherwise delay this node's shutdown.
    let mut stopping = context.service.node_handle().stopping();
    let stopped = async move {
        let _ = stopping.wait_for(|stopping| *stopping).await;
    };
    let events = messages(Box::pin(pages.take_until(stopped))).map(move |event| {
        // The stream owns the permit.
        let _slot = &slot;
        Ok::<Event, Infallible>(event)
    });
    Ok(Sse::new(events).keep_alive(KeepAlive::new().interval(KEEP_ALIVE_INTERVAL).text("keep-alive")).into_response())
}
