//! Applies the mutations of [overflow families](galoo_proto::overflow).
//!
//! They are blind writes: no precondition, limit or derived data depends on an overflow cell. A replaced value is not
//! kept, and a deleted cell leaves no row.

use std::{collections::BTreeMap, ops::Range};

use galoo_proto::{
    overflow,
    value::{PlayerWrite, mutation::Change},
};

use crate::{
    Result,
    cell::{CurrentCell, NEVER, Version},
    engine::{Direction, Family},
    key::{self, CellKey, Selection},
    shard::apply_batch::ApplyBatch,
};

/// The most cells that are deleted one by one. Each range deletion slows the engine's reads until it is compacted, so
/// only large families get one.
const POINT_DELETES_MAX: usize = 1_024;

impl ApplyBatch {
    /// Stages a write's changes of overflow families in order, and returns whether it names any.
    pub(super) fn stage_overflow(&mut self, write: &PlayerWrite) -> Result<bool> {
        let player = write.player_id.as_str();
        let mut names_overflow = false;
        // A transaction can delete a row thousands of times, and only the last deletion matters.
        let last_deletion =
            write.mutations.iter().rposition(|mutation| matches!(mutation.change, Some(Change::DeleteRow(_))));
        for (position, mutation) in write.mutations.iter().enumerate() {
            if last_deletion == Some(position) {
                self.delete_overflow(key::overflow_cells(self.keyspace, player))?;
            }
            if !overflow::is_family(&mutation.family) {
                continue;
            }
            names_overflow = true;
            let cell = key::cell(self.keyspace, player, &mutation.family, &mutation.qualifier);
            match &mutation.change {
                Some(Change::Put(value)) => {
                    let values = vec![Version { at: self.hlc, expires: NEVER, value: value.clone() }];
                    let row = CurrentCell { version: self.hlc, values }.encode();
                    self.set(Family::Cells, cell, row);
                }
                Some(Change::DeleteFamily(_)) => {
                    self.delete_overflow(key::cells(self.keyspace, player, &Selection::Family(&mutation.family)))?;
                }
                // Validation admits no other change than a deletion.
                _ => self.unset(Family::Cells, cell),
            }
        }
        Ok(names_overflow)
    }

    /// Deletes a range of overflow cells. Replicas may choose different methods, which have the same result.
    fn delete_overflow(&mut self, range: Range<Vec<u8>>) -> Result<()> {
        let mut cells: Vec<Vec<u8>> = self.set_rows(Family::Cells, &range).map(|(cell, _)| cell.clone()).collect();
        {
            let mut rows = self.engine.rows(Family::Cells, &range.start..&range.end, Direction::Forward)?;
            while cells.len() <= POINT_DELETES_MAX
                && let Some((cell, _)) = rows.next()?
            {
                cells.push(cell.to_vec());
            }
        }
        if cells.len() > POINT_DELETES_MAX {
            // Later commands of the batch still see the cells, but at most delete them again.
            self.delete_range(Family::Cells, range);
        } else {
            cells.into_iter().for_each(|cell| self.unset(Family::Cells, cell));
        }
        Ok(())
    }

    /// Like [`Self::rows_of`] for the cells of several players, without reading their overflow families.
    pub(crate) fn ordinary_cells(&self, mut range: Range<Vec<u8>>) -> Result<BTreeMap<Vec<u8>, Vec<u8>>> {
        let mut found = BTreeMap::new();
        while let Some(skipped) = self.first_overflow(&range)? {
            found.append(&mut self.rows_of(Family::Cells, &(range.start..skipped.start))?);
            range.start = skipped.end;
        }
        found.append(&mut self.rows_of(Family::Cells, &range)?);
        Ok(found)
    }

    /// Returns the keys of the overflow cells of the first player in `range` that has any in the engine.
    fn first_overflow(&self, range: &Range<Vec<u8>>) -> Result<Option<Range<Vec<u8>>>> {
        let mut rows = self.engine.rows(Family::Cells, &range.start..&range.end, Direction::Forward)?;
        while let Some((cell, _)) = rows.next()? {
            if let CellKey::Cell { player, family, .. } = key::parse_cell(cell)?
                && overflow::is_family(&family)
            {
                return Ok(Some(key::overflow_cells(self.keyspace, &player)));
            }
        }
        Ok(None)
    }
}
