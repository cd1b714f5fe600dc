//! Scans of a game's or a player's events. Each request returns one page and the cursor of the next.

use axum::{
    extract::{Path, RawQuery, Request, State, rejection::PathRejection},
    response::Response,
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
    limits::{CONDITION_VALUES_MAX, CONDITIONS_MAX, EVENT_PROPERTIES_MAX, PROPERTY_NAME_BYTES_MAX},
    validate::event_bytes,
    value::{Event, StoredEvent},
};
use schemars::{JsonSchema, Schema};
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::{
    Context,
    access::{Caller, Post, admit_player_read, admit_read, limit_rate},
    body,
    error::ApiError,
    json::{self, AnyObject, List, PlayerId, Verbatim},
    openapi::{Operation, Routes, Union},
    query::Query,
    value::{Given, UNIT},
};

/// Events per response if the request sets no limit.
const LIMIT_DEFAULT: u64 = 1_000;
/// Maximum events per response.
const LIMIT_MAX: u64 = 10_000;
/// A response ends early, with a cursor, after the node's page with which its events reach this size.
const RESPONSE_BYTES_MAX: usize = 8 << 20;
/// Maximum event types in the body of a scan.
const EVENT_TYPES_MAX: usize = 10_000;

pub(crate) fn routes() -> Routes {
    Routes::tagged("Events")
        .get("/v1/games/{game}/events", game_events, |route| {
            describe(route.named("listEvents", "Scan a game's events"))
        })
        .get("/v1/games/{game}/players/{player}/events", player_events, |route| {
            describe(route.named("listPlayerEvents", "Scan a player's events"))
        })
        .post("/v1/games/{game}/scan", scan, |route| {
            route
                .named("scanEvents", "Scan events with conditions")
                .accepts::<ScanJson<'_>>(&[
                    r#"{"event_types": ["login"], "properties": ["level"], "where": [
                        {"property": "level", "op": "ge", "value": 3},
                        {"property": "level", "op": "in", "value": [3, 4]},
                        {"property": "banned", "op": "absent"}]}"#,
                    r#"{"player_id": "ann", "newest_first": true, "limit": 1}"#,
                ])
                .returns::<EventPage<'_>>("One page of events.")
        })
}

/// Adds the parameters that [`Scan::of_query`] takes, and the response.
fn describe(route: Operation) -> Operation {
    let types = json!({"type": "array", "items": {"type": "string"}, "example": ["login", "gift"]});
    route
        .query_like::<ScanJson<'_>>(&["from_ms", "to_ms", "limit", "cursor", "newest_first"])
        .query("type", "Selects these event types. May be repeated.", types)
        .returns::<EventPage<'_>>("One page of events.")
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename = "ScanRequest")]
struct ScanJson<'a> {
    /// Scans one player, by event time. A game is scanned shard by shard.
    player_id: Option<PlayerId>,
    /// The earliest event time, inclusive.
    from_ms: Option<i64>,
    /// The latest event time, exclusive.
    to_ms: Option<i64>,
    #[serde(default)]
    event_types: List<String, EVENT_TYPES_MAX>,
    /// Conditions that must all hold.
    #[serde(default, borrow, rename = "where")]
    conditions: List<ConditionJson<'a>, CONDITIONS_MAX>,
    /// The properties to return. The default is all.
    properties: Option<List<String, EVENT_PROPERTIES_MAX>>,
    /// Maximum events in the response.
    #[schemars(range(min = 1, max = LIMIT_MAX), extend("default" = LIMIT_DEFAULT))]
    limit: Option<u64>,
    /// Continues after an earlier response.
    cursor: Option<String>,
    /// Reverses the order.
    newest_first: Option<bool>,
}

/// A test of an event's property.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename = "Condition")]
#[schemars(transform = condition_forms)]
struct ConditionJson<'a> {
    #[schemars(length(min = 1, max = PROPERTY_NAME_BYTES_MAX))]
    property: String,
    op: Comparison,
    #[serde(default, borrow, deserialize_with = "json::present")]
    value: Option<Given<'a>>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(inline)]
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

fn condition_forms(schema: &mut Schema) {
    Union::of(schema, "op")
        .or("ComparisonCondition", &["eq", "ne", "lt", "le", "gt", "ge"], &["property", "value"], &[])
        .or("InCondition", &["in"], &["property", "value"], &[])
        .with_value(json!({"type": "array", "items": {}, "maxItems": CONDITION_VALUES_MAX}))
        .or("PresenceCondition", &["exists", "absent"], &["property"], &[])
        .finish();
}

fn condition(ConditionJson { property, op, value: given }: ConditionJson<'_>) -> Result<PropertyCondition, ApiError> {
    let raw = || given.ok_or_else(|| ApiError::invalid("value is missing"));
    let operand = || raw().and_then(Given::decode);
    let test = match op {
        Comparison::Eq => Test::Equals(operand()?),
        Comparison::Ne => Test::NotEquals(operand()?),
        Comparison::Lt => Test::Less(operand()?),
        Comparison::Le => Test::AtMost(operand()?),
        Comparison::Gt => Test::Greater(operand()?),
        Comparison::Ge => Test::AtLeast(operand()?),
        Comparison::In => {
            let values: List<Given<'_>, CONDITION_VALUES_MAX> = serde_json::from_str(raw()?.0.get())?;
            Test::AnyOf(Values { values: values.convert("value", Given::decode)? })
        }
        Comparison::Exists | Comparison::Absent if given.is_some_and(|raw| !raw.is_null()) => {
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

#[derive(Serialize, JsonSchema)]
struct EventPage<'a> {
    events: Vec<StoredJson<'a>>,
    /// Repeat the request with this cursor until it is null. A page may be shorter than `limit`.
    cursor: Option<String>,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "StoredEvent")]
pub(crate) struct StoredJson<'a> {
    player_id: &'a str,
    event_type: &'a str,
    event_time_ms: i64,
    #[schemars(with = "AnyObject")]
    properties: Verbatim<&'a str>,
    shard: u64,
    /// The event's position in its shard.
    seq: u64,
    ingest_time_ms: u64,
}

impl<'a> StoredJson<'a> {
    pub(crate) fn all(events: &'a [StoredEvent]) -> Vec<Self> {
        let encode = |stored: &'a StoredEvent| {
            let Event { player_id, event_time_ms, event_type, properties, .. } = stored.event.as_ref()?;
            Some(Self {
                player_id,
                event_type,
                event_time_ms: *event_time_ms,
                properties: Verbatim(if properties.is_empty() { "{}" } else { properties }),
                shard: stored.shard,
                seq: stored.seq,
                ingest_time_ms: Hlc(stored.ingest_hlc).millis(),
            })
        };
        events.iter().filter_map(encode).collect()
    }
}

/// Joins the node's pages into one response.
async fn collect(mut pages: Pages) -> Result<Vec<u8>, ApiError> {
    let mut events = Vec::new();
    let mut bytes = 0;
    let mut cursor = None;
    while bytes < RESPONSE_BYTES_MAX {
        let Some(page) = pages.next().await else { break };
        let page = page.map_err(ApiError::of_read)?;
        bytes += page.events.iter().filter_map(|stored| stored.event.as_ref()).map(event_bytes).sum::<usize>();
        events.extend(page.events);
        cursor = Some(page.cursor);
    }
    // Only an empty cursor from the node marks the end, so a broken scan cannot pass for a complete one.
    let cursor = cursor.ok_or_else(|| ApiError::unavailable("the scan was interrupted"))?;
    let cursor = (!cursor.is_empty()).then(|| URL_SAFE_NO_PAD.encode(cursor));
    Ok(json::encode(&EventPage { events: StoredJson::all(&events), cursor }))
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
