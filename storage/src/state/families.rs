//! Commands that declare and drop cell families. Declarations go through the shard's log, so every replica applies the
//! same retention from the same command on.

use std::collections::BTreeMap;

use galoo_proto::{
    Hlc, Keyspace,
    command::{DropFamily, FamilyChanged, Outcome, outcome},
    value::FamilyDefinition,
};
use prost::Message;

use crate::{
    Error, Result,
    cell::NEVER,
    engine::{Direction, Family, Reader},
    key,
    shard::apply_batch::ApplyBatch,
};

/// A shard's declared families, by name.
pub(crate) type Families = BTreeMap<String, FamilyDefinition>;

/// Reads the families declared in the shard in `keyspace`.
pub(crate) fn read_families(reader: &dyn Reader, keyspace: Keyspace) -> Result<Families> {
    let range = key::families(keyspace);
    let mut rows = reader.rows(Family::Meta, &range.start..&range.end, Direction::Forward)?;
    let mut families = Families::new();
    while let Some((_, row)) = rows.next()? {
        let family = FamilyDefinition::decode(row).map_err(|error| Error::row("family", error))?;
        families.insert(family.name.clone(), family);
    }
    Ok(families)
}

/// The retention of a cell that is being written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CellRetention {
    /// The maximum number of versions, including the new one.
    pub(super) versions_max: usize,
    /// The expiry time of the new version.
    pub(crate) expires: Hlc,
    /// Whether the cell is exempt from its family's TTL.
    pub(super) is_permanent: bool,
}

impl ApplyBatch {
    pub(crate) fn define_family(&mut self, family: FamilyDefinition) -> Result<Outcome> {
        let stored = self.families.get(&family.name).map_or(0, |stored| stored.revision);
        let changed = stored < family.revision;
        if changed {
            let name = family.name.clone();
            let was_tracked = self.tracks_family(&name);
            self.put(Family::Meta, key::family(self.keyspace, &name), family.encode_to_vec());
            self.families.insert(name.clone(), family);
            self.update_tracking(&name, was_tracked)?;
        }
        Ok(family_changed(changed))
    }

    pub(crate) fn drop_family(&mut self, DropFamily { name, revision }: &DropFamily) -> Result<Outcome> {
        let changed = self.families.get(name).is_some_and(|stored| stored.revision <= *revision);
        if changed {
            let was_tracked = self.tracks_family(name);
            self.delete(Family::Meta, key::family(self.keyspace, name));
            self.families.remove(name);
            self.update_tracking(name, was_tracked)?;
        }
        Ok(family_changed(changed))
    }

    /// Returns the retention of a value written by the current command. `ttl_ms` overrides the family's TTL.
    pub(super) fn retention(&self, family: &str, ttl_ms: Option<u64>) -> CellRetention {
        let declared = self.families.get(family);
        let ttl_ms = ttl_ms.or(declared.map(|declared| declared.ttl_ms)).filter(|ttl_ms| *ttl_ms > 0);
        let expires = ttl_ms.map_or(NEVER, |ttl_ms| Hlc::from_millis(self.hlc.millis().saturating_add(ttl_ms)));
        let versions_max = declared.map_or(1, |declared| declared.versions_max.max(1) as usize);
        CellRetention { versions_max, expires, is_permanent: false }
    }
}

fn family_changed(changed: bool) -> Outcome {
    Outcome { result: Some(outcome::Result::FamilyChanged(FamilyChanged { changed })) }
}
