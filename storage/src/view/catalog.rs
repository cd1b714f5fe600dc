//! The property catalog: each event property's column type, and its value counts by kind.

use std::collections::BTreeMap;

use galoo_proto::{
    limits::PROPERTIES_MAX,
    record,
    value::{PropertyDeclarations, ValueKind},
};

use super::{Source, View};
use crate::{
    Result,
    chunk::Run,
    engine::{Direction, Family},
    key,
    properties::{ColumnType, Kinds, count_members},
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

/// A property's record, merged across the shards that list it.
struct ListedProperty {
    property: record::Property,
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
                let ListedProperty { property: known, in_full } =
                    all.entry(name).or_insert(ListedProperty { property, in_full: 0 });
                known.kinds |= property.kinds;
                known.first_seen_ms = known.first_seen_ms.min(property.first_seen_ms);
                known.last_seen_ms = known.last_seen_ms.max(property.last_seen_ms);
                *in_full += usize::from(is_full);
            }
            let known = view.declared()?;
            if known.revision > declared.revision {
                declared = known;
            }
        }
        let mut entries = BTreeMap::new();
        for one in declared.properties {
            let Some(column_type) = ColumnType::of_kind(one.kind()) else { continue };
            let property = all.remove(&one.name).map(|listed| listed.property).unwrap_or_default();
            let declared = one.kind();
            entries.insert(one.name, CatalogEntry { property, declared, column_type });
        }
        let mut others: Vec<_> = all.into_iter().collect();
        // The sort is stable, so ties stay ordered by name.
        others.sort_by_key(|(_, listed)| listed.property.first_seen_ms);
        others.truncate(usize::try_from(PROPERTIES_MAX).unwrap_or(usize::MAX).saturating_sub(entries.len()));
        entries.extend(others.into_iter().map(|(name, ListedProperty { mut property, in_full })| {
            // A shard with a full catalog that does not list the property may hold values of any kind.
            if in_full < full {
                property.kinds = Kinds::ALL.0.into();
            }
            let (declared, column_type) = (ValueKind::Any, Kinds(property.kinds as u8).column_type());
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
    /// Adds each property's value counts over all stored events to `counts`. Hidden and expired events count until
    /// compaction removes them.
    ///
    /// Uses segment footers where possible, and reads pages only for columns that can hold several kinds.
    pub fn count_properties(&self, counts: &mut BTreeMap<String, KindCounts>) -> Result<()> {
        let mut add = |name: &str, kind: Kinds, count: u64| match counts.get_mut(name) {
            Some(known) => known.add(kind, count),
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
