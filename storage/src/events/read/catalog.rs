//! The property catalog: each event property's column type, and its value counts by kind.

use std::{collections::BTreeMap, sync::Arc};

use arrow::array::AsArray;
use galoo_proto::{
    limits::PROPERTIES_MAX,
    record,
    value::{PropertyDeclarations, ValueKind},
};

use crate::{
    Result,
    chunk::Run,
    engine::{Direction, Family},
    key,
    properties::{self, ColumnType, Kinds, Profile, Property, count_members},
    scan::{Column, Condition, EventFilter, Test},
    view::{Source, View},
};

/// The properties of a game's events that have a column, by name.
#[derive(Clone, Debug, Default)]
pub struct Catalog(BTreeMap<String, CatalogEntry>);

/// The catalog's information about one property.
#[derive(Clone, Copy, Debug)]
pub struct CatalogEntry {
    /// The property's statistics, merged across shards. Empty if it is declared but has no values.
    pub property: record::Property,
    /// The declared kind, or `Any` if there is none.
    pub declared: ValueKind,
    /// The column type: the declared type, or else the type that holds all values exactly.
    pub column_type: ColumnType,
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

/// A property's record, merged across the shards that list it.
struct ListedProperty {
    property: record::Property,
    live: Profile,
    /// The number of shards that list the property and whose catalog is full.
    in_full: usize,
}

impl Catalog {
    /// Merges the catalogs of a game's shards. The newest declarations apply, even if only some shards have them.
    ///
    /// A game has at most [`PROPERTIES_MAX`] property columns. Declared properties come first, then the others in order
    /// of first appearance. A property without a column is read from the events' JSON.
    pub fn of(views: &[View]) -> Result<Self> {
        let mut all: BTreeMap<String, ListedProperty> = BTreeMap::new();
        let mut declared = PropertyDeclarations::default();
        let mut full = 0;
        for view in views {
            let is_full = view.state().properties >= PROPERTIES_MAX;
            full += usize::from(is_full);
            for (name, property) in view.properties()? {
                let ListedProperty { property: total, live, in_full } =
                    all.entry(name).or_insert(ListedProperty { property, live: Profile::default(), in_full: 0 });
                *live = live.with(Profile::live(&property));
                total.kinds = Profile::from_bits(total.kinds).with(Profile::from_bits(property.kinds)).bits();
                total.first_seen_ms = total.first_seen_ms.min(property.first_seen_ms);
                total.last_seen_ms = total.last_seen_ms.max(property.last_seen_ms);
                *in_full += usize::from(is_full);
            }
            let of_shard = view.declared()?;
            if of_shard.revision > declared.revision {
                declared = of_shard;
            }
        }
        let mut entries = BTreeMap::new();
        for declaration in declared.properties {
            let Some(column_type) = ColumnType::of_kind(declaration.kind()) else { continue };
            let (mut property, in_full) =
                all.remove(&declaration.name).map(|listed| (listed.property, listed.in_full)).unwrap_or_default();
            if in_full < full {
                property.kinds = Kinds::ALL.0.into();
            }
            let declared = declaration.kind();
            entries.insert(declaration.name, CatalogEntry { property, declared, column_type });
        }
        let mut others: Vec<_> = all.into_iter().collect();
        // The sort is stable, so ties stay ordered by name.
        others.sort_by_key(|(_, listed)| listed.property.first_seen_ms);
        others.truncate(usize::try_from(PROPERTIES_MAX).unwrap_or(usize::MAX).saturating_sub(entries.len()));
        entries.extend(others.into_iter().map(|(name, ListedProperty { mut property, live, in_full })| {
            property.kinds = Profile::from_bits(property.kinds).or_live(live).bits();
            // A shard with a full catalog that does not list the property may hold values of any kind.
            if in_full < full {
                property.kinds = Kinds::ALL.0.into();
            }
            let declared = ValueKind::Any;
            let column_type = Profile::from_bits(property.kinds).column_type();
            (name, CatalogEntry { property, declared, column_type })
        }));
        Ok(Self(entries))
    }

    /// Iterates over the properties in name order.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &CatalogEntry)> {
        self.0.iter().map(|(name, entry)| (name.as_str(), entry))
    }

    /// Returns a property's entry, or `None` if it has no column.
    pub fn get(&self, name: &str) -> Option<&CatalogEntry> {
        self.0.get(name)
    }

    /// Returns whether the game has reached its limit of columns, so that a property without an entry may have values.
    pub fn is_full(&self) -> bool {
        self.0.len() as u64 >= PROPERTIES_MAX
    }

    /// Returns the catalog as it would be if the properties had been declared with these types.
    #[must_use]
    pub fn with_types(&self, types: &BTreeMap<String, ColumnType>) -> Self {
        let mut entries = self.0.clone();
        for (name, &column_type) in types {
            let property = self.get(name).map(|entry| entry.property).unwrap_or_default();
            entries.insert(name.clone(), CatalogEntry { property, declared: column_type.kind(), column_type });
        }
        Self(entries)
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
