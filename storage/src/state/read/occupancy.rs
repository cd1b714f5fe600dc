//! Reports how much a row and its families hold, without reading all of their cells.

use std::ops::Range;

use crate::{
    Result,
    cell::CurrentCell,
    engine::{Direction, Family},
    key::{self, Selection},
    view::View,
};

/// The number of deleted cells after which a count tries to derive its result from the row's header.
const DELETED_CELLS_MAX: usize = 32;
/// The most cells of other families that such a derivation reads.
const OTHER_CELLS_MAX: usize = 256;

impl View {
    /// Returns the number of a row's cells and their size, as its limits count them. Expired cells may still count.
    pub fn occupancy(&self, player: &str) -> Result<(u64, u64)> {
        let header = self.row_header(player)?;
        Ok(if header.expires_last > self.now { (header.cells.into(), header.bytes) } else { (0, 0) })
    }

    /// Returns whether a player has a cell in an [overflow family](galoo_proto::overflow).
    pub fn has_overflow(&self, player: &str) -> Result<bool> {
        let range = key::overflow_cells(self.keyspace, player);
        let mut rows = self.reader.rows(Family::Cells, &range.start..&range.end, Direction::Forward)?;
        let has_cell = rows.next()?.is_some();
        Ok(has_cell)
    }

    /// Returns the number of live cells of an ordinary family, or `count_max` if that is less.
    ///
    /// Before format 13, a deleted cell stays stored until its history expires. The cost does not depend on the number
    /// of those if the rest of the row is small and no cell has expired since the last write.
    pub fn count_family(&self, player: &str, family: &str, count_max: u64) -> Result<u64> {
        let range = key::cells(self.keyspace, player, &Selection::Family(family));
        let mut rows = self.reader.rows(Family::Cells, &range.start..&range.end, Direction::Forward)?;
        let mut live = 0;
        let mut deleted = 0;
        while live < count_max
            && let Some((_, row)) = rows.next()?
        {
            if CurrentCell::expiry_of(row)? > self.now {
                live += 1;
                continue;
            }
            deleted += 1;
            if deleted == DELETED_CELLS_MAX
                && let Some(count) = self.count_from_header(player, &range)?
            {
                return Ok(count.min(count_max));
            }
        }
        Ok(live)
    }

    /// Subtracts the live cells outside `family` from the header's count, if that is exact and they are few.
    fn count_from_header(&self, player: &str, family: &Range<Vec<u8>>) -> Result<Option<u64>> {
        let header = self.row_header(player)?;
        if header.expires_first <= self.now {
            return Ok(None);
        }
        let all = key::cells(self.keyspace, player, &Selection::Row);
        let mut count = u64::from(header.cells);
        let mut read = 0;
        for (start, end) in [(&all.start, &family.start), (&family.end, &all.end)] {
            let mut rows = self.reader.rows(Family::Cells, start.as_slice()..end.as_slice(), Direction::Forward)?;
            while let Some((_, row)) = rows.next()? {
                read += 1;
                if read > OTHER_CELLS_MAX {
                    return Ok(None);
                }
                count = count.saturating_sub(u64::from(CurrentCell::expiry_of(row)? > self.now));
            }
        }
        Ok(Some(count))
    }
}
