//! Optimistic read-decide-commit: a transaction that commits only if the players that it read are unchanged.

use futures::FutureExt;
use galoo_proto::{
    data::GetRequest,
    limits::ROW_CELLS_MAX,
    value::{Precondition, precondition::Test},
};

use super::{Error, Game, Player, Reason, Result, Selection, Transaction, Write, owned_names};
use crate::Backoff;

/// A part of the message with which a node refuses a read above its size limit. That error has no code of its own.
const RESPONSE_TOO_LARGE: &str = "the response limit is";

/// The players on which a decision is based.
struct Rows {
    players: Vec<Player>,
    /// Whether all players were read at one instant.
    is_snapshot: bool,
}

/// The part of each player whose change is a conflict.
#[derive(Clone, Copy)]
enum Scope<'a> {
    Row,
    Cell { family: &'a str, qualifier: &'a str },
}

impl<'a> Scope<'a> {
    /// Returns the scope of a selection of exactly one cell. Any other selection is an error, because a family or a
    /// range could gain cells that no precondition covers.
    fn cell(selection: &'a Selection) -> Result<Self> {
        let family = selection.0.family.as_str();
        let qualifier = selection.0.qualifier.as_str();
        if family.is_empty() || qualifier.is_empty() || selection.0 != Selection::cell(family, qualifier).0 {
            let message = "update_per_cell needs a selection of exactly one cell: a family and a qualifier only";
            return Err(Error::Invalid(message.to_owned()));
        }
        Ok(Self::Cell { family, qualifier })
    }

    /// Returns the precondition that this part of the player is still as it was read.
    fn unchanged(self, player: &Player) -> Result<Precondition> {
        if let Some(guard) = player.guard {
            return Ok(Precondition { test: Some(Test::Guard(guard)), ..Precondition::default() });
        }
        let (family, qualifier, version) = match self {
            Self::Row => ("", "", player.version.ok_or(crate::Error::Malformed("GetMany returned no row version"))?),
            // The read returned only this cell. An absent or expired cell has version 0.
            Self::Cell { family, qualifier } => (family, qualifier, player.cells.first().map_or(0, |c| c.version)),
        };
        let test = Some(Test::Version(version));
        Ok(Precondition { family: family.to_owned(), qualifier: qualifier.to_owned(), test })
    }
}

impl Game {
    /// Reads players at one instant, calls `decide` to fill a transaction, and commits it if none of those players has
    /// changed. Otherwise it starts again, with backoff, until the client's deadline. Returns the value of `decide`.
    ///
    /// `decide` receives the players in the order of `player_ids`. It may run several times, so it should have no other
    /// effects. If it returns an error or adds no write, nothing is committed. The players that are read count towards
    /// the transaction's limit of 256. After [`Error::OutcomeUnknown`], read the players to learn the outcome.
    ///
    /// If the rows exceed 4 MiB, each is read in pages. `decide` may then see different players at different instants,
    /// but the update succeeds only if they all still have those states. An error of `decide` is returned unchecked.
    ///
    /// ```no_run
    /// use galoo_client::game::Error;
    ///
    /// # async fn example(game: galoo_client::game::Game) -> galoo_client::game::Result<()> {
    /// let level = game
    ///     .update(&["ann"], |players, transaction| {
    ///         let level = players[0].int("stats", "xp").unwrap_or(0) / 1_000;
    ///         transaction.player("ann").put("stats", "level", level);
    ///         Ok::<_, Error>(level)
    ///     })
    ///     .await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn update<T, E: From<Error>>(
        &self,
        player_ids: &[impl AsRef<str>],
        decide: impl FnMut(&[Player], &mut Transaction) -> Result<T, E>,
    ) -> Result<T, E> {
        self.update_selected(player_ids, Selection::row(), decide).await
    }

    /// Like [`Game::update`], but reads only the selected cells. A write to any cell of a row is still a conflict.
    pub async fn update_selected<T, E: From<Error>>(
        &self,
        player_ids: &[impl AsRef<str>],
        selection: Selection,
        decide: impl FnMut(&[Player], &mut Transaction) -> Result<T, E>,
    ) -> Result<T, E> {
        if selection.0.as_of != 0 {
            return Err(Error::Invalid("an update cannot read past state".to_owned()).into());
        }
        self.update_in_scope(owned_names(player_ids), &selection.with_row_version(), Scope::Row, decide).await
    }

    /// Like [`Game::update_selected`], but only a change of the selected cell is a conflict, including its creation,
    /// deletion or expiry. `decide` may write other cells, but their concurrent changes are not detected.
    ///
    /// Fails with [`Error::Invalid`] unless the selection is a plain [`Selection::cell`].
    ///
    /// ```no_run
    /// use galoo_client::game::{Error, Selection};
    ///
    /// # async fn example(game: galoo_client::game::Game) -> galoo_client::game::Result<()> {
    /// game.update_per_cell(&["guild-7"], Selection::cell("ranks", "ann"), |guilds, transaction| {
    ///     let rank = guilds[0].int("ranks", "ann").unwrap_or(1);
    ///     transaction.player("guild-7").put("ranks", "ann", rank * 2);
    ///     Ok::<_, Error>(())
    /// })
    /// .await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn update_per_cell<T, E: From<Error>>(
        &self,
        player_ids: &[impl AsRef<str>],
        selection: Selection,
        decide: impl FnMut(&[Player], &mut Transaction) -> Result<T, E>,
    ) -> Result<T, E> {
        let scope = Scope::cell(&selection)?;
        self.update_in_scope(owned_names(player_ids), &selection, scope, decide).await
    }

    /// Reads, decides and commits until `scope` has not changed in between for any player.
    async fn update_in_scope<T, E: From<Error>>(
        &self,
        player_ids: Vec<String>,
        selection: &Selection,
        scope: Scope<'_>,
        mut decide: impl FnMut(&[Player], &mut Transaction) -> Result<T, E>,
    ) -> Result<T, E> {
        let mut backoff = Backoff::new(&self.client);
        let mut attempts = 0;
        loop {
            attempts += 1;
            // The calls are boxed because their futures are large, and callers keep several updates on one stack.
            let rows = self.read_for_update(&player_ids, selection).boxed().await?;
            if let Some(Rows { players, is_snapshot }) = rows {
                let mut transaction = self.transaction();
                let decided = decide(&players, &mut transaction)?;
                // Only the guards prove that players who were read one after another had these states at the same time.
                if is_snapshot && transaction.writes.is_empty() {
                    return Ok(decided);
                }
                let guarded = guard(&mut transaction.writes, &players, scope)?;
                let Err(error) = transaction.commit().boxed().await else { return Ok(decided) };
                if let Some(error) = unless_conflict(error, &guarded) {
                    return Err(error.into());
                }
            }
            if !backoff.wait(None).await {
                return Err(Error::Contended { attempts }.into());
            }
        }
    }

    /// Reads the players of an update. Returns `None` if a row changed between two of its pages.
    async fn read_for_update(&self, player_ids: &[String], selection: &Selection) -> Result<Option<Rows>> {
        // A whole row needs no guard, because its version costs no more than its cells.
        let with_guard = selection.0.with_row_version && !selection.0.is_of_current_row();
        match self.read_ids(player_ids.to_vec(), Selection(GetRequest { with_guard, ..selection.0.clone() })).await {
            Ok(players) => return Ok(Some(Rows { players, is_snapshot: true })),
            Err(error) if error.to_string().contains(RESPONSE_TOO_LARGE) => {}
            Err(error) => return Err(error),
        }

        let mut players = Vec::new();
        for player_id in player_ids {
            // Boxed, so that this rare path does not enlarge the allocation of every update.
            let Some(player) = self.read_in_pages(player_id, selection).boxed().await? else { return Ok(None) };
            players.push(player);
        }
        Ok(Some(Rows { is_snapshot: players.len() == 1, players }))
    }

    /// Reads the selected cells of a row of any size, or one page if the selection has a limit. Returns `None` if the
    /// row changes between two pages.
    async fn read_in_pages(&self, player_id: &str, selection: &Selection) -> Result<Option<Player>> {
        let has_limit = selection.0.limit > 0;
        // No row has more cells than this, so only its size ends a page.
        let limit = if has_limit { selection.0.limit } else { u32::try_from(ROW_CELLS_MAX).unwrap_or(u32::MAX) };
        let first_page = selection.clone().limit(limit).with_row_version();
        let mut player = self.read_ids(vec![player_id.to_owned()], first_page.clone()).await?.remove(0);
        if has_limit {
            return Ok(Some(player));
        }

        while let Some(cursor) = player.cursor.take() {
            let page = self.read_ids(vec![player_id.to_owned()], first_page.clone().after(&cursor)).await?.remove(0);
            if page.version != player.version {
                return Ok(None);
            }
            player.cells.extend(page.cells);
            player.cursor = page.cursor;
        }
        Ok(Some(player))
    }
}

/// Makes the version of each player's row or cell the first precondition of that player's first write, adding a write
/// if there is none. Returns the indexes of those writes.
fn guard(writes: &mut Vec<Write>, players: &[Player], scope: Scope<'_>) -> Result<Vec<usize>> {
    let mut guarded = Vec::new();
    for player in players {
        let unchanged = scope.unchanged(player)?;
        let index = writes.iter().position(|write| write.write.player_id == player.id).unwrap_or(writes.len());
        if index == writes.len() {
            writes.push(Write::new(&player.id));
        }
        if !guarded.contains(&index) {
            writes[index].write.preconditions.insert(0, unchanged);
            guarded.push(index);
        }
    }
    Ok(guarded)
}

/// Returns `None` if a precondition of [`guard`] failed. Otherwise returns the error, with the caller's indexes.
fn unless_conflict(mut error: Error, guarded: &[usize]) -> Option<Error> {
    if let Error::Rejected(rejected) = &mut error
        && rejected.reason == Reason::PreconditionFailed
        && rejected.write.is_some_and(|write| guarded.contains(&write))
    {
        rejected.index = Some(rejected.index?.checked_sub(1)?);
    }
    Some(error)
}

#[cfg(test)]
mod tests {
    use galoo_proto::command::{Rejection, rejection};

    use super::*;

    #[test]
    fn every_player_that_was_read_is_guarded_once() {
        let player =
            |id: &str| Player { id: id.to_owned(), version: Some(7), cells: Vec::new(), cursor: None, guard: None };
        let mut writes = vec![Write::new("cid"), Write::new("ann"), Write::new("ann")];
        let players = [player("ann"), player("bob"), player("ann")];
        let guarded = guard(&mut writes, &players, Scope::Row).expect("versions");
        assert_eq!(guarded, [1, 3]);
        let counts: Vec<_> = writes.iter().map(|write| write.write.preconditions.len()).collect();
        assert_eq!(counts, [0, 1, 0, 1]);
    }

    #[test]
    fn only_a_plain_cell_is_a_cell_scope() {
        let cell = Selection::cell("f", "q");
        assert!(Scope::cell(&cell).is_ok());
        let wider = [Selection::row(), Selection::family("f"), Selection::prefix("f", "q"), Selection::cell("", "q")];
        for selection in wider.into_iter().chain([cell.clone().limit(1), cell.as_of_ms(1)]) {
            assert!(Scope::cell(&selection).is_err(), "{selection:?}");
        }
    }

    #[test]
    fn only_a_failed_guard_is_a_conflict() {
        let surfaced = |reason: rejection::Reason, write, index| {
            let rejection = Rejection { reason: reason.into(), write: Some(write), index, ..Default::default() };
            match unless_conflict(Error::rejected(rejection), &[1])? {
                Error::Rejected(rejected) => rejected.index,
                error => panic!("{error}"),
            }
        };
        assert_eq!(surfaced(rejection::Reason::PreconditionFailed, 1, 0), None);
        assert_eq!(surfaced(rejection::Reason::PreconditionFailed, 1, 1), Some(0));
        assert_eq!(surfaced(rejection::Reason::PreconditionFailed, 0, 0), Some(0));
        assert_eq!(surfaced(rejection::Reason::CellConflict, 1, 0), Some(0));
    }
}
