//! Player state: reads, mutations and transactions. A mutation is a transaction with one write.

mod writes;

use axum::{
    Router,
    extract::{Path, RawQuery, Request, State, rejection::PathRejection},
    response::Response,
    routing::{get, post},
};
use galoo_node::{
    access::{Action, only_player},
    service::{RequestContext, end_of_millisecond},
};
use galoo_proto::{
    command::Rejection,
    data::{GetManyRequest, GetRequest, PlayerCells, TransactRequest, Transacted, Values},
    limits::PLAYERS_READ_MAX,
    value::Cell,
};
use serde::Deserialize;

use crate::{
    Context,
    access::{Caller, Post, admit_player_read, limit_player, limit_rate},
    body,
    error::ApiError,
    json::{self, List, PlayerId},
    query::Query,
    value,
};

pub(crate) fn routes() -> Router<Context> {
    Router::new()
        .route("/v1/games/{game}/players/{player}", get(read_one))
        .route("/v1/games/{game}/read", post(read_many))
        .route("/v1/games/{game}/players/{player}/mutate", post(mutate))
        .route("/v1/games/{game}/transactions", post(transact))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ReadJson {
    #[serde(default)]
    player_ids: List<PlayerId, PLAYERS_READ_MAX>,
    family: Option<String>,
    qualifier: Option<String>,
    prefix: Option<String>,
    as_of_ms: Option<u64>,
    versions: Option<u32>,
}

impl ReadJson {
    /// Returns the cells to read of each player.
    fn selection(&self, game: String) -> GetRequest {
        GetRequest {
            game,
            family: self.family.clone().unwrap_or_default(),
            qualifier: self.qualifier.clone().unwrap_or_default(),
            qualifier_prefix: self.prefix.clone().unwrap_or_default(),
            as_of: self.as_of_ms.map_or(0, |unix_ms| end_of_millisecond(unix_ms).0),
            versions: self.versions.unwrap_or_default(),
            ..GetRequest::default()
        }
    }
}

async fn read(context: &Context, of_each: GetRequest, player_ids: Vec<String>) -> Result<Vec<String>, ApiError> {
    let request = GetManyRequest { of_each: Some(of_each), player_ids };
    let response = context.service.get_many(RequestContext::default(), request).await.map_err(ApiError::of_read)?;
    Ok(response.players.iter().map(player_json).collect())
}

async fn read_one(
    State(context): State<Context>,
    path: Result<Path<(String, String)>, PathRejection>,
    RawQuery(query): RawQuery,
    caller: Caller,
) -> Result<Response, ApiError> {
    let Path((game, player)) = path?;
    admit_player_read(&context, &caller, &game, &player).await?;
    let mut query = Query::parse(query.as_deref());
    let given = ReadJson {
        player_ids: List::default(),
        family: query.take("family")?,
        qualifier: query.take("qualifier")?,
        prefix: query.take("prefix")?,
        as_of_ms: query.take("as_of_ms")?,
        versions: query.take("versions")?,
    };
    query.finish()?;
    let players = read(&context, given.selection(game), vec![player]).await?;
    body::respond(&context, players.concat())
}

async fn read_many(
    State(context): State<Context>,
    path: Result<Path<String>, PathRejection>,
    request: Request,
) -> Result<Response, ApiError> {
    let Path(game) = path?;
    let post = Post::accept(&context, &game, Action::Read, request).await?;
    let given: ReadJson = json::parse(&post.body)?;
    let of_each = given.selection(game);
    let player_ids = given.player_ids.convert("player_ids", |id| Ok(id.0))?;
    limit_player(&context, &post.client, &of_each.game, only_player(player_ids.iter().map(String::as_str)))?;
    limit_rate(&context, &post.client, &of_each.game, player_ids.len())?;
    let players = read(&context, of_each, player_ids).await?;
    body::respond(&context, format!(r#"{{"players":{}}}"#, json::array(players)))
}

/// Encodes a player. The cells are sorted by family and qualifier, and a cell's newest version comes first.
fn player_json(player: &PlayerCells) -> String {
    let family = |cells: &[Cell]| {
        let newest = cells.chunk_by(|a, b| a.qualifier == b.qualifier).map(|versions| &versions[0]);
        let member =
            |cell: &Cell| format!("{}:{}", json::string(&cell.qualifier), value::encode_field(cell.value.as_ref()));
        format!("{}:{{{}}}", json::string(&cells[0].family), newest.map(member).collect::<Vec<_>>().join(","))
    };
    let state = player.cells.chunk_by(|a, b| a.family == b.family).map(family).collect::<Vec<_>>().join(",");
    let version = player.row_version.map(|version| format!(r#","version":"{version}""#)).unwrap_or_default();
    let (id, cells) = (json::string(&player.player_id), json::array(player.cells.iter().map(cell_json)));
    format!(r#"{{"player_id":{id}{version},"state":{{{state}}},"cells":{cells}}}"#)
}

fn cell_json(cell: &Cell) -> String {
    format!(
        r#"{{"family":{},"qualifier":{},"value":{},"version":"{}","expires_ms":{}}}"#,
        json::string(&cell.family),
        json::string(&cell.qualifier),
        value::encode_field(cell.value.as_ref()),
        cell.version,
        json::nullable((cell.expires_ms != 0).then_some(cell.expires_ms)),
    )
}

/// Runs a transaction with the request's idempotency key.
async fn commit(
    context: &Context,
    post: &Post,
    mut request: TransactRequest,
) -> Result<Result<Transacted, Rejection>, ApiError> {
    let (node, key) = (context.service.node()?, post.idempotency_key()?);
    let operations = request.writes.iter().map(|write| 1 + write.events.len()).sum();
    let player = only_player(request.writes.iter().map(|write| write.player_id.as_str()));
    limit_player(context, &post.client, &request.game, player)?;
    limit_rate(context, &post.client, &request.game, operations)?;
    request.idempotency_key = key.unwrap_or_default().to_owned();
    let outcome = node.writes().transact_stamped(request, node.clock().cluster_time_ms().cast_signed()).await;
    outcome.map_err(|error| ApiError::of_write(error, key.is_some()))
}

fn values_json(result: Option<&Values>) -> String {
    json::array(result.into_iter().flat_map(|result| &result.values).map(value::encode))
}

async fn mutate(
    State(context): State<Context>,
    path: Result<Path<(String, String)>, PathRejection>,
    request: Request,
) -> Result<Response, ApiError> {
    let Path((game, player)) = path?;
    let post = Post::accept(&context, &game, Action::Write, request).await?;
    let request = writes::mutation_request(game, player, &post.body)?;
    let outcome = commit(&context, &post, request).await?;
    let Transacted { version, results, duplicate } =
        outcome.map_err(|rejection| Rejection { write: None, ..rejection })?;
    let values = values_json(results.first());
    Ok(json::response(format!(r#"{{"version":"{version}","values":{values},"duplicate":{duplicate}}}"#)))
}

async fn transact(
    State(context): State<Context>,
    path: Result<Path<String>, PathRejection>,
    request: Request,
) -> Result<Response, ApiError> {
    let Path(game) = path?;
    let post = Post::accept(&context, &game, Action::Write, request).await?;
    let request = writes::transaction_request(game, &post.body)?;
    let players: Vec<String> = request.writes.iter().map(|write| json::string(&write.player_id)).collect();
    let Transacted { version, results, duplicate } = commit(&context, &post, request).await??;
    let result =
        |(index, id): (usize, String)| format!(r#"{{"player_id":{id},"values":{}}}"#, values_json(results.get(index)));
    let all = json::array(players.into_iter().enumerate().map(result));
    Ok(json::response(format!(r#"{{"version":"{version}","results":{all},"duplicate":{duplicate}}}"#)))
}
