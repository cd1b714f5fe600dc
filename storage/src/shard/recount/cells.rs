//! Finds the kinds of the values that a shard's cells still have, and the names that no cell has.

use std::{
    collections::{BTreeSet, HashMap},
    ops::Range,
};

use galoo_proto::{Hlc, command::recount::RecountedColumn, limits::REMOVED_NAMES_MAX};

use super::{Scope, Witnesses};
use crate::{
    Error, Result,
    cell::{CurrentCell, is_readable},
    columns::{CellColumn, CellName, IdGroup, WHOLE_FLOAT, family_prefix, precise_kind, resolved, value_kind},
    engine::{Direction, Family},
    key::{self, CellKey},
    properties::{Kinds, Profile},
    view::View,
};

/// A family with more names in one shard loses those without a value at once, although the past may have one.
const FAMILY_NAMES_MAX: usize = 1_000;
/// The number of columns that one pass reads.
const PASS_COLUMNS_MAX: usize = 200_000;
/// The number of rows that one step reads.
const STEP_ROWS_MAX: usize = 50_000;
/// Stored keys and positions omit the keyspace, which changes when the shard joins another group.
const KEYSPACE_BYTES: usize = size_of::<u64>();

struct ColumnCount {
    key: Vec<u8>,
    /// The group whose ids have written the column, unless that precedes shard format 12.
    group: Option<IdGroup>,
    /// Whether the name stays while a read of the past finds a cell.
    follows_history: bool,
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
        if self.found == Kinds::default() {
            return self.stored == self.found && self.follows_history && self.has_history;
        }
        !is_mixed(self.stored) || is_mixed(self.found)
    }

    fn is_removed(&self) -> bool {
        self.found == Kinds::default() && !(self.follows_history && self.has_history)
    }
}

#[derive(Default)]
pub(super) struct CellCounts {
    /// The columns that are not decided.
    open: HashMap<CellName, Vec<ColumnCount>>,
    /// The cells to read first.
    earlier_witnesses: BTreeSet<Vec<u8>>,
    /// The cells beyond the first page that have decided a column.
    pub(super) witnesses: Option<BTreeSet<Vec<u8>>>,
    /// The first key that has not been read, or `None` after the last one.
    next_cell: Option<Vec<u8>>,
    pub(super) next_column: Option<Vec<u8>>,
    /// The number of removed names of which a family keeps a hash.
    hashes_max: usize,
    pub(super) changes: Vec<RecountedColumn>,
}

impl CellCounts {
    pub(super) fn new(view: &View, scope: &Scope, witnesses: &Witnesses) -> Result<Self> {
        if !scope.has_cells {
            return Ok(Self::default());
        }
        let mut counts = Self {
            earlier_witnesses: witnesses.cells.clone().unwrap_or_default(),
            witnesses: Some(BTreeSet::new()),
            next_cell: Some(Vec::new()),
            hashes_max: if scope.has_format_14 { REMOVED_NAMES_MAX } else { usize::MAX },
            ..Self::default()
        };
        let columns = counts.read_columns(view, &scope.first_column)?;
        for family in columns.chunk_by(|left, right| family_prefix(&left.0) == family_prefix(&right.0)) {
            for (key, column) in family {
                let (group, name) = key::parse_column(key).ok_or_else(|| Error::row("column key", "malformed"))?;
                counts.open.entry(name).or_default().push(ColumnCount {
                    key: key[KEYSPACE_BYTES..].to_vec(),
                    group,
                    follows_history: family.len() <= FAMILY_NAMES_MAX,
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
        let needs_history = self.open.values().flatten().any(|count| count.follows_history);
        if needs_history { Hlc(0) } else { view.hlc() }
    }

    /// Reads a page of cells. Returns whether the counts have ended.
    pub(super) fn step(&mut self, view: &View) -> Result<bool> {
        let Some(next) = self.next_cell.take() else { return Ok(true) };
        let since = self.since(view);
        for witness in std::mem::take(&mut self.earlier_witnesses) {
            let start = key::in_keyspace(view.keyspace(), &witness);
            self.read_cells(view, since, &start..&key::prefix_end(&start), true)?;
        }

        let start = key::in_keyspace(view.keyspace(), &next);
        self.read_cells(view, since, &start..&key::keyspace_range(view.keyspace()).end, !next.is_empty())?;
        if self.next_cell.is_none() {
            self.changes = self.find_changes(view)?;
        }
        Ok(self.next_cell.is_none())
    }

    /// Reads up to a page of the cells in `range`. Sets the next cell if there are more.
    fn read_cells(&mut self, view: &View, since: Hlc, range: Range<&[u8]>, are_witnesses: bool) -> Result<()> {
        let mut rows = view.cells_since(since, range, Direction::Forward)?;
        let mut read = 0;
        while !self.open.is_empty()
            && let Some((key, row)) = rows.next()?
        {
            if read == STEP_ROWS_MAX {
                self.next_cell = Some(key[KEYSPACE_BYTES..].to_vec());
                return Ok(());
            }
            read += 1;
            let CellKey::Cell { player, family, qualifier } = key::parse_cell(key)? else { continue };
            let name = (family, qualifier);
            let Some(counts) = self.open.get_mut(&name) else { continue };

            let newest = CurrentCell::decode(row)?.values.into_iter().next();
            let live = newest.filter(|newest| newest.expires > view.read_time());
            let group = IdGroup::of_id(&player);
            let has_row = |own: IdGroup| own == group || own == IdGroup::OVERFLOW;
            for count in counts.iter_mut().filter(|count| count.group.is_none_or(has_row)) {
                // A replica of an earlier format does not know whole floats, so only a column that has them gets one.
                let kind_of = if WHOLE_FLOAT.within(count.stored) { precise_kind } else { value_kind };
                count.found = count.found.with(live.as_ref().map_or(Kinds::default(), |live| kind_of(&live.value)));
                count.has_history |= is_readable(Family::Cells, row, Hlc(view.state().gc_hlc));
            }
            if are_witnesses && counts.iter().any(|count| count.is_decided() && count.follows_history) {
                self.witnesses.get_or_insert_default().insert(key[KEYSPACE_BYTES..].to_vec());
            }
            counts.retain(|count| !count.is_decided());
            if counts.is_empty() {
                self.open.remove(&name);
            }
        }
        Ok(())
    }

    /// Returns the changes of the columns that no cell has decided.
    fn find_changes(&self, view: &View) -> Result<Vec<RecountedColumn>> {
        let mut hashes_by_family: HashMap<Vec<u8>, usize> = HashMap::new();
        let mut changes = Vec::new();
        for ((family, _), counts) in &self.open {
            for count in counts.iter().filter(|count| count.is_removed() || count.found != count.stored) {
                let mut leaves_no_hash = false;
                if count.is_removed() {
                    let range = key::removed_of_family(view.keyspace(), count.group.unwrap_or(IdGroup::PLAIN), family);
                    let hashes = match hashes_by_family.get(&range.start) {
                        Some(hashes) => *hashes,
                        None => count_hashes(view, &range)?,
                    };
                    leaves_no_hash = hashes >= self.hashes_max;
                    hashes_by_family.insert(range.start, hashes + 1);
                }
                let key = count.key.clone();
                let is_removed = count.is_removed();
                changes.push(RecountedColumn { key, kinds: count.found.0.into(), is_removed, leaves_no_hash });
            }
        }
        changes.sort_unstable_by(|left, right| left.key.cmp(&right.key));
        Ok(changes)
    }
}

/// Counts the removed columns in `range`, up to their limit.
fn count_hashes(view: &View, range: &Range<Vec<u8>>) -> Result<usize> {
    let mut rows = view.reader().rows(Family::Meta, &range.start..&range.end, Direction::Forward)?;
    let mut count = 0;
    while count < REMOVED_NAMES_MAX && rows.next()?.is_some() {
        count += 1;
    }
    Ok(count)
}
