//! `GetMany`: reads the same cells of many players at one instant.
//!
//! If this node has all their shards, it reads the cells once, from a [snapshot of the rows](crate::reads::rows).
//!
//! Otherwise each shard is read on a node that has it, and then read again. If none of the selected cells changed in
//! between, the result was the state at the moment between the two rounds. Writes to other players therefore neither
//! disturb the read nor wait for it. Only if the selected cells keep changing does it take a snapshot, like a SQL
//! query.
//!
//! Each shard decides by its own time which cells have expired. A round therefore counts only if all its cells are
//! still live at the latest of those times.

use std::sync::Arc;

use futures::{StreamExt, TryStreamExt, stream};
use galoo_proto::{
    Hlc, ShardId, Token,
    data::{GetManyRequest, GetManyResponse, GetRequest, PlayerCells},
    validate,
};
use galoo_storage::{key::Selection, view::View};
use prost::Message;
use tonic::Status;

use super::{
    RequestContext, Service,
    routing::{Scope, data_client},
};
use crate::{
    Node, NodeError, blocking,
    reads::{
        cells::{read_cells, with_version},
        rows::RowConsistency,
        views::{check_response_size, query},
    },
    transport::Peer,
};

/// Shards that one request reads concurrently.
const SHARDS_READ_MAX: usize = 8;
/// Maximum players per batched lookup of a single cell. Wider selections are read one player at a time.
const READ_TOGETHER_MAX: usize = 16;
/// Rounds of reads before the request takes a snapshot.
const ROUNDS_MAX: usize = 3;
/// The change token of a response that must not be used: it comes from several views because the shard has just been
/// split, or a transaction has locked one of the players.
const UNVERIFIABLE: u64 = u64::MAX;

/// The result of reading each shard once.
#[derive(PartialEq)]
struct ReadRound {
    players: Vec<PlayerCells>,
    /// The change token of each shard, in token order.
    changes: Vec<(ShardId, u64)>,
    /// Whether a cell has expired by the read time of another shard.
    has_expired_cells: bool,
}

impl Service {
    /// Reads cells of many players. The results are in the order of the request.
    pub async fn get_many(&self, context: RequestContext, request: GetManyRequest) -> Result<GetManyResponse, Status> {
        let node = self.node()?;
        let of_each = validate::get_many(&request).map_err(NodeError::from)?;
        // One player is always read at one instant, so a local one needs no rounds.
        if let [player] = request.player_ids.as_slice()
            && !context.is_forwarded
            && node.reads().forward_target_of(&of_each.game, player).await?.is_none()
        {
            return Ok(client_response(vec![node.reads().get_only(of_each, player).await?]));
        }
        // Boxed, so that the read of one player has a small future.
        Box::pin(get_in_rounds(node, context, &request, of_each)).await
    }
}

/// Returns a response without the fields that only nodes use.
fn client_response(players: Vec<PlayerCells>) -> GetManyResponse {
    GetManyResponse { players, ..GetManyResponse::default() }
}

async fn get_in_rounds(
    node: &Arc<Node>,
    context: RequestContext,
    request: &GetManyRequest,
    of_each: &GetRequest,
) -> Result<GetManyResponse, Status> {
    if context.is_forwarded {
        for (shard, _) in partition_players(node, &of_each.game, &request.player_ids).await? {
            Scope::Shard(shard).target(node, context).await?;
        }
        return Ok(get_local(node, of_each.clone(), request.player_ids.clone()).await?);
    }
    let game = node.dispatcher().game(&of_each.game).await?;
    let is_local = |player: &String| node.local().has_local_replica(game.shards.find(Token::of(player)).0);
    if of_each.as_of == 0 && request.player_ids.iter().all(is_local) {
        let rows = node.reads().read_rows(&of_each.game, &request.player_ids, RowConsistency::Instant).await?;
        return Ok(client_response(read_views(rows.0, of_each.clone(), request.player_ids.clone()).await?.players));
    }

    node.activity().count_operations(&game, request.player_ids.iter().map(String::as_str));
    let is_closed = of_each.as_of != 0 && !node.clock().is_future(Hlc(of_each.as_of));
    let mut previous = None;
    for _ in 0..ROUNDS_MAX {
        let round = read_round(node, of_each, &request.player_ids).await?;
        let is_verified = round.changes.iter().all(|(_, token)| *token != UNVERIFIABLE)
            && (round.changes.len() <= 1 || (previous.as_ref() == Some(&round) && !round.has_expired_cells));
        if is_closed || is_verified {
            return Ok(client_response(round.players));
        }
        previous = Some(round);
    }
    let tokens: Vec<Token> = request.player_ids.iter().map(|player| Token::of(player)).collect();
    let views = node.reads().state_snapshot(&of_each.game, &tokens).await?;
    Ok(client_response(read_views(views, of_each.clone(), request.player_ids.clone()).await?.players))
}

/// Reads each shard's players, on this node or on one that has the shard.
async fn read_round(node: &Arc<Node>, of_each: &GetRequest, player_ids: &[String]) -> Result<ReadRound, Status> {
    let parts = partition_players(node, &of_each.game, player_ids).await?;
    let reads = parts.into_iter().map(|(shard, indexes)| async move {
        let player_ids: Vec<_> = indexes.iter().map(|index| player_ids[*index].clone()).collect();
        let request = GetManyRequest { of_each: Some(of_each.clone()), player_ids };
        let call = |peer: Arc<Peer>, request| async move { data_client(&peer)?.get_many(request).await };
        let response = match Scope::Shard(shard).relay(node, RequestContext::default(), &request, call).await? {
            Some(response) => response,
            None => get_local(node, of_each.clone(), request.player_ids).await?,
        };
        if response.players.len() != indexes.len() {
            let message = format!("shard {shard} returned {} of {} players", response.players.len(), indexes.len());
            return Err(Status::internal(message));
        }
        Ok((shard, indexes, response))
    });
    let mut players = vec![PlayerCells::default(); player_ids.len()];
    let mut changes = Vec::new();
    let mut read_times = Vec::new();
    let mut results = stream::iter(reads).buffered(SHARDS_READ_MAX);
    let mut bytes = 0;
    while let Some((shard, indexes, response)) = results.try_next().await? {
        bytes += response.players.iter().map(Message::encoded_len).sum::<usize>();
        check_response_size(bytes)?;
        changes.push((shard, response.change_token));
        read_times.push(Hlc(response.read_hlc));
        indexes.into_iter().zip(response.players).for_each(|(index, player)| players[index] = player);
    }

    let now_ms = node.reads().common_read_time(read_times.into_iter()).millis();
    let has_expired_cells =
        players.iter().flat_map(|player| &player.cells).any(|cell| (1..=now_ms).contains(&cell.expires_ms));
    Ok(ReadRound { players, changes, has_expired_cells })
}

/// Reads the players from `views`, which must own them all.
async fn read_views(
    views: Vec<View>,
    of_each: GetRequest,
    player_ids: Vec<String>,
) -> Result<GetManyResponse, NodeError> {
    let read = blocking(move || {
        let query = query(&of_each);
        let is_batched = matches!(query.selection, Selection::Cell(..)) && !of_each.is_paged();
        let tokens: Vec<Token> = player_ids.iter().map(|player| Token::of(player)).collect();
        let mut players = vec![PlayerCells::default(); player_ids.len()];
        let mut bytes = 0;
        for view in &views {
            let owned: Vec<usize> = (0..tokens.len()).filter(|index| view.range().contains(tokens[*index])).collect();
            for indexes in owned.chunks(if is_batched { READ_TOGETHER_MAX } else { 1 }) {
                let ids: Vec<&str> = indexes.iter().map(|index| player_ids[*index].as_str()).collect();
                if is_batched {
                    for (index, cells) in indexes.iter().zip(view.cells_of_many(&ids, &query)?) {
                        players[*index] = with_version(view, &player_ids[*index], &of_each, cells)?;
                    }
                } else {
                    players[indexes[0]] = read_cells(view, ids[0], &of_each)?;
                }
                bytes += indexes.iter().map(|index| players[*index].encoded_len()).sum::<usize>();
                check_response_size(bytes)?;
            }
        }
        let ids: Vec<&str> = player_ids.iter().map(String::as_str).collect();
        let change_token = match views.as_slice() {
            [view] if !view.locks()?.iter().any(|lock| tokens.contains(&Token(lock.token))) => {
                if of_each.is_paged() {
                    rows_token(view, &ids)?
                } else {
                    view.change_token(&ids, &query.selection)?
                }
            }
            _ => UNVERIFIABLE,
        };
        let read_hlc = views.iter().map(|view| view.read_time().0).max().unwrap_or(0);
        Ok(GetManyResponse { players, change_token, read_hlc })
    });
    read.await?
}

/// Like [`View::change_token`] for entire rows, but reads only their headers. A page must not cost a scan of all the
/// cells that its request selects.
fn rows_token(view: &View, players: &[&str]) -> Result<u64, NodeError> {
    let mut token = 0_u64;
    for player in players {
        let (version, removals) = view.row_change_token(player)?;
        token = token.wrapping_add(version.0).wrapping_add(removals);
    }
    Ok(token)
}

/// Partitions players by shard. Returns each shard with the indexes of its players in `players`.
async fn partition_players(
    node: &Node,
    game: &str,
    players: &[String],
) -> Result<Vec<(ShardId, Vec<usize>)>, NodeError> {
    let game = node.dispatcher().game(game).await?;
    let partitioned = game.partition(players.iter().map(String::as_str));
    Ok(partitioned.parts().map(|part| (part.shard, part.indexes().collect())).collect())
}

/// Reads players of one local shard.
async fn get_local(node: &Node, of_each: GetRequest, player_ids: Vec<String>) -> Result<GetManyResponse, NodeError> {
    let mut views: Vec<View> = Vec::new();
    for player in &player_ids {
        let token = Token::of(player);
        if !views.iter().any(|view| view.range().contains(token)) {
            views.push(node.reads().view_as_of(&of_each.game, token, of_each.as_of).await?);
        }
    }
    read_views(views, of_each, player_ids).await
}
