//! Chooses and names the columns of `players` and of the tables of entities.
//!
//! **Names.** A cell's column is named after its qualifier, and also answers to `family:qualifier`. Cells take their
//! names in the order of their first writes, so a later write never changes what a name means. If a name is taken, the
//! family is prefixed until it is free. Cells that were first written together, or before cluster version 3, have no
//! order. If those share a qualifier, none gets the bare name, as in release 0.2.0.
//!
//! **Width.** A game whose qualifiers are ids has any number of columns. A table therefore **lists** only its small
//! families, and looks up the other columns that the statement names. Only a cell whose qualifier is a name, or the end
//! of that name after a colon, can compete for it, so a few lookups decide exactly as the whole catalog would.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use galoo_proto::{
    Hlc,
    limits::LISTED_CELLS_MAX,
    peer::{StateColumn, state_column::Source},
};
use galoo_storage::{
    columns::{CellColumn, CellName, Columns},
    properties::Kinds,
    view::{Ids, View},
};

use super::{PLAYER_ID, column};
use crate::semantics::UsedColumns;

/// The limits on listed columns for a statement that names all the columns that it uses. The listed ones then serve
/// only the hints in its error messages.
const HINTED_QUALIFIERS_MAX: usize = 64;
const HINTED_CELLS_MAX: usize = 256;
/// The number of colons in a name after which a qualifier may start. It bounds the lookups for a long name.
const COLONS_MAX: usize = 8;

/// The columns of a table in one statement, after `player_id`.
pub(super) struct CellColumns {
    /// Ordered by family and qualifier.
    pub(super) columns: Vec<StateColumn>,
    /// The kinds of the values that have been written to each of `columns`.
    pub(super) kinds: Vec<Kinds>,
    /// The families whose columns are missing although the statement may use them without naming them.
    pub(super) omitted_families: Vec<String>,
}

/// Returns the columns that the rows with `ids` have in a statement. If it `reads_past`, their types also hold the
/// values that have been repaired.
pub(super) fn read(
    views: &[View],
    ids: &Ids,
    used: &UsedColumns,
    reads_past: bool,
) -> galoo_storage::Result<CellColumns> {
    let (qualifiers_max, cells_max) = match used.has_unnamed {
        true => (LISTED_CELLS_MAX, LISTED_CELLS_MAX),
        false => (HINTED_QUALIFIERS_MAX, HINTED_CELLS_MAX),
    };
    let catalog = Columns::read(views, ids, qualifiers_max)?;

    // The smallest families are listed first.
    let mut families: Vec<_> = catalog.narrow().iter().collect();
    families.sort_by_key(|(_, qualifiers)| qualifiers.len());
    let mut omitted = catalog.wide().clone();
    let mut cells = BTreeMap::<CellName, CellColumn>::new();
    for (family, qualifiers) in families {
        cells.extend(qualifiers.iter().map(|(qualifier, cell)| ((family.clone(), qualifier.clone()), *cell)));
        if cells.len() > cells_max {
            omitted.insert(family.clone());
        }
    }

    // A wide family or a removed column may own a name in the statement, or one that a listed column would get.
    if catalog.has_unlisted() {
        let listed = cells.keys().filter(|(family, _)| used.has_unnamed && !omitted.contains(family));
        let listed: Vec<String> = listed.map(|(family, qualifier)| qualified(family, qualifier)).collect();
        let qualifiers: BTreeSet<&str> = used.names.iter().chain(&listed).flat_map(|name| endings(name)).collect();
        cells.extend(catalog.look_up(&qualifiers)?);
    }

    let names = assign_names(&cells);
    let sharers = count_qualifiers(cells.keys());
    let mut columns = Vec::new();
    let mut kinds = Vec::new();
    for (cell_name, cell) in &cells {
        let (family, qualifier) = cell_name;
        let is_listed = !omitted.contains(family)
            && catalog.narrow().get(family).is_some_and(|listed| listed.contains_key(qualifier));
        let cell_kinds = if reads_past { cell.past_kinds() } else { cell.current_kinds() };
        for (position, name) in names[cell_name].iter().enumerate() {
            // Release 0.2.0 lists the qualified name of each cell with a shared qualifier.
            if used.names.contains(name) || (is_listed && (position == 0 || sharers[qualifier.as_str()] > 1)) {
                let column = column(name, Source::Cell, cell_kinds.column_type().kind());
                columns.push(StateColumn { family: family.clone(), qualifier: qualifier.clone(), ..column });
                kinds.push(cell_kinds);
            }
        }
    }
    let omitted_families = if used.has_unnamed { omitted.into_iter().collect() } else { Vec::new() };
    Ok(CellColumns { columns, kinds, omitted_families })
}

fn qualified(family: &str, name: &str) -> String {
    format!("{family}:{name}")
}

/// Returns the qualifiers of the cells that can have `name`.
fn endings(name: &str) -> impl Iterator<Item = &str> {
    let after_colons = name.match_indices(':').take(COLONS_MAX).map(move |(at, _)| &name[at + 1..]);
    std::iter::once(name).chain(after_colons)
}

/// Returns the number of cells with each qualifier.
fn count_qualifiers<'c>(cells: impl Iterator<Item = &'c CellName>) -> HashMap<&'c str, usize> {
    let mut counts = HashMap::new();
    for (_, qualifier) in cells {
        *counts.entry(qualifier.as_str()).or_default() += 1;
    }
    counts
}

/// Returns the one or two names of each cell, the shorter one first.
fn assign_names(cells: &BTreeMap<CellName, CellColumn>) -> HashMap<&CellName, Vec<String>> {
    let mut by_time = BTreeMap::<Hlc, Vec<&CellName>>::new();
    for (name, cell) in cells {
        by_time.entry(cell.first_written).or_default().push(name);
    }

    let mut names = HashMap::new();
    let mut taken = HashSet::from([PLAYER_ID.to_owned()]);
    let mut earlier_qualifiers = HashSet::new();
    for together in by_time.into_values() {
        let sharers = count_qualifiers(together.iter().copied());
        let mut chosen = Vec::new();
        for (family, qualifier) in together.iter().copied() {
            let is_shared = sharers[qualifier.as_str()] > 1 || earlier_qualifiers.contains(qualifier.as_str());
            let mut name = if is_shared { qualified(family, qualifier) } else { qualifier.clone() };
            while !taken.insert(name.clone()) {
                name = qualified(family, &name);
            }
            chosen.push(name);
        }

        // Second names come last, so that they never displace a name that release 0.2.0 assigns.
        for (cell, name) in together.into_iter().zip(chosen) {
            let (family, qualifier) = cell;
            let second = qualified(family, qualifier);
            let has_second = name == *qualifier && taken.insert(second.clone());
            names.insert(cell, if has_second { vec![name, second] } else { vec![name] });
            earlier_qualifiers.insert(qualifier.as_str());
        }
    }
    names
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Up to 12 cells whose names collide in every way, first written at the times 0 to 3.
    fn catalogs() -> impl Strategy<Value = BTreeMap<CellName, CellColumn>> {
        let family = prop::sample::select(vec!["a", "b", "a:b"]).prop_map(str::to_owned);
        let qualifier = prop::sample::select(vec!["x", "a:x", "b:x", "a:a:x", "a:b:x", "player_id"]);
        let cell = (0..4_u64).prop_map(|time| CellColumn::new(Kinds::INT, Hlc(time)));
        prop::collection::btree_map((family, qualifier.prop_map(str::to_owned)), cell, 0..12)
    }

    fn owners(cells: &BTreeMap<CellName, CellColumn>) -> BTreeMap<String, CellName> {
        let mut owners = BTreeMap::new();
        for (cell, names) in assign_names(cells) {
            for name in names {
                assert_eq!(owners.insert(name, cell.clone()), None, "two cells have one name");
            }
        }
        owners
    }

    proptest! {
        #[test]
        fn a_later_write_keeps_every_name(cells in catalogs(), now in 0..4_u64) {
            let mut earlier = cells.clone();
            earlier.retain(|_, cell| cell.first_written <= Hlc(now));
            let later = owners(&cells);
            for (name, cell) in owners(&earlier) {
                prop_assert_eq!(later.get(&name), Some(&cell));
            }
        }

        #[test]
        fn the_endings_of_a_name_decide_its_owner(cells in catalogs()) {
            for (name, cell) in owners(&cells) {
                let mut competitors = cells.clone();
                competitors.retain(|(_, qualifier), _| endings(&name).any(|ending| ending == qualifier.as_str()));
                prop_assert_eq!(owners(&competitors).remove(&name), Some(cell));
            }
        }
    }
}
