//! What the properties of events are: the type of each one's column, and how many values it has of each kind.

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

/// What is known of a property.
#[derive(Clone, Copy, Debug)]
pub struct CatalogEntry {
    /// Its values over all of the shards, as far as they are known; of one that was only declared nothing.
    pub property: record::Property,
    /// What they are declared to be.
    pub declared: ValueKind,
    /// Its column's type: what is declared, or what holds all values.
    pub column_type: ColumnType,
}

/// A property, as some shards list it.
struct ListedProperty {
    property: record::Property,
    /// So many of the shards that list it list no further name.
    in_full: usize,
}

impl Catalog {
    /// Reads the catalogs of a game's shards. A declaration that only some of them know of yet holds for all.
    ///
    /// A game has [`PROPERTIES_MAX`] columns at most: those of declared properties, then of those that came first. What has none
    /// is read out of the events' JSON.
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
        // Of those that came together the first by name.
        others.sort_by_key(|(_, listed)| listed.property.first_seen_ms);
        others.truncate(usize::try_from(PROPERTIES_MAX).unwrap_or(usize::MAX).saturating_sub(entries.len()));
        entries.extend(others.into_iter().map(|(name, ListedProperty { mut property, in_full })| {
            // A full shard that does not list it may hold anything of it.
            if in_full < full {
                property.kinds = Kinds::ALL.0.into();
            }
            let (declared, column_type) = (ValueKind::Any, Kinds(property.kinds as u8).column_type());
            (name, CatalogEntry { property, declared, column_type })
        }));
        Ok(Self(entries))
    }

    /// Each property, by name.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &CatalogEntry)> {
        self.0.iter().map(|(name, entry)| (name.as_str(), entry))
    }

    /// A property; `None` of one that has no column.
    pub fn get(&self, name: &str) -> Option<&CatalogEntry> {
        self.0.get(name)
    }
}

/// How many values there are of each kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KindCounts([u64; 8]);

impl KindCounts {
    /// Values of any of these kinds.
    pub fn of(&self, kinds: Kinds) -> u64 {
        (0..8).filter(|bit| Kinds(1 << bit).within(kinds)).map(|bit| self.0[bit]).sum()
    }

    fn add(&mut self, kind: Kinds, count: u64) {
        self.0[kind.0.trailing_zeros() as usize % 8] += count;
    }
}

impl View {
    /// Counts the values of each property in all stored events: those that are hidden or dropped count until they are gone
    /// from their file.
    ///
    /// What a segment's footer says is not read from its pages: only values whose kind the column does not tell are.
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
