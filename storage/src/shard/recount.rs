//! Recounts: narrow a shard's catalogs of properties and cells to the values that still exist.
//!
//! A catalog entry has the kinds of all values that were ever written, and the *live* kinds, which a recount replaces
//! and later writes widen again. A column whose values have been [mixed](Profile::is_mixed) takes its type from the
//! live kinds, so repairing the odd values restores the type. Other columns keep theirs.
//!
//! A recount also removes the names of the cells and properties that have no readable value, because a name may be
//! personal data or junk, and a family of ids would keep every id ([`crate::columns`], [`crate::properties::apply`]).
//!
//! The leader proposes a command that *begins* the recount, after which each entry notes the kinds that are written to
//! it. A [`Pass`] then reads the values, in steps with different views. Each value that exists at the end was either
//! noted, or was there for the whole pass and has been read. The last commands store the union of both.

mod apply;
mod cells;
mod names;
mod properties;

use std::collections::{BTreeSet, HashMap};

use galoo_proto::command::Recount;

use self::{cells::CellCounts, names::NameCounts, properties::PropertyCounts};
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
    /// Whether it examines the cells.
    pub has_cells: bool,
    /// Whether its commands may use shard format 14. With `has_properties`, it then also examines their names.
    pub has_format_14: bool,
    /// The key of the first column to examine, from [`Pass::next_column`].
    pub first_column: Vec<u8>,
}

/// Where a pass has found the values that keep entries as they are. Such a value usually stays, so the next pass looks
/// there first.
#[derive(Clone, Debug, Default)]
pub struct Witnesses {
    /// For each mixed property, a sequence number in the source that completed its kinds.
    properties: HashMap<String, u64>,
    /// The keys of the cells of rare columns, without the keyspace. `None` if the pass has not examined the cells.
    cells: Option<BTreeSet<Vec<u8>>>,
}

impl Witnesses {
    /// Adds newer witnesses.
    pub fn extend(&mut self, newer: Self) {
        self.properties.extend(newer.properties);
        self.cells = newer.cells.or(self.cells.take());
    }
}

/// One reading of a shard's values, which ends as soon as they account for every entry.
pub struct Pass {
    properties: PropertyCounts,
    names: NameCounts,
    cells: CellCounts,
}

impl Pass {
    /// Chooses the entries to examine. `witnesses` are those of the previous pass.
    pub fn new(view: &View, scope: &Scope, witnesses: &Witnesses) -> Result<Self> {
        Ok(Self {
            properties: PropertyCounts::new(view, scope, witnesses)?,
            names: NameCounts::new(view, scope)?,
            cells: CellCounts::new(view, scope, witnesses)?,
        })
    }

    /// Reads one source of events or one page of cells. Returns whether the pass has ended.
    pub fn step(&mut self, view: &View) -> Result<bool> {
        Ok(self.properties.step(view)? && self.names.step(view)? && self.cells.step(view)?)
    }

    /// Returns where the values were found that keep entries as they are.
    pub fn witnesses(&self) -> Witnesses {
        Witnesses { properties: self.properties.witnesses(), cells: self.cells.witnesses.clone() }
    }

    /// Returns the key of the first column that did not fit into the pass.
    pub fn next_column(&self) -> Option<&[u8]> {
        self.cells.next_column.as_deref()
    }

    /// Returns the commands that store the changes of an ended pass, or none if nothing changes. The pass must have
    /// begun after the recount `begun_hlc`.
    pub fn commands(&self, begun_hlc: u64) -> Vec<Recount> {
        let command = || Recount { begun_hlc, ..Recount::default() };
        let mut commands: Vec<_> = self
            .cells
            .changes
            .chunks(COMMAND_COLUMNS_MAX)
            .map(|columns| Recount { columns: columns.to_vec(), ..command() })
            .collect();
        let properties = self.properties.changes();
        if !properties.is_empty() {
            commands.push(Recount { properties, ..command() });
        }
        commands.extend(self.names.changes().into_iter().map(|names| Recount { begun_hlc, ..names }));
        if let Some(last) = commands.last_mut() {
            last.is_last = true;
        }
        commands
    }
}
