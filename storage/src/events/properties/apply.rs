//! The catalog of event property names and kinds seen by a shard, and the game's property declarations.
//!
//! A property's row holds its kinds and the times when it was first and last seen. The row is rewritten only when one
//! of these changes, so the last-seen time is rounded down to the hour. Declarations affect how values are stored and
//! read, never whether they are stored.
//!
//! Any client can invent names, so a shard lists at most [`PROPERTIES_MAX`]. A further property is **unlisted**: its row
//! is under the hash of its name, where a statement that names it finds its type. A [recount](crate::shard::recount)
//! also unlists the properties that have no value left, and the next write lists one again if there is room.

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
    shard::{HashMap, apply_batch::ApplyBatch, decoded},
};

/// The resolution of a property's last-seen time: one hour.
const SEEN_MS: u64 = 3_600_000;
/// The first command format in which the catalog stores the whole [`Profile`] of a property, not only its kinds.
const PROFILES_SINCE_FORMAT: u32 = 11;
/// The first command format in which a full catalog records further properties.
const UNLISTED_SINCE_FORMAT: u32 = 14;

/// Returns the fields of a row on which a column's type depends.
fn kinds(property: record::Property) -> (u32, Option<u32>) {
    (property.kinds, property.live_kinds)
}

impl ApplyBatch {
    /// Adds new names and kinds to the catalog.
    pub(crate) fn learn_properties(&mut self, properties: &[PropertyKinds]) -> Result<()> {
        let now_ms = self.hlc.millis();
        let records_all = self.format >= UNLISTED_SINCE_FORMAT;
        for PropertyKinds { name, kinds } in properties {
            let listed = self.properties.get(name).copied();
            let has_capacity = listed.is_some() || self.state.properties < PROPERTIES_MAX;
            if !has_capacity && !records_all {
                continue;
            }

            let stored = if listed.is_some() { listed } else { self.unlisted_property(&key::name_hash(name))? };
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

            if has_capacity && listed != Some(seen) {
                self.store_property(name, seen);
            }
            if listed.is_none() && (has_capacity || stored != Some(seen)) {
                self.store_unlisted(&key::name_hash(name), stored, (!has_capacity).then_some(seen));
                // Nothing is missing from a catalog that has become full only in this format.
                self.state.has_all_properties |= records_all && has_capacity && self.state.properties == PROPERTIES_MAX;
            }
        }
        Ok(())
    }

    /// Reads the row of an unlisted property.
    pub(crate) fn unlisted_property(&self, hash: &[u8]) -> Result<Option<record::Property>> {
        if self.state.unlisted_properties == 0 {
            return Ok(None);
        }
        decoded("property", self.get(Family::Meta, &key::unlisted_property(self.keyspace, hash))?)
    }

    /// Replaces the `stored` row of an unlisted property. `None` stands for no row.
    pub(crate) fn store_unlisted(
        &mut self,
        hash: &[u8],
        stored: Option<record::Property>,
        property: Option<record::Property>,
    ) {
        let key = key::unlisted_property(self.keyspace, hash);
        match property {
            Some(property) => self.set(Family::Meta, key, property.encode_to_vec()),
            None if stored.is_some() => self.unset(Family::Meta, key),
            None => {}
        }
        self.state.unlisted_properties += u64::from(property.is_some());
        self.state.unlisted_properties -= u64::from(stored.is_some());
        self.state.properties_revision += u64::from(stored.map(kinds) != property.map(kinds));
    }

    /// Moves the row of a listed property that has no value to the hash of its name.
    pub(crate) fn unlist_property(&mut self, name: &str) {
        let Some(property) = self.properties.remove(name) else { return };
        self.state.properties -= 1;
        self.state.removed_column_hlc = self.hlc.0;
        self.delete(Family::Meta, key::property(self.keyspace, name));
        let dead = record::Property { live_kinds: Some(Profile::default().bits()), ..property };
        self.store_unlisted(&key::name_hash(name), None, Some(dead));
    }

    /// Writes the row of a listed property.
    pub(crate) fn store_property(&mut self, name: &str, property: record::Property) {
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
