//! Reads player state: single rows, and paginated scans of all rows.

use std::ops::Range;

use galoo_proto::{Hlc, Keyspace, value::Cell};
use prost::Message;

use super::sparse::Skipped;
use crate::{
    Error, Result,
    cell::{CurrentCell, Header, NEVER, PastVersion, Version},
    engine::{Direction, Family, Reader},
    key::{self, CellKey, Selection},
    view::{RowFilter, View},
};

/// The cells of one player, ordered by (family, qualifier).
#[derive(Clone, Debug, PartialEq)]
pub struct RowCells {
    /// The player.
    pub player: String,
    /// The player's visible cells.
    pub cells: Vec<Cell>,
}

/// The number of rows and cells at which a [`StateScan`] page ends. The last player's row is always completed.
const PAGE_CELLS_MAX: usize = 8_192;
/// A [`StateScan`] seeks past the cells that it does not read once it has met this many in a row.
pub(super) const SKIPPED_CELLS_MAX: usize = 64;

/// The rows that [`View::try_cells`] may read: up to 256, and fewer large ones.
const QUICK_BYTES_MAX: usize = 128 << 10;
/// The cost of reading a row besides that of its value.
const ROW_COST_BYTES: usize = 512;

/// Selects cells and the versions to read from them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CellQuery<'a> {
    /// The cells to read.
    pub selection: Selection<'a>,
    /// The time to read at. `None` or a future time reads the current state.
    pub as_of: Option<Hlc>,
    /// The maximum number of versions per cell, counted from the newest.
    pub versions: usize,
}

impl<'a> From<Selection<'a>> for CellQuery<'a> {
    /// Selects the current value of each cell.
    fn from(selection: Selection<'a>) -> Self {
        Self { selection, as_of: None, versions: 1 }
    }
}

/// The start, the order and the size of a page of one player's cells.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PageBounds<'a> {
    /// The family and the qualifier of the previous page's last cell.
    pub after: Option<(&'a str, &'a str)>,
    /// The order of the cells. The versions of each are always ordered newest first.
    pub direction: Direction,
    /// The maximum number of cells, each of which may have several versions.
    pub cells_max: usize,
    /// The maximum encoded size of the cells. A page of one cell may exceed it.
    pub bytes_max: usize,
}

/// The resolved read time and version limit of a [`CellQuery`].
#[derive(Clone, Copy)]
struct VersionSelector {
    time: Hlc,
    versions: usize,
}

/// Reads a cell's newest value with a single lookup and no snapshot. The list is empty if the cell does not exist.
///
/// Returns `None` if the value has an expiry time, in which case the caller needs a [`View`]. The caller must ensure
/// that `keyspace` holds the shard.
pub fn newest(
    reader: &dyn Reader,
    keyspace: Keyspace,
    player: &str,
    family: &str,
    qualifier: &str,
) -> Result<Option<Vec<Cell>>> {
    let Some(row) = reader.get(Family::Cells, &key::cell(keyspace, player, family, qualifier))? else {
        return Ok(Some(Vec::new()));
    };
    let newest = CurrentCell::decode(&row)?.values.into_iter().next();
    if newest.as_ref().is_some_and(|newest| newest.expires != NEVER) {
        return Ok(None);
    }
    let found = newest.map(|newest| cell(family.to_owned(), qualifier.to_owned(), newest));
    Ok(Some(found.into_iter().collect()))
}

/// Returns the newest values of a player's cells at one instant, even if they have expired. `names` has their families
/// and qualifiers. With `precedes_write`, the row's header is cached too; it is usually in the same block.
///
/// It uses no snapshot. The caller must ensure that `keyspace` holds the shard.
pub fn stored_cells(
    reader: &dyn Reader,
    keyspace: Keyspace,
    player: &str,
    names: &[(&str, &str)],
    precedes_write: bool,
) -> Result<Vec<Option<Cell>>> {
    let cells = names.iter().map(|(family, qualifier)| key::cell(keyspace, player, family, qualifier));
    let keys: Vec<_> = cells.chain(precedes_write.then(|| key::row(keyspace, player))).collect();
    let rows = reader.get_many(Family::Cells, &keys)?;
    let newest = |(&(family, qualifier), row): (&(&str, &str), Option<Vec<u8>>)| {
        let values = row.map(|row| CurrentCell::decode(&row)).transpose()?.into_iter().flat_map(|row| row.values);
        Ok(values.map(|newest| cell(family.to_owned(), qualifier.to_owned(), newest)).next())
    };
    names.iter().zip(rows).map(newest).collect()
}

impl View {
    /// Returns a player's cells that match the query. The versions of each cell are ordered newest first.
    ///
    /// # Errors
    /// [`Error::HistoryExpired`] if `as_of` is before the shard's garbage collection time.
    pub fn cells(&self, player: &str, query: &CellQuery<'_>) -> Result<Vec<Cell>> {
        let when = self.when(query)?;
        match &query.selection {
            Selection::Cell(family, qualifier) => {
                let key = key::cell(self.keyspace, player, family, qualifier);
                let row = self.reader.get(Family::Cells, &key)?;
                self.read_cell(family, qualifier, &key, row, when)
            }
            selection => self.several(player, selection, when, usize::MAX),
        }
    }

    /// Like [`View::cells`], for a thread that must not block for long.
    ///
    /// Returns `None` unless the query reads one version of one cell, or the current values of a few small cells.
    pub fn try_cells(&self, player: &str, query: &CellQuery<'_>) -> Result<Option<Vec<Cell>>> {
        let cells = match query {
            CellQuery { selection: Selection::Cell(..), versions: 1, .. } => self.cells(player, query),
            CellQuery { selection, as_of: None, versions: 1 } => {
                self.several(player, selection, self.when(query)?, QUICK_BYTES_MAX)
            }
            _ => return Ok(None),
        };
        match cells {
            Err(Error::Cancelled) => Ok(None),
            cells => cells.map(Some),
        }
    }

    /// Runs the query for each player. A single-cell query uses one batched lookup for all players.
    ///
    /// # Errors
    /// The same as [`View::cells`].
    pub fn cells_of_many(&self, players: &[&str], query: &CellQuery<'_>) -> Result<Vec<Vec<Cell>>> {
        let when = self.when(query)?;
        let Selection::Cell(family, qualifier) = &query.selection else {
            return players.iter().map(|player| self.several(player, &query.selection, when, usize::MAX)).collect();
        };
        let keys: Vec<_> = players.iter().map(|player| key::cell(self.keyspace, player, family, qualifier)).collect();
        let rows = self.reader.get_many(Family::Cells, &keys)?;
        keys.iter().zip(rows).map(|(key, row)| self.read_cell(family, qualifier, key, row, when)).collect()
    }

    /// Returns a number that differs between two views of this shard if the players' selected cells changed in between,
    /// even if a later change restored them.
    pub fn change_token(&self, players: &[&str], selection: &Selection<'_>) -> Result<u64> {
        // The versions are summed, because a transaction's version can be below that of another player's earlier
        // change.
        let mut token = self.state.erased_hlc.max(self.state.gc_hlc);
        let mut cells = vec![None; players.len()];
        if let Selection::Cell(family, qualifier) = selection {
            let key = |player: &&str| key::cell(self.keyspace, player, family, qualifier);
            cells = self.reader.get_many(Family::Cells, &players.iter().map(key).collect::<Vec<_>>())?;
        }
        for (player, cell) in players.iter().zip(cells) {
            // Only the header has the time of a deletion, until an erasure or garbage collection removes it.
            let version = match cell {
                Some(row) => CurrentCell::decode(&row)?.version,
                None => self.row_header(player)?.version,
            };
            token = token.wrapping_add(version.0);
        }
        Ok(token)
    }

    /// Returns the version that a precondition on a player's entire row compares, or 0 if the row has no live cell.
    ///
    /// Scans the row if any of its cells may have expired.
    pub fn row_version(&self, player: &str) -> Result<Hlc> {
        let header = self.reader.get(Family::Cells, &key::row(self.keyspace, player))?;
        let header = header.map(|row| Header::decode(&row)).transpose()?.unwrap_or_default();
        if header.cells == 0 || header.expires_last <= self.now {
            return Ok(Hlc(0));
        }
        if header.expires_first > self.now {
            return Ok(header.version);
        }

        let range = key::cells(self.keyspace, player, &Selection::Row);
        let mut rows = self.reader.rows(Family::Cells, &range.start..&range.end, Direction::Forward)?;
        let mut live = 0;
        let mut expired_last = Hlc(0);
        let mut skipped = Skipped::new(self, player);
        while let Some((_, row)) = rows.next()? {
            match CurrentCell::expiry_of(row)? {
                expires if expires > self.now => live += 1,
                expires => {
                    expired_last = expired_last.max(expires);
                    skipped.count(row);
                }
            }
        }
        // Before format 12, an expiry does not change the version.
        if self.state.version < 12 && live > 0 {
            return Ok(header.version);
        }
        Ok(header.row_version(live, expired_last, Hlc(self.state.gc_hlc)))
    }

    /// Returns a page of the cells that match the query, and whether further ones follow. A page has at least one cell
    /// if there is any, and all requested versions of each.
    ///
    /// # Errors
    /// The same as [`View::cells`].
    pub fn cell_page(&self, player: &str, query: &CellQuery<'_>, page: &PageBounds<'_>) -> Result<(Vec<Cell>, bool)> {
        let when = self.when(query)?;
        let Range { mut start, mut end } = key::cells(self.keyspace, player, &query.selection);
        if let Some((family, qualifier)) = page.after {
            let last = key::cell(self.keyspace, player, family, qualifier);
            match page.direction {
                Direction::Forward => start = start.max(key::prefix_end(&last)),
                Direction::Backward => end = end.min(last),
            }
        }
        let mut cells = Vec::new();
        if start >= end {
            return Ok((cells, false));
        }

        let mut rows = self.cells_since(when.time, &start..&end, page.direction)?;
        let mut count = 0;
        let mut bytes = 0;
        let mut skipped = Skipped::new(self, player);
        let mut has_more = false;
        while let Some((key, row)) = rows.next()? {
            let found = self.values(key, row, when)?;
            if found.is_empty() {
                skipped.count(row);
                continue;
            }
            let CellKey::Cell { family, qualifier, .. } = key::parse_cell(key)? else { continue };
            let versions: Vec<Cell> =
                found.into_iter().map(|value| cell(family.clone(), qualifier.clone(), value)).collect();
            bytes += versions.iter().map(Message::encoded_len).sum::<usize>();
            has_more = count > 0 && (count >= page.cells_max || bytes > page.bytes_max);
            if has_more {
                break;
            }
            count += 1;
            cells.extend(versions);
        }
        Ok((cells, has_more))
    }

    fn when(&self, query: &CellQuery<'_>) -> Result<VersionSelector> {
        let oldest = Hlc(self.state.gc_hlc);
        match query.as_of.filter(|as_of| *as_of < oldest) {
            Some(as_of) => Err(Error::HistoryExpired { as_of, oldest }),
            None => {
                Ok(VersionSelector { time: query.as_of.unwrap_or(self.now).min(self.now), versions: query.versions })
            }
        }
    }

    fn read_cell(
        &self,
        family: &str,
        qualifier: &str,
        key: &[u8],
        row: Option<Vec<u8>>,
        when: VersionSelector,
    ) -> Result<Vec<Cell>> {
        let row = self.cell_since(when.time, key, row)?;
        let found = row.map_or(Ok(Vec::new()), |row| self.values(key, &row, when))?;
        Ok(found.into_iter().map(|value| cell(family.to_owned(), qualifier.to_owned(), value)).collect())
    }

    /// Scans the selected cells. Fails with [`Error::Cancelled`] once their rows cost more than `bytes_left`.
    fn several(
        &self,
        player: &str,
        selection: &Selection<'_>,
        when: VersionSelector,
        mut bytes_left: usize,
    ) -> Result<Vec<Cell>> {
        let range = key::cells(self.keyspace, player, selection);
        let mut rows = self.cells_since(when.time, &range.start..&range.end, Direction::Forward)?;
        let mut cells = Vec::new();
        let mut skipped = Skipped::new(self, player);
        while let Some((key, row)) = rows.next()? {
            bytes_left = bytes_left.checked_sub(row.len() + ROW_COST_BYTES).ok_or(Error::Cancelled)?;
            let found = self.values(key, row, when)?;
            if found.is_empty() {
                skipped.count(row);
            } else if let CellKey::Cell { family, qualifier, .. } = key::parse_cell(key)? {
                cells.extend(found.into_iter().map(|value| cell(family.clone(), qualifier.clone(), value)));
            }
        }
        Ok(cells)
    }

    /// Returns the values that a cell had at a time, the newest first.
    fn values(
        &self,
        cell: &[u8],
        row: &[u8],
        VersionSelector { time, versions }: VersionSelector,
    ) -> Result<Vec<Version>> {
        let CurrentCell { version, values } = CurrentCell::decode(row)?;
        let mut left = values.into_iter().skip_while(|value| value.at > time).peekable();
        let mut found = Vec::new();
        while let Some(value) = left.next_if(|value| found.len() < versions && value.expires > time) {
            found.push(value);
        }
        // Values that have left the cell's row since `time` are older than those in it, so continue in the history.
        if time < version && left.peek().is_none() && found.len() < versions {
            let range = key::pasts(cell, time);
            let mut pasts = self.reader.rows(Family::History, &range.start..&range.end, Direction::Forward)?;
            while let Some((key, row)) = pasts.next()? {
                let past = PastVersion::decode(row)?;
                // An older version never outlives a newer one, so stop at the first invisible version.
                if past.until <= time || found.len() == versions {
                    break;
                }
                found.push(Version { at: key::past_version(key)?, expires: NEVER, value: past.value });
            }
        }
        Ok(found)
    }

    /// Returns a paginated scan of player rows, ordered by (token, player).
    ///
    /// `players` restricts the scan and `as_of` reads a past state. Each cell returns at most `versions` values, newest
    /// first.
    ///
    /// # Errors
    /// The same as [`View::cells`].
    pub fn state_rows(&self, players: Option<&[String]>, as_of: Option<Hlc>, versions: usize) -> Result<StateScan> {
        let when = self.when(&CellQuery { selection: Selection::Row, as_of, versions })?;
        let mut ranges: Vec<_> = match players {
            None => vec![key::keyspace_range(self.keyspace)],
            Some(players) => players.iter().map(|player| key::player(self.keyspace, player)).collect(),
        };
        ranges.sort_unstable_by(|left, right| right.start.cmp(&left.start));
        ranges.dedup();
        Ok(StateScan { view: self.clone(), when, ranges, filter: RowFilter::default() })
    }
}

pub(crate) fn cell(family: String, qualifier: String, Version { at, expires, value }: Version) -> Cell {
    let expires_ms = if expires == NEVER { 0 } else { expires.millis() };
    Cell { family, qualifier, value: Some(value), version: at.0, expires_ms }
}

/// An iterator over pages of player rows. A row is never split across pages.
pub struct StateScan {
    view: View,
    when: VersionSelector,
    /// The unread key ranges, in reverse order.
    ranges: Vec<Range<Vec<u8>>>,
    filter: RowFilter,
}

impl StateScan {
    /// Restricts the scan to some rows and cells. A page may then be empty.
    #[must_use]
    pub fn filtered(self, filter: RowFilter) -> Self {
        Self { filter, ..self }
    }

    fn page(&mut self) -> Result<Option<Vec<RowCells>>> {
        let mut page: Vec<RowCells> = Vec::new();
        let mut count = 0;
        let mut is_within_row = false;
        while (count < PAGE_CELLS_MAX || is_within_row)
            && let Some(range) = self.ranges.pop()
        {
            is_within_row = false;
            let mut skipped = 0;
            let mut rows = self.view.cells_since(self.when.time, &range.start..&range.end, Direction::Forward)?;
            while let Some((key, value)) = rows.next()? {
                match key::parse_cell(key)? {
                    CellKey::Row { player } => {
                        if count >= PAGE_CELLS_MAX {
                            self.ranges.push(key.to_vec()..range.end.clone());
                            break;
                        }
                        skipped = 0;
                        if self.filter.ids.contains(&player) {
                            page.push(RowCells { player, cells: Vec::new() });
                        }
                    }
                    CellKey::Cell { player, family, .. } if galoo_proto::overflow::is_family(&family) => {
                        self.ranges.push(key::player(self.view.keyspace, &player).end..range.end.clone());
                        break;
                    }
                    CellKey::Cell { player, family, .. }
                        if !self.filter.reads(
                            &player,
                            &family,
                            page.last().is_some_and(|row| !row.cells.is_empty()),
                        ) =>
                    {
                        skipped += 1;
                        // For a remote shard, a seek would discard the rows that were fetched ahead.
                        if skipped > SKIPPED_CELLS_MAX && self.view.remote_location.is_none() {
                            let next = self.filter.next_key(self.view.keyspace, &player, &family);
                            self.ranges.push(next..range.end.clone());
                            is_within_row = true;
                            break;
                        }
                    }
                    CellKey::Cell { player, family, qualifier } => {
                        let mut values = self.view.values(key, value, self.when)?;
                        let Some(oldest) = values.pop() else { continue };
                        let row = page.last_mut().filter(|row| row.player == player);
                        let row =
                            row.ok_or_else(|| Error::row("cell", format!("{player:?} has cells but no row header")))?;
                        count += values.len();
                        row.cells
                            .extend(values.into_iter().map(|value| cell(family.clone(), qualifier.clone(), value)));
                        row.cells.push(cell(family, qualifier, oldest));
                    }
                }
                count += 1;
            }
        }
        Ok(Some(page).filter(|page| !page.is_empty() || !self.ranges.is_empty()))
    }
}

impl Iterator for StateScan {
    type Item = Result<Vec<RowCells>>;

    fn next(&mut self) -> Option<Self::Item> {
        self.page().transpose()
    }
}
