//! Finds the kinds of the values that a shard's cells still have, and the names that no cell has.

use std::collections::HashMap;

use galoo_proto::{Hlc, command::recount::RecountedColumn};

use super::Scope;
use crate::{
    Error, Result,
    cell::{CurrentCell, is_readable},
    columns::{CellColumn, CellName, IdGroup, WHOLE_FLOAT, family_prefix, precise_kind, resolved, value_kind},
    engine::{Direction, Family},
    key::{self, CellKey},
    properties::{Kinds, Profile},
    view::View,
};

/// A family with more names in one shard loses those without a value even if no player was erased.
const FAMILY_NAMES_MAX: usize = 1_000;
/// The number of columns that one pass reads.
const PASS_COLUMNS_MAX: usize = 200_000;
/// The number of rows that one step reads.
const STEP_ROWS_MAX: usize = 50_000;
/// Stored keys and positions omit the keyspace, which changes when the shard joins another group.
const KEYSPACE_BYTES: usize = size_of::<u64>();

/// When the name of a column is removed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Removal {
    Never,
    /// Once not even a read of the past finds a cell.
    WithoutHistory,
    WithoutValue,
}

struct ColumnCount {
    key: Vec<u8>,
    /// The group whose ids have written the column, unless it is unattributed.
    group: Option<IdGroup>,
    removal: Removal,
    stored: Kinds,
    found: Kinds,
    has_history: bool,
}

fn is_mixed(kinds: Kinds) -> bool {
    Profile::from(resolved(kinds)).is_mixed()
}

impl ColumnCount {
    /// Returns whether further values cannot change the column.
    fn is_decided(&self) -> bool {
        self.found != Kinds::default() && (!is_mixed(self.stored) || is_mixed(self.found))
    }

    fn change(&self) -> Option<RecountedColumn> {
        let is_removed = self.found == Kinds::default()
            && (self.removal == Removal::WithoutValue
                || (self.removal == Removal::WithoutHistory && !self.has_history));
        (is_removed || (!self.is_decided() && self.found != self.stored)).then(|| RecountedColumn {
            key: self.key.clone(),
            kinds: self.found.0.into(),
            is_removed,
        })
    }
}

#[derive(Default)]
pub(super) struct CellCounts {
    /// The columns that are not decided.
    open: HashMap<CellName, Vec<ColumnCount>>,
    /// The first key that has not been read, or `None` after the last one.
    next_cell: Option<Vec<u8>>,
    pub(super) next_column: Option<Vec<u8>>,
}

impl CellCounts {
    pub(super) fn new(view: &View, scope: &Scope) -> Result<Self> {
        let mut counts = Self { next_cell: Some(Vec::new()), ..Self::default() };
        if !scope.has_cells && !scope.has_departures {
            return Ok(counts);
        }
        let columns = counts.read_columns(view, &scope.first_column)?;

        // A split copies all names, including those of the players who went to the other shard.
        let state = view.state();
        let departed = Hlc(state.erased_hlc.max(state.split.map_or(0, |split| split.hlc)));
        for family in columns.chunk_by(|left, right| family_prefix(&left.0) == family_prefix(&right.0)) {
            let is_large = family.len() > FAMILY_NAMES_MAX;
            for (key, column) in family {
                let removal = match is_large {
                    true => Removal::WithoutValue,
                    false if scope.has_departures && column.first_written < departed => Removal::WithoutHistory,
                    false if is_mixed(column.live_kinds) => Removal::Never,
                    false => continue,
                };
                let (group, name) = key::parse_column(key).ok_or_else(|| Error::row("column key", "malformed"))?;
                counts.open.entry(name).or_default().push(ColumnCount {
                    key: key[KEYSPACE_BYTES..].to_vec(),
                    group: group.filter(|group| *group != IdGroup::OVERFLOW),
                    removal,
                    stored: column.live_kinds,
                    found: Kinds::default(),
                    has_history: false,
                });
            }
        }
        Ok(counts)
    }

    /// Reads the columns from the key `first` on, as many as fit into a pass.
    fn read_columns(&mut self, view: &View, first: &[u8]) -> Result<Vec<(Vec<u8>, CellColumn)>> {
        let first = key::in_keyspace(view.keyspace(), first);
        let mut columns = Vec::new();
        for range in [key::qualifiers(view.keyspace()), key::all_group_columns(view.keyspace())] {
            let start = range.start.max(first.clone());
            let mut rows = view.reader().rows(Family::Meta, &start..&range.end, Direction::Forward)?;
            while let Some((key, row)) = rows.next()? {
                if columns.len() == PASS_COLUMNS_MAX {
                    self.next_column = Some(key[KEYSPACE_BYTES..].to_vec());
                    return Ok(columns);
                }
                columns.push((key.to_vec(), CellColumn::decode(row)?));
            }
        }
        Ok(columns)
    }

    /// Returns the earliest time whose cells matter. Only some names depend on the history, which costs more to read.
    fn since(&self, view: &View) -> Hlc {
        let needs_history = self.open.values().flatten().any(|count| count.removal == Removal::WithoutHistory);
        if needs_history { Hlc(0) } else { view.hlc() }
    }

    /// Reads a page of cells. Returns whether the counts have ended.
    pub(super) fn step(&mut self, view: &View) -> Result<bool> {
        let Some(next) = self.next_cell.take().filter(|_| !self.open.is_empty()) else { return Ok(true) };
        let start = key::in_keyspace(view.keyspace(), &next);
        let end = key::keyspace_range(view.keyspace()).end;
        let mut rows = view.cells_since(self.since(view), &start..&end, Direction::Forward)?;
        let mut read = 0;
        while !self.open.is_empty()
            && let Some((key, row)) = rows.next()?
        {
            if read == STEP_ROWS_MAX {
                self.next_cell = Some(key[KEYSPACE_BYTES..].to_vec());
                return Ok(false);
            }
            read += 1;
            let CellKey::Cell { player, family, qualifier } = key::parse_cell(key)? else { continue };
            let name = (family, qualifier);
            let Some(counts) = self.open.get_mut(&name) else { continue };

            let newest = CurrentCell::decode(row)?.values.into_iter().next();
            let live = newest.filter(|newest| newest.expires > view.read_time());
            let group = IdGroup::of_id(&player);
            for count in counts.iter_mut().filter(|count| count.group.is_none_or(|own| own == group)) {
                // A replica of an earlier format does not know whole floats, so only a column that has them gets one.
                let kind_of = if WHOLE_FLOAT.within(count.stored) { precise_kind } else { value_kind };
                count.found = count.found.with(live.as_ref().map_or(Kinds::default(), |live| kind_of(&live.value)));
                count.has_history |= is_readable(Family::Cells, row, Hlc(view.state().gc_hlc));
            }
            counts.retain(|count| !count.is_decided());
            if counts.is_empty() {
                self.open.remove(&name);
            }
        }
        Ok(true)
    }

    pub(super) fn changes(&self) -> Vec<RecountedColumn> {
        let mut changes: Vec<_> = self.open.values().flatten().filter_map(ColumnCount::change).collect();
        changes.sort_unstable_by(|left, right| left.key.cmp(&right.key));
        changes
    }
}
