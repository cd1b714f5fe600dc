//! The catalog of event property names and kinds seen by a shard, and the game's property declarations.
//!
//! A property's row holds its kinds and the times when it was first and last seen. The row is rewritten only when one
//! of these changes, so the last-seen time is rounded down to the hour. Declarations affect how values are stored and
//! read, never whether they are stored.

use galoo_proto::{
    Keyspace,
    command::{Outcome, PropertiesDeclared, PropertyKinds, outcome},
    limits::PROPERTIES_MAX,
    record,
    value::PropertyDeclarations,
};
use prost::Message;

use crate::{
    Error, Result,
    engine::{Direction, Family, Reader},
    key,
    properties::Profile,
    shard::{HashMap, apply_batch::ApplyBatch},
};

/// The resolution of a property's last-seen time: one hour.
const SEEN_MS: u64 = 3_600_000;
/// The first command format in which the catalog stores the whole [`Profile`] of a property, not only its kinds.
const PROFILES_SINCE_FORMAT: u32 = 11;

impl ApplyBatch {
    /// Adds new names and kinds to the catalog. Once the catalog is full, a new name gets no column, but its values are
    /// still stored.
    pub(crate) fn learn_properties(&mut self, properties: &[PropertyKinds]) {
        let now_ms = self.hlc.millis();
        for PropertyKinds { name, kinds } in properties {
            let stored = self.properties.get(name).copied();
            if stored.is_none() && self.state.properties >= PROPERTIES_MAX {
                continue;
            }
            let before = stored.unwrap_or(record::Property { first_seen_ms: now_ms, ..Default::default() });
            let added = Profile::from_bits(if self.format >= PROFILES_SINCE_FORMAT { *kinds } else { *kinds & 0xff });
            let widened = |bits: u32| Profile::from_bits(bits).with(added).bits();
            let mut seen = record::Property {
                kinds: widened(before.kinds),
                live_kinds: before.live_kinds.map(widened),
                last_seen_ms: before.last_seen_ms.max(now_ms / SEEN_MS * SEEN_MS),
                ..before
            };
            if self.state.recount_hlc != 0 {
                let noted = if before.recount_hlc == self.state.recount_hlc { before.noted_kinds } else { 0 };
                seen.noted_kinds = widened(noted);
                seen.recount_hlc = self.state.recount_hlc;
            }
            if stored != Some(seen) {
                self.store_property(name, seen);
            }
        }
    }

    /// Writes a property's row.
    pub(crate) fn store_property(&mut self, name: &str, property: record::Property) {
        let kinds = |property: record::Property| (property.kinds, property.live_kinds);
        let stored = self.properties.insert(name.to_owned(), property);
        self.state.properties += u64::from(stored.is_none());
        self.state.properties_revision += u64::from(stored.map(kinds) != Some(kinds(property)));
        self.put(Family::Meta, key::property(self.keyspace, name), property.encode_to_vec());
    }

    /// Replaces the game's property declarations if `declared` has a newer revision.
    pub(crate) fn declare_properties(&mut self, declared: &PropertyDeclarations) -> Result<Outcome> {
        let key = key::declared(self.keyspace);
        let stored = self.get(Family::Meta, &key)?.map(|row| decode_declared(&row)).transpose()?;
        let changed = stored.is_none_or(|stored| stored.revision < declared.revision);
        if changed {
            self.state.properties_revision += 1;
            self.set(Family::Meta, key, declared.encode_to_vec());
        }
        Ok(Outcome { result: Some(outcome::Result::PropertiesDeclared(PropertiesDeclared { changed })) })
    }
}

/// Reads a shard's property catalog.
pub(crate) fn read_properties(reader: &dyn Reader, keyspace: Keyspace) -> Result<HashMap<String, record::Property>> {
    let range = key::properties(keyspace);
    let mut rows = reader.rows(Family::Meta, &range.start..&range.end, Direction::Forward)?;
    let mut properties = HashMap::default();
    while let Some((key, value)) = rows.next()? {
        let property = record::Property::decode(value).map_err(|error| Error::row("property", error))?;
        properties.insert(key::property_name(key)?, property);
    }
    Ok(properties)
}

/// Reads the property declarations that a shard has applied.
pub(crate) fn read_declared(reader: &dyn Reader, keyspace: Keyspace) -> Result<PropertyDeclarations> {
    let row = reader.get(Family::Meta, &key::declared(keyspace))?;
    Ok(row.map(|row| decode_declared(&row)).transpose()?.unwrap_or_default())
}

fn decode_declared(row: &[u8]) -> Result<PropertyDeclarations> {
    PropertyDeclarations::decode(row).map_err(|error| Error::row("declared properties", error))
}
