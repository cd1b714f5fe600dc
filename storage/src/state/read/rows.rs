//! Reads current player state in pieces, for callers that change it under a precondition on the row's version.

use std::ops::Range;

use galoo_proto::{Hlc, Token, overflow, value::Cell};

use super::{cells::cell, sparse::Skipped};
use crate::{
    Result,
    cell::{CurrentCell, Header},
    engine::{Direction, Family},
    key::{self, CellKey, Selection},
    view::View,
};

/// A scan of one family opens a new iterator after this many cells of other families in one row.
const SKIPPED_MAX: usize = 32;
/// The number of cells at which a page of a family scan ends. The last token is always completed.
const PAGE_CELLS_MAX: usize = 8_192;

/// A page of a scan of one family.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct FamilyPage {
    /// Each live cell with its player, ordered by (token, player, qualifier).
    pub cells: Vec<(String, Cell)>,
    /// The token at which the next page starts, or `None` at the end of the shard.
    pub next: Option<Token>,
}

impl View {
    /// Returns the time at which the view decides which cells have expired.
    pub fn read_time(&self) -> Hlc {
        self.now
    }

    pub(super) fn row_header(&self, player: &str) -> Result<Header> {
        let row = self.reader.get(Family::Cells, &key::row(self.keyspace, player))?;
        Ok(row.map(|row| Header::decode(&row)).transpose()?.unwrap_or_default())
    }

    /// Like [`Self::row_version`], for a `last_write` precondition, which ignores the expiry of some of the cells.
    pub fn last_write_version(&self, player: &str) -> Result<u64> {
        let header = self.row_header(player)?;
        let is_live = header.cells > 0
            && header.expires_last > self.now
            && (header.expires_first > self.now || !self.live_cells(player, &Selection::Row, 1, 0)?.is_empty());
        Ok(if is_live { header.version.0 } else { 0 })
    }

    /// Returns a value that differs between two views if the player's row changed in between.
    pub fn row_change_token(&self, player: &str) -> Result<(Hlc, u64)> {
        // A deleted row keeps the time of its deletion until an erasure or garbage collection removes it.
        Ok((self.row_header(player)?.version, self.state.erased_hlc.max(self.state.gc_hlc)))
    }

    /// Decodes a cell's current value, unless it is deleted or has expired.
    fn live_cell(&self, family: String, qualifier: String, row: &[u8]) -> Result<Option<Cell>> {
        let newest = CurrentCell::decode(row)?.values.into_iter().next();
        Ok(newest.filter(|newest| newest.expires > self.now).map(|newest| cell(family, qualifier, newest)))
    }

    /// Returns the first selected cells that are live. Stops at `count_max` cells, or after the cell that takes their
    /// stored size above `bytes_max`.
    pub fn live_cells(
        &self,
        player: &str,
        selection: &Selection<'_>,
        count_max: usize,
        bytes_max: usize,
    ) -> Result<Vec<Cell>> {
        self.live_cells_in(player, &key::cells(self.keyspace, player, selection), count_max, bytes_max)
    }

    fn live_cells_in(
        &self,
        player: &str,
        range: &Range<Vec<u8>>,
        count_max: usize,
        bytes_max: usize,
    ) -> Result<Vec<Cell>> {
        let mut rows = self.reader.rows(Family::Cells, &range.start..&range.end, Direction::Forward)?;
        let mut cells = Vec::new();
        let mut bytes = 0;
        let mut skipped = Skipped::new(self, player);
        while cells.len() < count_max
            && bytes <= bytes_max
            && let Some((key, row)) = rows.next()?
        {
            if let CellKey::Cell { family, qualifier, .. } = key::parse_cell(key)?
                && let Some(cell) = self.live_cell(family, qualifier, row)?
            {
                bytes += key.len() + row.len();
                cells.push(cell);
            } else {
                skipped.count(row);
            }
        }
        Ok(cells)
    }

    /// Like [`Self::live_cells`] for a family's qualifiers from `from` on, but deleted cells count towards the limits.
    ///
    /// Also returns the first qualifier that it has not read, if there is one.
    pub fn read_ahead(
        &self,
        player: &str,
        (family, from): (&str, &str),
        count_max: usize,
        bytes_max: usize,
    ) -> Result<(Vec<Cell>, Option<String>)> {
        let range = key::cells(self.keyspace, player, &Selection::Range(family, from..""));
        let mut rows = self.reader.rows(Family::Cells, &range.start..&range.end, Direction::Forward)?;
        let mut cells = Vec::new();
        let mut count = 0;
        let mut bytes = 0;
        while let Some((key, row)) = rows.next()? {
            let CellKey::Cell { family, qualifier, .. } = key::parse_cell(key)? else { continue };
            if count == count_max || bytes > bytes_max {
                return Ok((cells, Some(qualifier)));
            }
            count += 1;
            bytes += key.len() + row.len();
            cells.extend(self.live_cell(family, qualifier, row)?);
        }
        Ok((cells, None))
    }

    /// Returns a player's next cells in [overflow families](overflow), from the first one or after the
    /// cell `after`. Stops after the cell that takes their stored size above `bytes_max`. Only the last page is empty.
    pub fn overflow_page(&self, player: &str, after: Option<&Cell>, bytes_max: usize) -> Result<Vec<Cell>> {
        let mut range = key::overflow_cells(self.keyspace, player);
        if let Some(after) = after {
            range.start = key::cells(self.keyspace, player, &Selection::Cell(&after.family, &after.qualifier)).end;
        }
        self.live_cells_in(player, &range, usize::MAX, bytes_max)
    }

    /// Returns the live cells of one family in about `players_max` rows, starting at the token `from`. Those of
    /// its [overflow family](overflow) follow each row's other ones.
    pub fn family_page(&self, wanted: &str, from: Token, players_max: usize) -> Result<FamilyPage> {
        let wanted_overflow = overflow::family_of(wanted);
        let mut range = key::players_from(self.keyspace, from);
        let (mut page, mut players, mut current) = (FamilyPage::default(), 0, None::<(Token, String)>);
        'seek: loop {
            let start = range.start.clone();
            let mut skipped = 0;
            let mut rows = self.reader.rows(Family::Cells, &start..&range.end, Direction::Forward)?;
            while let Some((key, row)) = rows.next()? {
                let (player, names) = match key::parse_cell(key)? {
                    CellKey::Row { player } => (player, None),
                    CellKey::Cell { player, family, qualifier } => (player, Some((family, qualifier))),
                };
                if current.as_ref().is_none_or(|(_, previous)| *previous != player) {
                    let token = Token::of(&player);
                    let is_full = players >= players_max || page.cells.len() >= PAGE_CELLS_MAX;
                    if is_full && current.is_some_and(|(last, _)| last != token) {
                        page.next = Some(token);
                        return Ok(page);
                    }
                    (current, players, skipped) = (Some((token, player.clone())), players + 1, 0);
                }
                let Some((family, qualifier)) = names else { continue };
                let is_overflow = overflow::is_family(&family);
                if family == wanted || (is_overflow && family == wanted_overflow) {
                    page.cells.extend(self.live_cell(family, qualifier, row)?.map(|cell| (player, cell)));
                    continue;
                }
                skipped += 1;
                if is_overflow || skipped > SKIPPED_MAX {
                    let start = |family| key::cells(self.keyspace, &player, &Selection::Family(family)).start;
                    let ahead =
                        [start(wanted), start(&wanted_overflow)].into_iter().find(|start| start.as_slice() > key);
                    range.start = ahead.unwrap_or_else(|| key::player(self.keyspace, &player).end);
                    continue 'seek;
                }
            }
            return Ok(page);
        }
    }
}
