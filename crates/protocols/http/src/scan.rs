//! Scans of a game's or a player's events. Each request returns one page and the cursor of the next.

use axum::{
    Router,
    extract::{Path, RawQuery, Request, State, rejection::PathRejection},
    response::Response,
    routing::{get, post},
};
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use futures::StreamExt;
use galoo_node::{
    access::Action,
    service::{Pages, RequestContext},
};
use galoo_proto::{
    Hlc,
    data::{
        EventFilter, Projection, PropertyCondition, ScanGameRequest, ScanPlayerRequest, Values,
        property_condition::Test,
    },
    limits::{CONDITION_VALUES_MAX, CONDITIONS_MAX, EVENT_PROPERTIES_MAX},
    value::{Event, StoredEvent},
};
use serde::Deserialize;
use serde_json::value::RawValue;

use crate::{
    Context,
    access::{Caller, Post, admit_player_read, admit_read, limit_rate},
    body,
    error::ApiError,
    json::{self, List, PlayerId},
    query::Query,
    value::{self, UNIT},
};

/// Events per response if the request sets no limit.
const LIMIT_DEFAULT: u64 = 1_000;
/// Maximum events per response.
const LIMIT_MAX: u64 = 10_000;
/// A response ends early, with a cursor, after the node's page that reaches this size.
const RESPONSE_BYTES_MAX: usize = 8 << 20;
/// Maximum event types in the body of a scan.
const EVENT_TYPES_MAX: usize = 10_000;

pub(crate) fn routes() -> Router<Context> {
    Router::new()
        .route("/v1/games/{game}/events", get(game_events))
        .route("/v1/games/{game}/players/{player}/events", get(player_events))
        .route("/v1/games/{game}/scan", post(scan))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ScanJson<'a> {
    player_id: Option<PlayerId>,
    from_ms: Option<i64>,
    to_ms: Option<i64>,
    #[serde(default)]
    event_types: List<String, EVENT_TYPES_MAX>,
    #[serde(default, borrow, rename = "where")]
    conditions: List<ConditionJson<'a>, CONDITIONS_MAX>,
    properties: Option<List<String, EVENT_PROPERTIES_MAX>>,
    limit: Option<u64>,
    cursor: Option<String>,
    newest_first: Option<bool>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ConditionJson<'a> {
    property: String,
    op: Comparison,
    #[serde(default, borrow, deserialize_with = "json::present")]
    value: Option<&'a RawValue>,
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Comparison {
    Eq,
    Ne,
    Lt,
    Le,
    Gt,
    Ge,
    In,
    Exists,
    Absent,
}

fn condition(ConditionJson { property, op, value: given }: ConditionJson<'_>) -> Result<PropertyCondition, ApiError> {
    let raw = || given.ok_or_else(|| ApiError::invalid("value is missing"));
    let operand = || raw().and_then(value::decode);
    let test = match op {
        Comparison::Eq => Test::Equals(operand()?),
        Comparison::Ne => Test::NotEquals(operand()?),
        Comparison::Lt => Test::Less(operand()?),
        Comparison::Le => Test::AtMost(operand()?),
        Comparison::Gt => Test::Greater(operand()?),
        Comparison::Ge => Test::AtLeast(operand()?),
        Comparison::In => {
            let values: List<&RawValue, CONDITION_VALUES_MAX> = serde_json::from_str(raw()?.get())?;
            Test::AnyOf(Values { values: values.convert("value", value::decode)? })
        }
        Comparison::Exists | Comparison::Absent if given.is_some_and(|raw| raw.get() != "null") => {
            return Err(ApiError::invalid("exists and absent take no value"));
        }
        Comparison::Exists => Test::Exists(UNIT),
        Comparison::Absent => Test::Absent(UNIT),
    };
    Ok(PropertyCondition { name: property, test: Some(test) })
}

/// A scan in either of its two notations.
struct Scan {
    player_id: Option<String>,
    filter: EventFilter,
    projection: Option<Projection>,
    limit: Option<u64>,
    cursor: Option<String>,
    newest_first: bool,
}

impl Scan {
    fn of_query(player_id: Option<String>, query: Option<&str>) -> Result<Self, ApiError> {
        let mut query = Query::parse(query);
        let filter = EventFilter {
            from_ms: query.take("from_ms")?,
            to_ms: query.take("to_ms")?,
            event_types: query.take_all("type"),
            properties: Vec::new(),
        };
        let scan = Self {
            player_id,
            filter,
            projection: None,
            limit: query.take("limit")?,
            cursor: query.take("cursor")?,
            newest_first: query.take_flag("newest_first")?,
        };
        query.finish().map(|()| scan)
    }

    fn of_body(body: &[u8]) -> Result<Self, ApiError> {
        let given: ScanJson<'_> = json::parse(body)?;
        let filter = EventFilter {
            from_ms: given.from_ms,
            to_ms: given.to_ms,
            event_types: given.event_types.into_vec("event_types")?,
            properties: given.conditions.convert("where", condition)?,
        };
        let properties = given.properties.map(|names| names.into_vec("properties")).transpose()?;
        Ok(Self {
            player_id: given.player_id.map(|id| id.0),
            filter,
            projection: properties.map(|properties| Projection { properties }),
            limit: given.limit,
            cursor: given.cursor,
            newest_first: given.newest_first.unwrap_or_default(),
        })
    }

    async fn run(self, context: &Context, game: String) -> Result<Response, ApiError> {
        let Self { player_id, filter, projection, limit, cursor, newest_first } = self;
        let limit = limit.unwrap_or(LIMIT_DEFAULT);
        if !(1..=LIMIT_MAX).contains(&limit) {
            return Err(ApiError::invalid(format!("limit is {limit}; it must be 1 to {LIMIT_MAX}")));
        }
        let cursor = URL_SAFE_NO_PAD.decode(cursor.unwrap_or_default());
        let cursor = cursor.map_err(|_| ApiError::invalid("cursor is not one that a scan returned"))?;
        let filter = Some(filter);
        let pages = match player_id {
            Some(player_id) => {
                let request = ScanPlayerRequest { game, player_id, filter, newest_first, limit, cursor, projection };
                context.service.scan_player(RequestContext::default(), request).await
            }
            None => {
                let request = ScanGameRequest { game, filter, limit, cursor, projection, newest_first };
                context.service.scan_game(RequestContext::default(), request).await
            }
        };
        let pages = pages.map_err(ApiError::of_read)?;
        body::respond(context, collect(pages).await?)
    }
}

/// Joins the node's pages into one response.
async fn collect(mut pages: Pages) -> Result<String, ApiError> {
    let (mut events, mut cursor) = (String::new(), None);
    while events.len() < RESPONSE_BYTES_MAX {
        let Some(page) = pages.next().await else { break };
        let page = page.map_err(ApiError::of_read)?;
        write_events(&mut events, &page.events);
        cursor = Some(page.cursor);
    }
    // Only an empty cursor from the node marks the end, so a broken scan cannot pass for a complete one.
    let cursor = cursor.ok_or_else(|| ApiError::unavailable("the scan was interrupted"))?;
    let cursor = if cursor.is_empty() { "null".to_owned() } else { json::string(&URL_SAFE_NO_PAD.encode(cursor)) };
    Ok(format!(r#"{{"events":[{events}],"cursor":{cursor}}}"#))
}

/// Appends events to `out`, which holds the comma-separated elements of an array.
pub(crate) fn write_events(out: &mut String, events: &[StoredEvent]) {
    for StoredEvent { event, seq, ingest_hlc, shard } in events {
        let Some(Event { player_id, event_time_ms, event_type, properties, .. }) = event else { continue };
        if !out.is_empty() {
            out.push(',');
        }
        let (player_id, event_type) = (json::string(player_id), json::string(event_type));
        *out += &format!(r#"{{"player_id":{player_id},"event_type":{event_type},"event_time_ms":{event_time_ms}"#);
        out.push_str(r#","properties":"#);
        out.push_str(if properties.is_empty() { "{}" } else { properties.as_str() });
        *out += &format!(r#","shard":{shard},"seq":{seq},"ingest_time_ms":{}}}"#, Hlc(*ingest_hlc).millis());
    }
}

async fn game_events(
    State(context): State<Context>,
    path: Result<Path<String>, PathRejection>,
    RawQuery(query): RawQuery,
    caller: Caller,
) -> Result<Response, ApiError> {
    let Path(game) = path?;
    admit_read(&context, &caller, &game).await?;
    let scan = Scan::of_query(None, query.as_deref())?;
    scan.run(&context, game).await
}

async fn player_events(
    State(context): State<Context>,
    path: Result<Path<(String, String)>, PathRejection>,
    RawQuery(query): RawQuery,
    caller: Caller,
) -> Result<Response, ApiError> {
    let Path((game, player)) = path?;
    admit_player_read(&context, &caller, &game, &player).await?;
    let scan = Scan::of_query(Some(player), query.as_deref())?;
    scan.run(&context, game).await
}

async fn scan(
    State(context): State<Context>,
    path: Result<Path<String>, PathRejection>,
    request: Request,
) -> Result<Response, ApiError> {
    let Path(game) = path?;
    let post = Post::accept(&context, &game, Action::Read, request).await?;
    limit_rate(&context, &post.client, &game, 1)?;
    let scan = Scan::of_body(&post.body)?;
    scan.run(&context, game).await
}
