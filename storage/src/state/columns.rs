//! The column catalog: the families and qualifiers that were ever written, from which SQL derives the columns of
//! `players` and of each [kind of entity](galoo_proto::entity).
//!
//! A shard does not know its game's kinds. It records each cell under the [group](IdGroup) of the row's id, which is
//! the id's prefix. A kind's table has the columns of one group, and `players` those of all undeclared groups.
//! Declaring or dropping a kind therefore rewrites nothing. The catalog of a game is the union of those of its shards,
//! so a split only copies it.
//!
//! ```text
//! group row     state u8: 0, or 1 once the group's unattributed columns have been added
//! column row    kinds u8, HLC of the first write u64
//!               since format 13 optionally: live kinds u8, noted kinds u8, HLC of the recount that noted them u64
//! ```
//!
//! Since format 14, a float without a fraction has the kind [`WHOLE_FLOAT`], which does not widen a column of integers.
//!
//! A [recount](crate::shard::recount) **removes** a dead column by moving its row to the hash of its qualifier. It is
//! then not listed, but a statement that names it still finds its family and its type. A family keeps a limited number
//! of these rows.
//!
//! Two sets of columns are **unattributed**, because the ids that wrote them are unknown: those from before shard
//! format 12, which keep their former keys and have no HLC, and those of [`IdGroup::OVERFLOW`]. They belong to
//! `players`. Before a kind is declared, a scan finds those that its rows have ([`attribution_steps`]).
//!
//! Qualifiers can be ids, so the catalog is unbounded, and no query may read all of it ([`Columns`]).

pub(crate) mod apply;

pub(crate) use self::apply::PreviousWrite;

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use galoo_proto::{
    Hlc, Token,
    command::{AttributeColumns, AttributedColumn},
    entity,
    value::{Value, value::Kind},
};

use crate::{
    Error, Result,
    engine::{Direction, Family},
    key,
    properties::{Kinds, Profile, Property},
    view::{Ids, RowFilter, View},
};

/// The number of columns in one command, which then has about half a mebibyte at most.
const COMMAND_COLUMNS_MAX: usize = 500;
/// The number of columns that are looked up together. For a remote shard, their keys must fit into one message.
const LOOKUP_KEYS_MAX: usize = 4_096;
/// The state of a group to which the unattributed columns of its rows have been added.
pub(crate) const ATTRIBUTED: u8 = 1;

/// The kind of a float such as 15.0, which some clients write for an integer. No cell has the kind whose bit it takes.
pub(crate) const WHOLE_FLOAT: Kinds = Kinds::NUMBER;

/// A family and a qualifier.
pub type CellName = (String, String);

/// The ids with one prefix. It is a hash, because a prefix may be part of the id of a player who is later erased.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct IdGroup(pub(crate) u64);

impl IdGroup {
    /// The ids without a prefix. This group has no row.
    pub(crate) const PLAIN: Self = Self(0);
    /// The ids whose prefix arrived after the shard had reached its limit of groups.
    pub(crate) const OVERFLOW: Self = Self(1);

    pub(crate) fn of_prefix(prefix: &str) -> Self {
        Self(Token::of(prefix).0.max(Self::OVERFLOW.0 + 1))
    }

    pub(crate) fn of_id(id: &str) -> Self {
        entity::prefix_of(id).map_or(Self::PLAIN, Self::of_prefix)
    }

    /// Returns the group in the key of a group's row.
    pub(crate) fn of_key(key: &[u8]) -> Result<Self> {
        let number = key.last_chunk::<8>().ok_or_else(|| Error::row("column group key", "too short"))?;
        Ok(Self(u64::from_be_bytes(*number)))
    }
}

/// The catalog's information about one family and qualifier.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CellColumn {
    /// The kinds of all values that were written.
    pub(crate) kinds: Kinds,
    /// The time of the first write, or 0 if that precedes shard format 12.
    pub first_written: Hlc,
    /// The kinds of the values that the last recount found, and of later ones.
    pub(crate) live_kinds: Kinds,
    /// The time at which a recount began, and the kinds that have been written since.
    noted: Option<(u64, Kinds)>,
}

impl CellColumn {
    /// Returns a column that has not been recounted.
    pub fn new(kinds: Kinds, first_written: Hlc) -> Self {
        Self { kinds, first_written, live_kinds: kinds, noted: None }
    }

    /// Returns the kinds that decide the type of the column's current values.
    pub fn current_kinds(self) -> Kinds {
        Profile::from(self.past_kinds()).or_live(resolved(self.live_kinds).into()).kinds
    }

    /// Returns the kinds that decide the type of all values that the column has had.
    pub fn past_kinds(self) -> Kinds {
        resolved(self.kinds)
    }

    pub(crate) fn decode(row: &[u8]) -> Result<Self> {
        let parse = || {
            let (kinds, mut rest) = row.split_first()?;
            let first_written = if rest.is_empty() { 0 } else { key::take_u64(&mut rest)? };
            let column = Self::new(Kinds(*kinds), Hlc(first_written));
            let [live, noted, recount @ ..] = rest else { return rest.is_empty().then_some(column) };
            let recount_hlc = u64::from_be_bytes(recount.try_into().ok()?);
            let noted = (recount_hlc != 0).then_some((recount_hlc, Kinds(*noted)));
            Some(Self { live_kinds: Kinds(*live), noted, ..column })
        };
        parse().ok_or_else(|| Error::row("column", "expected 1, 9 or 19 bytes"))
    }

    pub(crate) fn encode(self) -> Vec<u8> {
        let mut row: Vec<u8> = std::iter::once(self.kinds.0).chain(self.first_written.0.to_be_bytes()).collect();
        if self != Self::new(self.kinds, self.first_written) {
            let (recount_hlc, noted) = self.noted.unwrap_or_default();
            row.extend([self.live_kinds.0, noted.0].into_iter().chain(recount_hlc.to_be_bytes()));
        }
        row
    }

    /// Combines two entries of one cell. Only the first one's noted kinds are kept.
    pub(crate) fn with(self, other: Self) -> Self {
        Self {
            kinds: self.kinds.with(other.kinds),
            first_written: self.first_written.min(other.first_written),
            live_kinds: self.live_kinds.with(other.live_kinds),
            noted: self.noted,
        }
    }

    pub(crate) fn with_live_kinds(self, live_kinds: Kinds) -> Self {
        Self { live_kinds, noted: None, ..self }
    }

    /// Returns the kinds that have been written since the recount `recount_hlc` began.
    pub(crate) fn noted_since(self, recount_hlc: u64) -> Kinds {
        self.noted.filter(|(since, _)| *since == recount_hlc).map(|(_, kinds)| kinds).unwrap_or_default()
    }

    /// Notes that `kinds` are written during a recount.
    fn noting(self, recount_hlc: u64, kinds: Kinds) -> Self {
        Self { noted: Some((recount_hlc, self.noted_since(recount_hlc).with(kinds))), ..self }
    }
}

/// Returns the kind of a cell's value. Bytes and JSON count as nested, and are shown as text.
pub(crate) fn value_kind(value: &Value) -> Kinds {
    match &value.kind {
        None | Some(Kind::Null(_)) => Kinds::NULL,
        Some(Kind::Bool(_)) => Kinds::BOOL,
        Some(Kind::Int(int)) => Property::Int(*int).kind(),
        Some(Kind::Float(_)) => Kinds::FLOAT,
        Some(Kind::String(_)) => Kinds::STRING,
        Some(Kind::Bytes(_) | Kind::Json(_)) => Kinds::NESTED,
    }
}

/// Like [`value_kind`], but tells a [`WHOLE_FLOAT`] from other floats.
pub(crate) fn precise_kind(value: &Value) -> Kinds {
    match value_kind(value) {
        Kinds::FLOAT if value.as_integer().is_some() => WHOLE_FLOAT,
        kinds => kinds,
    }
}

/// Replaces [`WHOLE_FLOAT`] with the kind that it counts as: an integer beside integers, and otherwise a float.
pub(crate) fn resolved(kinds: Kinds) -> Kinds {
    let others = Kinds(kinds.0 & !WHOLE_FLOAT.0);
    let has_integers = Kinds::INT.within(others) || Kinds::WIDE_INT.within(others);
    if others == kinds || has_integers { others } else { others.with(Kinds::FLOAT) }
}

/// Returns whether a key of the meta column family may belong to the catalog.
pub(crate) fn is_catalog_key(key: &[u8]) -> bool {
    matches!(key.get(8), Some(&(key::QUALIFIER | key::COLUMNS)))
}

/// If `key` is that of a column in the meta column family, returns its start up to the qualifier. The unlisted
/// properties count as one family.
pub fn family_prefix(key: &[u8]) -> Option<&[u8]> {
    let mut rest = match key.get(8..)? {
        [key::QUALIFIER, rest @ ..] => rest,
        [key::COLUMNS, key::UNLISTED_PROPERTY, hash @ ..] => return Some(&key[..key.len() - hash.len()]),
        [key::COLUMNS, key::COLUMN_ENTRY | key::REMOVED_COLUMN, rest @ ..] => rest.get(size_of::<u64>()..)?,
        _ => return None,
    };
    key::take_text_borrowed(&mut rest)?;
    Some(&key[..key.len() - rest.len()])
}

/// The columns of one table. A family with too many qualifiers is **wide**: it is not read, but supports lookups.
pub struct Columns<'v> {
    /// The other families, each with all its qualifiers.
    narrow: BTreeMap<String, BTreeMap<String, CellColumn>>,
    wide: BTreeSet<String>,
    /// The families that each shard has.
    locations: Vec<(&'v View, Vec<FamilyLocation>)>,
}

/// The columns of one family in one group of a shard.
struct FamilyLocation {
    family: String,
    /// The start of their keys.
    prefix: Vec<u8>,
    /// Whether these are the removed columns.
    is_removed: bool,
}

impl<'v> Columns<'v> {
    /// Reads the columns of the rows with `ids`. A family with more than `qualifiers_max` qualifiers is wide.
    ///
    /// Of each family, group and shard, it reads at most one row more than `qualifiers_max`.
    pub fn read(views: &'v [View], ids: &Ids, qualifiers_max: usize) -> Result<Self> {
        let mut columns = Self { narrow: BTreeMap::new(), wide: BTreeSet::new(), locations: Vec::new() };
        for view in views {
            let mut locations = Vec::new();
            if !matches!(ids, Ids::With(_)) {
                columns.read_range(view, &key::qualifiers(view.keyspace()), qualifiers_max, &mut locations)?;
            }
            for group in groups_of(view, ids)? {
                columns.read_range(
                    view,
                    &key::group_columns(view.keyspace(), group),
                    qualifiers_max,
                    &mut locations,
                )?;
                if view.state().removed_column_hlc != 0 {
                    locate_removed(view, group, &mut locations)?;
                }
            }
            columns.locations.push((view, locations));
        }
        Ok(columns)
    }

    fn read_range(
        &mut self,
        view: &View,
        range: &Range<Vec<u8>>,
        qualifiers_max: usize,
        locations: &mut Vec<FamilyLocation>,
    ) -> Result<()> {
        let malformed = || Error::row("column key", "malformed");
        let mut next = Some(range.start.clone());
        while let Some(start) = next.take() {
            let mut rows = view.reader().rows(Family::Meta, &start..&range.end, Direction::Forward)?;
            while let Some((key, row)) = rows.next()? {
                let mut rest = &key[range.start.len()..];
                let family = key::take_text(&mut rest).ok_or_else(malformed)?;
                let prefix = &key[..key.len() - rest.len()];
                if locations.last().is_none_or(|last| last.prefix != prefix) {
                    locations.push(FamilyLocation {
                        family: family.clone(),
                        prefix: prefix.to_vec(),
                        is_removed: false,
                    });
                }

                if !self.wide.contains(&family) {
                    let qualifiers = self.narrow.entry(family.clone()).or_default();
                    add(qualifiers, key::take_text(&mut rest).ok_or_else(malformed)?, CellColumn::decode(row)?);
                    if qualifiers.len() <= qualifiers_max {
                        continue;
                    }
                    self.narrow.remove(&family);
                    self.wide.insert(family);
                }
                // Skip the rest of a wide family.
                next = Some(key::prefix_end(prefix));
                break;
            }
        }
        Ok(())
    }

    /// Returns the families that are not wide, each with its columns by qualifier.
    pub fn narrow(&self) -> &BTreeMap<String, BTreeMap<String, CellColumn>> {
        &self.narrow
    }

    /// Returns the names of the wide families.
    pub fn wide(&self) -> &BTreeSet<String> {
        &self.wide
    }

    /// Returns whether [`Self::look_up`] can find any column.
    pub fn has_unlisted(&self) -> bool {
        !self.wide.is_empty() || self.locations.iter().flat_map(|(_, all)| all).any(|location| location.is_removed)
    }

    /// Returns the removed columns, and those of the wide families, that have one of `qualifiers`.
    pub fn look_up(&self, qualifiers: &BTreeSet<&str>) -> Result<BTreeMap<CellName, CellColumn>> {
        let mut found = BTreeMap::new();
        for (view, locations) in &self.locations {
            let mut names = Vec::new();
            let mut keys = Vec::new();
            for location in
                locations.iter().filter(|location| location.is_removed || self.wide.contains(&location.family))
            {
                for qualifier in qualifiers {
                    let mut key = location.prefix.clone();
                    match location.is_removed {
                        true => key::push_removed_qualifier(&mut key, qualifier),
                        false => key::push_text(&mut key, qualifier.as_bytes()),
                    }
                    keys.push(key);
                    names.push((location.family.as_str(), *qualifier));
                }
            }
            let mut rows = Vec::with_capacity(keys.len());
            for keys in keys.chunks(LOOKUP_KEYS_MAX) {
                rows.extend(view.reader().get_many(Family::Meta, keys)?);
            }
            for ((family, qualifier), row) in names.into_iter().zip(rows) {
                if let Some(row) = row {
                    // A name that one shard has removed may be listed by another.
                    let column = CellColumn::decode(&row)?;
                    let listed = self.narrow.get(family).and_then(|listed| listed.get(qualifier));
                    let column = listed.map_or(column, |listed| listed.with(column));
                    add(&mut found, (family.to_owned(), qualifier.to_owned()), column);
                }
            }
        }
        Ok(found)
    }
}

fn add<K: Ord>(columns: &mut BTreeMap<K, CellColumn>, name: K, column: CellColumn) {
    columns.entry(name).and_modify(|listed| *listed = listed.with(column)).or_insert(column);
}

/// Returns the groups of a shard whose columns rows with `ids` may have written.
fn groups_of(view: &View, ids: &Ids) -> Result<Vec<IdGroup>> {
    let excluded: Vec<IdGroup> = match ids {
        Ids::With(prefix) => return Ok(vec![IdGroup::of_prefix(prefix)]),
        Ids::Without(prefixes) => prefixes.iter().map(|prefix| IdGroup::of_prefix(prefix)).collect(),
        Ids::All => Vec::new(),
    };

    let mut groups = vec![IdGroup::PLAIN];
    let range = key::column_groups(view.keyspace());
    let mut rows = view.reader().rows(Family::Meta, &range.start..&range.end, Direction::Forward)?;
    while let Some((key, _)) = rows.next()? {
        groups.extend(Some(IdGroup::of_key(key)?).filter(|group| !excluded.contains(group)));
    }
    Ok(groups)
}

/// Adds the families in which a group has removed columns. It reads one row of each.
fn locate_removed(view: &View, group: IdGroup, locations: &mut Vec<FamilyLocation>) -> Result<()> {
    let range = key::removed_columns(view.keyspace(), group);
    let mut start = range.start.clone();
    loop {
        let mut rows = view.reader().rows(Family::Meta, &start..&range.end, Direction::Forward)?;
        let Some((key, _)) = rows.next()? else { return Ok(()) };
        let mut rest = &key[range.start.len()..];
        let family = key::take_text(&mut rest).ok_or_else(|| Error::row("column key", "malformed"))?;
        let prefix = key[..key.len() - rest.len()].to_vec();
        start = key::prefix_end(&prefix);
        locations.push(FamilyLocation { family, prefix, is_removed: true });
    }
}

/// Returns the next commands that a shard needs before a kind with `prefix` is declared, or none if it is ready. The
/// caller applies them in order, and calls this again with a new view.
///
/// The first step makes the shard record the prefix's columns from then on. If the shard has unattributed columns, the
/// second step scans its rows with that prefix.
pub fn attribution_steps(view: &View, prefix: &str) -> Result<Vec<AttributeColumns>> {
    let command = |columns: &[AttributedColumn], is_complete: bool| AttributeColumns {
        prefix: prefix.to_owned(),
        columns: columns.to_vec(),
        is_complete,
    };
    let group = key::column_group(view.keyspace(), IdGroup::of_prefix(prefix));
    let Some(state) = view.reader().get(Family::Meta, &group)? else { return Ok(vec![command(&[], false)]) };
    if state == [ATTRIBUTED] || !has_unattributed(view)? {
        return Ok(Vec::new());
    }

    let mut found = BTreeMap::<CellName, Kinds>::new();
    let filter = RowFilter { ids: Ids::With(prefix.to_owned()), ..RowFilter::default() };
    for page in view.state_rows(None, None, 1)?.filtered(filter) {
        for cell in page?.into_iter().flat_map(|row| row.cells) {
            let kinds = found.entry((cell.family, cell.qualifier)).or_default();
            *kinds = kinds.with(cell.value.as_ref().map_or(Kinds::NULL, value_kind));
        }
    }
    let column =
        |((family, qualifier), kinds): (CellName, Kinds)| AttributedColumn { family, qualifier, kinds: kinds.0.into() };
    let columns: Vec<AttributedColumn> = found.into_iter().map(column).collect();
    let batches = columns.chunks(COMMAND_COLUMNS_MAX).map(|batch| command(batch, false));
    Ok(batches.chain([command(&[], true)]).collect())
}

fn has_unattributed(view: &View) -> Result<bool> {
    for range in [key::qualifiers(view.keyspace()), key::group_columns(view.keyspace(), IdGroup::OVERFLOW)] {
        let mut rows = view.reader().rows(Family::Meta, &range.start..&range.end, Direction::Forward)?;
        if rows.next()?.is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_whole_float_takes_the_type_of_the_other_numbers() {
        let float = |value| precise_kind(&Value { kind: Some(Kind::Float(value)) });
        for (kinds, expected) in [
            (float(15.0), Kinds::FLOAT),
            (float(15.0).with(Kinds::INT), Kinds::INT),
            (float(-3.0).with(Kinds::WIDE_INT), Kinds::WIDE_INT),
            (float(15.0).with(float(0.5)).with(Kinds::INT), Kinds::INT.with(Kinds::FLOAT)),
            (float(1e300).with(Kinds::INT), Kinds::INT.with(Kinds::FLOAT)),
        ] {
            assert_eq!(CellColumn::new(kinds, Hlc(7)).current_kinds(), expected);
        }
    }

    #[test]
    fn rows_match_their_golden_bytes() {
        let written = CellColumn::new(Kinds(0x24), Hlc(7));
        let recounted = written.with_live_kinds(Kinds::INT).noting(9, Kinds::NULL);
        assert_eq!(written.encode(), [0x24, 0, 0, 0, 0, 0, 0, 0, 7]);
        assert_eq!(recounted.encode(), [0x24, 0, 0, 0, 0, 0, 0, 0, 7, 4, 1, 0, 0, 0, 0, 0, 0, 0, 9]);
        for column in [written, written.with_live_kinds(Kinds::INT), recounted] {
            assert_eq!(CellColumn::decode(&column.encode()).expect("decodes"), column);
        }
        assert!(CellColumn::decode(&recounted.encode()[..18]).is_err());

        let key = key::removed_column(galoo_proto::Keyspace(1), IdGroup::PLAIN, "f", "");
        let hash = [0x2d, 0x06, 0x80, 0x05, 0x38, 0xd3, 0x94, 0xc2];
        assert_eq!(key[8..], [&[0x17, 2, 0, 0, 0, 0, 0, 0, 0, 0, b'f', 0, 1][..], &hash].concat());
    }
}
