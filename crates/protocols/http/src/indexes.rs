//! Declares, lists, drops and queries indexes on player state.

use axum::{
    extract::{Path, Request, State, rejection::PathRejection},
    response::Response,
};
use galoo_node::{access::Action, service::RequestContext};
use galoo_operations::Operation;
use galoo_proto::{
    index::{
        self, Bound, COLUMNS_MAX, Column, CreateIndexRequest, DropIndexRequest, Index, ListIndexesRequest,
        ORDERED_BYTES_MAX, PAGE_ENTRIES_DEFAULT, PAGE_ENTRIES_MAX, PATH_NAMES_MAX, QUERY_FAMILIES_MAX,
        QueryIndexRequest,
    },
    limits::{PLAYER_ID_BYTES_MAX, STALENESS_MS_MAX},
    validate::Invalid,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{
    Context,
    access::{Post, limit_rate},
    admin::Admin,
    body,
    error::ApiError,
    json::{self, Json, List, Object},
    openapi::{Routes, foreign::IndexStatus},
    state::{CellJson, Omit, StateJson, Versions},
    value::{self, Given},
};

pub(crate) fn routes() -> Routes {
    Routes::tagged("Indexes")
        .get("/v1/games/{game}/indexes", list, |route| {
            route.named("listIndexes", "List the indexes on state").returns::<Indexes>("The indexes, sorted by name.")
        })
        .put("/v1/games/{game}/indexes/{index}", declare, |route| {
            route
                .named("declareIndex", "Create an index on state, unless it exists with an equal definition")
                .about(
                    "Waits up to ten seconds for `ready` or `duplicates`. Another definition under this name is a 409.",
                )
                .accepts::<IndexDefinition>(&[r#"{"columns": [{"family": "wallet", "qualifier": "gold"}]}"#])
                .returns::<IndexStatus>("The index.")
                .fails_with(&[409])
                .writes()
        })
        .delete("/v1/games/{game}/indexes/{index}", drop_index, |route| {
            let route = route.named("dropIndex", "Drop an index on state, but keep its cells");
            route.returns::<DroppedIndex>("The index has been dropped.").writes()
        })
        .post("/v1/games/{game}/indexes/{index}/query", query_index, |route| {
            route
                .named("queryIndex", "Find rows through an index")
                .about("Fails with `failed_precondition` until the index is ready.")
                .accepts::<IndexQuery<'_>>(&[
                    r#"{"equals": [60], "families": ["items"]}"#,
                    r#"{"gte": 10, "lt": 1000, "descending": true, "limit": 1}"#,
                ])
                .returns::<IndexPage<'_>>("A page of entries with their cells, at one instant.")
        })
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct IndexDefinition {
    #[schemars(with = "List<IndexColumn, COLUMNS_MAX>", length(min = 1))]
    columns: List<Object<IndexColumn>, COLUMNS_MAX>,
    /// A write that repeats another entry's values fails with `unique_violated`.
    #[schemars(extend("default" = false))]
    unique: Option<bool>,
    #[schemars(extend("default" = false))]
    ignore_case: Option<bool>,
    /// Indexes only the rows whose id starts with it.
    #[schemars(length(max = PLAYER_ID_BYTES_MAX))]
    id_prefix: Option<String>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct IndexColumn {
    family: String,
    /// Without it, each cell of the family has an entry. All columns must then have this family and no qualifier.
    qualifier: Option<String>,
    /// The member names that lead from the cell's JSON object to the value.
    #[serde(default)]
    path: List<String, PATH_NAMES_MAX>,
}

fn parse_definition(name: String, body: &[u8]) -> Result<Index, ApiError> {
    let given: IndexDefinition = json::parse(body)?;
    let columns = given.columns.convert("columns", |Object(column)| {
        let path = column.path.into_vec("path")?;
        Ok(Column { family: column.family, qualifier: column.qualifier.unwrap_or_default(), path })
    })?;
    Ok(Index {
        name,
        columns,
        unique: given.unique.unwrap_or_default(),
        ignore_case: given.ignore_case.unwrap_or_default(),
        id_prefix: given.id_prefix.unwrap_or_default(),
        ..Index::default()
    })
}

/// The bounds or the prefix apply to the column after those of `equals`. Only values of a bound's type match, and a
/// `null` bound is absent.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct IndexQuery<'a> {
    /// The values of the leading columns.
    #[serde(borrow, default)]
    equals: List<Given<'a>, COLUMNS_MAX>,
    gt: Option<Given<'a>>,
    gte: Option<Given<'a>>,
    lt: Option<Given<'a>>,
    lte: Option<Given<'a>>,
    /// Instead of bounds: the start of a string.
    #[schemars(length(max = ORDERED_BYTES_MAX))]
    prefix: Option<String>,
    #[schemars(extend("default" = false))]
    descending: Option<bool>,
    #[serde(default, deserialize_with = "value::integer")]
    #[schemars(range(min = 1, max = PAGE_ENTRIES_MAX), extend("default" = PAGE_ENTRIES_DEFAULT))]
    limit: Option<u32>,
    /// From an earlier response to the same query.
    cursor: Option<String>,
    /// The families whose cells are returned with each entry, besides the indexed cells.
    #[serde(default)]
    families: List<String, QUERY_FAMILIES_MAX>,
    /// The node may respond from a snapshot of up to this age. With 0, it reads a new one.
    #[serde(default, deserialize_with = "value::integer")]
    #[schemars(range(max = STALENESS_MS_MAX), extend("default" = 0))]
    max_staleness_ms: Option<u64>,
}

/// Returns the bound on one side, for which a query has two `fields`.
fn bound(
    fields: &'static str,
    exclusive: Option<Given<'_>>,
    inclusive: Option<Given<'_>>,
) -> Result<Option<Bound>, ApiError> {
    if exclusive.is_some() && inclusive.is_some() {
        return Err(Invalid::Together { fields }.into());
    }
    let Some(raw) = exclusive.or(inclusive) else { return Ok(None) };
    Ok(Some(Bound { value: Some(raw.decode()?), exclusive: exclusive.is_some() }))
}

fn parse_query(game: String, name: String, body: &[u8]) -> Result<QueryIndexRequest, ApiError> {
    let given: IndexQuery<'_> = json::parse(body)?;
    if given.limit == Some(0) {
        return Err(ApiError::invalid("limit is 0; it must be at least 1"));
    }
    Ok(QueryIndexRequest {
        game,
        index: name,
        equals: given.equals.convert("equals", Given::decode)?,
        lower: bound("gt and gte", given.gt, given.gte)?,
        upper: bound("lt and lte", given.lt, given.lte)?,
        prefix: given.prefix.unwrap_or_default(),
        descending: given.descending.unwrap_or_default(),
        limit: given.limit.unwrap_or_default(),
        cursor: index::parse_cursor(&given.cursor.unwrap_or_default())?,
        families: given.families.into_vec("families")?,
        max_staleness_ms: given.max_staleness_ms.unwrap_or_default(),
    })
}

#[derive(Serialize, JsonSchema)]
struct IndexPage<'a> {
    /// Ordered by values, then by id, then by qualifier.
    entries: Vec<IndexEntry<'a>>,
    /// Null after the last entry.
    cursor: Option<String>,
}

#[derive(Serialize, JsonSchema)]
struct IndexEntry<'a> {
    player_id: &'a str,
    /// The matching cell, in an index on each cell of a family.
    qualifier: Option<&'a str>,
    cells: &'a [CellJson<'a>],
    #[serde(skip_serializing_if = "Option::is_none")]
    state: Option<StateJson<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    versions: Option<Versions>,
}

#[derive(Serialize, JsonSchema)]
struct Indexes {
    #[schemars(with = "Vec<IndexStatus>")]
    indexes: Vec<Value>,
}

#[derive(Serialize, JsonSchema)]
struct DroppedIndex {
    dropped: String,
}

async fn list(admin: Admin) -> Result<Json<Indexes>, ApiError> {
    let request = ListIndexesRequest { game: admin.game.clone() };
    Ok(Json(Indexes { indexes: admin.run(request).await?.indexes.iter().map(|status| status.to_json()).collect() }))
}

async fn declare(mut admin: Admin) -> Result<Json<Value>, ApiError> {
    let index = Some(Index { name: admin.name.clone(), ..Index::default() });
    let mut request = CreateIndexRequest { game: admin.game.clone(), index };
    request.index = Some(parse_definition(admin.name.clone(), &admin.body(request.rule()).await?)?);
    Ok(Json(admin.run(request).await?.status.unwrap_or_default().to_json()))
}

async fn drop_index(admin: Admin) -> Result<Json<DroppedIndex>, ApiError> {
    let (game, name) = (admin.game.clone(), admin.name.clone());
    admin.run(DropIndexRequest { game, name: name.clone() }).await?;
    Ok(Json(DroppedIndex { dropped: name }))
}

async fn query_index(
    State(context): State<Context>,
    path: Result<Path<(String, String)>, PathRejection>,
    request: Request,
) -> Result<Response, ApiError> {
    let Path((game, name)) = path?;
    let post = Post::accept(&context, &game, Action::Read, request).await?;
    limit_rate(&context, &post.client, &game, 1)?;
    let query = parse_query(game, name, &post.body)?;
    let page = context.service.query_index(RequestContext::default(), query).await.map_err(ApiError::of_read)?;
    let is_compact = Omit::parse(&post.headers)?.is_compact;
    let cells: Vec<_> = page.entries.iter().map(|entry| CellJson::all(&entry.cells)).collect();
    let entries = page.entries.iter().zip(&cells).map(|(entry, cells)| {
        let versions = is_compact.then(|| Versions::of(cells)).flatten();
        IndexEntry {
            player_id: &entry.player_id,
            qualifier: Some(entry.qualifier.as_str()).filter(|qualifier| !qualifier.is_empty()),
            cells: if versions.is_some() { &[] } else { cells },
            state: versions.is_some().then_some(StateJson(cells)),
            versions,
        }
    });
    body::respond(&context, json::encode(&IndexPage { entries: entries.collect(), cursor: page.cursor_text() }))
}
