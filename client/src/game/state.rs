//! Reads of player state.

use galoo_proto::{
    Hlc,
    data::{GetManyRequest, GetRequest, GetResponse, PlayerCells, QualifierRange},
    state::exact_integer,
    value as proto,
};

use super::{Game, Result, Value, non_empty, owned_names};

/// A player's state. An unknown player has no cells.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Player {
    /// The player id.
    pub id: String,
    /// The version of the row, or 0 if the row is absent. `None` unless the whole current row was read,
    /// or the read had [`Selection::with_row_version`]. Compare it only for equality.
    pub version: Option<u64>,
    /// The cells, sorted by family and qualifier, or in reverse. The versions of a cell are newest first.
    pub cells: Vec<Cell>,
    /// Continues a read with a [limit](Selection::limit). `None` after the last page.
    pub cursor: Option<String>,
    /// The precondition that these cells are unchanged, if an update has read them.
    pub(super) guard: Option<proto::RowGuard>,
}

/// One version of a cell.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Cell {
    /// The column family.
    pub family: String,
    /// The name within the family.
    pub qualifier: String,
    /// The value.
    pub value: Value,
    /// The version of the write that stored the value.
    pub version: u64,
    /// The expiry time in Unix milliseconds.
    pub expires_ms: Option<u64>,
}

impl Cell {
    pub(super) fn from_proto(cell: proto::Cell) -> Self {
        Self {
            family: cell.family,
            qualifier: cell.qualifier,
            value: cell.value.map_or(Value::Null, Value::from_proto),
            version: cell.version,
            expires_ms: Some(cell.expires_ms).filter(|expires_ms| *expires_ms > 0),
        }
    }
}

/// Returns the newest value of a cell among the cells of a response.
pub(super) fn newest_value<'c>(cells: &'c [Cell], family: &str, qualifier: &str) -> Option<&'c Value> {
    cells.iter().find(|cell| cell.family == family && cell.qualifier == qualifier).map(|cell| &cell.value)
}

impl Player {
    /// Returns the newest value of a cell.
    pub fn get(&self, family: &str, qualifier: &str) -> Option<&Value> {
        newest_value(&self.cells, family, qualifier)
    }

    /// Returns the newest value of a cell, or `None` if it is absent or not an integer. A float without a fraction,
    /// such as 15.0, counts as an integer, as it does for an increment.
    pub fn int(&self, family: &str, qualifier: &str) -> Option<i64> {
        let value = self.get(family, qualifier)?;
        value.as_int().or_else(|| value.as_float().and_then(exact_integer))
    }

    fn from_proto(player: PlayerCells) -> Self {
        Self {
            id: player.player_id,
            version: player.row_version,
            cells: player.cells.into_iter().map(Cell::from_proto).collect(),
            cursor: non_empty(player.cursor),
            guard: player.guard,
        }
    }
}

/// The cells that [`Game::read`] returns for each player.
///
/// A response has at most 4 MiB. Read a larger row in pages:
///
/// ```no_run
/// use galoo_client::game::Selection;
///
/// # async fn example(game: galoo_client::game::Game) -> galoo_client::game::Result<()> {
/// let newest = Selection::family("mail").reverse().limit(20);
/// let mut page = game.read(&["ann"], newest.clone()).await?.remove(0);
/// while let Some(cursor) = page.cursor.take() {
///     page = game.read(&["ann"], newest.clone().after(&cursor)).await?.remove(0);
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Selection(pub(super) GetRequest);

impl Selection {
    /// Selects all cells.
    pub fn row() -> Self {
        Self(GetRequest::default())
    }

    /// Selects the cells of a family.
    pub fn family(family: &str) -> Self {
        Self(GetRequest { family: family.to_owned(), ..Default::default() })
    }

    /// Selects one cell.
    pub fn cell(family: &str, qualifier: &str) -> Self {
        Self(GetRequest { qualifier: qualifier.to_owned(), ..Self::family(family).0 })
    }

    /// Selects the cells of a family whose qualifiers start with `prefix`.
    pub fn prefix(family: &str, prefix: &str) -> Self {
        Self(GetRequest { qualifier_prefix: prefix.to_owned(), ..Self::family(family).0 })
    }

    /// Selects the cells of a family whose qualifiers are at least `from` and less than `to`. An empty bound is open.
    pub fn range(family: &str, from: &str, to: &str) -> Self {
        let range = QualifierRange { from: from.to_owned(), to: to.to_owned() };
        Self(GetRequest { qualifiers: Some(range), ..Self::family(family).0 })
    }

    /// Reads a page of at most this many cells of each player. A page also ends at 2 MiB, so follow
    /// [`Player::cursor`]. 0 reads all selected cells.
    pub fn limit(self, limit: u32) -> Self {
        Self(GetRequest { limit, ..self.0 })
    }

    /// Starts with the last cell.
    pub fn reverse(self) -> Self {
        Self(GetRequest { reverse: true, ..self.0 })
    }

    /// Continues after the page that returned [`Player::cursor`]. The read must name only that player.
    pub fn after(self, cursor: &str) -> Self {
        Self(GetRequest { cursor: cursor.to_owned(), ..self.0 })
    }

    /// Returns [`Player::version`] even if only a part of the row is read.
    pub fn with_row_version(self) -> Self {
        Self(GetRequest { with_row_version: true, ..self.0 })
    }

    /// Reads the state at the end of a past Unix millisecond.
    pub fn as_of_ms(self, time_ms: u64) -> Self {
        Self(GetRequest { as_of: Hlc::from_millis(time_ms.saturating_add(1)).0 - 1, ..self.0 })
    }

    /// Reads up to this many versions of each cell, if its family retains them.
    pub fn versions(self, versions: u32) -> Self {
        Self(GetRequest { versions, ..self.0 })
    }
}

impl Game {
    /// Reads all cells of a player. The read is linearizable.
    ///
    /// ```no_run
    /// # async fn example(game: galoo_client::game::Game) -> galoo_client::game::Result<()> {
    /// let gold = game.get("ann").await?.int("wallet", "gold").unwrap_or(0);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn get(&self, player_id: &str) -> Result<Player> {
        let mut players = self.read_ids(vec![player_id.to_owned()], Selection::row()).await?;
        Ok(players.remove(0))
    }

    /// Reads all cells of 1 to 1,000 players at one instant, in the order of `player_ids`.
    pub async fn get_many(&self, player_ids: &[impl AsRef<str>]) -> Result<Vec<Player>> {
        self.read(player_ids, Selection::row()).await
    }

    /// Like [`Game::get_many`], for the selected cells.
    pub async fn read(&self, player_ids: &[impl AsRef<str>], selection: Selection) -> Result<Vec<Player>> {
        self.read_ids(owned_names(player_ids), selection).await
    }

    /// Returns exactly one player per id.
    pub(super) async fn read_ids(&self, player_ids: Vec<String>, selection: Selection) -> Result<Vec<Player>> {
        let count = player_ids.len();
        let of_each = GetRequest { game: self.name().to_owned(), ..selection.0 };

        // One player's read goes to the shard's leader, on the call stream.
        if let [player_id] = player_ids.as_slice() {
            let request = GetRequest { player_id: player_id.clone(), ..of_each };
            let GetResponse { cells, row_version, cursor, guard } = self.client.get_page(request).await?;
            let player = PlayerCells { player_id: player_id.clone(), cells, row_version, cursor, guard };
            return Ok(vec![Player::from_proto(player)]);
        }

        // Boxed, so that the read of one player has a small future.
        let players = Box::pin(self.client.get_many(GetManyRequest { of_each: Some(of_each), player_ids })).await?;
        if players.len() != count {
            return Err(crate::Error::Malformed("GetMany returned the wrong number of players").into());
        }
        Ok(players.into_iter().map(Player::from_proto).collect())
    }
}
