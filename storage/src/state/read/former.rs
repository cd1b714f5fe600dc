//! Finds the cells that only the history has, for reads of the past.
//!
//! Since format 13, a deleted or [retired](crate::state::retirement) cell has no row, so that reads of the current
//! state never pass it. These readers give it the tombstone that earlier formats store, dated at the end of its newest
//! value.

use std::ops::Range;

use galoo_proto::Hlc;

use crate::{
    Error, Result,
    cell::{CurrentCell, PastVersion},
    engine::{Direction, Family, Rows},
    key,
    view::View,
};

/// The number of one cell's versions after which a scan seeks to the next cell.
const SKIPPED_VERSIONS_MAX: usize = 32;

type Row = (Vec<u8>, Vec<u8>);

/// The tombstones of all cells in a range that have readable history.
struct Tombstones<'v> {
    view: &'v View,
    /// The part of the range after the last cell.
    unread: Range<Vec<u8>>,
    direction: Direction,
    versions: Box<dyn Rows + 'v>,
}

impl Tombstones<'_> {
    fn next(&mut self) -> Result<Option<Row>> {
        let mut skipped = 0;
        while let Some((past, row)) = self.versions.next()? {
            if past < self.unread.start.as_slice() || past >= self.unread.end.as_slice() {
                skipped += 1;
                if skipped > SKIPPED_VERSIONS_MAX {
                    let unread = self.unread.start.as_slice()..self.unread.end.as_slice();
                    self.versions = self.view.reader.rows(Family::History, unread, self.direction)?;
                }
                continue;
            }
            skipped = 0;

            // A cell's newest version is its first in key order.
            let (cell, _) = past.split_last_chunk::<8>().ok_or_else(|| Error::row("history key", "too short"))?;
            let tombstone = match self.direction {
                Direction::Forward => {
                    self.unread.start = key::prefix_end(cell);
                    self.view.tombstone_after(row)?
                }
                Direction::Backward => {
                    self.unread.end = cell.to_vec();
                    self.view.former_cell(cell)?
                }
            };
            // A scan across players also passes the history of their leaderboard entries.
            if let Some(tombstone) = tombstone.filter(|_| !key::is_past_entry(cell)) {
                return Ok(Some((cell.to_vec(), tombstone)));
            }
        }
        Ok(None)
    }
}

/// The stored rows of a range, merged with the tombstones of the cells that have none.
struct MergedRows<'v> {
    stored: Box<dyn Rows + 'v>,
    tombstones: Tombstones<'v>,
    next_stored: Option<Row>,
    next_tombstone: Option<Row>,
    current: Row,
}

fn next_owned(rows: &mut dyn Rows) -> Result<Option<Row>> {
    Ok(rows.next()?.map(|(key, row)| (key.to_vec(), row.to_vec())))
}

impl Rows for MergedRows<'_> {
    fn next(&mut self) -> Result<Option<(&[u8], &[u8])>> {
        let order = match (&self.next_stored, &self.next_tombstone) {
            (None, None) => return Ok(None),
            (Some(stored), Some(tombstone)) if self.tombstones.direction == Direction::Forward => {
                stored.0.cmp(&tombstone.0)
            }
            (Some(stored), Some(tombstone)) => tombstone.0.cmp(&stored.0),
            (stored, _) => stored.is_none().cmp(&stored.is_some()),
        };
        if order.is_ge() {
            self.current = std::mem::replace(&mut self.next_tombstone, self.tombstones.next()?).unwrap_or_default();
        }
        if order.is_le() {
            self.current = std::mem::replace(&mut self.next_stored, next_owned(&mut *self.stored)?).unwrap_or_default();
        }
        Ok(Some((&self.current.0, &self.current.1)))
    }
}

impl View {
    /// Returns whether a cell without a row may have had a value at `time`.
    fn has_former_cells(&self, time: Hlc) -> bool {
        self.state.version >= 13 && time < self.hlc()
    }

    /// Scans a range of the cells column family for a read at `time` or later. A cell's key must not be a proper prefix
    /// of a bound, which would divide its versions.
    pub(crate) fn cells_since(
        &self,
        time: Hlc,
        range: Range<&[u8]>,
        direction: Direction,
    ) -> Result<Box<dyn Rows + '_>> {
        let mut stored = self.reader.rows(Family::Cells, range.clone(), direction)?;
        if !self.has_former_cells(time) {
            return Ok(stored);
        }

        let unread = range.start.to_vec()..range.end.to_vec();
        let versions = self.reader.rows(Family::History, &unread.start..&unread.end, direction)?;
        let mut tombstones = Tombstones { view: self, unread, direction, versions };
        let next_stored = next_owned(&mut *stored)?;
        let next_tombstone = tombstones.next()?;
        Ok(Box::new(MergedRows { stored, tombstones, next_stored, next_tombstone, current: Row::default() }))
    }

    /// Like [`Self::cells_since`] for one cell, whose `stored` row has been looked up.
    pub(super) fn cell_since(&self, time: Hlc, cell: &[u8], stored: Option<Vec<u8>>) -> Result<Option<Vec<u8>>> {
        if stored.is_none() && self.has_former_cells(time) { self.former_cell(cell) } else { Ok(stored) }
    }

    fn former_cell(&self, cell: &[u8]) -> Result<Option<Vec<u8>>> {
        let end = key::prefix_end(cell);
        let mut versions = self.reader.rows(Family::History, cell..end.as_slice(), Direction::Forward)?;
        versions.next()?.map_or(Ok(None), |(_, newest)| self.tombstone_after(newest))
    }

    /// Returns the tombstone of a cell whose newest version is in the history, unless no read can see that.
    fn tombstone_after(&self, newest: &[u8]) -> Result<Option<Vec<u8>>> {
        let version = PastVersion::decode(newest)?.until;
        Ok((version > Hlc(self.state.gc_hlc)).then(|| CurrentCell { version, values: Vec::new() }.encode()))
    }
}
