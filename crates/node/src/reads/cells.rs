//! Reads of one player's cells, the most frequent request.
//!
//! On a leader with a lease, a small read neither waits nor leaves the request's thread. One cell does not even need a
//! snapshot.

use std::sync::Arc;

use galoo_cluster::router::Game;
use galoo_proto::{
    ShardId, Token,
    data::{GetRequest, PlayerCells},
    validate,
    value::Cell,
};
use galoo_storage::{
    key::Selection,
    view::{CellQuery, View, is_locked, newest, stored_cells},
};
use prost::Message;

use super::views::{check_response_size, is_barrier_valid, query};
use crate::{NodeError, Reads, dispatcher::forward::Barrier, replication::OpenShard};

/// Returns the version of a player's row, if `query` reads all its current cells. `cells` is the query's result.
pub(crate) fn row_version(
    view: &View,
    player: &str,
    query: &CellQuery<'_>,
    cells: &[Cell],
) -> Result<Option<u64>, NodeError> {
    Ok(match (&query.selection, query.as_of) {
        (Selection::Row, None) if cells.is_empty() => Some(0),
        (Selection::Row, None) => Some(view.row_version(player)?.0),
        _ => None,
    })
}

impl Reads {
    /// Reads the selected cells of a player.
    pub async fn get(self: &Arc<Self>, request: &GetRequest) -> Result<Vec<Cell>, NodeError> {
        validate::get(request)?;
        Ok(self.read_player(request, &request.player_id).await?.0)
    }

    /// Like [`Self::get`], for the only player of a validated `GetMany` request.
    pub(crate) async fn get_only(
        self: &Arc<Self>,
        of_each: &GetRequest,
        player: &str,
    ) -> Result<PlayerCells, NodeError> {
        let (cells, row_version) = self.read_player(of_each, player).await?;
        Ok(PlayerCells { player_id: player.to_owned(), cells, row_version })
    }

    /// Returns the selected cells of `player`, and the [`row_version`].
    async fn read_player(
        self: &Arc<Self>,
        request: &GetRequest,
        player: &str,
    ) -> Result<(Vec<Cell>, Option<u64>), NodeError> {
        let game = self.dispatcher.game(&request.game).await?;
        self.activity.count_operations(&game, std::iter::once(player));
        let query = query(request);
        if let CellQuery { selection: Selection::Cell(family, qualifier), as_of: None, versions: 1 } = &query
            && let Some(cells) = self.look_up(&game, player, family, qualifier).await?
        {
            return Ok((cells, None));
        }
        // Boxed, so that a lookup has a small future.
        Box::pin(self.read_from_view(request, player)).await
    }

    /// Reads a cell's current value with a point lookup. Returns `None` if that cannot give a linearizable result.
    async fn look_up(
        &self,
        game: &Game,
        player: &str,
        family: &str,
        qualifier: &str,
    ) -> Result<Option<Vec<Cell>>, NodeError> {
        let token = Token::of(player);
        let (shard, _) = game.shards.find(token);
        let Ok(open) = self.local.open_shard(shard) else { return Ok(None) };
        let barrier = match self.dispatcher.reached_barrier(&open) {
            Some(barrier) => barrier,
            None => Box::pin(self.dispatcher.wait_for_barrier(shard)).await?,
        };

        // This check comes first: a transaction that locks the player afterwards commits after the read began.
        let engine = self.local.engine().as_ref();
        if is_locked(engine, open.keyspace, player)? {
            return Ok(None);
        }
        let Some(cells) = newest(engine, open.keyspace, player, family, qualifier)? else {
            // A value that expires needs the time of a view. On a follower, another barrier would be a round trip.
            let view = Box::pin(self.open_view_at_barrier(shard, barrier)).await?;
            let Some(view) = view.filter(|view| view.range().contains(token)) else { return Ok(None) };
            let is_locked = view.locks()?.iter().any(|lock| lock.token == token.0);
            let query = Selection::Cell(family, qualifier).into();
            return Ok((!is_locked).then(|| view.cells(player, &query)).transpose()?);
        };

        Ok(self.is_lookup_valid(shard, &open, token, &barrier).then_some(cells))
    }

    /// Returns whether a lookup that has just been made without a snapshot is valid.
    ///
    /// It is not if the shard has moved to another keyspace, where it may lag the barrier, or if the player has moved to
    /// another shard. The old rows may be gone in both cases.
    fn is_lookup_valid(&self, shard: ShardId, open: &OpenShard, token: Token, barrier: &Barrier) -> bool {
        self.local.keyspace(shard) == Some(open.keyspace)
            && open.range.get().contains(token)
            && is_barrier_valid(open, barrier)
    }

    /// The general path, which handles transaction locks, splits and reads of the past.
    async fn read_from_view(
        self: &Arc<Self>,
        request: &GetRequest,
        player: &str,
    ) -> Result<(Vec<Cell>, Option<u64>), NodeError> {
        let view = self.view_as_of(&request.game, Token::of(player), request.as_of).await?;
        let selected = query(request);
        if let Some(cells) = view.try_cells(player, &selected)? {
            let version = row_version(&view, player, &selected, &cells)?;
            return Ok((cells, version));
        }

        let request = request.clone();
        let player = player.to_owned();
        let read = tokio::task::spawn_blocking(move || {
            let query = query(&request);
            let cells = view.cells(&player, &query)?;
            check_response_size(cells.iter().map(Message::encoded_len).sum())?;
            let version = row_version(&view, &player, &query, &cells)?;
            Ok((cells, version))
        });
        read.await.map_err(|_| NodeError::Stopping)?
    }

    /// Reads some of a player's cells at one instant, if a linearizable read needs no waiting.
    ///
    /// Cells that have expired are included. Those that outlast a later [`Self::try_read_time_ms`] have not.
    pub fn try_stored_cells(&self, game: &str, player: &str, names: &[(&str, &str)]) -> Option<Vec<Option<Cell>>> {
        let game = self.local.router().game(game)?.clone();
        let token = Token::of(player);
        let (shard, _) = game.shards.find(token);
        let open = self.local.open_shard(shard).ok()?;
        let barrier = self.dispatcher.reached_barrier(&open)?;

        // The checks and their order are those of `look_up`.
        let engine = self.local.engine().as_ref();
        if is_locked(engine, open.keyspace, player).ok()? {
            return None;
        }
        let cells = stored_cells(engine, open.keyspace, player, names, false).ok()?;
        self.is_lookup_valid(shard, &open, token, &barrier).then(|| {
            self.activity.count_operations(&game, std::iter::once(player));
            cells
        })
    }

    /// Returns the time at which a read of a player would judge expiry, in Unix milliseconds, if that needs no waiting.
    pub fn try_read_time_ms(&self, game: &str, player: &str) -> Option<u64> {
        let game = self.local.router().game(game)?.clone();
        Some(self.try_player_view(&game, Token::of(player))?.read_time().millis())
    }

    /// Returns cells from this node's replica, if it has one. They may be outdated or have expired.
    ///
    /// This suits the guess for a precondition. It costs little, because apply then finds the cells in the row cache.
    pub fn guess_cells(&self, game: &str, player: &str, names: &[(&str, &str)]) -> Option<Vec<Option<Cell>>> {
        let (shard, _) = self.local.router().game(game)?.shards.find(Token::of(player));
        stored_cells(self.local.engine().as_ref(), self.local.keyspace(shard)?, player, names, true).ok()
    }
}
