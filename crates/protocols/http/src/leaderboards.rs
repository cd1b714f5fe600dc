//! Leaderboard reads: the top, a player's neighbourhood, ranks among a list of players, and pages of all entries.

pub(crate) mod management;

use axum::{
    extract::{Path, RawQuery, Request, State, rejection::PathRejection},
    response::Response,
};
use galoo_node::{access::Action, service::RequestContext};
use galoo_proto::{
    data::{
        ReadLeaderboardRequest,
        read_leaderboard_request::{Among, Around, Page, Query as Selection, Top, Write},
    },
    leaderboard::{NEIGHBOURS_MAX, TOP_LIMIT_MAX, TOP_OFFSET_MAX},
    limits::{PLAYERS_READ_MAX, STALENESS_MS_MAX},
};
use schemars::{JsonSchema, Schema};
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::{
    Context,
    access::{Caller, Post, admit_read, limit_rate},
    body,
    error::ApiError,
    json::{self, List, PlayerId},
    openapi::{Operation, Routes, Union},
    query::Query,
    value::{Encoded, Version},
};

/// Entries of the top if the request sets no limit.
const LIMIT_DEFAULT: u32 = 10;

pub(crate) fn routes() -> Routes {
    Routes::tagged("Leaderboards")
        .get("/v1/games/{game}/leaderboards/{name}/top", get_top, |route| {
            describe_read(route.named("readTop", "Read the best players").query_like::<TopJson>(&["limit", "offset"]))
        })
        .get("/v1/games/{game}/leaderboards/{name}/players/{player}", get_around, |route| {
            let route = route.named("readRank", "Read a player's rank and neighbours");
            describe_read(route.query_like::<AroundJson>(&["before", "after"]))
        })
        .get("/v1/games/{game}/leaderboards/{name}/entries", get_entries, |route| {
            let route = route.named("readEntries", "Page through all entries of a period, by partition and rank");
            describe_read(route.query_like::<PageJson>(&["limit", "cursor"]))
        })
        .post("/v1/games/{game}/leaderboards/{name}/query", post_query, |route| {
            route
                .named("queryLeaderboard", "Read the top, a neighbourhood, ranks among friends or a page")
                .accepts::<QueryJson>(&[
                    r#"{"top": {"limit": 10}}"#,
                    r#"{"around": {"player_id": "ann", "before": 2, "after": 2}}"#,
                    r#"{"among": ["ann", "bob"]}"#,
                    r#"{"page": {"limit": 100}}"#,
                    r#"{"around": {"player_id": "ann"}, "max_staleness_ms": 5000,
                        "includes": {"player_id": "ann", "version": "115816896921600000"}}"#,
                ])
                .returns::<Leaderboard<'_>>("The selected entries.")
        })
        .merge(management::routes())
}

/// Adds the parameters that [`request_of`] takes, and the response.
fn describe_read(route: Operation) -> Operation {
    route
        .query_like::<QueryJson>(&["at_ms", "partition", "max_staleness_ms"])
        .query("includes_player", "The player of a write that the snapshot must contain.", json!({"type": "string"}))
        .query(
            "includes_version",
            "The version that the write to `includes_player` returned.",
            json!({"type": "string"}),
        )
        .returns::<Leaderboard<'_>>("The selected entries.")
}

/// Has exactly one of `top`, `around`, `among` and `page`.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename = "LeaderboardQuery")]
#[schemars(transform = selections)]
struct QueryJson {
    top: Option<TopJson>,
    around: Option<AroundJson>,
    /// Ranks these players among themselves.
    among: Option<List<PlayerId, PLAYERS_READ_MAX>>,
    page: Option<PageJson>,
    /// The partition. Optional only for a page, and for a rank in the player's own partition.
    partition: Option<String>,
    /// Selects the period that contains this time. The default is the current period.
    at_ms: Option<i64>,
    /// The node may respond from a snapshot of up to this age. With 0, it reads a new one.
    #[schemars(range(max = STALENESS_MS_MAX), extend("default" = 0))]
    max_staleness_ms: Option<u64>,
    includes: Option<WriteJson>,
}

fn selections(schema: &mut Schema) {
    let shared = ["partition", "at_ms", "max_staleness_ms", "includes"];
    Union::of(schema, "")
        .or("TopQuery", &[], &["top"], &shared)
        .or("AroundQuery", &[], &["around"], &shared)
        .or("AmongQuery", &[], &["among"], &shared)
        .or("PageQuery", &[], &["page"], &shared)
        .finish();
}

/// A write that the snapshot must contain: its player, and the version that it returned.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename = "IncludedWrite")]
struct WriteJson {
    player_id: PlayerId,
    #[schemars(with = "Version")]
    version: String,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename = "TopSelection")]
struct TopJson {
    /// Maximum entries.
    #[schemars(range(min = 1, max = TOP_LIMIT_MAX), extend("default" = LIMIT_DEFAULT))]
    limit: Option<u32>,
    /// Entries to skip.
    #[schemars(range(max = TOP_OFFSET_MAX), extend("default" = 0))]
    offset: Option<u32>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename = "AroundSelection")]
struct AroundJson {
    player_id: PlayerId,
    /// Neighbours with a better rank.
    #[schemars(range(max = NEIGHBOURS_MAX), extend("default" = 0))]
    before: Option<u32>,
    /// Neighbours with a worse rank.
    #[schemars(range(max = NEIGHBOURS_MAX), extend("default" = 0))]
    after: Option<u32>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename = "PageSelection")]
struct PageJson {
    /// Maximum entries.
    #[schemars(range(min = 1, max = TOP_LIMIT_MAX), extend("default" = TOP_LIMIT_MAX))]
    limit: Option<u32>,
    /// The `next_cursor` of the previous page.
    cursor: Option<String>,
}

#[derive(Serialize, JsonSchema)]
struct Leaderboard<'a> {
    /// Best first. A player without a score has no entry.
    entries: Vec<LeaderboardEntry<'a>>,
    /// The number of entries in this period, and in the partition if one is read.
    total: u64,
    period_start_ms: Option<i64>,
    period_end_ms: Option<i64>,
    /// Only with end events: whether this period's is stored.
    #[serde(skip_serializing_if = "Option::is_none")]
    finalized: Option<bool>,
    /// Only for a page. Null after the last entry.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("nullable" = true))]
    next_cursor: Option<Option<&'a str>>,
}

#[derive(Serialize, JsonSchema)]
struct LeaderboardEntry<'a> {
    rank: u64,
    player_id: &'a str,
    score: Encoded,
    achieved_ms: i64,
    /// Only in a partitioned leaderboard.
    #[serde(skip_serializing_if = "Option::is_none")]
    partition: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    metadata: Option<Encoded>,
}

fn page(limit: Option<u32>, cursor: Option<String>) -> Selection {
    Selection::Page(Page { limit: limit.unwrap_or(TOP_LIMIT_MAX), cursor: cursor.unwrap_or_default() })
}

fn top(limit: Option<u32>, offset: Option<u32>) -> Selection {
    Selection::Top(Top { limit: limit.unwrap_or(LIMIT_DEFAULT), offset: offset.unwrap_or_default() })
}

fn around(player_id: String, before: Option<u32>, after: Option<u32>) -> Selection {
    Selection::Around(Around { player_id, before: before.unwrap_or_default(), after: after.unwrap_or_default() })
}

/// Builds a request from the parameters that all `GET` routes accept.
fn request_of(
    game: String,
    leaderboard: String,
    selection: Selection,
    mut query: Query,
) -> Result<ReadLeaderboardRequest, ApiError> {
    let partition = query.take("partition")?;
    let at_ms = query.take("at_ms")?;
    let max_staleness_ms = query.take("max_staleness_ms")?.unwrap_or_default();
    let includes = match (query.take("includes_player")?, query.take("includes_version")?) {
        (Some(player_id), Some(version)) => Some(Write { player_id, version }),
        (None, None) => None,
        _ => return Err(ApiError::invalid("includes_player and includes_version must be given together")),
    };
    query.finish()?;
    Ok(ReadLeaderboardRequest {
        game,
        leaderboard,
        at_ms,
        query: Some(selection),
        max_staleness_ms,
        includes,
        partition,
    })
}

async fn get_top(
    State(context): State<Context>,
    path: Result<Path<(String, String)>, PathRejection>,
    RawQuery(query): RawQuery,
    caller: Caller,
) -> Result<Response, ApiError> {
    let Path((game, leaderboard)) = path?;
    admit_read(&context, &caller, &game).await?;
    let mut query = Query::parse(query.as_deref());
    let selection = top(query.take("limit")?, query.take("offset")?);
    read(&context, request_of(game, leaderboard, selection, query)?).await
}

async fn get_around(
    State(context): State<Context>,
    path: Result<Path<(String, String, String)>, PathRejection>,
    RawQuery(query): RawQuery,
    caller: Caller,
) -> Result<Response, ApiError> {
    let Path((game, leaderboard, player)) = path?;
    admit_read(&context, &caller, &game).await?;
    let mut query = Query::parse(query.as_deref());
    let selection = around(player, query.take("before")?, query.take("after")?);
    read(&context, request_of(game, leaderboard, selection, query)?).await
}

async fn get_entries(
    State(context): State<Context>,
    path: Result<Path<(String, String)>, PathRejection>,
    RawQuery(query): RawQuery,
    caller: Caller,
) -> Result<Response, ApiError> {
    let Path((game, leaderboard)) = path?;
    admit_read(&context, &caller, &game).await?;
    let mut query = Query::parse(query.as_deref());
    let selection = page(query.take("limit")?, query.take("cursor")?);
    read(&context, request_of(game, leaderboard, selection, query)?).await
}

async fn post_query(
    State(context): State<Context>,
    path: Result<Path<(String, String)>, PathRejection>,
    request: Request,
) -> Result<Response, ApiError> {
    let Path((game, leaderboard)) = path?;
    let post = Post::accept(&context, &game, Action::Read, request).await?;
    limit_rate(&context, &post.client, &game, 1)?;
    let given: QueryJson = json::parse(&post.body)?;
    let selection = match (given.top, given.around, given.among, given.page) {
        (Some(TopJson { limit, offset }), None, None, None) => top(limit, offset),
        (None, Some(AroundJson { player_id, before, after }), None, None) => around(player_id.0, before, after),
        (None, None, Some(ids), None) => Selection::Among(Among { player_ids: ids.convert("among", |id| Ok(id.0))? }),
        (None, None, None, Some(PageJson { limit, cursor })) => page(limit, cursor),
        _ => return Err(ApiError::invalid("the request must have exactly one of top, around, among and page")),
    };
    let write = |WriteJson { player_id, version }| match version.parse() {
        Ok(version) => Ok(Write { player_id: player_id.0, version }),
        Err(_) => Err(ApiError::invalid("includes.version must be a version that a write returned")),
    };
    let request = ReadLeaderboardRequest {
        game,
        leaderboard,
        at_ms: given.at_ms,
        query: Some(selection),
        max_staleness_ms: given.max_staleness_ms.unwrap_or_default(),
        includes: given.includes.map(write).transpose()?,
        partition: given.partition,
    };
    read(&context, request).await
}

async fn read(context: &Context, request: ReadLeaderboardRequest) -> Result<Response, ApiError> {
    let is_page = matches!(request.query, Some(Selection::Page(_)));
    let board =
        context.service.read_leaderboard(RequestContext::default(), request).await.map_err(ApiError::of_read)?;
    let entries = board.entries.iter().map(|entry| LeaderboardEntry {
        rank: entry.rank,
        player_id: &entry.player_id,
        score: Encoded::of_field(entry.score.as_ref()),
        achieved_ms: entry.achieved_ms,
        partition: entry.partition.as_deref(),
        metadata: entry.metadata.as_ref().map(Encoded::of),
    });
    let response = Leaderboard {
        entries: entries.collect(),
        total: board.total,
        period_start_ms: board.period_start_ms,
        period_end_ms: board.period_end_ms,
        finalized: board.finalized,
        next_cursor: is_page.then(|| Some(board.next_cursor.as_str()).filter(|cursor| !cursor.is_empty())),
    };
    body::respond(context, json::encode(&response))
}
