//! The property catalog: each event property's column type, and its value counts by kind.

use std::{collections::BTreeMap, sync::Arc};

use arrow::array::AsArray;
use galoo_proto::{limits::PROPERTIES_MAX, record, value::ValueKind};

use crate::{
    Result,
    chunk::Run,
    engine::{Direction, Family},
    key,
    properties::{self, ColumnType, Kinds, Profile, Property, count_members},
    scan::{Column, Condition, EventFilter, Test},
    shard::decoded,
    view::{Source, View},
};

/// The number of properties that are looked up together. For a remote shard, their keys must fit into one message.
const LOOKUP_KEYS_MAX: usize = 4_096;

/// The properties of a game's events that have a column, by name.
#[derive(Clone, Debug, Default)]
pub struct Catalog {
    entries: BTreeMap<String, CatalogEntry>,
    /// Whether the shards together list more properties than a game may.
    is_truncated: bool,
    has_unlisted: bool,
    is_incomplete: bool,
}

/// The catalog's information about one property.
#[derive(Clone, Copy, Debug)]
pub struct CatalogEntry {
    /// The property's statistics, merged across shards. Empty if it is declared but has no values.
    pub property: record::Property,
    /// The declared kind, or `Any` if there is none.
    pub declared: ValueKind,
    /// The column type: the declared type, or else the type that holds all values exactly.
    pub column_type: ColumnType,
    /// Whether the property is undeclared, and recounts have found that no readable event has it any more.
    pub is_dead: bool,
}

impl CatalogEntry {
    /// Returns whether the column is a float although the property is undeclared and some of its values are strings.
    pub fn has_strings_as_floats(&self) -> bool {
        self.declared == ValueKind::Any
            && self.column_type == ColumnType::Float
            && Kinds::STRING.within(self.profile().kinds)
    }

    /// Returns the profile of the property's values.
    pub fn profile(&self) -> Profile {
        Profile::from_bits(self.property.kinds)
    }

    /// Returns the column type, or `None` if the property has neither a declaration nor a value.
    pub fn known_type(&self) -> Option<ColumnType> {
        (self.declared != ValueKind::Any || !self.profile().kinds.within(Kinds::NULL)).then_some(self.column_type)
    }

    /// Returns whether the column is numeric and may convert values, such as `"75"` to 75.
    pub fn converts_values(&self) -> bool {
        !matches!(self.column_type, ColumnType::Bool | ColumnType::Text)
            && !self.profile().kinds.within(self.column_type.kinds())
    }
}

/// A property's rows, merged across shards.
#[derive(Clone, Copy, Default)]
struct MergedProperty {
    property: Option<record::Property>,
    live: Profile,
    /// Whether a shard may have values that it has not recorded.
    is_incomplete: bool,
}

impl MergedProperty {
    fn add(&mut self, row: record::Property) {
        let total = self.property.get_or_insert(row);
        total.kinds = Profile::from_bits(total.kinds).with(Profile::from_bits(row.kinds)).bits();
        total.first_seen_ms = total.first_seen_ms.min(row.first_seen_ms);
        total.last_seen_ms = total.last_seen_ms.max(row.last_seen_ms);
        self.live = self.live.with(Profile::live(&row));
    }

    fn entry(self, declared: ValueKind) -> CatalogEntry {
        let mut property = self.property.unwrap_or_default();
        if self.is_incomplete {
            property.kinds = Kinds::ALL.0.into();
        } else if declared == ValueKind::Any {
            property.kinds = Profile::from_bits(property.kinds).or_live(self.live).bits();
        }
        let column_type = ColumnType::of_kind(declared).unwrap_or(Profile::from_bits(property.kinds).column_type());
        let is_dead = declared == ValueKind::Any && !self.is_incomplete && self.live == Profile::default();
        CatalogEntry { property, declared, column_type, is_dead }
    }
}

/// Adds a shard's row of each of `names` to `merged`. `listed` has the rows that the shard lists.
fn merge_shard(
    merged: &mut [MergedProperty],
    names: &[&str],
    view: &View,
    listed: impl IntoIterator<Item = Option<record::Property>>,
) -> Result<()> {
    let mut others = Vec::new();
    for (index, row) in listed.into_iter().enumerate() {
        match row {
            Some(row) => merged[index].add(row),
            None => {
                merged[index].is_incomplete |= view.lacks_properties();
                others.push(index);
            }
        }
    }
    if view.state().unlisted_properties > 0 {
        let keys = others.iter().map(|index| key::unlisted_property(view.keyspace(), &key::name_hash(names[*index])));
        for (index, row) in others.iter().zip(view.property_rows(&keys.collect::<Vec<_>>())?) {
            row.into_iter().for_each(|row| merged[*index].add(row));
        }
    }
    Ok(())
}

impl Catalog {
    /// Merges the catalogs of a game's shards. The newest declarations apply, even if only some shards have them.
    ///
    /// A game lists at most [`PROPERTIES_MAX`] properties. Declared ones come first, then the others in order of first
    /// appearance. [`Self::with_unlisted`] finds the rest by name.
    pub fn of(views: &[View]) -> Result<Self> {
        let listed = views.iter().map(View::properties).collect::<Result<Vec<_>>>()?;
        let declarations = views.iter().map(View::declared).collect::<Result<Vec<_>>>()?;
        let newest = declarations.into_iter().max_by_key(|declared| declared.revision).unwrap_or_default();
        let typed = newest.properties.iter().filter(|declared| ColumnType::of_kind(declared.kind()).is_some());
        let declared: BTreeMap<&str, ValueKind> =
            typed.map(|declared| (declared.name.as_str(), declared.kind())).collect();

        let mut first_seen = BTreeMap::<&str, u64>::new();
        for (name, row) in listed.iter().flatten().filter(|(name, _)| !declared.contains_key(name.as_str())) {
            let first_ms = first_seen.entry(name).or_insert(row.first_seen_ms);
            *first_ms = row.first_seen_ms.min(*first_ms);
        }
        // The sort is stable, so ties stay ordered by name.
        let mut others = Vec::from_iter(first_seen);
        others.sort_by_key(|(_, first_ms)| *first_ms);
        let mut names: Vec<&str> = declared.keys().copied().chain(others.into_iter().map(|(name, _)| name)).collect();
        let is_truncated = names.len() as u64 > PROPERTIES_MAX;
        names.truncate(PROPERTIES_MAX as usize);

        let mut merged = vec![MergedProperty::default(); names.len()];
        for (view, listed) in views.iter().zip(&listed) {
            merge_shard(&mut merged, &names, view, names.iter().map(|name| listed.get(*name).copied()))?;
        }
        let entry = |(name, merged): (&str, MergedProperty)| {
            (name.to_owned(), merged.entry(declared.get(name).copied().unwrap_or(ValueKind::Any)))
        };
        Ok(Self {
            entries: names.into_iter().zip(merged).map(entry).collect(),
            is_truncated,
            has_unlisted: is_truncated || views.iter().any(|view| view.state().unlisted_properties > 0),
            is_incomplete: views.iter().any(View::lacks_properties),
        })
    }

    /// Returns whether [`Self::with_unlisted`] can find any property.
    pub fn has_unlisted(&self) -> bool {
        self.has_unlisted
    }

    /// Adds those of `names` that events have or had, although the game does not list them.
    pub fn with_unlisted<'n>(
        mut self: Arc<Self>,
        views: &[View],
        names: impl IntoIterator<Item = &'n str>,
    ) -> Result<Arc<Self>> {
        if !self.has_unlisted {
            return Ok(self);
        }
        let names: Vec<&str> = names.into_iter().filter(|name| self.get(name).is_none()).collect();
        let mut merged = vec![MergedProperty::default(); names.len()];
        for view in views {
            let mut listed = vec![None; names.len()];
            if self.is_truncated {
                let keys: Vec<_> = names.iter().map(|name| key::property(view.keyspace(), name)).collect();
                listed = view.property_rows(&keys)?;
            }
            merge_shard(&mut merged, &names, view, listed)?;
        }
        for (name, merged) in names.into_iter().zip(merged).filter(|(_, merged)| merged.property.is_some()) {
            Arc::make_mut(&mut self).entries.insert(name.to_owned(), merged.entry(ValueKind::Any));
        }
        Ok(self)
    }

    /// Iterates over the properties in name order.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &CatalogEntry)> {
        self.entries.iter().map(|(name, entry)| (name.as_str(), entry))
    }

    /// Returns a property's entry, or `None` if it has no column.
    pub fn get(&self, name: &str) -> Option<&CatalogEntry> {
        self.entries.get(name)
    }

    /// Returns whether events may have a property that not even [`Self::with_unlisted`] finds.
    pub fn is_incomplete(&self) -> bool {
        self.is_incomplete
    }

    /// Returns the catalog as it would be if the properties had been declared with these types.
    #[must_use]
    pub fn with_types(&self, types: &BTreeMap<String, ColumnType>) -> Self {
        let mut catalog = self.clone();
        for (name, &column_type) in types {
            let property = self.get(name).map(|entry| entry.property).unwrap_or_default();
            catalog.entries.insert(
                name.clone(),
                CatalogEntry { property, declared: column_type.kind(), column_type, is_dead: false },
            );
        }
        catalog
    }
}

/// The number of values of each kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KindCounts([u64; 8]);

impl KindCounts {
    /// Returns the number of values of any of these kinds.
    pub fn of(&self, kinds: Kinds) -> u64 {
        (0..8).filter(|bit| Kinds(1 << bit).within(kinds)).map(|bit| self.0[bit]).sum()
    }

    fn add(&mut self, kind: Kinds, count: u64) {
        self.0[kind.0.trailing_zeros() as usize % 8] += count;
    }
}

impl View {
    /// Returns whether the catalog was full before shard format 14, and no recount has added the missing properties.
    pub(crate) fn lacks_properties(&self) -> bool {
        self.state().properties >= PROPERTIES_MAX && !self.state().has_all_properties
    }

    fn property_rows(&self, keys: &[Vec<u8>]) -> Result<Vec<Option<record::Property>>> {
        let mut rows = Vec::with_capacity(keys.len());
        for keys in keys.chunks(LOOKUP_KEYS_MAX) {
            rows.extend(self.reader().get_many(Family::Meta, keys)?);
        }
        rows.into_iter().map(|row| decoded("property", row)).collect()
    }

    /// Counts the values of the property `name` that satisfy `is_counted`, in the events that pass `filter`.
    pub fn count_values(
        &self,
        name: &str,
        filter: EventFilter,
        is_counted: impl Fn(&Property<'_>) -> bool,
    ) -> Result<u64> {
        let mut count = 0;
        for source in self.sources()?.iter() {
            let (first_ms, last_ms) = source.times();
            if source.rows() > 0 && filter.overlaps(first_ms, last_ms) {
                self.visit_values(source, name, filter.clone(), &mut |value, _| count += u64::from(is_counted(value)))?;
            }
        }
        Ok(count)
    }

    /// Returns whether a visible event of a source has the property `name`, even as null.
    pub(crate) fn has_value(&self, source: &Source, name: &str) -> Result<bool> {
        let columns: Arc<[Column]> = [Column::Members(vec![name.to_owned()])].into();
        for batch in self.source_batches(source, &columns, &Arc::default())? {
            if batch?.column(0).as_string_view().iter().flatten().flat_map(properties::members).next().is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Passes each value of the property `name` and its JSON text to `visit`, for a source's events that pass `filter`.
    pub(crate) fn visit_values(
        &self,
        source: &Source,
        name: &str,
        mut filter: EventFilter,
        visit: &mut dyn FnMut(&Property<'_>, &str),
    ) -> Result<()> {
        filter.page_conditions.push(Condition { property: name.to_owned(), test: Test::Exists });
        let columns: Arc<[Column]> = [Column::Members(vec![name.to_owned()])].into();
        for batch in self.source_batches(source, &columns, &Arc::new(filter))? {
            let batch = batch?;
            for member in batch.column(0).as_string_view().iter().flatten().flat_map(properties::members) {
                let (_, json) = member?;
                if let Some(value) = Property::parse(json) {
                    visit(&value, json);
                }
            }
        }
        Ok(())
    }

    /// Adds each property's value counts over all stored events to `counts`. Hidden and expired events count until
    /// compaction removes them.
    ///
    /// Uses segment footers where possible, and reads pages only for columns that can hold several kinds.
    pub fn count_properties(&self, counts: &mut BTreeMap<String, KindCounts>) -> Result<()> {
        let mut add = |name: &str, kind: Kinds, count: u64| match counts.get_mut(name) {
            Some(total) => total.add(kind, count),
            None => counts.entry(name.to_owned()).or_default().add(kind, count),
        };
        for source in self.sources()?.iter().filter(|source| source.rows() > 0) {
            match source {
                Source::Segment(record) => self.file(record)?.count_kinds(&mut add)?,
                Source::Chunk(chunk) => {
                    let range = key::chunk_rows(self.keyspace, Source::chunk_id(chunk));
                    let mut rows = self.reader.rows(Family::Chunks, &range.start..&range.end, Direction::Forward)?;
                    while let Some((key, value)) = rows.next()? {
                        for event in Run::of(key, value)? {
                            count_members(event?.properties, &mut add)?;
                        }
                    }
                }
            }
        }
        Ok(())
    }
}
