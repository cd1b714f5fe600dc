//! Reads of one player's cells, the most frequent request.
//!
//! On a leader with a lease, a small read neither waits nor leaves the request's thread. One cell does not even need a
//! snapshot.

use std::sync::Arc;

use galoo_cluster::router::Game;
use galoo_proto::{
    ClusterVersion, ShardId, Token,
    data::{GetRequest, GetResponse, PlayerCells},
    limits::CELLS_PAGE_BYTES_MAX,
    validate,
    value::{Cell, RowGuard},
};
use galoo_storage::{
    engine::Direction,
    key::Selection,
    view::{CellQuery, PageBounds, View, is_locked, newest, stored_cells},
};
use prost::Message;

use super::views::{check_response_size, is_barrier_valid, query};
use crate::{NodeError, Reads, blocking, cluster::replication::OpenShard, dispatcher::forward::Barrier};

/// Returns `cells` of a player with the row's version, if the request asks for it or reads all its current cells.
pub(crate) fn with_version(
    view: &View,
    player: &str,
    request: &GetRequest,
    cells: Vec<Cell>,
) -> Result<PlayerCells, NodeError> {
    let has_guards = view.state().version >= ClusterVersion::V5.shard_format();
    let guard = if request.with_row_version && request.with_guard && has_guards {
        let expires_ms = cells.iter().map(|cell| cell.expires_ms).filter(|at| *at > 0).min().unwrap_or(0);
        Some(RowGuard { last_write: view.last_write_version(player)?, expires_ms })
    } else {
        None
    };
    let row_version = match guard {
        Some(guard) => Some(guard.last_write),
        None if request.is_of_current_row() || request.with_row_version => Some(view.row_version(player)?.0),
        None => None,
    };
    Ok(PlayerCells { player_id: player.to_owned(), cells, row_version, guard, cursor: String::new() })
}

/// Returns whether a read needs neither a page nor a version for which it may have to scan unselected cells.
fn is_plain(request: &GetRequest) -> bool {
    !request.is_paged() && !request.with_row_version
}

/// Reads the selected cells of one player. It may scan the entire row.
pub(crate) fn read_cells(view: &View, player: &str, request: &GetRequest) -> Result<PlayerCells, NodeError> {
    let (cells, cursor) = if request.is_paged() {
        read_page(view, player, request)?
    } else {
        (view.cells(player, &query(request))?, String::new())
    };
    check_response_size(cells.iter().map(Message::encoded_len).sum())?;
    Ok(PlayerCells { cursor, ..with_version(view, player, request, cells)? })
}

/// Returns a page of a player's cells, and the cursor of the next page, which is empty if there is none.
fn read_page(view: &View, player: &str, request: &GetRequest) -> Result<(Vec<Cell>, String), NodeError> {
    let after = request.cursor_cell();
    // Without a limit, the client expects all cells and does not look for a cursor.
    let has_limit = request.limit > 0;
    let bounds = PageBounds {
        after: after.as_ref().map(|(family, qualifier)| (family.as_str(), qualifier.as_str())),
        direction: if request.reverse { Direction::Backward } else { Direction::Forward },
        cells_max: if has_limit { request.limit as usize } else { usize::MAX },
        bytes_max: if has_limit { CELLS_PAGE_BYTES_MAX } else { usize::MAX },
    };
    let (cells, has_more) = view.cell_page(player, &query(request), &bounds)?;
    let cursor = cells.last().filter(|_| has_more).map(|last| request.cursor_after(last)).unwrap_or_default();
    Ok((cells, cursor))
}

impl Reads {
    /// Reads the selected cells of a player.
    pub async fn get(self: &Arc<Self>, request: &GetRequest) -> Result<Vec<Cell>, NodeError> {
        Ok(self.get_page(request).await?.cells)
    }

    /// Like [`Self::get`], with the cursor and the row's version.
    pub async fn get_page(self: &Arc<Self>, request: &GetRequest) -> Result<GetResponse, NodeError> {
        validate::get(request)?;
        let PlayerCells { cells, row_version, cursor, guard, .. } =
            self.read_player(request, &request.player_id).await?;
        Ok(GetResponse { cells, row_version, cursor, guard })
    }

    /// Like [`Self::get`], for the only player of a validated `GetMany` request.
    pub(crate) async fn get_only(
        self: &Arc<Self>,
        of_each: &GetRequest,
        player: &str,
    ) -> Result<PlayerCells, NodeError> {
        Ok(PlayerCells { player_id: player.to_owned(), ..self.read_player(of_each, player).await? })
    }

    /// Reads the selected cells of `player`. The result may lack the player's id.
    async fn read_player(self: &Arc<Self>, request: &GetRequest, player: &str) -> Result<PlayerCells, NodeError> {
        let game = self.dispatcher.game(&request.game).await?;
        self.activity.count_operations(&game, std::iter::once(player));
        let query = query(request);
        if let CellQuery { selection: Selection::Cell(family, qualifier), as_of: None, versions: 1 } = &query
            && is_plain(request)
            && let Some(cells) = self.look_up(&game, player, family, qualifier).await?
        {
            return Ok(PlayerCells { cells, ..PlayerCells::default() });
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
    async fn read_from_view(self: &Arc<Self>, request: &GetRequest, player: &str) -> Result<PlayerCells, NodeError> {
        let view = self.view_as_of(&request.game, Token::of(player), request.as_of).await?;
        if is_plain(request)
            && let Some(cells) = view.try_cells(player, &query(request))?
        {
            return with_version(&view, player, request, cells);
        }

        let request = request.clone();
        let player = player.to_owned();
        let read = blocking(move || read_cells(&view, &player, &request));
        read.await?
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
