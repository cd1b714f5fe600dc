//! Player state: reads, mutations and transactions. A mutation is a transaction with one write.

mod cells;
mod omit;
mod writes;

use axum::{
    extract::{Path, RawQuery, Request, State, rejection::PathRejection},
    http::{HeaderName, HeaderValue},
    response::{IntoResponse, Response},
};
use galoo_node::{
    access::{Action, Client, DataRequest, only_player},
    service::{RequestContext, end_of_millisecond},
};
use galoo_proto::{
    ClusterVersion,
    command::Rejection,
    data::{GetManyRequest, GetRequest, PlayerCells, QualifierRange, TransactRequest, Transacted, Values},
    limits::PLAYERS_READ_MAX,
    value::{Value, mutation::Change},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;

use self::cells::Player;
pub(crate) use self::{
    cells::{CellJson, StateJson, Versions},
    omit::Omit,
};
use crate::{
    Context,
    access::{Caller, Post, limit_player, limit_rate},
    body,
    error::ApiError,
    json::{self, Json, List, PlayerId},
    openapi::{Operation, Routes},
    player_tokens::{authorize_role_or_token, check_token},
    query::Query,
    route::RouteHeader,
    value::{self, Encoded, Version},
};

pub(crate) fn routes() -> Routes {
    Routes::tagged("State")
        .get("/v1/games/{game}/players/{player}", read_one, |route| {
            let selection =
                ["family", "qualifier", "prefix", "from", "to", "limit", "reverse", "cursor", "with_row_version"];
            omitting(route.named("readPlayer", "Read one player").query_like::<ReadJson>(&selection))
                .query_like::<ReadJson>(&["as_of_ms", "versions"])
                .returns::<Player<'_>>("The player. An unknown player has no cells.")
        })
        .post("/v1/games/{game}/read", read_many, |route| {
            let guard = "With `with_row_version`, returns each player's `guard` from cluster version 5 on.";
            omitting(route.named("readPlayers", "Read several players at one instant"))
                .header("Galoo-Guard", guard, json!({"type": "string"}))
                .accepts::<ReadJson>(&[
                    r#"{"player_ids": ["ann", "bob", 42]}"#,
                    r#"{"player_ids": ["ann"], "limit": 1, "reverse": true, "with_row_version": true}"#,
                    r#"{"player_ids": ["ann"], "family": "wallet", "qualifier": "gold", "versions": 2}"#,
                ])
                .returns::<ReadResponse<'_>>("The players.")
        })
        .post("/v1/games/{game}/players/{player}/mutate", mutate, |route| {
            omitting(route.named("mutatePlayer", "Change one player").about("A transaction with one write."))
                .idempotency_key()
                .accepts::<writes::MutateJson<'_>>(&writes::MUTATION_EXAMPLES)
                .returns::<MutateResponse>("The write is committed.")
                .fails_with(&[409])
                .writes()
        })
        .post("/v1/games/{game}/transactions", transact, |route| {
            omitting(route.named("transact", "Change several players, all or nothing"))
                .about("All preconditions see the state before the transaction, and the mutations apply in order.")
                .idempotency_key()
                .accepts::<writes::TransactionJson<'_>>(&[writes::TRANSACTION_EXAMPLE])
                .returns::<TransactionResponse>("The transaction is committed.")
                .fails_with(&[409])
                .writes()
        })
}

fn omitting(route: Operation) -> Operation {
    let description = "A comma-separated list of copies that the response leaves out: `state` or `cells` is then \
        empty, and with `put-values` the value of each put is null.";
    route.header("Galoo-Omit", description, json!({"type": "string"}))
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename = "ReadRequest")]
struct ReadJson {
    #[serde(default)]
    #[schemars(!default, length(min = 1))]
    player_ids: List<PlayerId, PLAYERS_READ_MAX>,
    /// Reads only this family.
    family: Option<String>,
    /// Reads only this cell of `family`.
    qualifier: Option<String>,
    /// Reads the qualifiers of `family` with this prefix. Excludes `qualifier`.
    prefix: Option<String>,
    /// Reads the qualifiers of `family` from this one on.
    from: Option<String>,
    /// Reads the qualifiers of `family` before this one.
    to: Option<String>,
    /// Reads the state at this time.
    #[serde(default, deserialize_with = "value::integer")]
    as_of_ms: Option<u64>,
    /// Versions per cell, newest first. The default is 1.
    #[serde(default, deserialize_with = "value::integer")]
    versions: Option<u32>,
    /// Reads a page of at most this many cells per player.
    #[serde(default, deserialize_with = "value::integer")]
    #[schemars(range(min = 1))]
    limit: Option<u32>,
    /// Reads the cells in descending order.
    reverse: Option<bool>,
    /// Continues after an earlier page. Only for one player.
    cursor: Option<String>,
    /// Returns the row's version with any selection. Excludes `as_of_ms`.
    with_row_version: Option<bool>,
}

#[derive(Serialize, JsonSchema)]
struct ReadResponse<'a> {
    /// In the order of the request.
    players: Vec<Player<'a>>,
}

#[derive(Serialize, JsonSchema)]
struct MutateResponse {
    version: Version,
    /// The cell's value after each mutation.
    values: Vec<Encoded>,
    /// Whether the idempotency key was seen before.
    duplicate: bool,
}

#[derive(Serialize, JsonSchema)]
struct TransactionResponse {
    version: Version,
    /// One result per write.
    results: Vec<WriteResult>,
    /// Whether the idempotency key was seen before.
    duplicate: bool,
}

#[derive(Serialize, JsonSchema)]
struct WriteResult {
    player_id: String,
    /// The cell's value after each mutation.
    values: Vec<Encoded>,
}

impl ReadJson {
    /// Returns the cells to read of each player.
    fn selection(&self, game: String) -> Result<GetRequest, ApiError> {
        if self.limit == Some(0) {
            return Err(ApiError::invalid("limit is 0; it must be at least 1"));
        }
        let qualifiers = (self.from.is_some() || self.to.is_some()).then(|| QualifierRange {
            from: self.from.clone().unwrap_or_default(),
            to: self.to.clone().unwrap_or_default(),
        });
        Ok(GetRequest {
            game,
            family: self.family.clone().unwrap_or_default(),
            qualifier: self.qualifier.clone().unwrap_or_default(),
            qualifier_prefix: self.prefix.clone().unwrap_or_default(),
            as_of: self.as_of_ms.map_or(0, |unix_ms| end_of_millisecond(unix_ms).0),
            versions: self.versions.unwrap_or_default(),
            qualifiers,
            limit: self.limit.unwrap_or_default(),
            reverse: self.reverse.unwrap_or_default(),
            cursor: self.cursor.clone().unwrap_or_default(),
            with_row_version: self.with_row_version.unwrap_or_default(),
            ..GetRequest::default()
        })
    }
}

/// Checks an authorized read against the client's player token and rate limits, and runs it.
async fn read(
    context: &Context,
    client: &Client,
    of_each: GetRequest,
    player_ids: Vec<String>,
) -> Result<Vec<PlayerCells>, ApiError> {
    let request = GetManyRequest { of_each: Some(of_each), player_ids };
    check_token(context, client, &request)?;
    limit_player(context, client, request.game(), request.only_player())?;
    limit_rate(context, client, request.game(), request.operations())?;
    let response = context.service.get_many(RequestContext::default(), request).await.map_err(ApiError::of_read)?;
    Ok(response.players)
}

async fn read_one(
    State(context): State<Context>,
    path: Result<Path<(String, String)>, PathRejection>,
    RawQuery(query): RawQuery,
    caller: Caller,
) -> Result<Response, ApiError> {
    let Path((game, player)) = path?;
    let client = authorize_role_or_token(&context, &caller, &game, Action::Read).await?;
    let mut query = Query::parse(query.as_deref());
    let given = ReadJson {
        player_ids: List::default(),
        family: query.take("family")?,
        qualifier: query.take("qualifier")?,
        prefix: query.take("prefix")?,
        from: query.take("from")?,
        to: query.take("to")?,
        as_of_ms: query.take("as_of_ms")?,
        versions: query.take("versions")?,
        limit: query.take("limit")?,
        reverse: Some(query.take_flag("reverse")?),
        cursor: query.take("cursor")?,
        with_row_version: Some(query.take_flag("with_row_version")?),
    };
    query.finish()?;
    let omit = Omit::parse(&caller.headers)?;
    let route = RouteHeader::of(&context, &game, Some(&player));
    let players = read(&context, &client, given.selection(game)?, vec![player]).await?;
    let player = players.first().expect("a read has a result for each player");
    let text = json::encode(&Player::new(player, &CellJson::all(&player.cells), omit, given.limit.is_some()));
    Ok((route, body::respond(&context, text)?).into_response())
}

async fn read_many(
    State(context): State<Context>,
    path: Result<Path<String>, PathRejection>,
    request: Request,
) -> Result<Response, ApiError> {
    let Path(game) = path?;
    let post = Post::accept_role_or_token(&context, &game, Action::Read, request).await?;
    let given: ReadJson = json::parse(&post.body)?;
    // It is a header because a node of an earlier release ignores that, whereas it would refuse an unknown field.
    let with_guard = post.headers.contains_key("galoo-guard");
    let of_each = GetRequest { with_guard, ..given.selection(game)? };
    let omit = Omit::parse(&post.headers)?;
    let has_limit = given.limit.is_some();
    let player_ids = given.player_ids.convert("player_ids", |id| Ok(id.0))?;
    let player = only_player(player_ids.iter().map(String::as_str));
    let route = RouteHeader::of(&context, &of_each.game, player);
    let players = read(&context, &post.client, of_each, player_ids).await?;
    let cells: Vec<_> = players.iter().map(|player| CellJson::all(&player.cells)).collect();
    let players = players.iter().zip(&cells).map(|(player, cells)| Player::new(player, cells, omit, has_limit));
    let text = json::encode(&ReadResponse { players: players.collect() });
    Ok((route, body::respond(&context, text)?).into_response())
}

/// The headers of a response to a write: its route, and whether the cluster accepts numbered keys.
type WriteHeaders = (RouteHeader, Option<[(HeaderName, HeaderValue); 1]>);

/// Runs a transaction with the request's idempotency key.
async fn commit(
    context: &Context,
    post: &Post,
    mut request: TransactRequest,
) -> Result<(WriteHeaders, Result<Transacted, Rejection>), ApiError> {
    let (node, key) = (context.service.node()?, post.idempotency_key()?);
    let operations = request.writes.iter().map(|write| 1 + write.events.len()).sum();
    let player = only_player(request.writes.iter().map(|write| write.player_id.as_str()));
    let route = RouteHeader::of(context, &request.game, request.writes.first().map(|write| write.player_id.as_str()));
    check_token(context, &post.client, &request)?;
    limit_player(context, &post.client, &request.game, player)?;
    limit_rate(context, &post.client, &request.game, operations)?;
    request.idempotency_key = key.clone().unwrap_or_default();
    let mut omitted = Vec::new();
    if Omit::parse(&post.headers)?.put_values {
        let mutations = request.writes.iter().flat_map(|write| &write.mutations);
        omitted.extend(mutations.map(|mutation| matches!(mutation.change, Some(Change::Put(_)))));
    }

    let outcome = node.writes().transact_stamped(request, node.clock().cluster_time_ms().cast_signed()).await;
    let mut outcome = outcome.map_err(|error| ApiError::of_write(error, key.is_some()))?;
    if let Ok(transacted) = &mut outcome {
        let values = transacted.results.iter_mut().flat_map(|result| &mut result.values);
        for (value, is_omitted) in values.zip(omitted) {
            if is_omitted {
                *value = Value::default();
            }
        }
    }

    let offers_numbers = node.local().cluster_version() >= ClusterVersion::V5;
    let offer = offers_numbers.then(|| [(HeaderName::from_static("galoo-numbered-keys"), HeaderValue::from(1))]);
    Ok(((route, offer), outcome))
}

fn values_of(result: Option<&Values>) -> Vec<Encoded> {
    result.into_iter().flat_map(|result| &result.values).map(Encoded::of).collect()
}

async fn mutate(
    State(context): State<Context>,
    path: Result<Path<(String, String)>, PathRejection>,
    request: Request,
) -> Result<Response, ApiError> {
    let Path((game, player)) = path?;
    let post = Post::accept_role_or_token(&context, &game, Action::Write, request).await?;
    let request = writes::mutation_request(game, player, &post.body)?;
    let (headers, outcome) = commit(&context, &post, request).await?;
    let response = outcome.map(|Transacted { version, results, duplicate }| {
        Json(MutateResponse { version: Version(version), values: values_of(results.first()), duplicate })
    });
    Ok((headers, response.map_err(|rejection| ApiError::from(Rejection { write: None, ..rejection }))).into_response())
}

async fn transact(
    State(context): State<Context>,
    path: Result<Path<String>, PathRejection>,
    request: Request,
) -> Result<Response, ApiError> {
    let Path(game) = path?;
    let post = Post::accept_role_or_token(&context, &game, Action::Write, request).await?;
    let request = writes::transaction_request(game, &post.body)?;
    let players: Vec<String> = request.writes.iter().map(|write| write.player_id.clone()).collect();
    let (headers, outcome) = commit(&context, &post, request).await?;
    let response = outcome.map(|Transacted { version, results, duplicate }| {
        let result = |(index, player_id)| WriteResult { player_id, values: values_of(results.get(index)) };
        let results = players.into_iter().enumerate().map(result).collect();
        Json(TransactionResponse { version: Version(version), results, duplicate })
    });
    Ok((headers, response.map_err(ApiError::from)).into_response())
}
