//! Snapshots of a few players' current state, for protocols that compute changes from several reads.
//!
//! The caller reads a [`RowSnapshot`], and writes the result with a precondition on each row's
//! [version](RowSnapshot::version). If the precondition fails, it starts again.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use galoo_cluster::snapshot_read::is_single_position;
use galoo_proto::{Token, validate, value::Cell};
use galoo_storage::{key::Selection, view::View};

use crate::{NodeError, Reads, blocking};

/// Rounds of reads before a read of several shards takes a snapshot.
const ROUNDS_MAX: usize = 4;

/// How the rows of a snapshot relate to each other. Each row on its own is always linearizable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RowConsistency {
    /// The rows may show different instants. This suffices if a write then checks the version of every row.
    PerRow,
    /// All rows show one instant. Rows in several Raft groups are read at least twice.
    Instant,
}

/// The state of the players that [`crate::Reads::read_rows`] was given. It pins storage, so drop it soon.
#[derive(Clone)]
pub struct RowSnapshot(pub(crate) Vec<View>);

/// A page of [`crate::Reads::scan_family`].
#[derive(Clone, Debug, Default, PartialEq)]
pub struct FamilyScan {
    /// Each live cell with its player, ordered by (token, player, qualifier).
    pub cells: Vec<(String, Cell)>,
    /// The token at which the next page starts, which is never 0. `None` after the last page.
    pub next: Option<Token>,
    /// The time of the read in Unix milliseconds.
    pub now_ms: u64,
}

impl RowSnapshot {
    fn view(&self, player: &str) -> Result<&View, NodeError> {
        let token = Token::of(player);
        let view = self.0.iter().find(|view| view.range().contains(token));
        view.ok_or_else(|| NodeError::Internal(format!("player {player:?} is not in the snapshot")))
    }

    /// Returns whether the snapshot can read a player, which it can for all players in the shards of the given ones.
    ///
    /// Such a further row may lack a transaction that has been acknowledged, and may show another instant than the
    /// others. A precondition on its version detects both.
    pub fn covers(&self, player: &str) -> bool {
        let token = Token::of(player);
        self.0.iter().any(|view| view.range().contains(token))
    }

    /// Returns whether all rows are on this node. If not, reads block on the network and must run in [`blocking`].
    pub fn is_local(&self) -> bool {
        self.0.iter().all(|view| view.remote_location().is_none())
    }

    /// Returns the cluster time of the snapshot in Unix milliseconds. No visible cell expires earlier, unless the
    /// timestamps of another shard are in the future.
    pub fn now_ms(&self) -> u64 {
        self.0.iter().map(|view| view.read_time().millis()).max().unwrap_or(0)
    }

    /// Returns the version for a precondition on the player's whole row. It is 0 if the row has no cells.
    pub fn version(&self, player: &str) -> Result<u64, NodeError> {
        Ok(self.view(player)?.row_version(player)?.0)
    }

    /// Like [`Self::version`], for a `last_write` precondition. The expiry of some of the cells does not change it.
    pub fn last_write(&self, player: &str) -> Result<u64, NodeError> {
        Ok(self.view(player)?.last_write_version(player)?)
    }

    /// Returns the number of the row's cells and their size, as its limits count them.
    pub fn occupancy(&self, player: &str) -> Result<(u64, u64), NodeError> {
        Ok(self.view(player)?.occupancy(player)?)
    }

    /// Returns the number of cells in a family, or `count_max` if that is less. It rarely visits many deleted cells.
    pub fn count_family(&self, player: &str, family: &str, count_max: u64) -> Result<u64, NodeError> {
        Ok(self.view(player)?.count_family(player, family, count_max)?)
    }

    /// Reads one cell.
    pub fn cell(&self, player: &str, family: &str, qualifier: &str) -> Result<Option<Cell>, NodeError> {
        Ok(self.view(player)?.cells(player, &Selection::Cell(family, qualifier).into())?.pop())
    }

    /// Reads a family's first cells with a qualifier in `[from, to)`, in byte order. An empty bound is open.
    ///
    /// Stops at `count_max` cells, or after the cell that takes their size above `bytes_max`. Only an empty result
    /// therefore proves that the range has no further cell.
    pub fn cells(
        &self,
        player: &str,
        family: &str,
        (from, to): (&str, &str),
        count_max: usize,
        bytes_max: usize,
    ) -> Result<Vec<Cell>, NodeError> {
        Ok(self.view(player)?.live_cells(player, &Selection::Range(family, from..to), count_max, bytes_max)?)
    }

    /// Like [`Self::cells`] from the family and the qualifier `from` on, but deleted cells count towards the limits, so
    /// its cost is bounded. Also returns the first qualifier that it has not read, if there is one.
    pub fn read_ahead(
        &self,
        player: &str,
        from: (&str, &str),
        count_max: usize,
        bytes_max: usize,
    ) -> Result<(Vec<Cell>, Option<String>), NodeError> {
        Ok(self.view(player)?.read_ahead(player, from, count_max, bytes_max)?)
    }

    /// Returns a value that is equal in two snapshots only if the rows did not change, or `None` if one is locked.
    fn change_tokens(&self, players: &[String], tokens: &[Token]) -> Result<Option<Vec<(u64, u64)>>, NodeError> {
        for view in &self.0 {
            if view.locks()?.iter().any(|lock| tokens.contains(&Token(lock.token))) {
                return Ok(None);
            }
        }
        let token = |player: &String| {
            let (version, removals) = self.view(player)?.row_change_token(player)?;
            Ok((version.0, removals))
        };
        players.iter().map(token).collect::<Result<_, _>>().map(Some)
    }
}

impl Reads {
    /// Opens a snapshot of one or more players' rows, on any node.
    pub async fn read_rows(
        self: &Arc<Self>,
        game: &str,
        players: &[String],
        consistency: RowConsistency,
    ) -> Result<RowSnapshot, NodeError> {
        players.iter().try_for_each(|player| validate::player_id(player))?;
        let routed = self.dispatcher.game(game).await?;
        self.activity.count_operations(&routed, players.iter().map(String::as_str));
        if let [player] = players
            && let Some(view) = self.try_player_view(&routed, Token::of(player))
        {
            return Ok(RowSnapshot(vec![view]));
        }
        // Boxed, so that the usual read has a small future.
        Box::pin(self.read_rows_in_rounds(game, players, consistency)).await
    }

    async fn read_rows_in_rounds(
        self: &Arc<Self>,
        game: &str,
        players: &[String],
        consistency: RowConsistency,
    ) -> Result<RowSnapshot, NodeError> {
        let tokens: Vec<Token> = players.iter().map(|player| Token::of(player)).collect();
        let mut previous = None;
        for _ in 0..ROUNDS_MAX {
            let is_one_position = AtomicBool::new(false);
            let open = || async {
                let opened = self.open_views(game, Some(&tokens), &BTreeMap::new()).await?;
                is_one_position.store(is_single_position(&opened.positions), Ordering::Relaxed);
                Ok(opened.views)
            };
            let views = self.after_first_locks(game, Some(&tokens), open).await?;
            let rows = RowSnapshot(self.at_common_read_time(views));
            if consistency == RowConsistency::PerRow || players.len() <= 1 {
                return Ok(rows);
            }
            // Shards at one position of one log show one instant, so only a lock can split a transaction.
            if is_one_position.into_inner() && rows.is_local() && !rows.0.iter().any(View::has_locks) {
                return Ok(rows);
            }
            let changes = if rows.is_local() {
                rows.change_tokens(players, &tokens)?
            } else {
                let rows = rows.clone();
                let players = players.to_vec();
                let tokens = tokens.clone();
                blocking(move || rows.change_tokens(&players, &tokens)).await??
            };
            if changes.is_some() && (rows.0.len() == 1 || changes == previous) {
                return Ok(rows);
            }
            previous = changes;
        }
        Ok(RowSnapshot(Box::pin(self.state_snapshot(game, &tokens)).await?))
    }

    /// Reads one family in about `players_max` rows of one shard, starting at the token `from`. The page may be empty
    /// although more follow.
    ///
    /// A cell that exists from the first page to the last is returned exactly once, also across splits.
    pub async fn scan_family(
        self: &Arc<Self>,
        game: &str,
        family: &str,
        from: Token,
        players_max: usize,
    ) -> Result<FamilyScan, NodeError> {
        let open = || async { Ok(self.open_views(game, Some(&[from]), &BTreeMap::new()).await?.views) };
        let view = self.after_first_locks(game, None, open).await?.remove(0);
        let family = family.to_owned();
        let scan = blocking(move || {
            let page = view.family_page(&family, from, players_max)?;
            let next = page.next.or(Some(Token(view.range().end)).filter(|end| end.0 != 0));
            Ok(FamilyScan { cells: page.cells, next, now_ms: view.read_time().millis() })
        });
        scan.await?
    }
}
