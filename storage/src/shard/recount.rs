//! Recounts: narrow a shard's catalogs of properties and cells to the values that still exist.
//!
//! A catalog entry has the kinds of all values that were ever written, and the *live* kinds, which a recount replaces
//! and later writes widen again. A column whose values have been [mixed](Profile::is_mixed) takes its type from the
//! live kinds, so repairing the odd values restores the type. Other columns keep theirs.
//!
//! A recount also removes the names of cells that no row has any more, because a qualifier may be personal data, and a
//! family of ids would keep every id ([`crate::columns`]).
//!
//! The leader proposes a command that *begins* the recount, after which each entry notes the kinds that are written to
//! it. A [`Pass`] then reads the values, in steps with different views. Each value that exists at the end was either
//! noted, or was there for the whole pass and has been read. The last commands store the union of both.

mod apply;
mod cells;
mod properties;

use std::collections::BTreeSet;

use galoo_proto::command::Recount;

pub use self::properties::Witnesses;
use self::{cells::CellCounts, properties::PropertyCounts};
#[cfg(doc)]
use crate::properties::Profile;
use crate::{Result, view::View};

/// The number of columns in one command, which then has about half a mebibyte at most.
const COMMAND_COLUMNS_MAX: usize = 500;

/// The entries that a pass examines.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Scope {
    /// Whether it examines the properties that are mixed in this shard, and those in `mixed_in_game`.
    pub has_properties: bool,
    /// Properties that may be mixed only together with the values of other shards.
    pub mixed_in_game: BTreeSet<String>,
    /// Whether it examines the cells that are mixed or belong to a large family.
    pub has_cells: bool,
    /// Whether it examines every cell that precedes the last erasure or split.
    pub has_departures: bool,
    /// The key of the first column to examine, from [`Pass::next_column`].
    pub first_column: Vec<u8>,
}

/// One reading of a shard's values, which ends as soon as they account for every entry.
pub struct Pass {
    properties: PropertyCounts,
    cells: CellCounts,
}

impl Pass {
    /// Chooses the entries to examine. `witnesses` are those of the previous pass.
    pub fn new(view: &View, scope: &Scope, witnesses: &Witnesses) -> Result<Self> {
        Ok(Self { properties: PropertyCounts::new(view, scope, witnesses)?, cells: CellCounts::new(view, scope)? })
    }

    /// Reads one source of events or one page of cells. Returns whether the pass has ended.
    pub fn step(&mut self, view: &View) -> Result<bool> {
        Ok(self.properties.step(view)? && self.cells.step(view)?)
    }

    /// Returns where the values were found that keep properties as they are.
    pub fn witnesses(&self) -> Witnesses {
        self.properties.witnesses()
    }

    /// Returns the key of the first column that did not fit into the pass.
    pub fn next_column(&self) -> Option<&[u8]> {
        self.cells.next_column.as_deref()
    }

    /// Returns the commands that store the changes of an ended pass, or none if nothing changes. The pass must have
    /// begun after the recount `begun_hlc`.
    pub fn commands(&self, begun_hlc: u64) -> Vec<Recount> {
        let command = || Recount { begun_hlc, ..Recount::default() };
        let columns = self.cells.changes();
        let mut commands: Vec<_> = columns
            .chunks(COMMAND_COLUMNS_MAX)
            .map(|columns| Recount { columns: columns.to_vec(), ..command() })
            .collect();
        let properties = self.properties.changes();
        if !properties.is_empty() {
            commands.push(Recount { properties, ..command() });
        }
        if let Some(last) = commands.last_mut() {
            last.is_last = true;
        }
        commands
    }
}
